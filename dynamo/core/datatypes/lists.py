"""Edits Redis lists. Elements are children of the root, whose names sort in list order.

A name is a number of `POSITION_BYTES`, and a push takes the next number beyond that end of the
list. An element that is inserted between two others gets a fraction as further bytes, so no element
is ever renamed.

Concurrent pushes would take the same name, and concurrent pops the same element. So only an ordered
update may change a list. Any update can read, expire or delete it.

A database is ordered again once it is no longer shared between regions, and each region then holds
the lists from before the share. Only the region that wrote a list may change it, or every region
would pop the same elements. The others joined the share empty, so they recognize a copied list by
the dots of its elements.
"""

from collections.abc import Sequence
from typing import Final

from dynamo.core.datatypes.content import POSITION_BYTES, ContentNode, Kind, Text
from dynamo.core.datatypes.editor import ContentEditor
from dynamo.core.datatypes.members.chunked import ChunkedMembers
from dynamo.core.datatypes.members.order import MemberOrder
from dynamo.core.datatypes.members.queries import SELECTED_MAX, EqualTo, Ranks
from dynamo.core.datatypes.members.searching import find_equal_elements
from dynamo.core.datatypes.operations import (
    InsertElement,
    KeepElements,
    ListOperation,
    Pop,
    PushElements,
    Remove,
    RemoveElements,
    ReplaceElement,
    Result,
    Rotate,
)
from dynamo.core.datatypes.sorted_sets import pack_members
from dynamo.errors import BadRequest

NAME_BYTES_MAX: Final = 1024

_POSITIONS: Final = range(256**POSITION_BYTES)
# The position of a new list's first element. Each hex digit is mid-range, so that positions pushed
# on either side share a long prefix, and are stored in the same chunks.
FIRST_POSITION: Final = 0x8888_8888_8888_8888
_HALF: Final = b"\x80\0\0"
_STRIDE: Final = 256

_NO_POSITION_LEFT: Final = (
    "the list has run out of positions at this insertion point; copy its elements to a new list"
)
_COPIED: Final = (
    "this list was copied from another region, which can still pop its elements; delete it here,"
    " or delete it in all other regions and then RENAME it here to take it over"
)


