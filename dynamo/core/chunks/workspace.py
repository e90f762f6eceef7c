"""The chunks of one key as a request sees them: the stored ones, and the request's new ones.

Most requests read a few chunks. One that has to visit many members, as a join after a long split
does, raises `WorkSliceExceeded` before it has had any effect. Its caller runs the rest in *slices*,
between which other tasks run, and repeats the request with the same `progress`, which has the
result.
"""

import math
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Protocol, TypeVar, cast

from dynamo.core.chunks.budget import TOO_MUCH_WORK, LoadBudget
from dynamo.core.chunks.chunk import (
    ChunkId,
    ChunkRef,
    InnerChunk,
    TrieChunk,
    chunk_id_of,
    decode_chunk,
    encode_chunk,
)
from dynamo.core.chunks.heads import TrieRoots
from dynamo.core.ids import Actor
from dynamo.errors import BadRequest, ChunksMissing, NotReady

LEAF_BYTES: Final = 2048
"""The size limit of a leaf with several items.

A collection above twice this size is stored in chunks.
"""

SLICE_STEPS: Final = 4000
"""How much work is done between two yields to the event loop. A step is about 1 us of CPU."""

_T = TypeVar("_T")
_UNUSED_PROGRESS_MAX: Final = 4
_LOAD_STEPS: Final = 10
_MAKE_STEPS: Final = 30
_BYTES_PER_STEP: Final = 256
_LOADED_BYTES_PER_STEP: Final = 384


class ChunkSource(Protocol):
    """The stored chunks of one key."""

    def load(self, chunk_id: ChunkId, /) -> TrieChunk:
        """A chunk, which the caller must not change. Raises `ChunksMissing`."""


class ChunksInMemory(dict[ChunkId, bytes]):
    """A `ChunkSource` of encoded chunks by their ids."""

    def load(self, chunk_id: ChunkId) -> TrieChunk:
        """See `ChunkSource`."""
        if chunk_id not in self:
            raise ChunksMissing(ids=(chunk_id,))
        return decode_chunk(self[chunk_id])


class WorkSliceExceeded(NotReady):
    """Raised if a request needs too much work to run without a pause. It has had no effect.

    Attributes:
        workspace: holds the saved progress, for the retry.
        slices: each `next` continues the work up to the next pause, and may raise `ChunksMissing`
            or `CodecError`.
    """

    REASON: Final = (
        "this large collection is busy with a merge or a long-running command; try again"
    )

    def __init__(self, workspace: "ChunkWorkspace", slices: Iterator[None]) -> None:
        super().__init__(self.REASON)
        self.workspace = workspace
        self.slices = slices


@dataclass(slots=True)
class RewriteProgress:
    """The progress of a `CollectionRewrite`, kept between the attempts of a request.

    Attributes:
        inputs: the source collections.
        result: the result so far.
        earlier: the previous attempt's inputs, if this attempt starts from that attempt's result.
        pauses: how many attempts have raised `WorkSliceExceeded`.
        notes: anything else that the caller saves for its retry, such as per-member results.
    """

    inputs: Sequence[TrieRoots]
    result: TrieRoots
    earlier: Sequence[TrieRoots] = ()
    pauses: int = 0
    is_done: bool = False
    notes: object = None


