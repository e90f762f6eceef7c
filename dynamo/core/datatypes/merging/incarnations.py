"""Joins a key's incarnations (lifetimes) across concurrent versions, and finds when each expires.

An *incarnation* lasts from the update that finds its key missing or expired, or from a SET, until
it expires. Here two regions count windows of 4 s while their link is down:

    eu   [0     4)[4     8)[8    12)
    us       [2     6)[6    10)

When the link is back these are five incarnations. A read at 9 adds up the last two (`overlay.py`).

1. The expiry of an incarnation is a register with a dot. An update that *names* an expiry (sets or
   clears the TTL) replaces the expiries that it has seen. Other updates do not affect the expiry.
2. The copies of an incarnation in different versions are joined, and the longest of their expiries
   counts. So an extension that arrives late brings back an incarnation that had expired here.
3. Incarnations that began independently stay apart, and each ends at its own instant. So an update
   extends only what it has seen.
4. An incarnation whose expiry was never named, or has been replaced, adopts the expiry of an
   overlapping incarnation, as if its own updates had come first. It adopts a later expiry only if
   the two share entries, or if its own text is the visible one. If it was updated after the other
   had expired, it lives on with the entries that the other lacks.
5. Among overlapping incarnations, the newest kind and the newest text hide the others permanently,
   so an expiry never uncovers an older value. A hidden string expires no later than the visible
   one.

Versions in encoding 2 do not record who set the expiry. Among themselves they follow another rule:
an entry expires with the last version that has it.
"""

import enum
import itertools
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cache, partial, reduce

from msgspec.structs import replace

from dynamo.core.datatypes.content import Content, ContentNode, Kind, Text
from dynamo.core.datatypes.members.chunked import is_chunked, lacks_chunk_source
from dynamo.core.datatypes.members.rewrite import BATCH_MEMBERS
from dynamo.core.datatypes.merging import large, resets
from dynamo.core.datatypes.merging.trees import (
    SiblingTrees,
    does_text_win,
    is_unconfirmed_claim,
    subtract_entries,
    winning_texts,
    without_losing_texts,
    without_texts_hidden_by,
)
from dynamo.core.datatypes.versions import DatatypeVersion
from dynamo.core.ids import Actor


class _ExpiryRank(enum.IntEnum):
    """The precedence of an incarnation's expiry in a join; the highest wins."""

    REPLACED = 0  # another version has overwritten this expiry
    NONE = 1  # no update has set an expiry
    INHERITED = 2  # set in encoding 2, which does not record the update that set it
    NAMED = 3


@dataclass(slots=True)
class _Group:
    """Incarnations from concurrent versions that are merged into one, with one expiry.

    Attributes:
        incarnation: holds the group's kind, creation time and expiry.
        expiry_rank: the precedence of that expiry.
        members: the indexes of the incarnations in the group.
        lapsed: the indexes of incarnations in other groups that had already expired when a member
            of this group was updated. Their entries are left out of this group's join.
    """

    incarnation: Content
    expiry_rank: _ExpiryRank
    members: list[int] = field(default_factory=list)
    lapsed: list[int] = field(default_factory=list)


