"""Reads the durable hints of a node: by key, in the order of delivery, or by partition."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from dynamo.core.ids import NodeId
from dynamo.errors import Corrupted, StorageError
from dynamo.storage.engine import KEY_BYTES_MAX, Engine
from dynamo.storage.hints.hint_format import (
    HintRow,
    hint_prefix,
    hint_storage_key,
    order_row_storage_key,
    split_order_row_key,
    target_prefix,
    unseal_hint,
    unseal_large_hint,
    unseal_order_row,
)
from dynamo.storage.hints.hint_totals import HintBacklog, HintChange, HintTotals, TargetTotals
from dynamo.storage.hints.large_hints import LargeHints
from dynamo.storage.pages import Page, read_page, read_summary_page
from dynamo.storage.records import CUT_BYTES, prefix_range_end, storage_key_of
from dynamo.storage.tables import Table

_OPENING_ROWS = 1000
_ROWS_AT_ONCE = 8
_FETCH_S_MAX = 60.0

OnUnreadable = Callable[[NodeId, bytes | int], None]
"""Reports an unreadable hint, by its target node and one of two things.

The second argument is the key if the hint's record is unreadable, or the sequence number if its row
in the delivery order is.
"""


class HintReader:
    """The durable hints of one node. Keys and states are encoded."""

    def __init__(
        self,
        engine: Engine,
        partition_of: Callable[[bytes], int],
        totals: HintTotals,
        on_unreadable: OnUnreadable,
    ) -> None:
        """Read the hints of an engine.

        Args:
            engine: the storage engine.
            partition_of: the partition of an encoded key.
            totals: counts the hints.
            on_unreadable: called for each record or row that needs repair.
        """
        self.steps = engine.steps
        self.large = LargeHints()
        self._engine = engine
        self._partition_of = partition_of
        self._totals = totals
        self._on_unreadable = on_unreadable
        self._sequence = 0  # the highest durable sequence number

    def _count_all(self) -> None:
        """Count the stored hints, and find their highest sequence number.

        Raises:
            StorageError: the disk cannot be read.
        """
        start = b""
        while found := self._engine.scan(Table.HINT_ORDER, start, None, _OPENING_ROWS):
            for storage_key, sealed in found:
                target, sequence = split_order_row_key(storage_key)
                self._sequence = max(self._sequence, sequence)
                try:
                    row = unseal_order_row(storage_key, sealed)
                except Corrupted:
                    row = HintRow(target, sequence, sequence, 0, 0, b"")
                self._totals.record_change(HintChange(None, row))
                self.large.record_changes([HintChange(None, row)])
            start = found[-1][0] + b"\x00"

    def _storage_key(self, target: NodeId, key: bytes) -> bytes:
        return storage_key_of(hint_prefix(target, self._partition_of(key)), key)

    # -- counted ---------------------------------------------------------------------------------

    def counts_by_target(self) -> dict[NodeId, int]:
        """How many hints there are, by target."""
        return self._totals.counts_by_target()

    def totals_for(self, target: NodeId) -> TargetTotals:
        """How many hints there are for one node, and how large they are."""
        return self._totals.totals_for(target)

    @property
    def hint_count(self) -> int:
        """How many hints there are."""
        return sum(self.counts_by_target().values())

    @property
    def total_bytes(self) -> int:
        """The total size of the hints' keys and states."""
        return self._totals.size_bytes

    @property
    def newest_sequence(self) -> int:
        """The sequence number of the hint that was stored last. Later hints get higher ones."""
        return self._sequence

    def track_backlog(self) -> HintBacklog:
        """Start tracking the hints held now, to wait until they are gone.

        `untrack_backlog` ends that.
        """
        return self._totals.track_backlog(self._sequence)

    def untrack_backlog(self, backlog: HintBacklog) -> None:
        """Stop tracking a backlog."""
        self._totals.untrack_backlog(backlog)

    # -- read ------------------------------------------------------------------------------------

    def get(self, target: NodeId, key: bytes) -> bytes | None:
        """The hint of a key for a node; None if there is none, or it is unreadable.

        Raises:
            StorageError: the disk cannot be read.
        """
        found = self._read(target, key)
        return None if found is None else found[1]

    def row(self, target: NodeId, key: bytes) -> HintRow | None:
        """Like `get`, but returns the hint without its state. A large hint is not read."""
        if (row := self.large.rows.get((target, key))) is not None:
            return row
        found = self._read(target, key)
        return None if found is None else found[0]

    def _read(self, target: NodeId, key: bytes) -> tuple[HintRow, bytes] | None:
        storage_key = self._storage_key(target, key)
        record = self._engine.get(Table.HINTS, storage_key)
        if record is None:
            if self.large.rows:
                self.large.forget((target, key))
            return None
        try:
            row, state = unseal_hint(storage_key, record)
        except Corrupted:
            self.large.forget((target, key))
            self._on_unreadable(target, key)
            return None
        if self.large.rows:
            self.large.remember_summary(row, state)
        return row, state

    def summary(self, target: NodeId, key: bytes) -> bytes | None:
        """Like `get`, but a large hint's bodies may be left out (`core/objects/summaries.py`)."""
        return self.large.summaries.get((target, key)) or self.get(target, key)

    async def fetch(self, target: NodeId, key: bytes) -> bytes | None:
        """Like `get`, but reads a large hint in a thread. The result is current when it returns."""
        if (row := self.large.rows.get((target, key))) is not None:
            found = await self._read_in_thread(self._storage_key(target, key))
            if found is not None and found[0] == row.sequence and self.large.is_current(row):
                self.large.remember_summary(row, found[1])
                return found[1]
        return await self.steps.run(self.get, target, key)

    async def fetch_summary(self, target: NodeId, key: bytes) -> bytes | None:
        """Like `summary`, but uses `fetch` if the hint has to be read."""
        return self.large.summaries.get((target, key)) or await self.fetch(target, key)

    async def _read_in_thread(self, storage_key: bytes) -> tuple[int, bytes] | None:
        results = asyncio.Queue[tuple[int, bytes] | None](1)
        unseal = partial(unseal_large_hint, storage_key)
        self._engine.read(Table.HINTS, storage_key, unseal, results.put_nowait)
        try:
            async with asyncio.timeout(_FETCH_S_MAX):
                return await results.get()
        except TimeoutError:
            raise StorageError(f"the disk has not responded for {_FETCH_S_MAX:.0f} s") from None

    def require_small_hints_cached(self, keys: Sequence[bytes]) -> None:
        """In a restartable read, raise `PageMiss` unless the keys' small hints are cached."""
        if self.steps.may_restart:
            names = [(target, key) for target in self.counts_by_target() for key in keys]
            small = [self._storage_key(*name) for name in names if name not in self.large.rows]
            self.steps.require_cached(Table.HINTS, small)

    def possible_hint_storage_keys(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """The storage keys of these keys' possible hints for all nodes, each mapped to its key."""
        targets = self._totals.by_target
        return {self._storage_key(target, key): key for target in targets for key in keys}

    def is_cached(self, target: NodeId, key: bytes) -> bool:
        """Whether `get` would not wait for the disk."""
        return not self._engine.uncached_keys(Table.HINTS, [self._storage_key(target, key)])

    def require_cached(self, rows: Iterable[HintRow]) -> None:
        """In a restartable read, raise `PageMiss` unless these hints are in the page cache."""
        if self.steps.may_restart:
            self.steps.require_cached(
                Table.HINTS, [self._storage_key(row.target, row.key) for row in rows]
            )

    def rows(self, target: NodeId, after: int, limit: int) -> list[HintRow]:
        """Hints for one node in the order of delivery, without their states.

        Unreadable rows are left out until they are repaired.

        Args:
            target: the node that the hints are for.
            after: the sequence of the last row of the page before; 0 for the first page.
            limit: at most this many, at least one. An empty page is the last.

        Raises:
            StorageError: the disk cannot be read.
        """
        rows: list[HintRow] = []
        stop = prefix_range_end(target_prefix(target))
        while not rows:
            found = self._engine.scan(
                Table.HINT_ORDER, order_row_storage_key(target, after + 1), stop, limit
            )
            if not found:
                break
            for storage_key, sealed in found:
                try:
                    rows.append(unseal_order_row(storage_key, sealed))
                except Corrupted:
                    self._on_unreadable(*split_order_row_key(storage_key))
            _, after = split_order_row_key(found[-1][0])
        return rows

    def oldest_rows(self) -> Iterator[HintRow]:
        """The hints for all nodes, oldest first, read lazily (`RestartableReadRunner.read_items`).

        Raises:
            StorageError: the disk cannot be read.
        """
        return self._rows_of(sorted(self.counts_by_target()))

    def rows_of(self, target: NodeId) -> Iterator[HintRow]:
        """As `oldest_rows`, for one node."""
        return self._rows_of([target])

    def _rows_of(self, targets: Sequence[NodeId]) -> Iterator[HintRow]:
        after = dict.fromkeys(targets, 0)
        pages = {target: deque[HintRow]() for target in targets}

        def next_row() -> HintRow | None:
            for target in [target for target, page in pages.items() if not page]:
                pages[target] += self.rows(target, after[target], _ROWS_AT_ONCE)
                if pages[target]:
                    after[target] = pages[target][-1].sequence
                else:
                    del pages[target]
            oldest = min(pages.values(), key=lambda page: page[0].sequence, default=None)
            return oldest.popleft() if oldest else None

        return iter(next_row, None)

    def keys(self, target: NodeId, partition: int, bucket: bytes, after: bytes, limit: int) -> Page:
        """The keys of a bucket in a partition that have hints for one node, with each `summary`.

        Unreadable hints are left out; they are repaired when they are due for delivery.

        Args:
            target: the node that the hints are for.
            partition: the partition to list.
            bucket: the encoded bucket; b"" for all of the partition.
            after: the last key of the page before; b"" for the first page.
            limit: at most this many, at least one.

        Raises:
            StorageError: the disk cannot be read.
        """

        def key_and_state(storage_key: bytes, record: bytes) -> tuple[bytes, bytes] | None:
            try:
                row, state = unseal_hint(storage_key, record)
            except Corrupted:
                return None
            self.large.remember_summary(row, state)
            return (row.key, state) if row.key.startswith(bucket) else None

        # The storage keys of long keys are truncated, so this range may also hold hints of other
        # buckets with long names. `key_and_state` filters them out.
        bounds = (hint_prefix(target, partition) + bucket)[:CUT_BYTES]
        start = hint_storage_key(target, partition, after) if after else bounds
        stop = prefix_range_end(bounds)
        if not self.large.summaries:
            return read_page(self._engine, Table.HINTS, start, stop, limit, key_and_state)
        find_summaries = partial(self._summaries_at, target, partition, bucket)
        return read_summary_page(
            self._engine, Table.HINTS, start, stop, limit, key_and_state, find_summaries
        )

    def keys_between(
        self, prefix: bytes, start: bytes, stop: bytes, limit: int, reverse: bool
    ) -> tuple[list[bytes], list[bytes]]:
        """The first storage keys of a range within one `hint_prefix`, and their readable keys."""
        storage_keys = self._engine.keys(Table.HINTS, start, stop, limit, reverse=reverse)
        keys = []
        for storage_key in storage_keys:
            if len(storage_key) < KEY_BYTES_MAX:
                keys.append(storage_key.removeprefix(prefix))
            elif record := self._engine.get(Table.HINTS, storage_key):
                with suppress(Corrupted):
                    keys.append(unseal_hint(storage_key, record)[0].key)
        return storage_keys, keys

    def _summaries_at(
        self, target: NodeId, partition: int, bucket: bytes, storage_keys: Sequence[bytes]
    ) -> dict[bytes, tuple[bytes, bytes]]:
        """The known summaries of a bucket's hints. Truncated storage keys find none."""
        prefix = hint_prefix(target, partition)
        found = {}
        for storage_key in storage_keys:
            key = storage_key.removeprefix(prefix)
            if key.startswith(bucket) and (summary := self.large.summaries.get((target, key))):
                found[storage_key] = (key, summary)
        return found
