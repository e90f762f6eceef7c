"""Applies operations that name many members of a large collection, in work that can pause.

What such an operation does to a member depends only on that member. So it is split into one
operation per member, and a `CollectionRewrite` applies those. Consecutive operations of a pipeline
or MULTI share one rewrite.
"""

from collections.abc import Iterator, Sequence
from copy import copy
from functools import partial
from itertools import accumulate, chain, groupby
from typing import Final, cast

from msgspec import Struct
from msgspec.structs import replace

from dynamo.core.chunks.chunk import chunk_id_of
from dynamo.core.chunks.workspace import ChunkWorkspace
from dynamo.core.datatypes import operations as op
from dynamo.core.datatypes.content import Content, ContentNode, Kind
from dynamo.core.datatypes.draft import Draft
from dynamo.core.datatypes.members.chunked import (
    ChunkedMembers,
    as_chunked,
    is_chunked,
    is_named_count_within_limit,
)
from dynamo.core.datatypes.members.forms import CHUNKED_KINDS
from dynamo.core.datatypes.members.rewrite import CollectionRewrite, run_rewrite
from dynamo.core.datatypes.operations import Operation, Result
from dynamo.core.datatypes.versions import pack

AT_ONCE_MAX: Final = 24
"""The most members of a large collection that an update changes one by one.

Each such change makes new chunks from the leaf up to the root. More members are changed by a
`CollectionRewrite`, which can pause.
"""

PLAIN_AT_ONCE_MAX: Final = 400
"""The most members that one operation adds to an unchunked key without a `CollectionRewrite`."""

_BY_NAME: Final = op.Add, op.AddScores, op.Assign, op.Remove
_USUAL_MEMBERS_MAX: Final = 1000
_MEMBER_S: Final = 0.002
_EXTRA_S_MAX: Final = 6.0

_SPLIT_STEPS: Final = 4
_APPLY_STEPS: Final = 10


def apply_in_bulk(draft: Draft, update: op.Update) -> Iterator[Result | None]:
    """Apply an update's many-member operations in bulk, and yield one result per operation.

    None means that the operation was not applied: the caller must apply it before taking the next
    result.

    Raises `WorkSliceExceeded`, and what `Draft.apply` raises.
    """
    for (kind, removes), group in groupby(
        update.operations, lambda operation: _group_of(operation, update)
    ):
        operations = list(group)
        if kind is not None and _is_bulk(draft, kind, operations, removes=removes):
            yield from _applied(draft, kind, operations, update)
        else:
            yield from (_restored(draft, operation, update) for operation in operations)


def may_need_bulk_apply(draft: Draft, update: op.Update) -> bool:
    """Whether an update names enough members that `apply_in_bulk` may be needed. A cheap test."""
    return (
        draft.update_context.workspace is not None
        and sum(map(_count, update.operations)) > AT_ONCE_MAX
    )


def extra_timeout_s(operations: Sequence[Operation]) -> float:
    """The extra timeout for an update that names many members, or pops many from a set.

    List pushes get no extra time: they are quick, and a client that gives up would repeat them.
    """
    count = -_USUAL_MEMBERS_MAX
    for operation in operations:
        if type(operation) in _BY_NAME:
            count += _count(operation)
        elif type(operation) is op.Pop and operation.kind is Kind.SET:
            count += operation.count
    return min(count * _MEMBER_S, _EXTRA_S_MAX) if count > 0 else 0.0


def _group_of(operation: Operation, update: op.Update) -> tuple[Kind | None, bool]:
    """The key by which consecutive operations are grouped: (data type, whether it removes).

    The data type is None if the operation cannot be split by member.

    Removals are kept apart, since a key that becomes empty loses its expiry. For list pushes, the
    second value says instead whether they go to the list's tail.
    """
    match operation:
        case op.Add() | op.Assign(only_if_missing=False):
            return operation.kind, False
        case op.AddInteger() | op.KeepEmpty() if operation.path:
            return operation.kind, False
        case op.AddScores() if len(operation.scores) == 1 or not operation.increments:
            return Kind.ZSET, False
        case op.Remove() if update.is_atomic or not operation.must_exist:
            return operation.kind, True
        case op.PushElements(only_if=None):
            return Kind.LIST, operation.at_end
    return None, False


