"""Applies the rules of `trees.py` to large collections, and visits only members that may change.

Each function takes roots, at least one of them chunked, and the rule for one member. Without the
chunks it returns an outline (a placeholder without readable members), which is non-empty whenever
the true result may be. So a live key is never mistaken for a deleted one.
"""

from collections.abc import Callable, Hashable, Sequence
from itertools import chain, islice

from dynamo.core.chunks.chunk import CHUNK_ID_BYTES, ChunkRef
from dynamo.core.chunks.heads import TrieRoots
from dynamo.core.datatypes.content import Children, ContentNode, Kind
from dynamo.core.datatypes.members.chunked import ChunkedMembers, lacks_chunk_source
from dynamo.core.datatypes.members.rewrite import (
    BATCH_MEMBERS,
    CollectionRewrite,
    MemberRule,
    as_rewrite_inputs,
    keys_in_common,
    keys_that_differ,
    rewrite_collection,
    trie_keys_of_all,
)


def join_children(
    name: Hashable,
    roots: dict[int, ContentNode],
    chosen: Sequence[int],
    join: Callable[[dict[int, ContentNode]], ContentNode],
    *,
    is_of_all: bool,
) -> Children:
    """Join the members of the roots whose indexes are in `chosen`.

    `is_of_all` means that `chosen` includes a root of every sibling. Only then can a subtree common
    to all roots be kept without reading it. A sibling without a chosen root, such as a tombstone,
    may have removed any member.
    """
    if any(map(lacks_chunk_source, roots.values())):
        return _outline([roots[tree] for tree in chosen])
    inputs = dict(zip(roots, as_rewrite_inputs(list(roots.values())), strict=True))
    base, *own = sorted((inputs[tree] for tree in chosen), key=len, reverse=True)
    others = [members for tree, members in inputs.items() if tree not in chosen]
    changed = trie_keys_of_all(base, own)
    if is_of_all:
        changed = chain(keys_that_differ(base, own), keys_in_common(base, others))

    def rule(_: bytes, nodes: list[ContentNode | None]) -> ContentNode:
        return join({tree: node for tree, node in zip(inputs, nodes, strict=True) if node})

    name = (name, tuple(roots), tuple(chosen))
    kept = trie_keys_of_all(base, own)
    return rewrite_collection(
        CollectionRewrite(name, rule, list(inputs.values()), base, changed, kept)
    )


def overlay_children(
    first: ContentNode,
    second: ContentNode,
    overlay: Callable[[ContentNode, ContentNode], ContentNode],
) -> Children:
    """The union of the members of both roots. `overlay` combines a member that is in both."""
    if lacks_chunk_source(first) or lacks_chunk_source(second):
        return _outline([first, second])
    small, base = sorted(inputs := as_rewrite_inputs([first, second]), key=len)

    def rule(_: bytes, nodes: list[ContentNode | None]) -> ContentNode | None:
        ours, theirs = nodes
        return overlay(ours, theirs) if ours and theirs else ours or theirs

    kept = trie_keys_of_all(base, [small])
    return rewrite_collection(
        CollectionRewrite(overlay, rule, inputs, base, small.trie_keys(), kept)
    )


def subtract_children(
    first: ContentNode,
    second: ContentNode,
    rest: Callable[[ContentNode, ContentNode], ContentNode],
    *,
    drops_equal: bool = False,
) -> Children:
    """Subtract `second` from `first`, member by member: `rest` subtracts a shared member.

    `drops_equal` promises that `rest` returns an empty node for two equal members.
    """
    if lacks_chunk_source(first) or lacks_chunk_source(second):
        return _outline([first])
    base, others = inputs = as_rewrite_inputs([first, second])

    def rule(_: bytes, nodes: list[ContentNode | None]) -> ContentNode | None:
        ours, theirs = nodes
        return rest(ours, theirs) if ours and theirs else ours

    is_alike = drops_equal and 2 * len(base) > len(others)
    kept = keys_that_differ(base, [others]) if is_alike else base.trie_keys()
    return rewrite_collection(
        CollectionRewrite(rest, rule, inputs, base, keys_in_common(base, [others]), kept)
    )


def map_children(
    name: Hashable, members: ChunkedMembers, change: Callable[[ContentNode], ContentNode | None]
) -> Children:
    """Apply `change` to each member. `name` identifies the change, so paused work can resume."""
    base = members.copy()

    def rule(_: bytes, nodes: list[ContentNode | None]) -> ContentNode | None:
        return nodes[0] and change(nodes[0])

    return rewrite_collection(
        CollectionRewrite(name, rule, [base], base, base.trie_keys(), base.trie_keys())
    )


def have_common_entry(first: ContentNode, second: ContentNode) -> bool:
    """Whether two collections have entries with the same dot, at the root or in the same member."""
    if _shared(b"", [ContentNode(first.entries), ContentNode(second.entries)]):
        return True
    # If the chunks are unavailable, this returns True. That is safe: the later expiry then wins.
    return may_rule_keep_any_member(
        _shared, *sorted((first, second), key=lambda root: len(root.children))
    )


def may_rule_keep_any_member(rule: MemberRule, root: ContentNode, other_root: ContentNode) -> bool:
    """Whether `rule` keeps any member of `root`, given the member of that name in `other_root`.

    Returns True if the chunks of either collection are not available.
    """
    if lacks_chunk_source(root) or lacks_chunk_source(other_root):
        return True
    ours, theirs = inputs = as_rewrite_inputs([root, other_root])
    first = islice(ours.members_from(0), BATCH_MEMBERS)
    if any(rule(name, [node, theirs.get(name)]) for name, node in first):
        return True
    return bool(
        rewrite_collection(
            CollectionRewrite(rule, rule, inputs, ours, ours.trie_keys(), ours.trie_keys())
        )
    )


def _shared(_: bytes, nodes: list[ContentNode | None]) -> ContentNode | None:
    """A `MemberRule` that keeps a member only if its two copies have a dot in common."""
    ours, theirs = nodes
    return ours if ours and theirs and not ours.dots.isdisjoint(theirs.dots) else None


def _outline(roots: Sequence[ContentNode]) -> Children:
    """A placeholder for a collection whose chunks are unavailable, with only a member count.

    Reading a member raises `ChunksMissing`, so no answer is ever partial.
    """
    count = max(len(root.children) for root in roots)
    return (
        ChunkedMembers(Kind.SET, TrieRoots(ChunkRef(bytes(CHUNK_ID_BYTES), count, count)))
        if count
        else {}
    )
