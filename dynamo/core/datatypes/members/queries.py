"""What a read asks of a collection. A query is data, so it can go to a node that has the chunks.

`selector.py` answers them.
"""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct
from msgspec.structs import replace

from dynamo.core.datatypes.content import Content, ContentNode, Kind

SELECTED_MAX: Final = 10_000
"""The most members of a large collection in one answer."""

SELECTED_BYTES_MAX: Final = 64 * 2**20

TOO_MANY: Final = (
    f"a response is limited to {SELECTED_MAX} members and {SELECTED_BYTES_MAX >> 20} MiB per key"
)

_Count: TypeAlias = Annotated[int, Meta(ge=0)]


class Ranks(Struct, frozen=True, array_like=True, tag=True):
    """The ranks from `first` to `last`, inclusive. 0 is the lowest, and -1 the highest."""

    first: int
    last: int

    def ranks_within(self, count: int) -> range:
        """The ranks of this span that exist in a collection of `count` members."""
        return range(count)[self.first : self.last + 1 or None]


class Scores(Struct, frozen=True, array_like=True, tag=True):
    """A range of scores. `has_low` and `has_high` say whether each bound is inclusive."""

    low: float
    high: float
    has_low: bool = True
    has_high: bool = True


class NameSpan(Struct, frozen=True, array_like=True, tag=True):
    """The member names from `first` up to, but excluding, `stop`. None sorts after all names."""

    first: bytes | None
    stop: bytes | None


MemberSpan: TypeAlias = Ranks | Scores | NameSpan


class _MemberQuery(Struct, frozen=True, array_like=True, tag=True, gc=False):
    """The base of all member queries. `kind` is the data type the key must have; None for any."""

    kind: Kind | None


class ByName(_MemberQuery, frozen=True):
    """Selects the named members that exist."""

    names: tuple[bytes, ...]


class InRange(_MemberQuery, frozen=True):
    """Selects the members in a span, in order. `MemberQueryResult.number` is the size of the span.

    Attributes:
        is_reversed: the highest comes first, and has the rank 0.
        offset: how many members to skip.
        count: the most members to select; None for all.
    """

    span: MemberSpan = Ranks(0, -1)
    is_reversed: bool = False
    offset: _Count = 0
    count: _Count | None = None


class RankOf(_MemberQuery, frozen=True):
    """Asks for a member's rank, in `MemberQueryResult.number`; -1 if the member is missing."""

    name: bytes


class FromCursor(_MemberQuery, frozen=True):
    """Selects one page of a scan (HSCAN, SSCAN), with about `count` members.

    A member that exists during a whole scan is in one of its pages, whichever nodes answer.
    """

    cursor: _Count
    count: Annotated[int, Meta(ge=1)]


class AtRandom(_MemberQuery, frozen=True):
    """Selects `count` random members by a seed. They are distinct unless `repeats` is set."""

    count: _Count
    repeats: bool
    seed: int


class EqualTo(_MemberQuery, frozen=True):
    """Finds the indexes of the first `count` list elements equal to `text` (all, if None).

    Attributes:
        is_reversed: it searches from the end.
        within: the most elements to examine; None for all.
    """

    text: bytes
    is_reversed: bool = False
    count: _Count | None = None
    within: _Count | None = None


MemberQuery: TypeAlias = ByName | InRange | RankOf | FromCursor | AtRandom | EqualTo

EVERY_MEMBER: Final = InRange(None)


class MemberQueryResult(Struct, array_like=True, gc=False):
    """The answer to a query.

    Attributes:
        size: how many members the key has.
        number: the size of the span for `InRange`, or the rank for `RankOf`.
        members: pairs of name and node. For a sorted set, a node may hold only the score.
        is_too_large: the answer would exceed `SELECTED_MAX` or `SELECTED_BYTES_MAX`, and has no
            members.
        ranks: the indexes that `EqualTo` found.
        cursor: the next cursor after a `FromCursor`; 0 at the end of the scan.
    """

    size: int = 0
    number: int = 0
    members: list[tuple[bytes, ContentNode]] = []
    is_too_large: bool = False
    ranks: tuple[int, ...] = ()
    cursor: int = 0

    @property
    def names(self) -> list[bytes]:
        """The names of the selected members."""
        return [name for name, _ in self.members]

    def content_with_selected(self, content: Content) -> Content:
        """`content` with only the selected members; unchanged if the answer was too large."""
        if self.is_too_large:
            return content
        return replace(content, root=ContentNode(content.root.entries, dict(self.members)))
