"""The one join of all data types: an entry survives unless a sibling has seen its dot and lacks it.

This is the observed-remove rule (Bieniusa et al., "An optimized conflict-free replicated set",
2012). A removal needs no record of its own, and an add that it has not seen survives it.

Replicas merge `Siblings` as for any key, and the join is a function of the merged state. So it is
commutative, associative and idempotent because that merge is.

Time only hides. First the join chooses among concurrent kinds and texts, and only then it drops
each entry whose holders have all expired. The other way round, an expiry would uncover an older
value.
"""

import math
from collections.abc import Sequence

from dynamo.core import expiry
from dynamo.core.datatypes import hyperloglog
from dynamo.core.datatypes.content import Content, Entry, Kind, Node, Run, Sketch, Text
from dynamo.core.datatypes.versions import Version, to_version
from dynamo.core.siblings import Context, Siblings
from dynamo.core.values import Value

_NOTHING = Node()
_BEFORE_ANY_EXPIRY_MS = -1


def values_of(state: Siblings) -> list[Value]:
    """The siblings of a key.

    Raises:
        CodecError: one is malformed.
    """
    return [value for _, value in expiry.values_of(state)]


def holds_datatype(state: Siblings) -> bool:
    """Whether a sibling of a key belongs to a data type and is no tombstone.

    Raises:
        CodecError: one is malformed.
    """
    return any(value.datatype_state and not value.deleted for value in values_of(state))


def content_of(values: Sequence[Value], now_ms: int) -> Content | None:
    """What a key with these siblings holds, as the caller's own copy; None if nothing.

    Plain objects count only if there is no data type beside them.

    Raises:
        CodecError: a value is malformed.
    """
    joined = join([to_version(value) for value in values if value.datatype_state], now_ms)
    return joined or object_in(values, now_ms)


def object_in(values: Sequence[Value], now_ms: int) -> Content | None:
    """What stands for the plain objects among these siblings; None if none is alive."""
    ends = [_end(value) for value in values if not value.datatype_state and value.is_alive(now_ms)]
    return Content(Kind.OBJECT, Node(), 0, _instant(max(ends))) if ends else None


def join(versions: Sequence[Version], now_ms: int) -> Content | None:
    """The content that concurrent versions add up to at this time; None if nothing is left."""
    contents = [content for _, content in versions if content is not None]
    if len(versions) == len(contents) == 1:
        return contents[0] if now_ms < _end(contents[0]) else None
    contents.sort(key=lambda content: (content.created_at_ms, content.kind), reverse=True)
    has_one_kind = len({content.kind for content in contents}) == 1
    for newest in contents:
        if has_one_kind or _Join(versions, _BEFORE_ANY_EXPIRY_MS).content(newest):
            return _Join(versions, now_ms).content(newest)
    return None


def has_removed(seen: Context, entry: Entry) -> bool:
    """Whether a version that has seen these dots, and lacks the entry, has removed it."""
    return seen.get(entry.actor, 0) >= entry.counter


class _Join:
    """Joins the trees of all versions, node by node. Lists have one item for each version."""

    def __init__(self, versions: Sequence[Version], now_ms: int) -> None:
        self._versions = versions
        self._now_ms = now_ms
        self._ends = [0 if content is None else _end(content) for _, content in versions]
        self._shown_until: float = 0

    def content(self, newest: Content) -> Content | None:
        """The join of the versions of this kind. The others only remove."""
        roots = [
            content.root if content is not None and content.kind is newest.kind else _NOTHING
            for _, content in self._versions
        ]
        root = self._node(roots)
        if not root.exists:
            return None
        return Content(newest.kind, root, newest.created_at_ms, _instant(self._shown_until))

    def _node(self, nodes: list[Node]) -> Node:
        if nodes.count(nodes[0]) == len(nodes):  # most members of a large set
            return nodes[0] if self._shows(max(self._ends)) else _NOTHING
        children = {}
        for name in dict.fromkeys(name for node in nodes for name in node.children):
            child = self._node([node.children.get(name, _NOTHING) for node in nodes])
            if child.exists:
                children[name] = child
        survivors = _without_older_texts(self._survivors(nodes))
        return Node(tuple(entry for entry, end in survivors if self._shows(end)), children)

    def _survivors(self, nodes: list[Node]) -> list[tuple[Entry, float]]:
        """The entries that no version has removed, each with the time when all holders expire."""
        copies: dict[tuple[bytes, int, str], dict[int, Entry]] = {}
        for at, node in enumerate(nodes):
            for entry in node.entries:
                name = entry.actor, entry.counter, type(entry).__name__
                copies.setdefault(name, {})[at] = entry
        survivors = []
        for _, held in sorted(copies.items()):
            entry = _latest(list(held.values()))
            lacking = (seen for at, (seen, _) in enumerate(self._versions) if at not in held)
            if not any(has_removed(seen, entry) for seen in lacking):
                survivors.append((entry, max(self._ends[at] for at in held)))
        return survivors

    def _shows(self, end: float) -> bool:
        """Whether what expires then is shown. The key lives as long as anything that it shows."""
        self._shown_until = max(self._shown_until, end)
        return self._now_ms < end


def _latest(copies: list[Entry]) -> Entry:
    """The merge of the copies of one entry. Only runs and sketches change."""
    first = copies[0]
    if type(first) is Sketch:
        registers = [copy.registers for copy in copies if type(copy) is Sketch]
        return Sketch(first.actor, first.counter, hyperloglog.union(registers))
    return max(copies, key=lambda copy: copy.changes if type(copy) is Run else 0)


def _without_older_texts(survivors: list[tuple[Entry, float]]) -> list[tuple[Entry, float]]:
    texts = [entry for entry, _ in survivors if type(entry) is Text]
    newest = max(texts, key=lambda text: (text.time_ms, text.actor, text.counter), default=None)
    return [(entry, end) for entry, end in survivors if type(entry) is not Text or entry is newest]


def _end(expiring: Content | Value) -> float:
    return math.inf if expiring.expires_at_ms is None else expiring.expires_at_ms


def _instant(end: float) -> int | None:
    return None if end == math.inf else int(end)
