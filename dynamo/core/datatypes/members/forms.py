"""Chooses whether a collection's members are stored inline in its value, or in chunks."""

from typing import Final

from dynamo.core.chunks.workspace import ChunkWorkspace
from dynamo.core.datatypes.content import Content, ContentNode, Kind
from dynamo.core.datatypes.members.chunked import HASHED_KINDS, ChunkedMembers, as_chunked
from dynamo.core.datatypes.versions import pack

CHUNKED_KINDS: Final = HASHED_KINDS | {Kind.LIST}

CHUNKED_MEMBERS_MAX: Final = 10_000_000


def choose_inline_or_chunked(
    incarnation: Content, workspace: ChunkWorkspace, members_max: int, bytes_max: int
) -> None:
    """Chunk a collection that exceeds two leaf chunks, and inline it again once it fits in one.

    The two thresholds differ so that a key does not switch back and forth with every update. If the
    key may not have chunks (`ChunkWorkspace.refusal`), it is inlined as soon as it is within
    `members_max` and `bytes_max`, so that stand-ins can hold it again.
    """
    children = incarnation.root.children
    if type(children) is ChunkedMembers:
        root = children.trie_roots.members
        if root is None or root.size_bytes <= workspace.leaf_bytes:
            incarnation.root.children = dict(children.members_from(0))
        elif workspace.refusal and root.count <= members_max and root.size_bytes <= bytes_max:
            whole = ContentNode((), dict(children.members_from(0)))
            if (
                sum(1 for _ in whole.descendants()) <= members_max
            ):  # fields of a map have members too
                incarnation.root.children = whole.children
    elif (
        incarnation.kind in CHUNKED_KINDS
        and not workspace.refusal
        and len(pack(children)) > 2 * workspace.leaf_bytes
    ):
        incarnation.root.children = as_chunked(children, incarnation.kind, workspace)
