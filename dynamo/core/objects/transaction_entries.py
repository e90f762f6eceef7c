"""Decides what a transaction on objects commits, from what its entries have found.

It commits all its writes if every condition holds, and otherwise none. A retryable transaction must
also never take effect after its client was told that it failed. So its failure is committed too, as
a ledger entry (`core/retries/ledger.py`) in the first key that it would have written. Every copy of
the request locks that key, and so finds the record of either outcome.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, TypeAlias

from dynamo.core.datatypes.operations import (
    FAILED_ENTRIES_BYTES,
    CheckObject,
    ObjectResult,
    Operation,
    RecordFailure,
    ReplaceObject,
)
from dynamo.core.ids import Key

EntryOperations: TypeAlias = Mapping[Key, ReplaceObject | CheckObject]
"""The operation of each entry, in the order of the request."""


class Decision(NamedTuple):
    """The outcome of a transaction.

    Attributes:
        failed: the positions of the entries whose conditions did not hold.
        writes: what to commit.
    """

    failed: list[int]
    writes: Mapping[Key, Sequence[Operation]]


def decide_transaction(operations: EntryOperations, results: Sequence[ObjectResult]) -> Decision:
    """Decide a transaction, given the result of each operation at one point in time."""
    if replay := next((result for result in results if result.is_replay), None):
        return Decision(positions_in(replay.state), {})
    if failed := [at for at, result in enumerate(results) if result.mismatch is not None]:
        record = failure_record(operations, failed)
        return Decision(failed, {record[0]: record[1:]} if record else {})
    writes = {key: (write,) for key, write in operations.items() if type(write) is ReplaceObject}
    return Decision([], writes)


def prechecks_of(operations: EntryOperations) -> dict[Key, Sequence[Operation]]:
    """The reads that show, without a lock, whether the context of a write is outdated."""
    return {
        key: (CheckObject(write.condition, attempt=write.attempt),)
        for key, write in operations.items()
        if type(write) is ReplaceObject and write.condition.context is not None
    }


def failure_record(
    operations: EntryOperations, failed: Iterable[int]
) -> tuple[Key, RecordFailure] | None:
    """Where and how to record a failure; None unless the transaction is a retryable write."""
    for key, write in operations.items():
        if type(write) is ReplaceObject and write.attempt is not None:
            bitmap = sum([1 << at for at in failed])
            return key, RecordFailure(write.attempt, bitmap.to_bytes(FAILED_ENTRIES_BYTES))
    return None


def positions_in(failed: bytes) -> list[int]:
    """The positions of the entries in `RecordFailure.failed`."""
    bitmap = int.from_bytes(failed)
    return [at for at in range(bitmap.bit_length()) if bitmap >> at & 1]
