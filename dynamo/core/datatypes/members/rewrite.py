"""Builds a large collection from others, member by member, in work that can pause and resume.

A rule gives each member of the result from the members of that name in the inputs. So:

1. The result can begin as a copy of one input, and only members that may change are visited. If a
   sample shows that few are left, as after a concurrent DEL, it begins empty instead.
2. The work can pause after any member (`core/chunks/workspace.py`).
3. If the inputs have changed when the request is repeated, only the changed members are visited
   again. So a join ends, although another region goes on writing.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence, Set
from itertools import chain, islice
from typing import Final, NamedTuple, TypeAlias

from dynamo.core.chunks import trie
from dynamo.core.chunks.chunk import chunk_id_of
from dynamo.core.chunks.heads import TrieRoots
from dynamo.core.chunks.workspace import RewriteProgress
from dynamo.core.datatypes.content import ContentNode
from dynamo.core.datatypes.members.chunked import ChunkedMembers, as_chunked, decode_member
from dynamo.core.datatypes.versions import pack

BATCH_MEMBERS: Final = 16
"""About how many members can be changed between two yields to the event loop."""

# Changed members are written to chunks rarely, since each such flush rebuilds an affected chunk
# only once, however many of its members have changed.
_BATCHES_PER_FLUSH: Final = 128
_FLUSH_BYTES: Final = 2**22
_BYTES_PER_STEP: Final = 256
_SAMPLES: Final = 8
_MEMBER_STEPS: Final = 15

MemberRule: TypeAlias = Callable[[bytes, list[ContentNode | None]], ContentNode | None]
"""Computes a member from its name and its copy in each input. An empty result is left out."""


class CollectionRewrite(NamedTuple):
    """Describes how to build a large collection from others, member by member.

    Attributes:
        name: identifies the rule, so that paused work can resume.
        rule: computes each member of the result.
        inputs: the source collections, which must not change.
        base: the collection from which the result starts.
        changed: a superset of the trie keys in which the result differs from `base`. A None in the
            sequence marks a point where the rewrite may pause.
        kept: a superset of the result's trie keys, which are visited instead of `changed` if the
            result starts empty. None if it must start as a copy of `base`.
    """

    name: Hashable
    rule: MemberRule
    inputs: Sequence[ChunkedMembers]
    base: ChunkedMembers
    changed: Iterable[bytes | None]
    kept: Iterable[bytes] | None


def rewrite_collection(rewrite: CollectionRewrite) -> ChunkedMembers:
    """Run a rewrite, or resume it.

    Raises `WorkSliceExceeded`, and what `ChunkWorkspace.load` raises.
    """
    return run_rewrite(
        rewrite, rewrite.base.workspace.next_progress_key((rewrite.name, rewrite.base.kind))
    )


def run_rewrite(
    rewrite: CollectionRewrite, key: Hashable, *, notes: object = None, may_pause: bool = True
) -> ChunkedMembers:
    """Run or resume a rewrite, saving its progress and `notes` in the workspace, under `key`."""
    workspace = rewrite.base.workspace
    kind = rewrite.base.kind
    inputs = [members.trie_roots for members in rewrite.inputs]
    earlier = workspace.progress.get(key)
    member_at = _member_finder(rewrite)
    keys: Iterable[bytes | None]
    if earlier is not None and earlier.is_done:
        pairs = zip(earlier.inputs, inputs, strict=True)
        keys = chain(
            *(trie.differing_keys(workspace, old.members, new.members) for old, new in pairs)
        )
        progress = RewriteProgress(inputs, earlier.result, earlier.inputs, earlier.pauses)
    else:
        start, keys = _start(rewrite, member_at)
        progress = RewriteProgress(inputs, start)
    workspace.progress[key] = progress
    progress.notes = notes
    result = ChunkedMembers(kind, progress.result, workspace)
    workspace.run(_visit(keys, member_at, result, progress), progress, may_pause=may_pause)
    return result


def without_named_members(members: ChunkedMembers, names: Set[bytes]) -> ChunkedMembers:
    """A copy of `members` without `names`. Raises what `rewrite_collection` raises.

    `names` must be determined by the update's dot, so that a paused update can resume the work.
    """

    def rule(name: bytes, nodes: list[ContentNode | None]) -> ContentNode | None:
        return None if name in names else nodes[0]

    base = members.copy()
    keys = sorted(map(members.trie_key_of, names))
    key = base.workspace.next_progress_key(chunk_id_of(pack(keys)))
    rewrite = CollectionRewrite(key, rule, [base], base, keys, None)
    return run_rewrite(rewrite, key, may_pause=base.workspace.pauses_commands)


def as_rewrite_inputs(roots: Sequence[ContentNode]) -> list[ChunkedMembers]:
    """The members of each root in chunked form, as inputs of a `CollectionRewrite`.

    The roots must be of one kind, and at least one must be chunked.
    """
    first = next(root.children for root in roots if type(root.children) is ChunkedMembers)
    return [as_chunked(root.children, first.kind, first.workspace) for root in roots]


def keys_that_differ(base: ChunkedMembers, others: Iterable[ChunkedMembers]) -> Iterator[bytes]:
    """The keys in which any of `others` differs from `base`."""
    for other in others:
        yield from trie.differing_keys(
            base.workspace, base.trie_roots.members, other.trie_roots.members
        )


def keys_in_common(base: ChunkedMembers, others: Iterable[ChunkedMembers]) -> Iterator[bytes]:
    """A superset of the keys that `base` shares with any of `others`."""
    for other in others:
        yield from min(base, other, key=len).trie_keys()


def trie_keys_of_all(base: ChunkedMembers, others: Iterable[ChunkedMembers]) -> Iterator[bytes]:
    """The keys of all these collections, duplicates included."""
    for members in (base, *others):
        yield from members.trie_keys()


def _member_finder(rewrite: CollectionRewrite) -> Callable[[bytes], ContentNode | None]:
    base = rewrite.base
    cursors = [
        trie.TrieCursor(base.workspace, members.trie_roots.members) for members in rewrite.inputs
    ]

    def member_at(key: bytes) -> ContentNode | None:
        base.workspace.steps += _MEMBER_STEPS
        nodes = [
            decode_member(value) if (value := cursor.value_at(key)) else None for cursor in cursors
        ]
        node = rewrite.rule(base.member_name_in(key), nodes)
        return node if node is not None and node.exists else None

    return member_at


def _start(
    rewrite: CollectionRewrite, member_at: Callable[[bytes], ContentNode | None]
) -> tuple[TrieRoots, Iterable[bytes | None]]:
    """Choose whether the result starts from `base` or empty.

    Returns the starting tries and the keys to visit.
    """
    base = rewrite.base
    changed = iter(rewrite.changed)
    if rewrite.kept is None:
        return base.trie_roots, changed
    if len(first := list(islice(changed, BATCH_MEMBERS))) == BATCH_MEMBERS:
        ranks = (len(base) * at // _SAMPLES for at in range(_SAMPLES))
        sample = [member_at(key) for rank in ranks for key in islice(base.trie_keys(rank), 1)]
        if 2 * sample.count(None) > len(sample):
            return TrieRoots(origin=base.trie_roots.origin), rewrite.kept
    return base.trie_roots, chain(first, changed)


def _visit(
    keys: Iterable[bytes | None],
    member_at: Callable[[bytes], ContentNode | None],
    result: ChunkedMembers,
    progress: RewriteProgress,
) -> Iterator[None]:
    def flush() -> Iterator[None]:
        result.workspace.is_editing = True
        yield from result.flush_in_steps()
        progress.result = result.trie_roots
        result.workspace.is_editing = False

    count = size_bytes = 0
    for key in keys:
        yield
        if key is None:
            continue
        if (node := member_at(key)) is not None:
            result[result.member_name_in(key)] = node
            size_bytes += (its_bytes := len(pack(node)))
            result.workspace.steps += its_bytes // _BYTES_PER_STEP
        elif result:
            result.pop(result.member_name_in(key), None)
        is_heavy = size_bytes + result.held_bytes > _FLUSH_BYTES
        if (count := count + 1) >= BATCH_MEMBERS * _BATCHES_PER_FLUSH or is_heavy:
            count = size_bytes = 0
            yield from flush()
    yield from flush()
    progress.is_done = True