class ListEditor(ContentEditor):
    """A `ContentEditor` with the list operations."""

    def _change_list(self, operation: ListOperation | Pop) -> Result:
        root = self._own_list()
        match operation:
            case PushElements(texts, at_end, only_if):
                if only_if != ("missing" if root.children else "present"):
                    return Result(self._push(texts, at_end=at_end))
            case _ if not root.children:
                pass
            case Pop(count=1, takes_highest=at_end):
                return self._take(self._end_name(root, at_end=at_end))
            case Pop():
                return self._pop(operation)
            case Rotate():
                return self._rotate(root, operation)
            case InsertElement():
                return Result(self._insert(root, operation))
            case ReplaceElement(index, text):
                if not -len(root.children) <= index < len(root.children):
                    return Result(-1)
                self._store({_name_at(self._list_order(), index): text})
                return Result(1)
            case RemoveElements(text, count):
                return Result(self._remove_equal(root, text, count))
            case KeepElements(span):
                self._keep(span)
        return Result()

    def _own_list(self) -> ContentNode:
        """The list that is about to change. Raises `BadRequest` if another region wrote it."""
        root = self._find(Kind.LIST)
        if (is_own := self.update_context.is_own) is not None and root.children:
            first = root.children[self._end_name(root, at_end=False)]
            if not all(is_own(entry.actor) for entry in first.entries):
                raise BadRequest(_COPIED)
        return root

    def _push(self, texts: Sequence[bytes], *, at_end: bool) -> int:
        length, named = self.positions_for_push(texts, at_end=at_end)
        return length + self._store(named)

    def positions_for_push(
        self, texts: Sequence[bytes], *, at_end: bool
    ) -> tuple[int, dict[bytes, bytes]]:
        """The list's current length, and a map from new position to text for a push of `texts`."""
        root = self._own_list()
        step = 1 if at_end else -1
        first = FIRST_POSITION
        if length := len(root.children):
            first = int.from_bytes(self._end_name(root, at_end=at_end)[:POSITION_BYTES]) + step
        if first + step * len(texts) not in _POSITIONS:
            raise BadRequest(_NO_POSITION_LEFT)
        names = ((first + step * at).to_bytes(POSITION_BYTES) for at in range(len(texts)))
        return length, dict(zip(names, texts, strict=True))

    def _end_name(self, root: ContentNode, *, at_end: bool) -> bytes:
        if type(children := root.children) is ChunkedMembers:
            return children.first_or_last_element_name(at_end=at_end)
        self.ranked += len(children)
        return max(children) if at_end else min(children)

    def _take(self, name: bytes) -> Result:
        element = pack_members(Kind.LIST, {name: self._find(Kind.LIST).children[name]})
        return Result(self._remove(Remove(Kind.LIST, (name,))), element)

    def _rotate(self, root: ContentNode, rotate: Rotate) -> Result:
        """Pop an element and push it to the same list.

        The push comes first, so that a list of one element is never empty, and keeps its expiry.
        """
        name = self._end_name(root, at_end=rotate.from_end)
        self._push([root.children[name].text], at_end=rotate.to_end)
        return self._take(name)

    def _insert(self, root: ContentNode, insert: InsertElement) -> int:
        if not (found := find_equal_elements(root, EqualTo(Kind.LIST, insert.pivot, count=1))):
            return -1
        order = self._list_order()
        rank = found[0].rank
        if insert.is_after:
            rank += 1
        if rank in (0, len(order)):
            return self._push([insert.text], at_end=rank > 0)
        return len(order) + self._store(
            {position_between(*order.names(rank - 1, rank + 1)): insert.text}
        )

    def _remove_equal(self, root: ContentNode, text: bytes, count: int) -> int:
        found = find_equal_elements(root, EqualTo(Kind.LIST, text, count < 0, abs(count) or None))
        if len(found) > SELECTED_MAX:
            raise BadRequest(
                f"a single command cannot remove more than {SELECTED_MAX} elements; specify a count"
            )
        return self._remove(Remove(Kind.LIST, tuple(name for _, name in found)))

    def _keep(self, span: Ranks) -> None:
        order = self._list_order()
        kept = span.ranks_within(len(order)) or range(0)
        self._remove_ranks(Kind.LIST, order, range(kept.stop, len(order)))
        self._remove_ranks(Kind.LIST, self._list_order(), range(kept.start))

    def _store(self, texts: dict[bytes, bytes]) -> int:
        nodes = {name: ContentNode((Text(*self.dot, 0, text),)) for name, text in texts.items()}
        return self._put(Kind.LIST, (), nodes)

    def _list_order(self) -> MemberOrder:
        return self._order(self._find(Kind.LIST), Kind.LIST)


def _name_at(order: MemberOrder, index: int) -> bytes:
    return next(order.members_from(index % len(order)))[0]


def position_between(low: bytes, high: bytes) -> bytes:
    """A list position that sorts between `low` and `high`.

    The result is close to the longer of the two positions, which is the one inserted later. So if
    insertions go on in one direction, positions grow by three bytes only every 32,768 insertions.

    Raises:
        BadRequest: the position would be too long, after thousands of insertions that each went
            between the two previous ones.
    """
    width = max(len(low), len(high))
    first, last = (int.from_bytes(name.ljust(width, b"\0")) for name in (low, high))
    if stride := min((last - first) // 2, _STRIDE):
        return (first + stride if len(low) == width else last - stride).to_bytes(width)
    if width >= NAME_BYTES_MAX:
        raise BadRequest(_NO_POSITION_LEFT)
    return first.to_bytes(width) + _HALF
