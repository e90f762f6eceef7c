"""What a key of a data type holds: a tree whose nodes have entries, each named by a dot.

    kind                 its node has
    string, register     a `Text`; a string also has the `ActorTotal`s of its increments
    counter              an `ActorTotal` for each actor that incremented it
    set, gset            a child for each member, with a `Presence` for each add
    flag                 one such member while it is enabled
    hash                 a child for each field, which is a string
    zset                 a child for each member, with `Score`s and `ActorScoreTotal`s of increments
    list                 a child for each element, with a `Text`; its name is its position
    map                  a child for each field, whose name ends in its kind: `visits_counter`
    hll                  a `Sketch`

A node exists while it has an entry or a child. So an empty set, map or flag has a `Presence`
itself.
"""

import enum
import math
import re
import sys
from collections.abc import Callable, Container, Iterator, MutableMapping
from typing import Annotated, TypeAlias

from msgspec import Meta, Struct

from dynamo.core.datatypes import hyperloglog
from dynamo.core.ids import Actor

NUMBERS = range(-(2**63), 2**63)
"""The range of a counter: signed 64-bit integers."""

POSITION_BYTES = 8
"""The length of a list element's position, which serves as the element's member name."""

ENABLED = b""
"""A flag is stored as a set, which has this one member while the flag is enabled."""

_NUMBER = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_Finite = Annotated[float, Meta(ge=-sys.float_info.max, le=sys.float_info.max)]


class Kind(enum.StrEnum):
    """The data type of a key or of a field of a map."""

    COUNTER = "counter"
    SET = "set"
    GSET = "gset"
    HLL = "hll"
    MAP = "map"
    REGISTER = "register"
    FLAG = "flag"
    STRING = "string"
    HASH = "hash"
    ZSET = "zset"
    """A sorted set."""
    LIST = "list"
    """A Redis list. Only ordered (linearizable) updates change it."""
    OBJECT = "object"
    """A plain object, which was written without operations."""


FIELD_KINDS = {
    kind.encode(): kind for kind in (Kind.COUNTER, Kind.SET, Kind.MAP, Kind.REGISTER, Kind.FLAG)
}


class _Entry(Struct, frozen=True, array_like=True, gc=False):
    """The base of a data type's entries. Each has the dot of the update that created it."""

    actor: Actor
    counter: int


class Presence(_Entry, frozen=True, tag=0):
    """An entry without data, which marks a set member or an empty container as existing."""


class Text(_Entry, frozen=True, tag=1):
    """An assigned string value. Among concurrent assignments, the latest wins."""

    time_ms: int
    text: bytes


class Claim(Text, frozen=True, tag=4):
    """A conditional assignment, such as SET NX, that found no value.

    Several coordinators can each store a claim at the same time. At most one of these is then
    confirmed as the winner.
    """

    is_confirmed: bool = False


class ActorTotal(_Entry, frozen=True, tag=2):
    """The running total of one actor's increments to a counter. No other actor changes it.

    The entry keeps the dot of its first increment. If each increment gave it a new dot, it would
    survive a concurrent delete, and bring back the increments that the delete had removed.
    `merging/resets.py` subtracts only the increments that the delete had seen.
    """

    changes: int
    total: int


class Sketch(_Entry, frozen=True, tag=3):
    """The registers of a HyperLogLog.

    Any actor may raise the registers. The entry keeps the dot of the update that created it.
    """

    registers: bytes


class Score(_Entry, frozen=True, tag=5):
    """A sorted set member's assigned score.

    Among concurrent scores the highest wins, or the lowest if all were set by ZADD LT.
    """

    score: float
    prefers_lower: bool = False

    def __post_init__(self) -> None:
        if math.isnan(self.score):
            raise ValueError("score must be a number")


class ActorScoreTotal(_Entry, frozen=True, tag=6):
    """One actor's increments to a sorted set score. Their total is the exact sum of `parts`."""

    changes: int
    # 40 floats suffice for an exact sum over the whole range of exponents.
    parts: Annotated[tuple[_Finite, ...], Meta(max_length=64)]


Entry: TypeAlias = Presence | Text | Claim | ActorTotal | Sketch | Score | ActorScoreTotal

Dots: TypeAlias = Container[tuple[Actor, int]]

Ending: TypeAlias = Callable[[tuple[bytes, ...]], Dots]
"""A function from a field's path to the dots of its entries that expire before the key does.

See `merging/overlay.py`.
"""

Shown: TypeAlias = "bytes | int | float | bool | list[bytes] | dict[bytes, Shown]"

Children: TypeAlias = MutableMapping[bytes, "ContentNode"]
"""A `dict`, or `ChunkedMembers` for the root of a large collection."""


