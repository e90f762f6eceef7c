"""Joins the lives of concurrent versions, and finds when each expires.

A *life* lasts from the update that finds its key missing or expired, or from a SET, until it
expires. Here two regions count windows of 4 s while their link is down:

    eu   [0     4)[4     8)[8    12)
    us       [2     6)[6    10)

After the heal these are five lives. A read at 9 adds up the last two (`overlay.py`).

1. The expiry of a life is a register with a dot. An update that names an expiry replaces those that
   it has seen. An update that names none has no say.
2. The copies of a life in different versions are joined, and the longest of their expiries counts.
   So an extension that arrives late brings back a life that had expired here.
3. Lives that began independently stay apart, and each ends at its own instant. So an update extends
   only what it has seen.
4. A life without a say takes the expiry of one that it overlaps, as if its updates had come first;
   a later expiry only if that life has its entries, or if its text is the one that is shown. But if
   it was updated after that life had ended, it goes on with the entries that the ended one lacks.
5. Of lives that overlap, the newest kind and the newest text hide the others for good, so no expiry
   uncovers them. A string whose text is hidden ends with the one that is shown, at the latest.

Versions of level 2 have no register. Among themselves they keep their rule: an entry expires with
the last version that has it.
"""

import enum
import itertools
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cache, partial, reduce

from msgspec.structs import replace

from dynamo.core.datatypes.content import Content, ContentNode, Kind, Text
from dynamo.core.datatypes.members.chunked import is_chunked, is_outline
from dynamo.core.datatypes.members.rewriting import BATCH_MEMBERS
from dynamo.core.datatypes.merging import large, resets
from dynamo.core.datatypes.merging.trees import (
    SiblingTrees,
    hides,
    is_pending,
    shown_texts,
    without,
    without_hidden,
    without_hidden_by,
)
from dynamo.core.datatypes.versions import Version
from dynamo.core.ids import Actor


class _Say(enum.IntEnum):
    """How much the expiry of a life counts."""

    REPLACED = 0  # another version has seen it, and lacks it
    NONE = 1  # no update has named one
    INHERITED = 2  # from level 2
    NAMED = 3


@dataclass(slots=True)
class _Group:
    """The lives of several versions that count as one.

    Attributes:
        life: has its kind, beginning and expiry.
        say: of that expiry.
        members: by their indexes.
        lapsed: members of other groups, which had ended when one of these was updated.
    """

    life: Content
    say: _Say
    members: list[int] = field(default_factory=list)
    lapsed: list[int] = field(default_factory=list)


class Lives:
    """The lives of concurrent versions. A life is named by its index."""

    def __init__(self, versions: Sequence[Version]) -> None:
        # In an order of their own, which decides ties.
        versions = sorted(resets.rebased(versions), key=lambda one: sorted(one.seen.items()))
        owned = [(life, at) for at, version in enumerate(versions) for life in version.lives]
        self._lives = [life for life, _ in owned]
        self._versions = [versions[at] for _, at in owned]
        # A version does not remove a run for which it has a reset.
        trees = [(life.root, at) for life, at in owned]
        trees += [(resets.tree_of(one.resets), at) for at, one in enumerate(versions) if one.resets]
        self._dots = cache(partial(_dots_of, self._lives))
        seen = [version.seen for version in versions]
        kinds = [life.kind for life in self._lives] + [None] * (len(trees) - len(owned))
        self._trees = SiblingTrees(
            seen, [at for _, at in trees], [root for root, _ in trees], kinds
        )

    def joined(self) -> list[Content]:
        """Each life once, if anything is left of it. The one that ends last comes last."""
        found: list[tuple[Content, float]] = []
        for group in self._groups():
            root = self._trees.join(group.members).root
            for at in group.lapsed:
                root = without(root, self._lives[at].root)
            if root.exists:
                updated_ms = max(map(self._updated_ms, group.members))
                found.append((replace(group.life, root=root), updated_ms))
        lives = [replace(life) for life, _ in found]
        texts = cache(lambda at: shown_texts(found[at][0].root))
        for at, (one, updated_ms) in enumerate(found):
            hiding = [
                place
                for place, (other, _) in enumerate(found)
                if place != at and _overlap(one, other) and updated_ms < other.end_ms
            ]
            for place in hiding:
                _hide(lives[at], one, found[place][0])
            alike = [place for place in hiding if found[place][0].kind is one.kind]
            if not (alike and one.kind in (Kind.STRING, Kind.HASH, Kind.MAP)):
                continue
            roots = [found[place][0].root for place in alike]
            if any(map(is_chunked, (one.root, *roots))):
                lives[at].root = reduce(without_hidden_by, roots, lives[at].root)
            else:
                lives[at].root = without_hidden(lives[at].root, texts(at), map(texts, alike))
        return sorted((life for life in lives if life.root.exists), key=_order)

    def as_at_level_2(self, now_ms: int) -> Content | None:
        """All lives of the newest kind as one, without the entries that only expired ones have."""
        lives = self._lives
        for kind in dict.fromkeys(life.kind for life in sorted(lives, key=_rank, reverse=True)):
            chosen = [at for at, life in enumerate(lives) if life.kind is kind]
            root, holders = self._trees.join(chosen)
            if not root.exists:
                continue
            last = max((lives[at] for at in holders), key=lambda life: life.end_ms)
            expired = [at for at in chosen if lives[at].end_ms <= now_ms]
            if expired and now_ms < last.end_ms:
                root = self._trees.join(chosen, expired).root
            created_at_ms = max(lives[at].created_at_ms for at in chosen)
            return Content(kind, root, created_at_ms, last.expires_at_ms)
        return None

    def _groups(self) -> list[_Group]:
        """Rules 2 to 4. The first member of a group has the most say, and the longest expiry."""
        groups: list[_Group] = []
        ranked = [(self._say(at), _order(life), at) for at, life in enumerate(self._lives)]
        for say, _, at in sorted(ranked, reverse=True):
            life, updated_ms = self._lives[at], self._updated_ms(at)
            near = [group for group in groups if self._may_join(at, say, group)]
            lapsed = [group for group in near if group.life.end_ms <= updated_ms]
            if homes := [group for group in near if updated_ms < group.life.end_ms]:
                home = min(homes, key=lambda group: _distance(life, group))
            else:
                ends_ms = [group.life.expires_at_ms or 0 for group in lapsed]
                created_at_ms = max(ends_ms, default=life.created_at_ms)
                home = _Group(replace(life, created_at_ms=created_at_ms), say)
                groups.append(home)
            home.members.append(at)
            home.lapsed += itertools.chain.from_iterable(group.members for group in lapsed)
        return groups

    def _may_join(self, at: int, say: _Say, group: _Group) -> bool:
        """Whether a life with this say takes the expiry of a group."""
        life, first = self._lives[at], group.life
        if life.kind is not first.kind:
            return False
        if any(_is_copy(life, self._lives[member]) for member in group.members):
            return True
        if say is _Say.NAMED:
            return False
        # A claim that may have lost passes its expiry on to no value that is shown.
        if hides(life.root, first.root) and _is_pending_expiry(first):
            return False
        if life.created_at_ms == first.created_at_ms:
            return True
        # An update that names an expiry makes one life of all that it shows.
        return _overlap(life, first) and (
            first.end_ms <= life.end_ms
            or hides(life.root, first.root)
            or self._share_an_entry(at, group.members[0])
        )

    def _share_an_entry(self, one: int, other: int) -> bool:
        roots = self._lives[one].root, self._lives[other].root
        if any(map(is_chunked, roots)):
            return large.share_an_entry(*roots)
        return not self._dots(one).isdisjoint(self._dots(other))

    def _say(self, at: int) -> _Say:
        life = self._lives[at]
        if self._versions[at].level < 3:
            return _Say.NAMED if self._trees.join([at]).root.exists else _Say.REPLACED
        if (naming := life.named_by) is None:
            return _Say.NONE if life.expires_at_ms is None else _Say.INHERITED
        having = [at for at, other in enumerate(self._lives) if other.named_by == naming]
        return _Say.NAMED if self._trees.survives(naming, having) else _Say.REPLACED

    def _updated_ms(self, at: int) -> float:
        """Of a life that had expired when its version was written, only the beginning is known."""
        life, at_ms = self._lives[at], self._versions[at].written_at_ms
        return max(at_ms, life.began_ms) if at_ms < life.end_ms else life.began_ms


