"""What the siblings of a data type add up to: their lives, and when each of those expires.

Replicas merge `Siblings` as for any key, and the join is a function of the merged state. So it is
commutative, associative and idempotent because that merge is. `trees.py` joins the entries.

Time only hides. An update that finds its key expired begins a new *life*, and keeps the old one
beside it (`updates.py`), since another replica may have extended that. Four rules follow:

1. Lives that overlap in time are one life. So an extension that arrives late joins the old life
   and the new one, as if the key had never expired.
2. The expiry of a life is a register with a dot. An update that names an expiry replaces the one
   that it has seen. An update that names none has no say.
3. Of concurrent expiries the longest counts, but first those of strings whose text is shown. So
   an assignment or claim that loses does not pass its expiry on to the one that is shown.
4. An update that was made after an expiry which it has not seen begins a new life, as it would
   have if it had seen it. That life has all of its entries that the expired one lacks.

Versions of level 2 have no register. Among themselves they keep their rule: an entry expires with
the last version that has it.
"""

import enum
import math
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from dynamo.core import expiry
from dynamo.core.codec import decode_value
from dynamo.core.datatypes.content import Content, Kind, Node, Text
from dynamo.core.datatypes.trees import Joined, Trees, is_pending, overlaid, without
from dynamo.core.datatypes.versions import Version, first_expiry_ms, to_version
from dynamo.core.siblings import Siblings
from dynamo.core.values import Value

SKEW_MS: Final = 1000
"""A life that begins up to so far ahead shows that this node is behind, so the one before has
ended. If it begins later, its writer's clock was wrong, and the one before goes on."""


def values_of(state: Siblings) -> list[Value]:
    """The siblings of a key.

    Raises:
        CodecError: one is malformed.
    """
    if len(state.entries) == 1:
        [(_, live)] = state.entries.values()
        if len(live) == 1 and not (value := decode_value(live[0])).deleted:
            return [value]
    return [value for _, value in expiry.values_of(state)]


def holds_datatype(state: Siblings) -> bool:
    """Whether a sibling of a key belongs to a data type and is no tombstone.

    Raises:
        CodecError: one is malformed.
    """
    return any(value.datatype_state and not value.deleted for value in values_of(state))


def versions_of(values: Sequence[Value]) -> list[Version]:
    """Those of these siblings that belong to a data type.

    Raises:
        CodecError: one is malformed.
    """
    return [to_version(value) for value in values if value.datatype_state]


def content_of(values: Sequence[Value], now_ms: int) -> Content | None:
    """What a key with these siblings holds, as the caller's own copy; None if nothing.

    Plain objects count only if there is no data type beside them.

    Raises:
        CodecError: a value is malformed.
    """
    return join(versions_of(values), now_ms) or object_in(values, now_ms)


def content_now(values: Sequence[Value], cluster_ms: Callable[[], int]) -> Content | None:
    """`content_of` at the time of `time_for`. Most keys have one value with one life."""
    if len(values) == 1 and values[0].datatype_state:
        lives, at_ms = to_version(values[0]).lives, values[0].expires_at_ms
        if len(lives) == 1 and (at_ms is None or cluster_ms() < at_ms):
            return lives[0]
    return content_of(values, time_for(values, cluster_ms))


def time_for(values: Iterable[Value], cluster_ms: Callable[[], int]) -> int:
    """The time by which to judge these siblings. It is 0, and not asked for, if none expires."""
    return cluster_ms() if any(first_expiry_ms(one) is not None for one in values) else 0


def object_in(values: Sequence[Value], now_ms: int) -> Content | None:
    """What stands for the plain objects among these siblings; None if none is alive."""
    ends = [one.expires_at_ms for one in values if not one.datatype_state and one.is_alive(now_ms)]
    if not ends:
        return None
    return Content(Kind.OBJECT, Node(), 0, None if None in ends else max(filter(None, ends)))


def join(versions: Sequence[Version], now_ms: int) -> Content | None:
    """The content that concurrent versions add up to at this time; None if nothing is left."""
    lives = lives_of(versions, now_ms)
    return lives[-1] if lives and now_ms < lives[-1].end_ms else None


def lives_of(versions: Sequence[Version], now_ms: int) -> list[Content]:
    """The lives of concurrent versions, oldest first. All but the last have expired."""
    if len(versions) == 1 and len(versions[0].lives) < 2:
        return list(versions[0].lives)
    if all(version.level < 3 for version in versions):
        return [life] if (life := _Lives(versions).as_at_level_2(now_ms)) else []
    lives = _Lives(versions).one_after_the_other()
    if lives and _began_ms(lives[-1]) > now_ms + SKEW_MS:
        while len(lives) > 1 and now_ms < lives[-2].end_ms and lives[-2].kind is lives[-1].kind:
            lives[-2:] = [_continued(*lives[-2:])]
    return lives


def _continued(old: Content, new: Content) -> Content:
    """A life, with the one that a fast clock has begun before its end."""
    naming = new if new.named_by else old
    root = overlaid(old.root, new.root)
    return Content(old.kind, root, old.created_at_ms, naming.expires_at_ms, naming.named_by)


class _Say(enum.IntEnum):
    """How much the expiry of a life counts."""

    LOST = 0  # it is that of a claim which has lost
    NONE = 1  # no update has named it, or a later one has replaced it
    INHERITED = 2  # from level 2, or from before a concurrent delete
    NAMED = 3


