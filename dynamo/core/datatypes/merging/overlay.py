"""Combines all unexpired incarnations (lifetimes) of a key into the one content that clients see.

Usually there is one incarnation. There are several if they began independently (`incarnations.py`),
or if a node with a faster clock began a new one while the previous one is still alive by this
node's clock. An update changes them as one content. Unless it sets an expiry, they are separated
again afterwards, so each keeps its own expiry.
"""

from collections.abc import Sequence
from functools import reduce
from typing import Final

from msgspec.structs import replace

from dynamo.core.datatypes.content import Content, ContentNode, Dots
from dynamo.core.datatypes.merging.trees import overlay_trees, subtract_entries
from dynamo.core.datatypes.versions import deep_copy_of

SKEW_MS: Final = 1000
"""The tolerated clock skew.

If a key was recreated at most this far in the future, this node's clock is taken to be behind, and
the key's previous lifetime (incarnation) counts as expired. If it was recreated later than that,
the writer's clock is taken to be wrong, and the previous lifetime goes on.
"""


def visible_incarnations(incarnations: Sequence[Content], at_ms: int, now_ms: int) -> list[Content]:
    """The key's incarnations (lifetimes) that have not expired at `at_ms`.

    If their data types differ, only those with the type of the one that expires last are returned.
    """
    if len(incarnations) == 1:
        return [incarnations[0]] if at_ms < incarnations[0].expiry_ms else []
    begun_ms = [
        incarnation.created_ms
        for incarnation in incarnations
        if incarnation.created_ms <= now_ms + SKEW_MS
    ]
    ended_by_ms = max([at_ms, *begun_ms])
    alive = [incarnation for incarnation in incarnations if ended_by_ms < incarnation.expiry_ms]
    return [incarnation for incarnation in alive if incarnation.kind is alive[-1].kind]


def combine_incarnations(shown: Sequence[Content]) -> Content | None:
    """Merge a key's visible lifetimes into one `Content`, with the expiry of the last in `shown`.

    The result shares its nodes with the inputs.
    """
    if len(shown) < 2:
        return shown[0] if shown else None
    return replace(
        shown[-1], root=reduce(overlay_trees, (incarnation.root for incarnation in shown))
    )


class ContentOverlay:
    """Presents a key's overlapping lifetimes to an update as one, and separates them afterwards.

    Attributes:
        content: the combined incarnations, which the update changes in place.
    """

    def __init__(self, shown: Sequence[Content]) -> None:
        self._shorter_lived = [
            deep_copy_of(
                replace(incarnation, root=subtract_entries(incarnation.root, shown[-1].root))
            )
            for incarnation in shown[:-1]
        ]
        self.content = combine_incarnations(shown)
        self._named_by = self.content and self.content.named_by

    def dots_expiring_before_key(self, path: Sequence[bytes]) -> Dots:
        """The dots of the entries at a path that expire before `content` does."""
        nodes = [incarnation.root for incarnation in self._shorter_lived]
        for name in path:
            nodes = [node.children[name] for node in nodes if name in node.children]
        return {(entry.actor, entry.counter) for node in nodes for entry in node.entries}

    def split_into_incarnations(
        self, content: Content | None, incarnations_max: int
    ) -> list[Content]:
        """Split the content that an update produced back into parts that each keep their expiry.

        Beyond `incarnations_max`, the longest-lived incarnations are combined.
        """
        if content is None:
            return []
        if (
            not self._shorter_lived
            or content is not self.content
            or content.named_by != self._named_by
        ):
            return [content]
        shorter = [
            replace(incarnation, root=_common(incarnation.root, content.root))
            for incarnation in self._shorter_lived[: incarnations_max - 1]
        ]
        rest = reduce(subtract_entries, (incarnation.root for incarnation in shorter), content.root)
        return [
            incarnation
            for incarnation in (*shorter, replace(content, root=rest))
            if incarnation.root.exists
        ]


def _common(first: ContentNode, second: ContentNode) -> ContentNode:
    return subtract_entries(first, subtract_entries(first, second))
