"""Fetches objects off the event loop, so that reading them on it does not wait for the disk.

The stores read and change objects synchronously, which serves as a key's lock (`objects.py`). So a
caller first asks `would_wait`, and if it is true, waits for `fetch`. Small objects are then in the
page cache. A large object is also copied and verified in a thread. That copy is used for one turn
of the event loop, if its clock still matches the stored one.

This is only an optimisation: without it, reads return the same but block the event loop.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, TypeVar

from dynamo.storage.engine import Engine, Table
from dynamo.storage.large_objects import LargeObjects
from dynamo.storage.records import PARTITION_BYTES, unseal_in_steps
from dynamo.storage.tree_index import TreeIndex

_KEYS_AT_ONCE: Final = 8
"""How many small objects one thread reads in a row."""

_BYTES_MAX: Final = 2**28

OnFetched = Callable[[bool], None]
"""Called once, perhaps at once: with True when the objects are there, or False at the deadline."""


_StateBefore = tuple[bytes, bytes] | None
_T = TypeVar("_T")


class _Fetch:
    """One call of `Fetcher.fetch`.

    Attributes:
        large: the key whose state is wanted in memory.
        awaited: how many prefetches have not ended.
    """

    def __init__(
        self, keys: Sequence[bytes], large: bytes | None, until_s: float, on_done: OnFetched
    ) -> None:
        self.keys = keys
        self.large = large
        self.awaited = 1
        self._on_done: OnFetched | None = on_done
        self._timer = asyncio.get_running_loop().call_at(until_s, self.end)

    def end(self, *, is_in_time: bool = False) -> None:
        """Call `on_done`, at most once."""
        on_done, self._on_done = self._on_done, None
        self._timer.cancel()
        try:
            if on_done is not None:
                on_done(is_in_time)
        except Exception as failure:  # others may wait for the same object
            asyncio.get_running_loop().call_exception_handler(
                {"message": "a follower of a fetch raised", "exception": failure}
            )


class Fetcher:
    """Fetches the objects of one node. Keys are encoded.

    Attributes:
        states: keys and states of the large objects that were just fetched, by their storage keys.
        size_bytes: see `LargeObjects`.
    """

    def __init__(
        self,
        engine: Engine,
        large: LargeObjects,
        index: TreeIndex,
        storage_key: Callable[[bytes], bytes],
    ) -> None:
        self.states: dict[bytes, tuple[bytes, bytes]] = {}
        self._ready: dict[bytes, _Fetch] = {}  # by key, the last fetch that brought it
        self._engine = engine
        self.size_bytes = large.size_bytes
        self._large = large
        self._index = index
        self._storage_key = storage_key
        self._reading: dict[bytes, list[_Fetch]] = {}  # by storage key

    @property
    def is_cold(self) -> bool:
        """Whether small objects should be fetched too."""
        return self._engine.is_cold

    @property
    def is_needed(self) -> bool:
        """Whether `would_wait` may be true for any key."""
        return self._engine.is_cold or self._large.exist

    def would_wait(self, key: bytes, clock_only: bool = False) -> bool:
        """Whether an object, or its clock, should be fetched before it is read."""
        if self._large.exist and key in self._large:
            if clock_only and self._large.clock(key):
                return False
        elif not self._engine.is_cold:
            return False
        return key not in self._ready

    def fetch(
        self, keys: Sequence[bytes], until_s: float, on_done: OnFetched, *, indexed: bool = False
    ) -> None:
        """Fetch objects. The first large one is kept in memory, all others in the page cache.

        Args:
            keys: the encoded keys.
            until_s: the deadline, by the loop's clock.
            on_done: may read them without waiting, and so may a task that it wakes.
            indexed: their entries in the index of the hash trees will be read too.
        """
        large = next((key for key in keys if key in self._large), None)
        fetch = _Fetch(keys, large, until_s, on_done)
        wanted = {
            Table.OBJECTS: [self._storage_key(key) for key in keys if key != large],
            Table.TREES: [*map(self._index.storage_key, keys)] if indexed else [],
        }
        step = partial(self._step, fetch)
        for table, storage_keys in wanted.items():
            for at in range(0, len(storage_keys), _KEYS_AT_ONCE):
                fetch.awaited += 1
                self._engine.prefetch(
                    table, storage_keys[at : at + _KEYS_AT_ONCE], _BYTES_MAX, step
                )
        step()

    async def fetched(self, keys: Sequence[bytes], until_s: float) -> bool:
        """Await `fetch` before changing the objects. Returns False if the deadline passed."""
        ended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.fetch(keys, until_s, partial(_resolve, ended), indexed=True)
        return await ended

    def for_batch(
        self, keys: Iterable[bytes], until_s: float, then: Callable[[], None], *, indexed: bool
    ) -> None:
        """Fetch the small objects of a batch, up to a deadline. Large objects are never batched."""
        small = [key for key in keys if key not in self._large]
        self.fetch(small, until_s, lambda _is_in_time: then(), indexed=indexed)

    async def record_at(self, storage_key: bytes) -> _StateBefore:
        """Read a record's key and state off the loop; None if it is missing or unreadable."""
        ended: asyncio.Future[_StateBefore] = asyncio.get_running_loop().create_future()
        self._read(storage_key, partial(_resolve, ended))
        return await ended

    def _read(self, storage_key: bytes, on_done: Callable[[_StateBefore], None]) -> None:
        unseal = partial(unseal_in_steps, storage_key, PARTITION_BYTES)
        self._engine.read(Table.OBJECTS, storage_key, unseal, on_done)

    def _step(self, fetch: _Fetch) -> None:
        """Count a finished prefetch. The large object is read last, to hold its memory briefly."""
        fetch.awaited -= 1
        if fetch.awaited:
            return
        if fetch.large is None:
            self._arrived(fetch, None)
        elif (storage_key := self._storage_key(fetch.large)) in self._reading:
            self._reading[storage_key].append(fetch)
        else:
            self._reading[storage_key] = [fetch]
            self._read(storage_key, partial(self._was_read, storage_key))

    def _was_read(self, storage_key: bytes, found: _StateBefore) -> None:
        for fetch in self._reading.pop(storage_key):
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