class ChunkWorkspace:
    """Loads and creates the chunks (trie nodes) of one key's large collection.

    Attributes:
        source: loads the stored chunks.
        leaf_bytes: the leaf size (`LEAF_BYTES`). Tries with different leaf sizes are compatible.
        refusal: why the key may not become a large collection; "" if it may.
        made: the newly created chunks, including any that a later change has replaced. A caller may
            remove the chunks that `source` can load.
        steps: the units of work done since the last yield to the event loop.
        on_lookups: called with a trie's root and the keys that will be looked up in it next, so
            that the source can prefetch their chunks concurrently.
        budget: limits `load` while an update applies its operations.
        progress: the saved state of long computations, from which the request's retry resumes.
        searched: a cache for searches in a list: text -> chunk id -> whether that subtree has the
            text. If the text is a leaf's only element, the entry is that element's position.
        has_paused: whether a computation has paused, by raising `WorkSliceExceeded`.
        has_resumed: whether this attempt has reused earlier progress.
        is_editing: a trie edit is under way, and needs chunks in `made` that are not yet reachable
            from a root.
        pauses_commands: whether the update's operations may pause, as the merge of siblings may.
            Their saved progress is useful only to a retry that writes with the same dot.
        minted: what a retry needs to write with the same dot: the actor, its count of earlier dots,
            and the event loop time until which the dot may be reused.
    """

    on_lookups: Callable[[ChunkId, Iterable[bytes]], None] | None = None
    budget: LoadBudget | None = None
    is_editing = False
    pauses_commands = True
    minted: tuple[Actor, int, float] | None = None

    def __init__(
        self, source: ChunkSource, leaf_bytes: int | None = None, refusal: str = ""
    ) -> None:
        self.source = source
        self.leaf_bytes = leaf_bytes or LEAF_BYTES
        self.refusal = refusal
        self.made: dict[ChunkId, tuple[bytes, TrieChunk]] = {}
        self.steps = self._pausable_steps = 0
        self.progress: dict[Hashable, RewriteProgress] = {}
        self.searched: dict[bytes, dict[ChunkId, bool | bytes]] = {}
        self.has_paused = self.has_resumed = False
        self._calls: Counter[Hashable] | None = None

    def load(self, ref: ChunkRef) -> TrieChunk:
        """Load a chunk. The caller must not change it.

        Raises `ChunksMissing` or `CodecError`, and `BadRequest` if the `budget` is spent.
        """
        made = self.made.get(ref.id)
        self.steps += 1 if made else _LOAD_STEPS
        # Only a leaf with a single item can be large. For the other leaves, the limit on steps
        # bounds the bytes too.
        if ref.count == 1:
            self._charge(ref.id, ref.size_bytes)
        if self.budget is not None and self.steps > self.budget.steps_max:
            raise BadRequest(TOO_MUCH_WORK)
        chunk = made[1] if made else self.source.load(ref.id)
        # An inner chunk's key prefix (`path`) can be very long. It counts against the budget only
        # after loading, since `ref` does not state its length.
        if type(chunk) is InnerChunk and len(chunk.path) > LEAF_BYTES:
            self._charge(ref.id, len(chunk.path) // 2)
        return chunk

    def announce_lookups(self, trie: ChunkRef | None, keys: Iterable[bytes]) -> None:
        """Tell the source which keys will be looked up in a trie next, in this order."""
        if trie is not None and self.on_lookups is not None:
            self.on_lookups(trie.id, keys)

    def _charge(self, chunk_id: ChunkId, size_bytes: int) -> None:
        self.steps += size_bytes // _LOADED_BYTES_PER_STEP
        if self.budget is not None:
            self.budget.charge(chunk_id, size_bytes)

    def make_chunk(self, chunk: TrieChunk, count: int, size_bytes: int) -> ChunkRef:
        """Add a chunk. `count` and `size_bytes` are the totals of the items below it."""
        chunk_id = chunk_id_of(data := encode_chunk(chunk))
        self.made[chunk_id] = data, chunk
        self.steps += _MAKE_STEPS + len(data) // _BYTES_PER_STEP
        return ChunkRef(chunk_id, count, size_bytes)

    def new_chunks_under(self, roots: Iterable[ChunkId]) -> dict[ChunkId, bytes]:
        """The newly made chunks that are reachable from `roots`, encoded, parents first."""
        found: dict[ChunkId, bytes] = {}
        waiting = list(roots)
        while waiting:
            if (chunk_id := waiting.pop()) in self.made and chunk_id not in found:
                found[chunk_id], chunk = self.made[chunk_id]
                if isinstance(chunk, InnerChunk):
                    waiting += [child.id for child in chunk.slots.values() if child.id in self.made]
        return found

    def take_new_chunks(self, roots: Iterable[ChunkId]) -> Iterator[bytes]:
        """Yield the newly made chunks that are reachable from `roots`, encoded, parents first.

        This empties `made`, unless an edit is under way.
        """
        made = self.made.copy() if self.is_editing else self.made
        waiting = list(roots)
        while waiting:
            if found := made.pop(waiting.pop(), None):
                yield found[0]
                if isinstance(found[1], InnerChunk):
                    waiting += [child.id for child in found[1].slots.values() if child.id in made]
        made.clear()

    def begin_attempt(self) -> None:
        """Reset the per-attempt counters before a request is retried. Saved progress is kept."""
        self._calls = None
        self._pausable_steps = 0

    def next_progress_key(self, work: Hashable) -> Hashable:
        """Return the next key under which this work saves its state in `progress`.

        The nth call for the same `work` gets the same key in every attempt of the request.
        """
        self._calls = self._calls or Counter()
        self._calls[work] += 1
        self.has_resumed |= (work, self._calls[work]) in self.progress
        return work, self._calls[work]

    def roots_of_saved_progress(self) -> list[ChunkId]:
        """The trie roots that saved progress refers to, whose chunks a retry still needs."""
        used = [
            (*progress.inputs, *progress.earlier, progress.result)
            for progress in self.progress.values()
        ]
        return sorted({ref.id for some in used for tries in some for ref in tries.refs})

    @property
    def is_pause_due(self) -> bool:
        """Whether the work since the last yield to the event loop exceeds `SLICE_STEPS`."""
        return self.steps > SLICE_STEPS

    def run(
        self, work: Iterator[None], progress: RewriteProgress, *, may_pause: bool = True
    ) -> None:
        """Run `work` to its end, or raise `WorkSliceExceeded` when it is time to pause.

        `work` yields wherever it can pause, and holds only a few chunks at a time. So the budget's
        limit on bytes does not apply. Its limit on steps is checked once, before `work` begins.
        """
        if (budget := self.budget) is not None and self.steps > budget.steps_max:
            raise BadRequest(TOO_MUCH_WORK)
        self.budget = None
        # The work allowed at a time doubles after every second pause, so the work ends even if
        # its inputs keep changing.
        start = self.steps - self._pausable_steps
        steps_max = start + (SLICE_STEPS << progress.pauses // 2) if may_pause else math.inf
        for _ in work:
            if self.steps > steps_max:
                progress.pauses += 1
                self.has_paused = True
                self._drop_unused_progress()
                raise WorkSliceExceeded(self, self._slices(work))
        self._pausable_steps = self.steps - start
        self.budget = budget

    def collect_in_slices(
        self, name: Hashable, inputs: Sequence[TrieRoots], items: Iterator[_T]
    ) -> list[_T]:
        """Collect `items` into a list, as work that can pause by raising `WorkSliceExceeded`.

        A retry with the same `name` and `inputs` reuses the list, so the items must depend on
        nothing else.
        """
        earlier = self.progress.get(key := self.next_progress_key(name))
        if earlier is not None and earlier.is_done and earlier.inputs == inputs:
            return cast(list[_T], earlier.notes)
        found: list[_T] = []
        progress = RewriteProgress(
            inputs, TrieRoots(), (), earlier.pauses if earlier else 0, notes=found
        )

        def work() -> Iterator[None]:
            yield from map(found.append, items)
            progress.is_done = True

        self.progress[key] = progress
        self.run(work(), progress, may_pause=self.pauses_commands)
        return found

    def _drop_unused_progress(self) -> None:
        """Drop saved progress that this attempt did not use.

        Of the unused entries whose work had paused, the last few are kept, since a retry may need
        them.
        """
        calls = (self._calls or Counter()).items()
        used = {(work, at + 1) for work, count in calls for at in range(count)}
        awaited = [
            key for key, progress in self.progress.items() if progress.pauses and key not in used
        ]
        kept = {*used, *awaited[-_UNUSED_PROGRESS_MAX:]}
        self.progress = {key: progress for key, progress in self.progress.items() if key in kept}
        self.searched = dict(list(self.searched.items())[-len(kept) :])

    def _slices(self, work: Iterator[None]) -> Iterator[None]:
        for _ in work:
            if self.is_pause_due:
                yield
                self.steps = 0
