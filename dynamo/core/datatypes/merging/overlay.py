"""What a key shows at one time: all of its lives that have not ended, as one content.

Usually that is one life. There are several if they began independently (`lives.py`), or if a node
with a faster clock has begun a life while the one before goes on by this clock. An update changes
them as one. Unless it names an expiry, they are taken apart again, so it extends none of them.
"""

from collections.abc import Sequence
from functools import reduce
from typing import Final

from msgspec.structs import replace

from dynamo.core.datatypes.content import Content, ContentNode, Dots
from dynamo.core.datatypes.merging.trees import overlaid, without
from dynamo.core.datatypes.versions import copy_of

SKEW_MS: Final = 1000
"""A life that begins up to so far ahead shows that this node is behind, so the one before has
ended. If it begins later, its writer's clock was wrong, and the one before goes on."""


def shown_of(lives: Sequence[Content], at_ms: int, now_ms: int) -> list[Content]:
    """Those lives that had not ended at `at_ms`, and are of the kind of the last."""
    if len(lives) == 1:
        return [lives[0]] if at_ms < lives[0].end_ms else []
    begun_ms = [life.began_ms for life in lives if life.began_ms <= now_ms + SKEW_MS]
    ended_by_ms = max([at_ms, *begun_ms])
    alive = [life for life in lives if ended_by_ms < life.end_ms]
    return [life for life in alive if life.kind is alive[-1].kind]


def as_one(shown: Sequence[Content]) -> Content | None:
    """The entries of all these lives, with the expiry of the last. It shares nodes with them."""
    if len(shown) < 2:
        return shown[0] if shown else None
    return replace(shown[-1], root=reduce(overlaid, (life.root for life in shown)))


class ContentOverlay:
    """Several lives that an update finds shown.

    Attributes:
        content: all of them as one; the update changes it in place.
    """

    def __init__(self, shown: Sequence[Content]) -> None:
        self._shorter = [
            copy_of(replace(life, root=without(life.root, shown[-1].root))) for life in shown[:-1]
        ]
        self.content = as_one(shown)
        self._named_by = self.content and self.content.named_by

    def ending(self, path: Sequence[bytes]) -> Dots:
        """The dots of those entries at a path that end before `content` does."""
        nodes = [life.root for life in self._shorter]
        for name in path:
            nodes = [node.children[name] for node in nodes if name in node.children]
        return {(entry.actor, entry.counter) for node in nodes for entry in node.entries}

    def apart(self, content: Content | None, lives_max: int) -> list[Content]:
        """The lives that an update has left, if it ended with this content.

        Beyond `lives_max`, those that end last become one.
        """
        if content is None:
            return []
        if not self._shorter or content is not self.content or content.named_by != self._named_by:
            return [content]
        shorter = [
            replace(life, root=_common(life.root, content.root))
            for life in self._shorter[: lives_max - 1]
        ]
        rest = reduce(without, (life.root for life in shorter), content.root)
        return [life for life in (*shorter, replace(content, root=rest)) if life.root.exists]


def _common(one: ContentNode, other: ContentNode) -> ContentNode:
    return without(one, without(one, other))