class ContentNode(Struct, array_like=True, omit_defaults=True, gc=False):
    """A node in a data type's tree: the whole key, a field or a member."""

    entries: tuple[Entry, ...] = ()
    children: Children = {}

    @property
    def exists(self) -> bool:
        """Whether the node has an entry or a child."""
        return bool(self.entries or self.children)

    @property
    def text(self) -> bytes:
        """The value of a string or register, plus its increments if the text is a number."""
        if len(self.entries) == 1 and type(only := self.entries[0]) is not ActorTotal:
            return only.text if isinstance(only, Text) else b""
        number = self.number if any(type(entry) is ActorTotal for entry in self.entries) else None
        return self._assigned(b"") if number is None else b"%d" % number

    @property
    def number(self) -> int | None:
        """The assigned text (or 0) as an integer, plus all increments.

        None if the text is not an integer.
        """
        number = parse_number(self._assigned(b"0"))
        if number is None:
            return None
        return number + sum(entry.total for entry in self.entries if type(entry) is ActorTotal)

    @property
    def score(self) -> float:
        """The score of a member of a sorted set."""
        if len(self.entries) == 1 and type(only := self.entries[0]) is Score:
            return only.score
        try:
            return math.fsum(self.score_terms)
        except OverflowError:
            return sum(self.score_terms)

    @property
    def score_terms(self) -> list[float]:
        """The terms that add up to a member's score: the winning assignment and all increments."""
        scores = [entry for entry in self.entries if type(entry) is Score]
        best = min if all(entry.prefers_lower for entry in scores) else max
        parts = (
            part for entry in self.entries if type(entry) is ActorScoreTotal for part in entry.parts
        )
        return [best([entry.score for entry in scores], default=0.0), *parts]

    @property
    def members_by_score(self) -> list[tuple[float, bytes]]:
        """The scores and members of a sorted set, in order."""
        return sorted([(member.score, name) for name, member in self.children.items()])

    @property
    def elements(self) -> list[bytes]:
        """The elements of a list, in order."""
        return [self.children[name].text for name in sorted(self.children)]

    def _assigned(self, otherwise: bytes) -> bytes:
        """The visible string, which is the first `Text` entry; `otherwise` if there is none."""
        return next((entry.text for entry in self.entries if isinstance(entry, Text)), otherwise)

    @property
    def dots(self) -> set[tuple[Actor, int]]:
        """The dots of all entries, at any depth."""
        return {
            (entry.actor, entry.counter)
            for node in (self, *self.descendants())
            for entry in node.entries
        }

    def descendants(self) -> Iterator["ContentNode"]:
        """All members and fields, at any depth."""
        for child in self.children.values():
            yield child
            if child.children:
                yield from child.descendants()

    def visible_value(self, kind: Kind) -> Shown:
        """The value that clients see.

        Sorted sets and lists are in rank order; other members and fields are sorted by name.
        """
        match kind:
            case Kind.COUNTER:
                return self.number or 0
            case Kind.SET | Kind.GSET:
                return sorted(self.children)
            case Kind.ZSET:
                return {name: score for score, name in self.members_by_score}
            case Kind.LIST:
                return self.elements
            case Kind.FLAG:
                return ENABLED in self.children
            case Kind.HLL:
                sketches = [entry.registers for entry in self.entries if type(entry) is Sketch]
                return (
                    hyperloglog.estimate_cardinality(hyperloglog.union(sketches)) if sketches else 0
                )
            case Kind.HASH:
                return {name: self.children[name].text for name in sorted(self.children)}
            case Kind.MAP:
                children = self.children
                # Most fields of a large map are registers, so they skip the cases above.
                return {
                    name: children[name].text
                    if name.endswith(b"_register")
                    else children[name].visible_value(map_field_kind(name) or Kind.STRING)
                    for name in sorted(children)
                }
        return self.text


class ExpiryDot(Struct, frozen=True, array_like=True, gc=False):
    """The dot and the time of an update that set or cleared an expiry."""

    actor: Actor
    counter: int
    at_ms: int


class Content(Struct, array_like=True, gc=False):
    """A key's content during one lifetime (*incarnation*), from its creation until it expires.

    Attributes:
        created_at_ms: if two kinds were created concurrently, the later one wins.
        expires_at_ms: by the cluster's time; None if never.
        named_by: the update that last set or cleared the expiry. None if no update has done so, and
            always in encoding 2 (`versions.py`).
    """

    kind: Kind
    root: ContentNode
    created_at_ms: int = 0
    expires_at_ms: int | None = None
    named_by: ExpiryDot | None = None

    @property
    def expiry_ms(self) -> float:
        """The expiry time, or infinity if the content never expires."""
        return math.inf if self.expires_at_ms is None else self.expires_at_ms

    @property
    def created_ms(self) -> float:
        """The creation time, capped to before the expiry in case the creator's clock was ahead."""
        return min(self.created_at_ms, self.expiry_ms - 1)

    @property
    def value(self) -> Shown:
        """The value that clients see."""
        return self.root.visible_value(self.kind)


def map_field_kind(name: bytes) -> Kind | None:
    """The kind given by the suffix of a map field's name; None if there is no such suffix."""
    stem, _, suffix = name.rpartition(b"_")
    return FIELD_KINDS.get(suffix) if stem else None


def exact_sum_parts(terms: list[float]) -> tuple[float, ...] | None:
    """The exact sum as several floats: the rounded sum, the rounded remainder, and so on.

    None if a term or the sum is not finite.
    """
    parts: list[float] = []
    if not all(map(math.isfinite, terms)):
        return None
    try:
        while rest := math.fsum([*terms, *(-part for part in parts)]):
            parts.append(rest)
    except OverflowError:
        return None
    return tuple(parts)


def parse_number(text: bytes) -> int | None:
    """Parse a 64-bit integer in canonical decimal form; None for any other text."""
    return int(text) if _NUMBER.fullmatch(text) and int(text) in NUMBERS else None
