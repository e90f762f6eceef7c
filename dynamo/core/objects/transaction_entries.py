"""Decides what a transaction on objects commits, from what its entries have found.

It commits all its writes if every condition holds, and otherwise none. A retryable transaction must
also never take effect after its client was told that it failed. So its failure is committed too, as
a ledger entry (`core/retries/ledger.py`) in the first key that it would have written. Every copy of
the request locks that key, and so finds the record of either outcome.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from dynamo.core.datatypes.operations import (
    FAILED_ENTRIES_BYTES,
    CheckObject,
    ObjectResult,
    Operation,
    RecordFailure,
    ReplaceObject,
)
from dynamo.core.ids import Key


class Decision(NamedTuple):
    """The outcome of a transaction.

    Attributes:
        failed: the positions of the entries whose conditions did not hold.
        writes: what to commit.
    """

    failed: list[int]
    writes: Mapping[Key, Sequence[Operation]]


def decide_transaction(
    operations: Mapping[Key, ReplaceObject | CheckObject], results: Sequence[ObjectResult]
) -> Decision:
    """Decide a transaction, given the result of each operation at one point in time."""
    if replay := next((result for result in results if result.is_replay), None):
        bitmap = int.from_bytes(replay.state)
        return Decision([at for at in range(len(results)) if bitmap >> at & 1], {})
    writes = {key: write for key, write in operations.items() if type(write) is ReplaceObject}
    failed = [at for at, result in enumerate(results) if result.mismatch is not None]
    if not failed:
        return Decision([], {key: (write,) for key, write in writes.items()})
    first = next(iter(writes), None)
    if first is None or (attempt := writes[first].attempt) is None:
        return Decision(failed, {})
    bitmap = sum([1 << at for at in failed])
    return Decision(
        failed, {first: (RecordFailure(attempt, bitmap.to_bytes(FAILED_ENTRIES_BYTES)),)}
    )
