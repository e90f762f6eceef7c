"""Joins content trees: an entry survives unless a sibling has seen its dot and lacks it.

This is the observed-remove rule (Bieniusa et al., "An optimized conflict-free replicated set",
2012). A removal needs no record of its own, and an add that it has not seen survives it. The rule
knows nothing of time; `incarnations.py` says which trees are joined.
"""

from collections.abc import Collection, Hashable, Iterable, Sequence
from typing import NamedTuple, TypeGuard

from dynamo.core.datatypes import hyperloglog
from dynamo.core.datatypes.content import (
    ActorScoreTotal,
    ActorTotal,
    Claim,
    ContentNode,
    Entry,
    ExpiryDot,
    Kind,
    Sketch,
    Text,
)
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.datatypes.merging import large
from dynamo.core.versioning.siblings import Context

_NOTHING = ContentNode()

_Path = tuple[bytes, ...]


class JoinResult(NamedTuple):
    """The join of some trees.

    Attributes:
        root: the joined tree, which may share nodes with the inputs.
        holders: the indexes of the trees that have a surviving entry. Only encoding 2 uses this,
            so large collections need not fill it.
    """

    root: ContentNode
    holders: set[int]


class SiblingTrees:
    """Joins the content trees of a key's siblings. Methods refer to a tree by its index."""

    def __init__(
        self,
        seen: Sequence[Context],
        owners: Sequence[int],
        roots: list[ContentNode],
        kinds: Sequence[Kind | None],
    ) -> None:
        """Take the trees; `join` does the work.

        Args:
            seen: for each sibling, the dots that its writer had seen.
            owners: for each tree, the sibling that has it.
            roots: for each tree, its root.
            kinds: for each tree, its data type; None for a tree of counter resets.
        """
        self._seen = seen
        self._owners = owners
        self._roots = roots
        self._kinds = kinds

    def does_entry_survive(self, entry: Entry | ExpiryDot, holders: Collection[int]) -> bool:
        """Whether an entry survives: no sibling has removed it. `holders` are the trees with it."""
        having = {self._owners[tree] for tree in holders}
        return not any(
            is_entry_dot_covered(seen, entry)
            for at, seen in enumerate(self._seen)
            if at not in having
        )

    def join(self, chosen: Sequence[int], hidden: Collection[int] = ()) -> JoinResult:
        """Join the trees whose indexes are in `chosen`.

        A sibling has not removed an entry if it still holds it in a tree that is not chosen.

        Entries found only in `hidden` trees are left out, but after the winning text is chosen. So
        leaving out a text never uncovers an older one.
        """
        if len(self._seen) == len(chosen) == 1 and not hidden:  # a single sibling: nothing to join
            return JoinResult(self._roots[chosen[0]], set(chosen))
        holders: set[int] = set()
        is_of_all = len({self._owners[tree] for tree in chosen}) == len(self._seen)

        def is_shown(trees: Collection[int]) -> bool:
            holders.update(trees)
            return not hidden or any(tree not in hidden for tree in trees)

        def joined(nodes: dict[int, ContentNode]) -> ContentNode:
            """Join the nodes at one path. `nodes` maps each tree to its node there, if any."""
            own = [nodes[tree] for tree in chosen if tree in nodes]
            is_same = is_of_all and len(own) == len(chosen) == len(nodes)
            # Fast path for a node that is equal in all trees, as most members of a large set are.
            if is_same and own.count(own[0]) == len(own):
                return own[0] if is_shown(chosen) else _NOTHING
            children = {}
            for name in dict.fromkeys(name for node in own for name in node.children):
                below = {
                    t: node.children[name] for t, node in nodes.items() if name in node.children
                }
                if (child := joined(below)).exists:
                    children[name] = child
            survivors = _without_outranked_texts(self._survivors(nodes, chosen))
            return ContentNode(
                tuple(entry for entry, trees in survivors if is_shown(trees)), children
            )

        roots = dict(enumerate(self._roots))
        if not any(map(is_chunked, self._roots)):
            return JoinResult(joined(roots), holders)
        entries = joined({tree: ContentNode(root.entries) for tree, root in roots.items()}).entries
        # Trees of another data type cannot hold the same entries, so leave them out.
        kinds = self._kinds[chosen[0]], None
        roots = {tree: root for tree, root in roots.items() if self._kinds[tree] in kinds}
        if not any(map(is_chunked, roots.values())):
            return JoinResult(ContentNode(entries, joined(roots).children), holders)
        children = large.join_children(self._rule(), roots, chosen, joined, is_of_all=is_of_all)
        return JoinResult(ContentNode(entries, children), holders)

    def _rule(self) -> Hashable:
        """A key that identifies this join, under which paused work is saved and resumed.

        Dots seen by only one sibling do not affect the result, and are left out of the key.
        """
        known = []
        for at, seen in enumerate(self._seen):
            others = [*self._seen[:at], *self._seen[at + 1 :]]
            for actor, counter in sorted(seen.items()):
                if highest := max((other.get(actor, 0) for other in others), default=0):
                    known.append((at, actor, min(counter, highest)))
        return len(self._seen), tuple(self._owners), tuple(known)

    def _survivors(
        self, nodes: dict[int, ContentNode], chosen: Sequence[int]
    ) -> list[tuple[Entry, list[int]]]:
        """The surviving entries of the chosen trees, each with the trees that hold it.

        Each entry is returned in its newest copy from any tree, chosen or not, so that no actor
        adds to a stale counter total.
        """
        copies: dict[tuple[bytes, int, str], dict[int, Entry]] = {}
        for tree in filter(nodes.__contains__, chosen):
            for entry in nodes[tree].entries:
                copies.setdefault(_name(entry), {})[tree] = entry
        if not nodes.keys() <= set(chosen):
            counters = {counter for _, counter, _ in copies}
            for tree, node in nodes.items():
                for entry in node.entries:
                    if entry.counter in counters and _name(entry) in copies:
                        copies[_name(entry)][tree] = entry
        survivors = []
        for _, held in sorted(copies.items()):
            if trees := [tree for tree in chosen if tree in held]:
                entry = _latest(list(held.values()))
                if self.does_entry_survive(entry, held):
                    survivors.append((entry, trees))
        return survivors


