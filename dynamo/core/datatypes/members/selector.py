"""Answers queries for a collection's members, in one go or with pauses for the event loop."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final, TypeAlias

import mmh3

from dynamo.core.datatypes.content import ContentNode, Kind
from dynamo.core.datatypes.members.chunked import ChunkedMembers
from dynamo.core.datatypes.members.order import MemberOrder, member_order_of
from dynamo.core.datatypes.members.queries import (
    SELECTED_BYTES_MAX,
    SELECTED_MAX,
    AtRandom,
    ByName,
    EqualTo,
    FromCursor,
    InRange,
    MemberQuery,
    MemberQueryResult,
    RankOf,
    Ranks,
)
from dynamo.core.datatypes.members.searching import find_equal_elements
from dynamo.core.datatypes.versions import pack

_MEMBER_STEPS: Final = 4
_BYTES_PER_STEP: Final = 256

_Group: TypeAlias = list[tuple[bytes, ContentNode]]
"""Members that are selected in one step. An empty group stands for one name that is missing."""


def select_members(root: ContentNode, kind: Kind, query: MemberQuery) -> MemberQueryResult:
    """Answer a query on a collection in one go. Raises what `ChunkWorkspace.load` raises."""
    children = root.children
    if type(children) is dict and type(query) is ByName:  # fast path for the most common read
        found = [(name, children[name]) for name in query.names if name in children]
        return MemberQueryResult(len(children), 0, found)
    if type(children) is dict and type(query) is InRange:
        number, ranks = _ranks_of(query, order := member_order_of(root, kind))
        found = [(name, children[name]) for name in order.names(ranks.start, ranks.stop)]
        return MemberQueryResult(len(children), number, found[::-1] if query.is_reversed else found)
    selector = MemberSelector(root, kind, query)
    selector.advance()
    return selector.selected


class MemberSelector:
    """A query in progress, which can resume after `ChunksMissing`.

    Attributes:
        selected: the answer, once `advance` has returned True.
        size_bytes: the encoded size of the members selected so far from a large collection.
    """

    def __init__(self, root: ContentNode, kind: Kind, query: MemberQuery) -> None:
        self.selected = MemberQueryResult(len(root.children))
        self.size_bytes = 0
        self._root = root
        self._kind = kind
        self._query = query
        self._taken = 0
        self._ranks: Sequence[int] = ()

    def advance(self, *, pauses: bool = False) -> bool:
        """Continue selecting members, and return whether the answer is complete.

        With `pauses`, it returns False when it is time to yield to the event loop.
        """
        selected = self.selected
        children = self._root.children
        if type(children) is not ChunkedMembers:
            for group in self._rest():
                selected.members += group
        else:
            for at, group in enumerate(self._rest()):
                workspace = children.workspace
                # Never pause before the first group: loading it alone can use up a time slice.
                if pauses and at and workspace.is_pause_due:
                    return False
                self._taken += len(group) or 1
                if group:
                    selected.members += group
                    self.size_bytes += (size_bytes := len(pack(group)))
                    workspace.steps += _MEMBER_STEPS * len(group) + size_bytes // _BYTES_PER_STEP
                if self.size_bytes > SELECTED_BYTES_MAX and self._taken > 1:
                    selected.members = []
                    selected.is_too_large = True
                    children.flush()
                    break
        if type(self._query) is InRange and self._query.is_reversed:
            selected.members.reverse()
        return True

    def _rest(self) -> Iterable[_Group]:
        """The members still to select. Sets `selected.number`."""
        root = self._root
        selected = self.selected
        query = self._query
        match query:
            case InRange():
                return self._in_range(query)
            case ByName():
                if type(root.children) is ChunkedMembers:
                    root.children.announce_lookups(islice(query.names, self._taken, None))
                names = islice(query.names, self._taken, None)
                return ([(n, root.children[n])] if n in root.children else [] for n in names)
            case RankOf(_, name):
                is_member = name in root.children
                selected.number = member_order_of(root, self._kind).rank(name) if is_member else -1
            case FromCursor(_, cursor, count):
                selected.cursor, selected.members = member_order_of(root, self._kind).scan_page(
                    cursor, count
                )
                if type(root.children) is ChunkedMembers:
                    self.size_bytes = len(pack(selected))
                    root.children.workspace.steps += _MEMBER_STEPS * len(selected.members)
            case EqualTo():
                selected.ranks = tuple(rank for rank, _ in find_equal_elements(root, query))
                selected.is_too_large = len(selected.ranks) > SELECTED_MAX
            case AtRandom() if root.children:
                return self._at_random(query)
        return ()

    def _in_range(self, query: InRange) -> Iterable[_Group]:
        order = member_order_of(self._root, self._kind)
        if not self._ranks:
            self.selected.number, self._ranks = _ranks_of(query, order)
        if len(self._ranks) > SELECTED_MAX and type(self._root.children) is ChunkedMembers:
            self.selected.is_too_large = True
            return ()
        ranks = self._ranks[self._taken :]
        return order.groups_in(range(ranks[0], ranks[-1] + 1)) if ranks else ()

    def _at_random(self, query: AtRandom) -> Iterator[_Group]:
        order = member_order_of(self._root, self._kind)
        count = query.count if query.repeats else min(query.count, len(order))
        if count > SELECTED_MAX:
            self.selected.is_too_large = True
            return
        self._ranks = self._ranks or list(islice(_draw_ranks(query, len(order)), count))
        for rank in self._ranks[self._taken :]:
            yield from order.groups_in(range(rank, rank + 1))


def _ranks_of(query: InRange, order: MemberOrder) -> tuple[int, range]:
    """How many members the span has, and the ranks to select, the lowest first."""
    ranks = order.ranks_in_span(query.span)
    step = -1 if query.is_reversed else 1
    if query.is_reversed and type(query.span) is Ranks:
        ranks = range(len(order) - ranks.stop, len(order) - ranks.start)
    if not query.offset and query.count is None:
        return len(ranks), ranks
    return len(ranks), ranks[::step][query.offset :][: query.count][::step]


def _draw_ranks(query: AtRandom, size: int) -> Iterator[int]:
    """Random ranks. Distinct ones come from a Fisher-Yates shuffle that stores only its swaps."""
    moved: dict[int, int] = {}
    for at in range(query.count):
        drawn = mmh3.hash128(b"%d %d" % (query.seed, at)) % size
        yield moved.get(drawn, drawn)
        if not query.repeats:
            size -= 1
            moved[drawn] = moved.get(size, size)