class _Lives:
    """The lives of all versions, by their beginnings. A life is named by its place among them."""

    def __init__(self, versions: Sequence[Version]) -> None:
        owned = [(life, at) for at, version in enumerate(versions) for life in version.lives]
        owned.sort(key=lambda one: _began_ms(one[0]))
        self._lives = [life for life, _ in owned]
        self._levels = [versions[at].level for _, at in owned]
        # Of a life that had expired when its version was written, only the beginning is known.
        self._updated_ms = [
            at_ms if (at_ms := versions[at].written_at_ms) < life.end_ms else _began_ms(life)
            for life, at in owned
        ]
        seen = [version.seen for version in versions]
        self._trees = Trees(seen, [at for _, at in owned], [life.root for life in self._lives])

    def one_after_the_other(self) -> list[Content]:
        """Each stretch of overlapping lives as one, if anything is left of it."""
        ended: list[Content | None] = []
        stretch: list[int] = []
        lapsed, sure_ms, before_ms = None, -math.inf, -math.inf
        for at, began_ms in enumerate([*map(_began_ms, self._lives), math.inf]):
            # Lives that begin together are one, and the stretch surely lasts until `sure_ms`.
            while stretch and began_ms != before_ms and began_ms >= sure_ms:
                life, sure_ms = self._as_one(stretch, lapsed)
                if began_ms < sure_ms:
                    break
                late = [one for one in stretch if life and self._updated_ms[one] >= life.end_ms]
                if late:
                    life, _ = self._as_one([one for one in stretch if one not in late], lapsed)
                ended.append(life)
                stretch, lapsed, sure_ms = late, life if late else None, -math.inf
            if at < len(self._lives):
                stretch.append(at)
                sure_ms, before_ms = min(sure_ms, self._lives[at].end_ms), began_ms
        return [*filter(None, ended)]

    def as_at_level_2(self, now_ms: int) -> Content | None:
        """All as one life, without the entries that only expired versions have."""
        lives = self._lives
        if (found := self._of_newest_kind(range(len(lives)))) is None:
            return None
        chosen, (root, holders) = found
        last = max((lives[at] for at in holders), key=lambda life: life.end_ms)
        expired = [at for at in chosen if lives[at].end_ms <= now_ms]
        if expired and now_ms < last.end_ms:
            root = self._trees.join(chosen, expired).root
        created_at_ms = max(lives[at].created_at_ms for at in chosen)
        return Content(last.kind, root, created_at_ms, last.expires_at_ms)

    def _as_one(self, stretch: list[int], lapsed: Content | None) -> tuple[Content | None, float]:
        """The join of some lives, and the instant before which a further one overlaps it.

        If they go on after `lapsed`, what that has is left out.
        """
        if (found := self._of_newest_kind(stretch)) is None:
            return None, -math.inf
        (chosen, joined), lives = found, self._lives
        say, *_, winner = max((*self._rank(at, joined), at) for at in chosen)
        life, root = lives[winner], joined.root
        created_at_ms = min(lives[at].created_at_ms for at in chosen)
        if lapsed is not None:
            root, created_at_ms = without(root, lapsed.root), lapsed.expires_at_ms or 0
        if not root.exists:
            return None, -math.inf
        named_by = life.named_by if say is _Say.NAMED else None
        # The expiry that has replaced one of these may be in a life that began later.
        named_ms = [naming.at_ms + 1 for at in joined.holders if (naming := lives[at].named_by)]
        until_ms = max([life.end_ms, *named_ms])
        return Content(life.kind, root, created_at_ms, life.expires_at_ms, named_by), until_ms

    def _rank(self, at: int, joined: Joined) -> tuple[_Say, bool, float, tuple[bytes, int]]:
        """Of concurrent expiries, that of the life with the highest rank counts."""
        life, naming = self._lives[at], self._lives[at].named_by
        left = {(one.actor, one.counter) for one in joined.root.entries if isinstance(one, Text)}
        texts = {
            (one.actor, one.counter): one for one in life.root.entries if isinstance(one, Text)
        }
        is_shown = at in joined.holders and (not texts or not left.isdisjoint(texts))
        if naming is None:
            say = _Say.NONE if life.expires_at_ms is None else _Say.INHERITED
            if self._levels[at] < 3:
                say = _Say.NAMED if is_shown else _Say.NONE
            return say, is_shown, life.end_ms, (b"", 0)
        dot = naming.actor, naming.counter
        having = [at for at, other in enumerate(self._lives) if other.named_by == naming]
        if dot in texts and dot not in left and is_pending(texts[dot]):
            say = _Say.LOST
        elif self._trees.survives(naming, having):
            say, is_shown = _Say.NAMED, is_shown or life.kind is not Kind.STRING
        else:
            say = _Say.NONE
        return say, is_shown, life.end_ms, dot

    def _of_newest_kind(self, stretch: Sequence[int]) -> tuple[list[int], Joined] | None:
        """The lives of the latest kind of which anything is left, and their join."""
        lives = [self._lives[at] for at in stretch]
        if len({life.kind for life in lives}) > 1:
            lives.sort(key=_rank_of_kind, reverse=True)
        for kind in dict.fromkeys(life.kind for life in lives):
            chosen = [at for at in stretch if self._lives[at].kind is kind]
            if (joined := self._trees.join(chosen)).root.exists:
                return chosen, joined
        return None


def _began_ms(life: Content) -> float:
    """A life begins before it ends, whatever the clock of its creator said."""
    return min(life.created_at_ms, life.end_ms - 1)


def _rank_of_kind(life: Content) -> tuple[bool, int, Kind]:
    """A life that has only pending claims hides no other."""
    entries = (entry for node in (life.root, *life.root.below()) for entry in node.entries)
    return not all(map(is_pending, entries)), life.created_at_ms, life.kind