def _count(operation: Operation) -> int:
    """How many top-level members or fields an operation refers to."""
    if type(operation) is op.AddScores:
        return len(operation.scores)
    if type(operation) is op.Add and not operation.path:
        return len(operation.members)
    if type(operation) is op.Remove and not operation.path:
        return len(operation.names)
    if type(operation) is op.Assign and not operation.path:
        return len(operation.texts)
    if type(operation) is op.Restore:
        return len(operation.content.root.children)
    return len(operation.texts) if type(operation) is op.PushElements else 1


def _split(operation: Operation) -> Iterator[tuple[bytes, Operation]]:
    """Split an operation into pairs of (member name, operation on only that member)."""
    if path := getattr(operation, "path", ()):
        return iter([(path[0], operation)])
    match operation:
        case op.AddScores(scores):
            return ((pair[0], replace(operation, scores=(pair,))) for pair in scores)
        case op.Add(kind, members):
            return ((name, op.Add(kind, (name,))) for name in members)
        case op.Remove(_, names):
            return ((name, replace(operation, names=(name,))) for name in dict.fromkeys(names))
        case op.Restore(Content(kind, root)):
            roots = ((name, ContentNode((), {name: node})) for name, node in root.children.items())
            return ((name, op.Restore(Content(kind, its))) for name, its in roots)
    assert type(operation) is op.Assign
    return ((name, replace(operation, texts={name: t})) for name, t in operation.texts.items())


def _is_bulk(draft: Draft, kind: Kind, operations: Sequence[Operation], *, removes: bool) -> bool:
    content = draft.content
    workspace = draft.update_context.workspace
    counts = list(map(_count, operations))
    if workspace is None or kind not in CHUNKED_KINDS or not draft.has_one_incarnation:
        return False
    if content is not None and content.kind is not kind:
        return False
    if not is_named_count_within_limit(sum(counts), len(content.root.children) if content else 0):
        return False
    if kind is Kind.LIST:  # pushed elements are adjacent, so they touch few chunks
        return (
            draft.update_context.is_ordered
            and not workspace.refusal
            and sum(counts) > PLAIN_AT_ONCE_MAX
        )
    if content is not None and is_chunked(content.root):
        return sum(counts) > AT_ONCE_MAX
    return not (removes or workspace.refusal) and max(counts) > PLAIN_AT_ONCE_MAX


def _applied(
    draft: Draft, kind: Kind, operations: Sequence[Operation], update: op.Update
) -> list[Result]:
    workspace = draft.update_context.workspace
    assert workspace is not None
    if kind is not Kind.LIST:
        return _rewrite(draft, kind, operations, update, workspace)
    pushes = cast(Sequence[op.PushElements], operations)
    texts = [text for push in pushes for text in push.texts]
    length, named = draft.positions_for_push(texts, at_end=pushes[0].at_end)
    _rewrite(draft, kind, [op.Assign(kind, named)], update, workspace)
    return [Result(length + count) for count in accumulate(map(_count, pushes))]


def _restored(draft: Draft, operation: Operation, update: op.Update) -> Result | None:
    """Apply a `Restore` with many members: create the key empty, then add the members in bulk.

    Returns None, with nothing applied, for any other operation or if the key cannot be chunked.
    """
    if type(operation) is not op.Restore or _count(operation) <= PLAIN_AT_ONCE_MAX:
        return None
    content = operation.content
    workspace = draft.update_context.workspace
    if workspace is None or workspace.refusal or content.kind not in CHUNKED_KINDS:
        return None
    result = draft.apply(op.Restore(replace(content, root=ContentNode(content.root.entries))))
    if draft.content is not None:  # its expiry may have passed
        _rewrite(draft, content.kind, [operation], update, workspace)
    return result