def _is_copy(one: Content, other: Content) -> bool:
    """Whether two versions have the same life. Two assignments are two, also if made at once."""
    if one.created_at_ms != other.created_at_ms:
        return False
    ours, theirs = _texts(one), _texts(other)
    return not (ours and theirs and ours.keys().isdisjoint(theirs))


def _dots_of(lives: Sequence[Content], at: int) -> set[tuple[Actor, int]]:
    return lives[at].root.dots


def _is_pending_expiry(life: Content) -> bool:
    """Whether the expiry of a life was named by a claim that may still lose."""
    naming = life.named_by
    text = _texts(life).get((naming.actor, naming.counter)) if naming else None
    return text is not None and is_pending(text)


def _texts(life: Content) -> dict[tuple[Actor, int], Text]:
    return {(one.actor, one.counter): one for one in life.root.entries if isinstance(one, Text)}


def _overlap(one: Content, other: Content) -> bool:
    return one.began_ms < other.end_ms and other.began_ms < one.end_ms


def _distance(life: Content, home: _Group) -> tuple[int, bool, bool, float]:
    """Of the groups with the most say, a life joins its own copy, or else the first to end."""
    first = home.life
    is_another = life.created_at_ms != first.created_at_ms
    return -home.say, not _is_copy(life, first), is_another, first.end_ms


def _hide(life: Content, whole: Content, other: Content) -> None:
    """Rule 5 for a life as a whole. `whole` is the life before anything was hidden."""
    if whole.kind is not other.kind:
        is_known = not (is_outline(whole.root) or is_outline(other.root))
        life.root = ContentNode() if is_known and _rank(whole) < _rank(other) else life.root
    elif hides(other.root, whole.root) and other.end_ms < life.end_ms:
        life.expires_at_ms = other.expires_at_ms


def _order(life: Content) -> tuple[float, int, tuple[Actor, int], list[tuple[Actor, int]], Kind]:
    """By their ends, and the same for any order of the versions."""
    naming = life.named_by
    dot = (naming.actor, naming.counter) if naming else (Actor(b""), 0)
    return life.end_ms, life.created_at_ms, dot, sorted(_texts(life)), life.kind


def _rank(life: Content) -> tuple[bool, int, Kind]:
    """Of kinds. A life that has only pending claims hides no other.

    Of a large collection, the first members stand for all.
    """
    below = itertools.islice(life.root.below(), BATCH_MEMBERS if is_chunked(life.root) else None)
    entries = (entry for node in (life.root, *below) for entry in node.entries)
    return not all(map(is_pending, entries)), life.created_at_ms, life.kind
