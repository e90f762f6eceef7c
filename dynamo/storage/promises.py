"""A replica's Paxos promises for linearizable updates (`node/paxos/`).

The promises are a term (a Paxos ballot number) for each partition, and one *floor*: a lower bound
for the stamps that order new writes (`core/versioning/stamps.py`). Both only rise. They are rows of
`META`, so they can be stored on a full disk.

The floor rises in the same commit (`DerivedTable`) whenever a key loses a stamp that no higher
stamp replaces: when a dead key is garbage-collected, or a restore or a plain object overwrites it.
So the key's next stamp is higher than any that other replicas still hold.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from dynamo.core.encoding.codec import are_all_stamped, stamps_in
from dynamo.core.versioning.stamps import INSTANT_US_MAX, latest_timestamp_us
from dynamo.errors import StorageError
from dynamo.storage.derived_tables import DerivedTable, ObjectChange, OnQueued
from dynamo.storage.engine import Engine, OnCommit, Operation, PutRow
from dynamo.storage.tables import Table

_FLOOR: Final = b"floor"
_TERM: Final = b"term/%d"


class PaxosPromiseStore(DerivedTable):
    """One node's Paxos promises.

    The node obeys a promise at once, but confirms it to the coordinator only when it is durable.

    Attributes:
        terms: each partition's highest promised term (ballot number); b"" if there was none.
        floor_us: the lower bound for the timestamps that order writes (*stamps*). A plain Redis SET
            stamped at or before this time is refused.
    """

    def __init__(self, engine: Engine, partitions: int, stamped_prefix: bytes) -> None:
        """Load the promises from the disk.

        `stamped_prefix` is the prefix of the Redis keys. Only these can have a plain SET, whose
        ordering stamp may be above the floor, so only their removal may have to raise the floor.
        In a consistent bucket, no stamp is above the floor that a majority has promised.

        Raises:
            StorageError: the disk cannot be read.
        """
        self._engine = engine
        self._stamped_prefix = stamped_prefix
        self.terms = [
            engine.get(Table.META, _TERM % partition) or b"" for partition in range(partitions)
        ]
        self.floor_us = int.from_bytes(engine.get(Table.META, _FLOOR) or b"")
        self._durable_terms = list(self.terms)
        self._durable_floor_us = self.floor_us

    def has_promised(self, partition: int, term: bytes, floor_us: int) -> bool:
        """Whether a partition's term and `floor_us` are exactly these, in memory and on disk."""
        return (
            term == self.terms[partition] == self._durable_terms[partition]
            and floor_us == self.floor_us == self._durable_floor_us
        )

    def promise(self, terms: Mapping[int, bytes], floor_us: int, on_done: OnCommit) -> None:
        """Promise a Paxos term for each of these partitions, and a minimum for write timestamps.

        A value below the one already promised is ignored. `on_done` is called after the commit.

        Raises:
            Overloaded: the disk write queue is full.
        """
        terms = {
            partition: max(term, self.terms[partition]) for partition, term in terms.items() if term
        }
        floor_us = min(max(floor_us, self.floor_us), INSTANT_US_MAX)

        def stored(error: StorageError | None) -> None:
            if error is None:
                self._durable_floor_us = floor_us
                for partition, term in terms.items():
                    self._durable_terms[partition] = term
            on_done(error)

        rows = [PutRow(Table.META, _TERM % partition, term) for partition, term in terms.items()]
        self._engine.commit([*rows, _floor_row(floor_us)], stored)
        self._raise_floor(floor_us)
        for partition, term in terms.items():
            self.terms[partition] = term

    def _raise_floor(self, floor_us: int) -> None:
        self.floor_us = max(floor_us, self.floor_us)

    # -- as a derived table ----------------------------------------------------------------------

    def add_derived_operations(
        self, changes: Sequence[ObjectChange], batch: list[Operation]
    ) -> OnQueued:
        """Raise `floor_us` to the latest write timestamp that the changes discard, in their batch.

        So a key's next write is ordered after all that other replicas may still hold of it.
        """
        lost: list[bytes] = []
        for change in changes:
            if change.before and change.key.startswith(self._stamped_prefix):
                if not change.after:
                    lost += stamps_in(change.before)
                elif not are_all_stamped(change.after):
                    lost += set(stamps_in(change.before)).difference(stamps_in(change.after))
        lost_us = latest_timestamp_us(lost) if lost else 0
        if lost_us <= self._durable_floor_us:
            return None
        floor_us = min(max(lost_us, self.floor_us), INSTANT_US_MAX)
        batch.append(_floor_row(floor_us))
        return partial(self._raise_floor, floor_us)


def _floor_row(floor_us: int) -> PutRow:
    return PutRow(Table.META, _FLOOR, floor_us.to_bytes(8))