class IncarnationJoiner:
    """Joins the incarnations of a key (creation to expiry) across its concurrent versions.

    Methods refer to an incarnation by its index.
    """

    def __init__(self, versions: Sequence[DatatypeVersion]) -> None:
        # A canonical order, so that every replica breaks ties the same way.
        versions = sorted(
            resets.rebase_on_resets(versions), key=lambda version: sorted(version.seen.items())
        )
        owned = [
            (incarnation, at)
            for at, version in enumerate(versions)
            for incarnation in version.incarnations
        ]
        self._incarnations = [incarnation for incarnation, _ in owned]
        self._versions = [versions[at] for _, at in owned]
        # Add each version's counter resets (the increments that a delete has subtracted) as a
        # further tree. Otherwise the join would treat the whole `ActorTotal` as removed, and drop
        # its later increments.
        trees = [(incarnation.root, at) for incarnation, at in owned]
        trees += [
            (resets.tree_of_reset_totals(version.resets), at)
            for at, version in enumerate(versions)
            if version.resets
        ]
        self._dots = cache(partial(_dots_of, self._incarnations))
        seen = [version.seen for version in versions]
        kinds = [incarnation.kind for incarnation in self._incarnations] + [None] * (
            len(trees) - len(owned)
        )
        self._trees = SiblingTrees(
            seen, [at for _, at in trees], [root for root, _ in trees], kinds
        )

    def joined_incarnations(self) -> list[Content]:
        """The key's incarnations after the join, without empty ones, sorted by expiry."""
        found: list[tuple[Content, float]] = []
        for group in self._groups():
            root = self._trees.join(group.members).root
            for at in group.lapsed:
                root = subtract_entries(root, self._incarnations[at].root)
            if root.exists:
                updated_ms = max(map(self._updated_ms, group.members))
                found.append((replace(group.incarnation, root=root), updated_ms))
        incarnations = [replace(incarnation) for incarnation, _ in found]
        texts = cache(lambda at: winning_texts(found[at][0].root))
        for at, (candidate, updated_ms) in enumerate(found):
            hiding = [
                position
                for position, (other, _) in enumerate(found)
                if position != at and _overlap(candidate, other) and updated_ms < other.expiry_ms
            ]
            for position in hiding:
                _hide(incarnations[at], candidate, found[position][0])
            alike = [position for position in hiding if found[position][0].kind is candidate.kind]
            if not (alike and candidate.kind in (Kind.STRING, Kind.HASH, Kind.MAP)):
                continue
            roots = [found[position][0].root for position in alike]
            if any(map(is_chunked, (candidate.root, *roots))):
                incarnations[at].root = reduce(
                    without_texts_hidden_by, roots, incarnations[at].root
                )
            else:
                incarnations[at].root = without_losing_texts(
                    incarnations[at].root, texts(at), map(texts, alike)
                )
        return sorted(
            (incarnation for incarnation in incarnations if incarnation.root.exists), key=_order
        )

    def join_single_lifetime(self, now_ms: int) -> Content | None:
        """Join by the rules of encoding 2, where a key has a single lifetime.

        Returns the content of the newest data type without expired entries; None if it is empty.
        """
        incarnations = self._incarnations
        for kind in dict.fromkeys(
            incarnation.kind for incarnation in sorted(incarnations, key=_rank, reverse=True)
        ):
            chosen = [at for at, incarnation in enumerate(incarnations) if incarnation.kind is kind]
            root, holders = self._trees.join(chosen)
            if not root.exists:
                continue
            last = max(
                (incarnations[at] for at in holders), key=lambda incarnation: incarnation.expiry_ms
            )
            expired = [at for at in chosen if incarnations[at].expiry_ms <= now_ms]
            if expired and now_ms < last.expiry_ms:
                root = self._trees.join(chosen, expired).root
            created_at_ms = max(incarnations[at].created_at_ms for at in chosen)
            return Content(kind, root, created_at_ms, last.expires_at_ms)
        return None

    def _groups(self) -> list[_Group]:
        """Group the incarnations that share an expiry, by rules 2 to 4 of the module docstring.

        A group's first member has the highest `_ExpiryRank` and the latest expiry.
        """
        groups: list[_Group] = []
        ranked = [
            (self._expiry_rank(at), _order(incarnation), at)
            for at, incarnation in enumerate(self._incarnations)
        ]
        for expiry_rank, _, at in sorted(ranked, reverse=True):
            incarnation = self._incarnations[at]
            updated_ms = self._updated_ms(at)
            near = [group for group in groups if self._may_join(at, expiry_rank, group)]
            lapsed = [group for group in near if group.incarnation.expiry_ms <= updated_ms]
            if homes := [group for group in near if updated_ms < group.incarnation.expiry_ms]:
                home = min(homes, key=lambda group: _group_preference(incarnation, group))
            else:
                ends_ms = [group.incarnation.expires_at_ms or 0 for group in lapsed]
                created_at_ms = max(ends_ms, default=incarnation.created_at_ms)
                home = _Group(replace(incarnation, created_at_ms=created_at_ms), expiry_rank)
                groups.append(home)
            home.members.append(at)
            home.lapsed += itertools.chain.from_iterable(group.members for group in lapsed)
        return groups

    def _may_join(self, at: int, expiry_rank: _ExpiryRank, group: _Group) -> bool:
        """Whether the incarnation at this index may adopt the group's expiry."""
        incarnation = self._incarnations[at]
        first = group.incarnation
        if incarnation.kind is not first.kind:
            return False
        if any(_is_copy(incarnation, self._incarnations[member]) for member in group.members):
            return True
        if expiry_rank is _ExpiryRank.NAMED:
            return False
        # A string that wins the join must not adopt the expiry of an unconfirmed conditional write,
        # which may yet turn out to have lost.
        if does_text_win(incarnation.root, first.root) and _is_pending_expiry(first):
            return False
        if incarnation.created_at_ms == first.created_at_ms:
            return True
        # An update that sets an expiry merges all visible incarnations into one.
        return _overlap(incarnation, first) and (
            first.expiry_ms <= incarnation.expiry_ms
            or does_text_win(incarnation.root, first.root)
            or self._share_an_entry(at, group.members[0])
        )

    def _share_an_entry(self, first: int, second: int) -> bool:
        roots = self._incarnations[first].root, self._incarnations[second].root
        if any(map(is_chunked, roots)):
            return large.have_common_entry(*roots)
        return not self._dots(first).isdisjoint(self._dots(second))

    def _expiry_rank(self, at: int) -> _ExpiryRank:
        incarnation = self._incarnations[at]
        if self._versions[at].encoding < 3:
            return _ExpiryRank.NAMED if self._trees.join([at]).root.exists else _ExpiryRank.REPLACED
        if (naming := incarnation.named_by) is None:
            return _ExpiryRank.NONE if incarnation.expires_at_ms is None else _ExpiryRank.INHERITED
        having = [at for at, other in enumerate(self._incarnations) if other.named_by == naming]
        return (
            _ExpiryRank.NAMED
            if self._trees.does_entry_survive(naming, having)
            else _ExpiryRank.REPLACED
        )

    def _updated_ms(self, at: int) -> float:
        """When an incarnation (lifetime of the key) was last updated.

        This is its version's write time, or its own creation time if it had expired before that.
        """
        incarnation = self._incarnations[at]
        at_ms = self._versions[at].written_at_ms
        return (
            max(at_ms, incarnation.created_ms)
            if at_ms < incarnation.expiry_ms
            else incarnation.created_ms
        )


