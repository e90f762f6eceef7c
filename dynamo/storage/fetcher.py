"""Fetches objects off the event loop, so that reading them on it does not wait for the disk.

A change of a key is one synchronous function (`objects.py`). Where that function cannot restart
after a page cache miss (`steps.py`), as in a batch of clients' requests, its caller asks which keys
would wait, and fetches them first. Small objects are then in the page cache. A large object is also
copied and verified in a thread. That copy is used for one event loop iteration, if its clock still
matches the stored one.

This is only an optimisation: without it, reads return the same but block the event loop.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import filterfalse
from typing import Final, TypeVar

from dynamo.storage.engine import Engine
from dynamo.storage.large_objects import LargeObjectSummaries, summary_row_key
from dynamo.storage.records import PARTITION_BYTES, unseal_large_record
from dynamo.storage.tables import Table
from dynamo.storage.tree_index import TreeIndex

_BYTES_MAX: Final = 2**28

OnFetched = Callable[[bool], None]
"""Called once, perhaps at once: with True when the objects are there, or False at the deadline."""


_StateBefore = tuple[bytes, bytes] | None
_T = TypeVar("_T")


class _Fetch:
    """One call of `ObjectPrefetcher.fetch`.

    Attributes:
        large: the key of the large object to read into memory, if any.
        written: the keys for which it also loads the rows that a write needs.
    """

    def __init__(
        self,
        keys: Sequence[bytes],
        written: Sequence[bytes],
        large: bytes | None,
        until_s: float,
        on_done: OnFetched,
    ) -> None:
        self.keys = keys
        self.written = frozenset(written)
        self.large = large
        self._on_done: OnFetched | None = on_done
        self._timer = asyncio.get_running_loop().call_at(until_s, self.end)

    def end(self, *, is_in_time: bool = False) -> None:
        """Call `on_done`, at most once."""
        on_done = self._on_done
        self._on_done = None
        self._timer.cancel()
        try:
            if on_done is not None:
                on_done(is_in_time)
        except Exception as failure:  # others may wait for the same object
            asyncio.get_running_loop().call_exception_handler(
                {"message": "fetch callback failed", "exception": failure}
            )


class ObjectPrefetcher:
    """Fetches the objects of one node. Keys are encoded.

    Attributes:
        states: keys and states of the large objects that were just fetched, by their storage keys.
        is_cold: reads often miss the page cache, so small objects need fetching too.
        is_fetch_needed: `would_wait` may be true for some key.
        size_bytes, is_large: see `LargeObjectSummaries`.
        steps: see `Engine`.
        hint_rows: a function that returns the storage keys at which some keys may have hints, each
            mapped to its key.
    """

    def __init__(
        self,
        engine: Engine,
        large: LargeObjectSummaries,
        index: TreeIndex,
        storage_key: Callable[[bytes], bytes],
    ) -> None:
        self.states: dict[bytes, tuple[bytes, bytes]] = {}
        self._ready: dict[bytes, _Fetch] = {}  # the keys just fetched, each with its last fetch
        self._engine = engine
        self.steps = engine.steps
        self.hint_rows: Callable[[Sequence[bytes]], dict[bytes, bytes]] = lambda _keys: {}
        self.size_bytes = large.size_bytes
        self.is_large = large.__contains__
        self._large = large
        self._index = index
        self._storage_key = storage_key
        self._reading: dict[bytes, list[_Fetch]] = {}  # by storage key
        large.on_exist_changed = self._update_flags
        engine.on_cold_changed.append(self._update_flags)
        self._update_flags()

    def _update_flags(self) -> None:
        self.is_cold = self._engine.is_cold
        self.is_fetch_needed = self.is_cold or self._large.exist

    @property
    def read_delay_s(self) -> float:
        """About how long a fetch waits for the disk now (`Engine.read_delay_s`)."""
        return self._engine.read_delay_s

    def is_fetch_needed_for(self, keys: Iterable[bytes]) -> bool:
        """Whether `would_wait` may be true for any of these keys."""
        return self._engine.is_cold or bool(self._large.among(keys))

    def would_wait(self, key: bytes, clock_only: bool = False) -> bool:
        """Whether an object, or its clock, should be fetched before it is read."""
        if key in self._ready:
            return False
        if self._engine.is_cold and self.uncached_keys([key], ()):
            return True
        if self._large.exist and key in self._large:
            return not (clock_only and self._large.clock(key))
        return False

    def keys_to_fetch(self, keys: Sequence[bytes]) -> set[bytes]:
        """The keys that should be fetched before they are written here.

        A write also reads the key's hints, and its row in the index of the hash trees.
        """
        missing = self.uncached_keys(keys, keys) if self._engine.is_cold else set()
        if self._large.exist:
            missing.update(filterfalse(self._ready.__contains__, self._large.among(keys)))
        return missing

    def uncached_keys(self, keys: Sequence[bytes], written: Sequence[bytes]) -> set[bytes]:
        """The keys for which `fetch_for_batch` would have to read the disk.

        Keys that were just fetched count as cached. `written` are the keys that will be written.
        """
        missing = self._uncached_among(list(filterfalse(self._ready.__contains__, keys)), ())
        unknown = [key for key in written if not (key in missing or self._is_ready_for_write(key))]
        if unknown:
            missing |= self._uncached_among((), unknown)
        return missing

    def _is_ready_for_write(self, key: bytes) -> bool:
        """Whether a key was just fetched for a write. A fetch for a read leaves out its hints."""
        return key in self._ready and key in self._ready[key].written

    def _uncached_among(self, keys: Sequence[bytes], written: Sequence[bytes]) -> set[bytes]:
        return {
            rows[storage_key]
            for table, rows in self._small_rows(keys, written).items()
            for storage_key in self._engine.uncached_keys(table, list(rows))
        }

    def _small_rows(
        self, keys: Sequence[bytes], written: Sequence[bytes]
    ) -> dict[Table, dict[bytes, bytes]]:
        """The rows to prefetch, as {table: {storage key: key}}.

        For a large object, these are only the rows that hold and verify its summary.
        """
        rows = {}
        if written and (hints := self.hint_rows(written)):
            rows[Table.HINTS] = hints
        if self._large.exist and (large := list(filter(self._large.__contains__, keys))):
            keys = list(filterfalse(set(large).__contains__, keys))
            if self._engine.is_cold:
                rows[Table.META] = {summary_row_key(key): key for key in large}
                written = [*written, *large]
        if keys:
            rows[Table.OBJECTS] = {self._storage_key(key): key for key in keys}
        if written:
            rows[Table.TREES] = {self._index.storage_key(key): key for key in written}
        return rows

    def require_cached(self, keys: Sequence[bytes], *, clock_only: bool = False) -> list[bytes]:
        """In a restartable read, raise `PageMiss` unless these objects are in the page cache.

        Returns the keys of the large objects that still need a `fetch`.
        """
        self.require_summaries_cached(keys)
        large = filter(self._large.__contains__, keys) if self._large.exist else ()
        return [key for key in large if self.would_wait(key, clock_only)]

    def require_summaries_cached(self, keys: Sequence[bytes]) -> None:
        """In a restartable read, raise `PageMiss` unless `summary` would find its rows cached."""
        if self.steps.may_restart:
            for table, rows in self._small_rows(keys, ()).items():
                self.steps.require_cached(table, list(rows))

    def require_tree_index_cached(self, keys: Iterable[bytes]) -> None:
        """In a restartable read, raise `PageMiss` unless the keys' hash tree rows are cached."""
        if self.steps.may_restart:
            self.steps.require_cached(Table.TREES, list(map(self._index.storage_key, keys)))

    def fetch(
        self,
        keys: Sequence[bytes],
        until_s: float,
        on_done: OnFetched,
        *,
        written: Sequence[bytes] = (),
    ) -> None:
        """Fetch objects. The first large one is kept in memory, all others in the page cache.

        Args:
            keys: the encoded keys.
            until_s: the deadline, by the loop's clock.
            on_done: gets whether the fetch ended in time. It can then read the objects without
                waiting for the disk, and so can a task that it wakes.
            written: the keys that will be written, as for `keys_to_fetch`.
        """
        large = list(filter(self._large.__contains__, keys)) if self._large.exist else []
        fetch = _Fetch(keys, written, large[0] if large else None, until_s, on_done)
        rows = self._small_rows(keys, written)
        for key in large[1:]:
            rows.setdefault(Table.OBJECTS, {})[self._storage_key(key)] = key
        engine = self._engine
        if engine.is_cold and not any(
            engine.uncached_keys(table, list(rows[table])) for table in rows
        ):
            rows = {}
        self._prefetch(fetch, rows)

    def _prefetch(self, fetch: _Fetch, rows: dict[Table, dict[bytes, bytes]]) -> None:
        if keys := {table: list(some) for table, some in rows.items()}:
            self._engine.prefetch(keys, _BYTES_MAX, partial(self._read_large, fetch))
        else:
            self._read_large(fetch)

    async def fetch_for_write(self, keys: Sequence[bytes], until_s: float) -> bool:
        """Await `fetch` before changing the objects. Returns False if the deadline passed."""
        ended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.fetch(keys, until_s, partial(_resolve, ended), written=keys)
        return await ended

    def fetch_for_batch(
        self,
        keys: Sequence[bytes],
        written: Sequence[bytes],
        until_s: float,
        then: Callable[[], None],
    ) -> None:
        """Like `fetch`, for a batch of requests. Of a large object it fetches only the clock.

        Requests for large objects are never batched.
        """
        small = list(filterfalse(self._large.__contains__, keys)) if self._large.exist else keys
        fetch = _Fetch(small, written, None, until_s, lambda _is_in_time: then())
        self._prefetch(fetch, self._small_rows(keys, written))

    async def read_key_and_state_at(self, storage_key: bytes) -> _StateBefore:
        """Read a record's key and state off the loop; None if it is missing or unreadable."""
        ended: asyncio.Future[_StateBefore] = asyncio.get_running_loop().create_future()
        self._read(storage_key, partial(_resolve, ended))
        return await ended

    def _read(self, storage_key: bytes, on_done: Callable[[_StateBefore], None]) -> None:
        unseal = partial(unseal_large_record, storage_key, PARTITION_BYTES)
        self._engine.read(Table.OBJECTS, storage_key, unseal, on_done)

    def _read_large(self, fetch: _Fetch) -> None:
        """Read the fetch's large object, if any. It comes last, so that it is held only briefly."""
        if fetch.large is None:
            self._arrived(fetch, None)
        elif (storage_key := self._storage_key(fetch.large)) in self._reading:
            self._reading[storage_key].append(fetch)
        else:
            self._reading[storage_key] = [fetch]
            self._read(storage_key, partial(self._was_read, storage_key))

    def _was_read(self, storage_key: bytes, found: _StateBefore) -> None:
        for fetch in self._reading.pop(storage_key):
            self.steps.start(partial(self._arrived_with_clock, fetch, found))

    def _arrived_with_clock(self, fetch: _Fetch, found: _StateBefore) -> None:
        """Finish a fetch once its large object has been read.

        That read may have evicted the fetch's other rows, so they are loaded again if necessary.
        """
        self.require_summaries_cached(fetch.keys)
        self.steps.may_restart = False
        self._arrived(fetch, found)

    def _arrived(self, fetch: _Fetch, found: _StateBefore) -> None:
        if found is not None:
            self.states[self._storage_key(found[0])] = found
        self._ready.update(dict.fromkeys(fetch.keys, fetch))
        fetch.end(is_in_time=True)
        asyncio.get_running_loop().call_soon(self._drop, fetch)  # after the woken task has run

    def _drop(self, fetch: _Fetch) -> None:
        for key in fetch.keys:
            if self._ready.get(key) is fetch:
                del self._ready[key]
                if self.states:
                    self.states.pop(self._storage_key(key), None)


def _resolve(future: asyncio.Future[_T], result: _T) -> None:
    if not future.done():
        future.set_result(result)
