"""Reads the durable objects of a node: one by key, or the keys and buckets of a partition in pages.

The storage key of an object is its partition and its encoded key. So a partition, and each bucket
in it, is one range on the disk.

A record that fails its checksum is lost. Its storage key is kept until something replaces it,
because a lost object is not the same as none: reads must not count it as "there is nothing", and
listings must not leave its key out.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from dynamo.core.encoding.codec import clock_of
from dynamo.core.ids import Bucket, decode_key, encode_bucket
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.errors import CodecError, Corrupted, StorageError
from dynamo.storage.engine import KEY_BYTES_MAX, Engine
from dynamo.storage.fetcher import ObjectPrefetcher
from dynamo.storage.large_objects import LargeObjectSummaries
from dynamo.storage.pages import (
    PAGE_BYTES_MAX,
    Page,
    is_in_order,
    read_listed,
    read_page,
    read_summary_page,
)
from dynamo.storage.records import (
    CUT_BYTES,
    PARTITION_BYTES,
    next_storage_key,
    partition_prefix,
    prefix_range_end,
    storage_key_of,
    unseal,
)
from dynamo.storage.tables import KeyRange, Table
from dynamo.storage.tree_index import TreeIndex, state_digest

_TABLE = Table.OBJECTS


class ObjectReader:
    """The durable objects of one node. Keys and states are encoded.

    Attributes:
        corrupted: how many records were found lost (corrupt or missing).
        repaired: how many of them were replaced since, by another replica's copy or by a new write.
        partition_of: the partition of an encoded key.
        large: which objects are large.
        fetcher: reads objects off the loop, ahead of the methods here.
        steps: restarts code that calls these methods, rather than let it block on a slow disk.
    """

    def __init__(
        self,
        engine: Engine,
        partition_of: Callable[[bytes], int],
        on_loss: Callable[[bytes], None],
        index: TreeIndex | None = None,
    ) -> None:
        """Read the objects of an engine.

        Args:
            engine: the storage engine.
            partition_of: the partition of an encoded key.
            on_loss: called with the storage key of each record that is found lost.
            index: the index of the hash trees. Pass it if its newest entries may still be in its
                journal.

        Raises:
            StorageError: the disk cannot be read.
        """
        index = index or TreeIndex(engine, partition_of)
        self.large = LargeObjectSummaries(engine, index)
        self.fetcher = ObjectPrefetcher(engine, self.large, index, self.storage_key)
        self._fetched = self.fetcher.states
        self.steps = engine.steps
        self.corrupted = 0
        self.repaired = 0
        self._engine = engine
        self._index = index
        self.partition_of = partition_of
        self._on_loss = on_loss
        self._lost: list[bytes] = []  # storage keys, in order

    def storage_key(self, key: bytes) -> bytes:
        """The storage key of the record of an encoded key."""
        prefix = self.partition_of(key).to_bytes(PARTITION_BYTES)
        return prefix + key if len(key) < CUT_BYTES else storage_key_of(prefix, key)

    def storage_keys_of(self, keys: Iterable[bytes]) -> list[bytes]:
        """`storage_key` for each key."""
        return list(map(self.storage_key, keys))

    # -- one object ------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        """A key's durable state; None if there is none, or its record is corrupt.

        Raises:
            StorageError: the disk cannot be read.
        """
        return self._committed(self.storage_key(key))

    def clock(self, key: bytes) -> bytes | None:
        """The encoded clock of what `get` returns. A large object is not read for it.

        Raises:
            StorageError: the disk cannot be read.
        """
        if self.large.exist and not self.is_lost(key) and (clock := self.large.clock(key)):
            return clock
        state = self._committed(self.storage_key(key))
        return state and clock_of(state)

    def summary(self, key: bytes) -> bytes | None:
        """Like `get`, but the bodies of a large object may be left out, and are then not read.

        `core/objects/summaries.py` explains what the result may be used for.

        Raises:
            StorageError: the disk cannot be read.
        """
        if self.large.exist and (summary := self.large.summary(key)) and not self.is_lost(key):
            return summary
        state = self._committed(self.storage_key(key))
        if state is not None and len(state) >= LARGE_STATE_BYTES_MIN:
            self.large.rebuild_later(key)
        return state

    def _stored_summaries_at(
        self, storage_keys: Sequence[bytes]
    ) -> dict[bytes, tuple[bytes, bytes]]:
        """The valid summaries at some storage keys, until they fill a page."""
        keys = self.large.keys_at(storage_keys)
        self.fetcher.require_summaries_cached(list(keys.values()))
        found = {}
        size_bytes = 0
        for storage_key, key in keys.items():
            is_intact = storage_key == self.storage_key(key) and not self._is_lost(storage_key)
            if is_intact and (summary := self.large.summary(key)):
                found[storage_key] = (key, summary)
                size_bytes += len(summary)
                if size_bytes > PAGE_BYTES_MAX:
                    break
        return found

    def try_get_states_in_bulk(self, keys: Sequence[bytes]) -> list[bytes] | None:
        """The durable state of each key, with b"" for a missing key, read in one lookup.

        Returns None if the caller must use `get`: some objects are large, lost or unreadable.
        """
        if self._lost or (self.large.exist and self.large.among(keys)):
            return None
        return self._states_at(list(map(self.storage_key, keys)))

    def _states_at(self, storage_keys: Sequence[bytes]) -> list[bytes] | None:
        """The durable states of small objects, with b"" for nothing; None if one is unreadable."""
        states = []
        try:
            for at, record in enumerate(self._engine.get_all(_TABLE, storage_keys)):
                states.append(
                    b"" if record is None else unseal(storage_keys[at], PARTITION_BYTES, record)[1]
                )
        except StorageError:
            return None
        return states

    def _committed(self, storage_key: bytes) -> bytes | None:
        if self._fetched and storage_key in self._fetched:
            key, state = self._fetched[storage_key]
            if state_digest(key, state) == self._index.digest(key):
                return state
        record = self._engine.get(_TABLE, storage_key)
        if record is None:
            return None
        try:
            return unseal(storage_key, PARTITION_BYTES, record)[1]
        except Corrupted:
            self._lose(storage_key)
            return None

    def _unseal(self, storage_key: bytes, record: bytes) -> tuple[bytes, bytes] | None:
        try:
            return unseal(storage_key, PARTITION_BYTES, record)
        except Corrupted:
            self._lose(storage_key)
            return None

    def prefetch(self, keys: Iterable[bytes], bytes_max: int, on_done: Callable[[], None]) -> None:
        """Load these objects into the page cache in the background (`Engine.prefetch`)."""
        self._engine.prefetch({_TABLE: self.storage_keys_of(keys)}, bytes_max, on_done)

    def is_lost(self, key: bytes) -> bool:
        """Whether a key's record was found corrupt or missing, and not replaced since."""
        return bool(self._lost) and self._is_lost(self.storage_key(key))

    @property
    def has_lost_records(self) -> bool:
        """Whether any record was found corrupt or missing, and not replaced since."""
        return bool(self._lost)

    def partitions_with_lost_records(self) -> list[int]:
        """The partitions that have corrupt or missing records, in order.

        A corrupt storage key may yield the number of a partition that does not exist.
        """
        return sorted({int.from_bytes(lost[:PARTITION_BYTES]) for lost in self._lost})

    def _is_lost(self, storage_key: bytes) -> bool:
        at = bisect_left(self._lost, storage_key)
        return at < len(self._lost) and self._lost[at] == storage_key

    def _lose(self, storage_key: bytes) -> None:
        """Note a corrupt or missing record, only once however often it is read before repair."""
        if not self._is_lost(storage_key):
            insort(self._lost, storage_key)
            self.corrupted += 1
            self._on_loss(storage_key)

    # -- pages -----------------------------------------------------------------------------------

    def keys(self, partition: int, bucket: bytes, after: bytes, limit: int) -> Page:
        """List a bucket's keys in a partition, including tombstones, skipping corrupt records.

        Args:
            partition: the partition to list.
            bucket: the encoded bucket; b"" for all of the partition.
            after: the last key of the page before; b"" for the first page.
            limit: at most this many, at least one.

        Raises:
            StorageError: the disk cannot be read.
        """
        start, stop = _range_of(partition, bucket, after)
        return read_page(self._engine, _TABLE, start, stop, limit, self._unseal)

    def storage_keys(self, partition: int, after: bytes, limit: int) -> list[bytes]:
        """The next storage keys of a partition after `after`. The records are not read.

        Raises:
            StorageError: the disk cannot be read.
        """
        start, stop = _range_of(partition, b"", b"")
        return self.storage_keys_between(next_storage_key(after) if after else start, stop, limit)

    def storage_keys_between(self, start: bytes, stop: bytes | None, limit: int) -> list[bytes]:
        """Up to `limit` storage keys with start <= storage key < stop. The records are not read."""
        storage_keys = self._engine.keys(_TABLE, start, stop, limit + 1)
        # A corrupt storage key may be out of order, and must not move the scan backwards.
        return [storage_key for storage_key in storage_keys if storage_key >= start][:limit]

    def keys_at(self, storage_keys: Sequence[bytes]) -> list[bytes]:
        """The encoded keys for these storage keys, in any order, without unreadable ones."""
        keys = [
            storage_key[PARTITION_BYTES:]
            for storage_key in storage_keys
            if len(storage_key) < KEY_BYTES_MAX
        ]
        if len(keys) < len(storage_keys):
            for storage_key in storage_keys:
                with suppress(Corrupted):
                    if len(storage_key) == KEY_BYTES_MAX and (
                        key := self.key_at_storage_key(storage_key)
                    ):
                        keys.append(key)
        return keys

    async def fetch_key_at(self, storage_key: bytes) -> bytes | None:
        """The encoded key of a record; None if the record is corrupt or missing.

        The record is read only if its storage key is truncated or damaged.

        Raises:
            StorageError: the disk cannot be read.
        """
        key = storage_key[PARTITION_BYTES:]
        if self.storage_key(key) == storage_key:
            return key
        found = await self.fetcher.read_key_and_state_at(storage_key)
        if (
            found is None
            and (record := await self.steps.run(self._engine.get, _TABLE, storage_key)) is not None
        ):
            found = self._unseal(storage_key, record)
        return found and found[0]

    def key_at_storage_key(self, storage_key: bytes) -> bytes | None:
        """The key for a storage key; None if the storage key is truncated and has no record.

        Raises:
            Corrupted: the record is lost, and its key with it.
            StorageError: the disk cannot be read.
        """
        if len(storage_key) < KEY_BYTES_MAX:
            return storage_key[PARTITION_BYTES:]
        if self.large.exist and (summarized := self._stored_summaries_at([storage_key])):
            return summarized[storage_key][0]
        if (record := self._engine.get(_TABLE, storage_key)) is None:
            return None
        if (found := self._unseal(storage_key, record)) is None:
            raise Corrupted(f"cannot recover the full key of lost record {storage_key[:64]!r}...")
        return found[0]

    def keys_including_corrupt(
        self, partition: int, bucket: bytes, after: bytes, limit: int
    ) -> Page:
        """Like `keys`, but with each `summary`. Corrupt records are included, with b"" for it.

        Raises:
            Corrupted: a record is lost whose key is too long to be read from its storage key.
            StorageError: the disk cannot be read.
        """
        return self._page_with_lost(*_range_of(partition, bucket, after), limit)

    def list_buckets_page(
        self,
        partition: int,
        bucket: bytes,
        after: bytes,
        limit: int,
        shows_value: Callable[[bytes], bool],
    ) -> Page:
        """The first live key of each bucket in a partition, found by jumping from bucket to bucket.

        The page also has the deleted keys and the keys of corrupt records that come before each
        first live key, since other replicas may know them as live. A corrupt record's state is b"".

        Args:
            partition: the partition to list.
            bucket: an encoded bucket, to ask for only that one; b"" for all.
            after: the last key of the page before; b"" for the first page.
            limit: at most this many keys, at least one.
            shows_value: whether a `summary` certainly is that of a live key.

        Raises:
            CodecError: `after` is no encoded key.
            Corrupted: as `keys_including_corrupt`.
            StorageError: the disk cannot be read.
        """
        prefix = partition_prefix(partition)
        start: bytes | None = prefix + bucket
        stop = prefix_range_end(prefix + bucket)
        if after:
            held = self.summary(after) if self.partition_of(after) == partition else None
            start = _next_storage_key(prefix, after, is_live=held is not None and shows_value(held))
        found: list[tuple[bytes, bytes]] = []
        size_bytes = 0
        while start is not None:
            rows, _ = self._page_with_lost(start, stop, 1)
            if not rows:
                break
            if len(found) == limit or size_bytes > PAGE_BYTES_MAX:
                return found, True
            found += rows
            key, state = rows[0]
            size_bytes += len(state)
            start = _next_storage_key(prefix, key, is_live=bool(state) and shows_value(state))
        return found, False

    def prefetch_range(
        self,
        start: bytes,
        stop: bytes | None,
        limit: int,
        bytes_max: int,
        on_done: Callable[[], None],
    ) -> None:
        """Load the objects of a `read_range` into the page cache, in the background."""
        self._engine.prefetch_ranges([KeyRange(_TABLE, start, stop, limit, bytes_max)], on_done)

    def read_range(
        self, start: bytes, stop: bytes | None, limit: int, bytes_max: int
    ) -> tuple[list[bytes], list[bytes], bytes]:
        """Read a page of objects with start <= storage key < stop, skipping corrupt records.

        Returns:
            (keys, states, next_start), with at most `limit` keys. next_start is b"" at the end.
            All but the last key and state have at most `bytes_max` bytes together.

        Raises:
            StorageError: the disk cannot be read.
        """
        keys: list[bytes] = []
        states: list[bytes] = []
        for storage_key, record in self._engine.scan(_TABLE, start, stop, limit, bytes_max):
            if (row := self._unseal(storage_key, record)) is not None:
                keys.append(row[0])
                states.append(row[1])
            limit -= 1
            bytes_max -= len(storage_key) + len(record)
            if bytes_max < 0 or not limit:
                return keys, states, next_storage_key(storage_key)
        return keys, states, b""

    def read_summary_range(
        self, start: bytes, stop: bytes | None, limit: int, bytes_max: int
    ) -> tuple[list[bytes], list[bytes], bytes]:
        """Like `read_range`, but returns the `summary` of each object."""
        listed = self._engine.keys(_TABLE, start, stop, limit) if self.large.exist else []
        stored = self._stored_summaries_at(listed) if is_in_order(start, listed) else {}
        if stored:
            rows, count = read_listed(self._engine, _TABLE, listed, stored, self._unseal, bytes_max)
            keys = [key for key, _ in rows]
            summaries = [summary for _, summary in rows]
            is_last = count == len(listed) < limit
            next_start = b"" if is_last else next_storage_key(listed[count - 1])
        else:
            keys, summaries, next_start = self.read_range(start, stop, limit, bytes_max)
        self._rebuild_missing_summaries(zip(keys, summaries, strict=True))
        return keys, summaries, next_start

    def non_empty_partitions(self, partitions: Iterable[int]) -> list[int]:
        """The given partitions that have a durable record, readable or not. No record is read.

        Raises:
            StorageError: the disk cannot be read.
        """
        ranges = {partition: _range_of(partition, b"", b"") for partition in partitions}
        self.steps.require_ranges_cached(
            *[KeyRange(_TABLE, *key_range, 1, values=False) for key_range in ranges.values()]
        )
        return [
            partition
            for partition, (start, stop) in ranges.items()
            if self._engine.keys(_TABLE, start, stop, 1)
        ]

    def _rebuild_missing_summaries(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        for key, state in rows:
            if len(state) >= LARGE_STATE_BYTES_MIN:
                self.large.rebuild_later(key)

    def _page_with_lost(self, start: bytes, stop: bytes | None, limit: int) -> Page:
        if self.large.exist:
            found, more = read_summary_page(
                self._engine, _TABLE, start, stop, limit, self._unseal, self._stored_summaries_at
            )
        else:
            found, more = read_page(self._engine, _TABLE, start, stop, limit, self._unseal)
        self._rebuild_missing_summaries(found)
        if not self._lost:
            return found, more
        prefix = start[:PARTITION_BYTES]
        rows = [(storage_key_of(prefix, key), key, state) for key, state in found]
        lost = self._lost_between(start, rows[-1][0] if more else stop)
        if not lost:
            return found, more
        rows = sorted(rows + [(storage_key, key, b"") for storage_key, key in lost])
        return [(key, state) for _, key, state in rows[:limit]], more or len(rows) > limit

    def _lost_between(self, start: bytes, end: bytes | None) -> list[tuple[bytes, bytes]]:
        """(storage key, key) of each corrupt or missing record with start < storage key < end."""
        first = bisect_right(self._lost, start)
        last = len(self._lost) if end is None else bisect_left(self._lost, end)
        lost: list[tuple[bytes, bytes]] = []
        for storage_key in self._lost[first:last]:
            if len(storage_key) == KEY_BYTES_MAX:
                raise Corrupted(
                    f"cannot recover the full key of lost record {storage_key[:64]!r}..."
                )
            key = storage_key[PARTITION_BYTES:]
            try:
                decode_key(key)
            except CodecError:  # a damaged storage key; the next write of the key detects the loss
                continue
            lost.append((storage_key, key))
        return lost


def _range_of(partition: int, bucket: bytes, after: bytes) -> tuple[bytes, bytes | None]:
    """The start and stop storage keys for a page of a listing."""
    prefix = partition_prefix(partition)
    whole = prefix + bucket
    return storage_key_of(prefix, after) if after else whole, prefix_range_end(whole)


def _next_storage_key(prefix: bytes, key: bytes, *, is_live: bool) -> bytes | None:
    """The storage key at which a listing of buckets continues after this key."""
    if not is_live:
        return storage_key_of(prefix, key)
    bucket_type, bucket, _ = decode_key(key)
    # No key has exactly this storage key: its last part would be missing.
    return prefix_range_end(prefix + encode_bucket(Bucket(bucket_type, bucket)))
