"""What a key shows at one time: all of its incarnations that have not ended, as one content.

Usually that is one incarnation. There are several if they began independently (`incarnations.py`),
or if a node with a faster clock has begun an incarnation while the one before goes on by this
clock. An update changes them as one. Unless it names an expiry, they are taken apart again, so it
extends none of them.
"""

from collections.abc import Sequence
from functools import reduce
from typing import Final

from msgspec.structs import replace

from dynamo.core.datatypes.content import Content, ContentNode, Dots
from dynamo.core.datatypes.merging.trees import overlaid, without
from dynamo.core.datatypes.versions import copy_of

SKEW_MS: Final = 1000
"""An incarnation that begins up to so far ahead shows that this node is behind, so the one
before has
ended. If it begins later, its writer's clock was wrong, and the one before goes on."""


def shown_of(incarnations: Sequence[Content], at_ms: int, now_ms: int) -> list[Content]:
    """Those incarnations that had not ended at `at_ms`, and are of the kind of the last."""
    if len(incarnations) == 1:
        return [incarnations[0]] if at_ms < incarnations[0].end_ms else []
    begun_ms = [
        incarnation.began_ms
        for incarnation in incarnations
        if incarnation.began_ms <= now_ms + SKEW_MS
    ]
    ended_by_ms = max([at_ms, *begun_ms])
    alive = [incarnation for incarnation in incarnations if ended_by_ms < incarnation.end_ms]
    return [incarnation for incarnation in alive if incarnation.kind is alive[-1].kind]


def as_one(shown: Sequence[Content]) -> Content | None:
    """The entries of all these incarnations, with the expiry of the last. It shares nodes with
    them.
    """
    if len(shown) < 2:
        return shown[0] if shown else None
    return replace(shown[-1], root=reduce(overlaid, (incarnation.root for incarnation in shown)))


class ContentOverlay:
    """Several incarnations that an update finds shown.

    Attributes:
        content: all of them as one; the update changes it in place.
    """

    def __init__(self, shown: Sequence[Content]) -> None:
        self._shorter = [
            copy_of(replace(incarnation, root=without(incarnation.root, shown[-1].root)))
            for incarnation in shown[:-1]
        ]
        self.content = as_one(shown)
        self._named_by = self.content and self.content.named_by

    def ending(self, path: Sequence[bytes]) -> Dots:
        """The dots of those entries at a path that end before `content` does."""
        nodes = [incarnation.root for incarnation in self._shorter]
        for name in path:
            nodes = [node.children[name] for node in nodes if name in node.children]
        return {(entry.actor, entry.counter) for node in nodes for entry in node.entries}

    def apart(self, content: Content | None, incarnations_max: int) -> list[Content]:
        """The incarnations that an update has left, if it ended with this content.

        Beyond `incarnations_max`, those that end last become one.
        """
        if content is None:
            return []
        if not self._shorter or content is not self.content or content.named_by != self._named_by:
            return [content]
        shorter = [
            replace(incarnation, root=_common(incarnation.root, content.root))
            for incarnation in self._shorter[: incarnations_max - 1]
        ]
        rest = reduce(without, (incarnation.root for incarnation in shorter), content.root)
        return [
            incarnation
            for incarnation in (*shorter, replace(content, root=rest))
            if incarnation.root.exists
        ]


def _common(one: ContentNode, other: ContentNode) -> ContentNode:
    return without(one, without(one, other))