def _is_copy(first: Content, second: Content) -> bool:
    """Whether both are the same incarnation. Two SETs in the same millisecond are distinct."""
    if first.created_at_ms != second.created_at_ms:
        return False
    ours = _texts(first)
    theirs = _texts(second)
    return not (ours and theirs and ours.keys().isdisjoint(theirs))


def _dots_of(incarnations: Sequence[Content], at: int) -> set[tuple[Actor, int]]:
    return incarnations[at].root.dots


def _is_pending_expiry(incarnation: Content) -> bool:
    """Whether an incarnation's expiry was set by a conditional write that is not yet confirmed."""
    naming = incarnation.named_by
    text = _texts(incarnation).get((naming.actor, naming.counter)) if naming else None
    return text is not None and is_unconfirmed_claim(text)


def _texts(incarnation: Content) -> dict[tuple[Actor, int], Text]:
    return {
        (entry.actor, entry.counter): entry
        for entry in incarnation.root.entries
        if isinstance(entry, Text)
    }


def _overlap(first: Content, second: Content) -> bool:
    return first.created_ms < second.expiry_ms and second.created_ms < first.expiry_ms


def _group_preference(incarnation: Content, home: _Group) -> tuple[int, bool, bool, float]:
    """Sort key of the groups that an incarnation may join.

    It prefers the highest expiry rank, then a copy of the same incarnation, then the earliest
    expiry.
    """
    first = home.incarnation
    is_another = incarnation.created_at_ms != first.created_at_ms
    return -home.expiry_rank, not _is_copy(incarnation, first), is_another, first.expiry_ms


def _hide(incarnation: Content, whole: Content, other: Content) -> None:
    """Keep `incarnation` from showing, now or later, if the overlapping `other` wins against it.

    It is emptied if `other` has a newer data type. If `other`'s string wins, it expires no later
    than `other` (rule 5 of the module docstring). `whole` is `incarnation` before any such change.
    """
    if whole.kind is not other.kind:
        is_known = not (lacks_chunk_source(whole.root) or lacks_chunk_source(other.root))
        incarnation.root = (
            ContentNode() if is_known and _rank(whole) < _rank(other) else incarnation.root
        )
    elif does_text_win(other.root, whole.root) and other.expiry_ms < incarnation.expiry_ms:
        incarnation.expires_at_ms = other.expires_at_ms


def _order(
    incarnation: Content,
) -> tuple[float, int, tuple[Actor, int], list[tuple[Actor, int]], Kind]:
    """Sort key: by expiry, with ties broken independently of the order of the versions."""
    naming = incarnation.named_by
    dot = (naming.actor, naming.counter) if naming else (Actor(b""), 0)
    return (
        incarnation.expiry_ms,
        incarnation.created_at_ms,
        dot,
        sorted(_texts(incarnation)),
        incarnation.kind,
    )


def _rank(incarnation: Content) -> tuple[bool, int, Kind]:
    """Sort key that picks among concurrent data types of one key.

    The newest wins, but an incarnation with only unconfirmed conditional writes ranks lowest.

    For a large collection, only the first members are examined.
    """
    below = itertools.islice(
        incarnation.root.descendants(), BATCH_MEMBERS if is_chunked(incarnation.root) else None
    )
    entries = (entry for node in (incarnation.root, *below) for entry in node.entries)
    return not all(map(is_unconfirmed_claim, entries)), incarnation.created_at_ms, incarnation.kind
