"""Gives a request the chunks of its key, and finishes the work that is too long for one turn.

That work belongs to the key and not to a request. It goes on when the client has given up. Its
chunks go to the disk as they are made, pinned, and the next request finds the result. Updates of
the key wait meanwhile, so that the result is still of use.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from dynamo.core.chunks.chunk import ChunkId
from dynamo.core.chunks.forest import Forest, Unfinished
from dynamo.core.metrics import Count, Metric
from dynamo.errors import ChunksMissing, DynamoError, NotReady
from dynamo.node.calls import checked
from dynamo.node.chunks.answers import PIN_S_MAX, PIN_S_MIN
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.part import Part
from dynamo.node.tasks import Tasks, woken
from dynamo.storage.chunks.key_chunks import RECEIVED_MAX

_RETRY_S: Final = 0.005
_KEPT_FACTOR: Final = 10  # a result is kept for this multiple of the time that it took


@dataclass(slots=True)
class _LongWork:
    """Work on one key that takes many turns of the loop, and its result.

    `roots` are pinned for `kept_s` after each use. `timer` drops the result a second sooner.
    While it `is_reserved` for the request that began it, no other update may outdate the result.
    """

    forest: Forest
    kept_s: float = PIN_S_MIN
    roots: Sequence[ChunkId] = ()
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    is_reserved: bool = False
    error: DynamoError | None = None
    timer: asyncio.TimerHandle | None = None


class KeyForests(Part):
    """Makes a `Forest`, the view of a key's chunks, for each attempt of a request.

    Keys are encoded.
    """

    def __init__(self, copier: ChunkCopier, tasks: Tasks) -> None:
        self._copier = copier
        self._store = copier.store
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        self._work: dict[bytes, _LongWork] = {}
        self._turn = asyncio.Lock()
        self._slices = 0

    def metrics(self) -> Sequence[Metric]:
        meaning = "slices of long reads, merges and removals in large collections"
        return [Count("collection_slices", meaning, lambda: self._slices)]

    def for_read(self, key: bytes, refusal: str = "") -> Forest:
        """A forest for a read, with the results of finished long work on the key."""
        chunks = self._store.of(key)
        forest = Forest(chunks, refusal=refusal)
        if (
            (work := self._work.get(key))
            and work.ended.is_set()
            and tuple(work.roots) in chunks.pins
        ):
            forest.progress, forest.has_paused = dict(work.forest.progress), True
            forest.searched, forest.minted = work.forest.searched, work.forest.minted
        return forest

    def for_update(self, key: bytes, refusal: str) -> Forest:
        """As `for_read`. Raises `Unfinished` during long work on the key."""
        if (work := self._work.get(key)) and (work.is_reserved or not work.ended.is_set()):
            raise Unfinished(Forest(self._store.of(key)), iter(()))
        return self.for_read(key, refusal)

    def succeeded(self, key: bytes, forest: Forest, roots: Sequence[ChunkId] = ()) -> None:
        """End an attempt. `roots` are the roots of the head that the attempt is about to store."""
        if roots:
            self._hand_over(key, forest, roots)
        if forest.has_resumed and (work := self._work.get(key)) and work.ended.is_set():
            for progress in work.forest.progress.values():
                progress.pauses = 0
            self._keep(key, work)

    def begin(self, key: bytes, unfinished: Unfinished) -> None:
        """Go on with long work, unless some is running on the key. Raises `Overloaded`."""
        earlier, work = self._work.get(key), _LongWork(unfinished.forest)
        if not work.forest.progress or (earlier is not None and not earlier.ended.is_set()):
            return
        self._tasks.spawn(self._run(key, work, unfinished), "work on a large collection")
        self._work[key] = work
        if earlier is not None and earlier.timer is not None:
            earlier.timer.cancel()
            work.kept_s, work.roots = earlier.kept_s, earlier.roots

    async def finish(self, key: bytes, unfinished: Unfinished, until_s: float) -> None:
        """Begin long work if necessary, and wait for its end, so that the request can be retried.

        Raises:
            NotReady: the time is up; the work goes on.
            DynamoError: the work has failed.
        """
        self.begin(key, unfinished)
        if (work := self._work.get(key)) is None:
            return
        is_own = work.forest is unfinished.forest
        work.is_reserved |= is_own
        try:
            await woken(work.ended, until_s - self._loop.time())
        finally:
            work.is_reserved &= not is_own
        if not is_own:  # the requests that have waited go on in separate turns
            await self.next_slice()
        if not work.ended.is_set() or self._loop.time() >= until_s:
            raise NotReady(Unfinished.REASON)
        checked(work.error)

    async def catch_up(
        self,
        key: bytes,
        roots: Sequence[ChunkId],
        missing: ChunksMissing,
        until_s: float,
        *,
        can_spare: bool,
    ) -> bool:
        """Fetch the tries that an update has read, and the chunk that it has missed.

        Returns:
            False if the tries take long and the update `can_spare` the own copy. They are fetched
            in the background then.

        Raises:
            ChunksMissing: no node has them, or the time is up.
        """
        copier, chunks, has_tries = self._copier, self._store.of(key), True
        if (pin := chunks.pins.get(tuple(roots))) is not None and pin.is_complete:
            await asyncio.sleep(_RETRY_S)  # damaged, or already fetched for another update
        elif can_spare:
            has_tries = await copier.fetch_if_quick(key, roots, until_s)
        else:
            await copier.fetch(key, roots, until_s)
        for chunk_id in missing.ids[:1]:
            await copier.fetch_one(key, roots, chunk_id)
        return has_tries

    async def next_slice(self) -> None:
        """Wait for a turn of the loop in which no other slice runs."""
        self._slices += 1
        async with self._turn:
            await asyncio.sleep(0)

    async def _run(self, key: bytes, work: _LongWork, unfinished: Unfinished) -> None:
        forest, began_s = unfinished.forest, self._loop.time()
        try:
            await self._spill(key, work, forest)
            for _ in unfinished.slices:
                took_s = self._loop.time() - began_s
                work.kept_s = min(max(work.kept_s, _KEPT_FACTOR * took_s), PIN_S_MAX)
                self._store.of(key).pin(work.roots, work.kept_s, awaits_head=False)
                await self.next_slice()
                if forest.made and not forest.is_editing:
                    await self._spill(key, work, forest)
            await self._spill(key, work, forest)
            self._keep(key, work)
        except DynamoError as error:
            work.error = NotReady(f"the work on this large collection has failed: {error}")
        finally:
            if work.timer is None:
                del self._work[key]
            work.ended.set()

    async def _spill(self, key: bytes, work: _LongWork, forest: Forest) -> None:
        """Store on this node's disk all chunks that the work needs or has made."""
        chunks, before, roots = self._store.of(key), work.roots, forest.roots_in_progress()
        chunks.pin(roots, work.kept_s, awaits_head=False)
        await self.next_slice()
        if len(forest.made) <= RECEIVED_MAX:  # few enough to go ahead of their head
            self._hand_over(key, forest, roots)
        await self._copier.give(None, key, roots, forest.take_made(roots), PIN_S_MIN)
        await self._copier.fetch(key, roots)
        work.roots = roots
        if before != roots and tuple(before) in chunks.pins:
            chunks.unpin(tuple(before))

    def _hand_over(self, key: bytes, forest: Forest, roots: Sequence[ChunkId]) -> None:
        chunks = self._store.of(key)
        for chunk_id in forest.made_under(roots):
            chunks.add(chunk_id, *forest.made[chunk_id])

    def _keep(self, key: bytes, work: _LongWork) -> None:
        self._store.of(key).pin(work.roots, work.kept_s, awaits_head=False)
        if work.timer is not None:
            work.timer.cancel()
        work.timer = self._loop.call_later(work.kept_s - 1, self._work.pop, key)
