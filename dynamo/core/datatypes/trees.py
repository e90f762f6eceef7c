"""The one join of all trees: an entry survives unless a sibling has seen its dot and lacks it.

This is the observed-remove rule (Bieniusa et al., "An optimized conflict-free replicated set",
2012). A removal needs no record of its own, and an add that it has not seen survives it. The rule
knows nothing of time; `join.py` says which trees are joined.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple, TypeGuard

from dynamo.core.datatypes import hyperloglog
from dynamo.core.datatypes.content import Claim, Entry, FloatRun, Naming, Node, Run, Sketch, Text
from dynamo.core.siblings import Context

_NOTHING = Node()


class Joined(NamedTuple):
    """The join of some trees.

    Attributes:
        root: may share nodes with them.
        holders: those of them that have an entry which survives.
    """

    root: Node
    holders: set[int]


class Trees:
    """All trees of a key's siblings. A tree is named by its place in the lists."""

    def __init__(self, seen: Sequence[Context], owners: Sequence[int], roots: list[Node]) -> None:
        """Join nothing yet.

        Args:
            seen: for each sibling, the dots that its writer had seen.
            owners: for each tree, the sibling that has it.
            roots: for each tree, its root.
        """
        self._seen = seen
        self._owners = owners
        self._roots = roots

    def survives(self, entry: Entry | Naming, holders: Collection[int]) -> bool:
        """Whether no sibling has removed an entry that these trees have."""
        having = {self._owners[tree] for tree in holders}
        return not any(
            has_removed(seen, entry) for at, seen in enumerate(self._seen) if at not in having
        )

    def join(self, chosen: Sequence[int], hidden: Collection[int] = ()) -> Joined:
        """The join of the chosen trees. The others only keep their siblings from removing.

        What only `hidden` trees have is left out, but only after the choice among texts. So a text
        that is left out uncovers no older one.
        """
        holders: set[int] = set()
        is_of_all = len({self._owners[tree] for tree in chosen}) == len(self._seen)

        def is_shown(trees: Collection[int]) -> bool:
            holders.update(trees)
            return not hidden or any(tree not in hidden for tree in trees)

        def joined(nodes: list[Node]) -> Node:
            own = [nodes[tree] for tree in chosen]
            if is_of_all and own.count(own[0]) == len(own):  # most members of a large set
                return own[0] if is_shown(chosen) else _NOTHING
            children = {}
            for name in dict.fromkeys(name for node in own for name in node.children):
                child = joined([node.children.get(name, _NOTHING) for node in nodes])
                if child.exists:
                    children[name] = child
            survivors = _without_outranked_texts(self._survivors(nodes, chosen))
            return Node(tuple(entry for entry, trees in survivors if is_shown(trees)), children)

        return Joined(joined(self._roots), holders)

    def _survivors(self, nodes: list[Node], chosen: Sequence[int]) -> list[tuple[Entry, list[int]]]:
        """The entries that no sibling has removed, each with the chosen trees that have it."""
        copies: dict[tuple[bytes, int, str], dict[int, Entry]] = {}
        for tree, node in enumerate(nodes):
            for entry in node.entries:
                name = entry.actor, entry.counter, type(entry).__name__
                copies.setdefault(name, {})[tree] = entry
        survivors = []
        for _, held in sorted(copies.items()):
            if trees := [tree for tree in chosen if tree in held]:
                entry = _latest([held[tree] for tree in trees])
                if self.survives(entry, held):
                    survivors.append((entry, trees))
        return survivors


def overlaid(lower: Node, upper: Node) -> Node:
    """Both trees in one. Where both have a text, that of the upper one is left."""
    dots = {(entry.actor, entry.counter) for entry in upper.entries}
    has_text = any(isinstance(entry, Text) for entry in upper.entries)
    further = (
        entry
        for entry in lower.entries
        if (entry.actor, entry.counter) not in dots and not (has_text and isinstance(entry, Text))
    )
    children = {
        name: overlaid(lower.children[name], child) if name in lower.children else child
        for name, child in upper.children.items()
    }
    return Node((*upper.entries, *further), lower.children | children)


def without(node: Node, other: Node) -> Node:
    """A tree without the entries that another one has, unless they have changed since."""
    children = {
        name: without(child, other.children[name]) if name in other.children else child
        for name, child in node.children.items()
    }
    entries = tuple(entry for entry in node.entries if entry not in other.entries)
    return Node(entries, {name: child for name, child in children.items() if child.exists})


def has_removed(seen: Context, entry: Entry | Naming) -> bool:
    """Whether a version that has seen these dots, and lacks the entry, has removed it."""
    return seen.get(entry.actor, 0) >= entry.counter


def is_pending(entry: Entry) -> TypeGuard[Claim]:
    """Whether an entry is a claim that may still win or lose."""
    return type(entry) is Claim and not entry.is_confirmed


def _latest(copies: list[Entry]) -> Entry:
    """The merge of the copies of one entry. Only runs, sketches and claims change."""
    first = copies[0]
    if type(first) is Sketch:
        registers = [copy.registers for copy in copies if type(copy) is Sketch]
        return Sketch(first.actor, first.counter, hyperloglog.union(registers))
    return max(copies, key=_progress)


def _progress(copy: Entry) -> int:
    return copy.changes if isinstance(copy, Run | FloatRun) else not is_pending(copy)


def _without_outranked_texts(
    survivors: list[tuple[Entry, list[int]]],
) -> list[tuple[Entry, list[int]]]:
    """One text is left. While all are pending claims, all are, because any may be confirmed."""
    texts = [(entry, trees) for entry, trees in survivors if isinstance(entry, Text)]
    if len(texts) < 2:
        return survivors
    texts.sort(key=lambda one: _rank(one[0]), reverse=True)
    others = [one for one in survivors if not isinstance(one[0], Text)]
    return [*(texts if is_pending(texts[0][0]) else texts[:1]), *others]


def _rank(text: Text) -> tuple[bool, bool, int, bytes, int]:
    """A claim found nothing, so it came before any concurrent assignment, which replaces it."""
    return type(text) is Text, not is_pending(text), text.time_ms, text.actor, text.counter