def overlay_trees(first: ContentNode, second: ContentNode) -> ContentNode:
    """The union of two joined trees. If a node gets several texts, the winning one comes first."""
    entries = dict.fromkeys((*first.entries, *second.entries))
    texts = sorted((entry for entry in entries if isinstance(entry, Text)), key=_rank, reverse=True)
    if is_chunked(first) or is_chunked(second):
        children = large.overlay_children(first, second, overlay_trees)
    else:
        children = {**first.children, **second.children}
        for name in first.children.keys() & second.children.keys():
            children[name] = overlay_trees(first.children[name], second.children[name])
    return ContentNode(
        (*texts, *(entry for entry in entries if not isinstance(entry, Text))), children
    )


def subtract_entries(node: ContentNode, other: ContentNode) -> ContentNode:
    """`node` without the entries that `other` has too, unless they are newer in `node`."""
    theirs = {_name(entry): entry for entry in other.entries}
    entries = (
        entry
        for entry in node.entries
        if (copy := theirs.get(_name(entry))) is None or _latest([copy, entry]) != copy
    )
    if is_chunked(node) or is_chunked(other):
        return ContentNode(
            tuple(entries), large.subtract_children(node, other, subtract_entries, drops_equal=True)
        )
    children = dict(node.children)
    for name in node.children.keys() & other.children.keys():
        child = children[name]
        same = other.children[name]
        if child == same or not (rest := subtract_entries(child, same)).exists:
            del children[name]
        else:
            children[name] = rest
    return ContentNode(tuple(entries), children)


def does_text_win(node: ContentNode, other: ContentNode) -> bool:
    """Whether `node`'s string beats `other`'s, and is not an unconfirmed conditional write."""
    ours = _shown_text(node)
    theirs = _shown_text(other)
    return bool(ours and theirs and not is_unconfirmed_claim(ours) and _rank(ours) > _rank(theirs))


def winning_texts(node: ContentNode, path: _Path = ()) -> dict[_Path, Text]:
    """The visible string (`Text`) of each node in a joined tree, by the node's path."""
    texts = {path: text} if (text := _shown_text(node)) else {}
    for name, child in node.children.items():
        if child.children or _shown_text(child):
            texts |= winning_texts(child, (*path, name))
    return texts