def _rewrite(
    draft: Draft,
    kind: Kind,
    operations: Sequence[Operation],
    update: op.Update,
    workspace: ChunkWorkspace,
) -> list[Result]:
    children = draft.content.root.children if draft.content else {}
    base = as_chunked(children, kind, workspace)
    if not base:
        base = ChunkedMembers(kind, replace(base.trie_roots, origin=draft.dot), workspace)
    work = operations, update.context, draft.dot, base.trie_roots.origin
    key = workspace.next_progress_key(chunk_id_of(pack(work)))
    earlier = workspace.progress.get(key)
    parts = _MemberParts()
    if earlier and earlier.is_done and isinstance(done := earlier.notes, _MemberParts):
        parts = replace(done, results=done.results.copy(), changed=done.changed.copy())
    keys = parts.split(operations, base)
    rule = partial(parts.apply, copy(draft), base)
    rewrite = CollectionRewrite(key, rule, [base], base, keys, None)
    members = run_rewrite(rewrite, key, notes=parts, may_pause=workspace.pauses_commands)
    if parts.changed:
        members.grown = max(parts.grown, getattr(children, "grown", b""), key=len)
        draft.replace_members(kind, members)
    return parts.totals(len(operations))


class _MemberParts(Struct):
    """Operations that are split into one *part* per member, and the results of those parts so far.

    Attributes:
        by_name: each member's parts, with the indexes of their operations.
        results: each part's result, by (operation's index, member's name, part's index).
        changed: the names of the members that have changed.
        grown: the largest member that has grown, encoded, for the size check.
    """

    by_name: dict[bytes, list[tuple[int, Operation]]] = {}
    results: dict[tuple[int, bytes, int], Result] = {}
    changed: set[bytes] = set()
    grown: bytes = b""

    def split(
        self, operations: Sequence[Operation], base: ChunkedMembers
    ) -> Iterator[bytes | None]:
        """Group the operations by member, then yield the members' trie keys in order.

        While grouping, it yields None wherever the work can pause.
        """
        by_first_byte: dict[bytes, list[bytes]] = {}
        for at, operation in enumerate(operations):
            for name, part in _split(operation):
                if name not in self.by_name:
                    key = base.trie_key_of(name)
                    by_first_byte.setdefault(key[:1], []).append(key)
                self.by_name.setdefault(name, []).append((at, part))
                base.workspace.steps += _SPLIT_STEPS
                yield None
        groups = [keys for _, keys in sorted(by_first_byte.items())]
        base.workspace.announce_lookups(base.trie_roots.members, chain.from_iterable(groups))
        for keys in groups:
            yield from sorted(keys)

    def apply(
        self, draft: Draft, base: ChunkedMembers, name: bytes, nodes: list[ContentNode | None]
    ) -> ContentNode | None:
        """Apply one member's operations to a draft that has only this member. A `MemberRule`."""
        (node,) = nodes
        parts = self.by_name.get(name, ())
        old_bytes = len(pack(node))
        draft.content = Content(base.kind, ContentNode((), {name: node})) if node else None
        draft.is_changed = False
        for number, (at, part) in enumerate(parts):
            self.results[at, name, number] = draft.apply(part)
        (self.changed.add if draft.is_changed else self.changed.discard)(name)
        node = draft.content.root.children.get(name) if draft.content else None
        if len(new := pack(node)) > max(old_bytes, len(self.grown)):
            self.grown = new
        base.workspace.steps += _APPLY_STEPS * len(parts)
        return node

    def totals(self, count: int) -> list[Result]:
        """The result of each of the `count` operations, combined from its per-member results.

        The numbers are added up. If a member's result has data or a refusal, that result is used.
        """
        numbers = [0] * count
        others = {}
        for (at, _, _), result in self.results.items():
            numbers[at] += result.number
            if result.packed or result.refusal:
                others[at] = result
        return [others.get(at) or Result(number) for at, number in enumerate(numbers)]
