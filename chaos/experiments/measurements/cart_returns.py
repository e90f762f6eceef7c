"""Finds the concurrent write that explains why a removed item reappeared in a cart. Pure.

Concurrent carts are merged by union, so an item that was removed from one reappears if the other
contains it (Dynamo 4.4: "deleted items can resurface"). An item that reappears without such a cart
indicates a bug.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from chaos.checkers.recordings.recording import Operation, RequestOutcome
from chaos.checkers.support.causality import Causality
from chaos.workloads.elements import decode_elements, find_element_changes


class ReturnedItem(NamedTuple):
    """An item whose removal was acknowledged, but which is present at the end.

    Attributes:
        removal: the write that removed it. If there are several, the first that has no concurrent
            write to explain the return, or else the last.
        concurrent_write: a write with the item that was concurrent with the removal, if any.
        merging_read: the first read that showed the item and whose context covered the removal.
    """

    item: str
    removal: Operation
    concurrent_write: Operation | None
    merging_read: Operation | None


def explain_returned_items(
    operations: Sequence[Operation], values: Collection[str], returned: Iterable[str]
) -> Iterator[ReturnedItem]:
    """How the `returned` items came back into one cart, from its operations and final values."""
    order = Causality(operations)
    removals = [(change.write, change.removed) for change in find_element_changes(operations)]
    for item in sorted(returned, key=int):
        found = [
            _return(operations, order, values, item, write)
            for write, removed in removals
            if item in removed and write.outcome is RequestOutcome.OK
        ]
        yield next(
            (explanation for explanation in found if explanation.concurrent_write is None),
            found[-1],
        )


def _return(
    operations: Iterable[Operation],
    order: Causality,
    values: Collection[str],
    item: str,
    removal: Operation,
) -> ReturnedItem:
    joined = _joined(operations, order, removal, item)
    beside = values if joined is None or joined.shown is None else joined.shown
    keepers = _keepers(order, removal, item)
    shown = (keeper for keeper in keepers if keeper.written in beside)
    keeper = next(shown, keepers[0] if keepers else None)
    return ReturnedItem(item=item, removal=removal, concurrent_write=keeper, merging_read=joined)


def _keepers(order: Causality, removal: Operation, item: str) -> list[Operation]:
    """Writes of carts with the item that were concurrent with its removal."""
    known = order.certain_ancestors(removal.index)
    return [
        write
        for write in order.writes
        if write.outcome is not RequestOutcome.FAIL
        and write.written is not None
        and item in decode_elements((write.written,))
        and write.index not in known
        and removal.index not in order.certain_ancestors(write.index)
    ]


def _joined(
    operations: Iterable[Operation], order: Causality, removal: Operation, item: str
) -> Operation | None:
    """The first read that showed the item again, although its context covered the removal."""
    for operation in operations:
        if (
            operation.shown
            and removal.index in order.writes_certainly_in_context(operation.index)
            and item in decode_elements(operation.shown)
        ):
            return operation
    return None