def without_losing_texts(
    root: ContentNode, own: dict[_Path, Text], others: Iterable[dict[_Path, Text]]
) -> ContentNode:
    """`root` without the texts that lose to a text at the same path in another tree.

    `own` and `others` are the `winning_texts` of `root` and of the other trees.
    """
    best: dict[_Path, Text] = {}
    for texts in others:
        for path in own.keys() & texts.keys():
            best[path] = max(texts[path], best.get(path, texts[path]), key=_rank)

    def rest(node: ContentNode, path: _Path) -> ContentNode:
        shown = best.get(path)
        entries = tuple(
            entry for entry in node.entries if not (shown and _is_outranked(entry, shown))
        )
        children = {name: rest(child, (*path, name)) for name, child in node.children.items()}
        return ContentNode(
            entries, {name: child for name, child in children.items() if child.exists}
        )

    return rest(root, ()) if best else root


def without_texts_hidden_by(node: ContentNode, other: ContentNode) -> ContentNode:
    """`node` without the texts that lose to those in `other`. Either may be a large collection."""
    if is_chunked(node) or is_chunked(other):
        return ContentNode(
            node.entries, large.subtract_children(node, other, without_texts_hidden_by)
        )
    return without_losing_texts(node, winning_texts(node), [winning_texts(other)])


def is_entry_dot_covered(seen: Context, entry: Entry | ExpiryDot) -> bool:
    """Whether `seen` covers the entry's dot, so that a version which lacks it has removed it."""
    return seen.get(entry.actor, 0) >= entry.counter


def is_unconfirmed_claim(entry: Entry) -> TypeGuard[Claim]:
    """Whether an entry is a conditional write (`Claim`) that is not yet confirmed."""
    return type(entry) is Claim and not entry.is_confirmed


def _name(entry: Entry) -> tuple[bytes, int, str]:
    """The identity of an entry, which is the same in all its copies."""
    return entry.actor, entry.counter, type(entry).__name__


def _latest(copies: list[Entry]) -> Entry:
    """Merge the copies of one entry. Only counter totals, sketches and `Claim`s can differ."""
    first = copies[0]
    if type(first) is Sketch:
        registers = [copy.registers for copy in copies if type(copy) is Sketch]
        return Sketch(first.actor, first.counter, hyperloglog.union(registers))
    return max(copies, key=_progress)


def _progress(copy: Entry) -> int:
    """Sort key of an entry's copies: more increments, or a confirmation, make one newer."""
    return (
        copy.changes
        if isinstance(copy, ActorTotal | ActorScoreTotal)
        else not is_unconfirmed_claim(copy)
    )


def _without_outranked_texts(
    survivors: list[tuple[Entry, list[int]]],
) -> list[tuple[Entry, list[int]]]:
    """Drop the texts that can never be shown, and put the winning text first."""
    texts = [(entry, trees) for entry, trees in survivors if isinstance(entry, Text)]
    if len(texts) < 2:
        return survivors
    texts.sort(key=lambda survivor: _rank(survivor[0]), reverse=True)
    others = [survivor for survivor in survivors if not isinstance(survivor[0], Text)]
    return [
        *(survivor for survivor in texts if not _is_outranked(survivor[0], texts[0][0])),
        *others,
    ]


def _is_outranked(entry: Entry, shown: Text) -> bool:
    """Whether `entry` is a text that has lost to the visible text `shown` for good.

    An unconfirmed `Claim` may still win, even if another region has confirmed one of its own.
    """
    if not isinstance(entry, Text) or (is_unconfirmed_claim(entry) and type(shown) is Claim):
        return False
    return _rank(entry) < _rank(shown)


def _shown_text(node: ContentNode) -> Text | None:
    for entry in node.entries:
        if isinstance(entry, Text):
            return entry
    return None


def _rank(text: Text) -> tuple[bool, bool, int, bytes, int]:
    """Sort key of concurrent texts; the highest wins.

    A `Claim` required a missing value, so any unconditional assignment outranks it.
    """
    return (
        type(text) is Text,
        not is_unconfirmed_claim(text),
        text.time_ms,
        text.actor,
        text.counter,
    )
