"""Finds lost and resurrected elements in sets and carts, from the history and final state. Pure.

A value's payload lists its elements. Concurrent values are merged by union, as in the shopping cart
of Dynamo 4.4. What a write added or removed is derived from the read that it was based on.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from chaos.checkers.recordings.recording import Operation, ReplicaState, RequestOutcome
from chaos.checkers.recordings.values import parse_value_name
from chaos.checkers.support.percentage import Percentage

_BETWEEN = ","


def encode_elements(elements: Iterable[str]) -> str:
    """The payload of a value with these elements."""
    return _BETWEEN.join(sorted(elements))


def decode_elements(values: Iterable[str]) -> frozenset[str]:
    """The union of the elements in these values. A damaged value has none."""
    known = filter(None, map(parse_value_name, values))
    return frozenset(e for value in known if value.payload for e in value.payload.split(_BETWEEN))


def values_on_primaries(states: Iterable[ReplicaState], bucket: str, key: str) -> frozenset[str]:
    """The values that any primary of an object holds."""
    return frozenset(
        value.text
        for state in states
        if state.primary and (state.bucket, state.key) == (bucket, key)
        for value in state.values
        if not value.deleted
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class SetChange:
    """The difference between what a client read and what it wrote.

    Attributes:
        write: the operation.
        added: the elements that were written but had not been read.
        removed: the elements that were read but not written.
    """

    write: Operation
    added: frozenset[str]
    removed: frozenset[str]


def find_element_changes(operations: Iterable[Operation]) -> Iterator[SetChange]:
    """Yield the elements that each write added and removed.

    `operations` must be all operations on one key, sorted by `index`.
    """
    shown: dict[int, frozenset[str]] = {}
    for operation in operations:
        if operation.shown is not None:
            shown[operation.index] = decode_elements(operation.shown)
        if operation.written is not None:
            before = frozenset[str]()
            if operation.based_on is not None:
                before = shown.get(operation.based_on, before)
            after = decode_elements((operation.written,))
            yield SetChange(write=operation, added=after - before, removed=before - after)


@dataclass(frozen=True, slots=True, kw_only=True)
class LostElement:
    """An element whose write was acknowledged, but which is missing at the end.

    Attributes:
        element: the element.
        write: index of the write that added it.
        missed_by: index of the first successful read, begun after the acknowledgement, that did not
            show it; None if there was none.
        hidden_by: index of the write whose value that read showed in its place; None if not known.
    """

    element: str
    write: int
    missed_by: int | None = None
    hidden_by: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SetOutcome:
    """The outcome of an add-only set.

    Attributes:
        sent: elements whose write was sent.
        acknowledged: those that were acknowledged.
        survivors: the elements that are present at the end.
        losses: details of each `lost` element, in the order in which they were written.
    """

    sent: frozenset[str]
    acknowledged: frozenset[str]
    survivors: frozenset[str]
    losses: tuple[LostElement, ...]

    @property
    def lost(self) -> frozenset[str]:
        """The elements that were acknowledged, and are missing in the end."""
        return self.acknowledged - self.survivors

    @property
    def present_unacknowledged(self) -> frozenset[str]:
        """The elements that are present in the end, although their write was not acknowledged."""
        return self.survivors - self.acknowledged

    @property
    def lost_percent(self) -> float:
        """The lost elements, as a percentage of the acknowledged ones."""
        return Percentage(len(self.lost), len(self.acknowledged))


def outcome_of_set(operations: Iterable[Operation], values: Iterable[str]) -> SetOutcome:
    """Find the lost elements of a set, from its operations (sorted by index) and final `values`."""
    history = list(operations)
    adds = {
        element: change.write
        for change in find_element_changes(history)
        for element in change.added
    }
    acknowledged = {e for e, write in adds.items() if write.outcome is RequestOutcome.OK}
    survivors = decode_elements(values)
    lost = sorted(acknowledged - survivors, key=lambda e: adds[e].index)
    return SetOutcome(
        sent=frozenset(adds),
        acknowledged=frozenset(acknowledged),
        survivors=survivors,
        losses=tuple(_losses(history, {e: adds[e] for e in lost})),
    )


def _losses(operations: list[Operation], lost: dict[str, Operation]) -> Iterator[LostElement]:
    """For each lost element, the first read that missed it and the write that it showed instead."""
    writers = {op.written: op.index for op in operations if op.written is not None}
    reads = [(op, decode_elements(op.shown)) for op in operations if not op.is_write and op.shown]
    for element, write in lost.items():
        missed = next(
            (
                read
                for read, shown in reads
                if read.invoked_s > write.returned_s and element not in shown
            ),
            None,
        )
        hidden_by = None
        if missed is not None and missed.shown:
            hidden_by = writers.get(missed.shown[0])
        yield LostElement(
            element=element,
            write=write.index,
            missed_by=None if missed is None else missed.index,
            hidden_by=hidden_by,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class CartOutcome:
    """Which items of a cart were added, removed, lost, or came back after their removal.

    Attributes:
        added: items whose addition was acknowledged.
        removed: items whose removal was acknowledged.
        lost: items that are missing, although they were added and no removal may have taken effect.
        returned: items that are present despite their removal. This is allowed when carts are
            merged by union, because a concurrent cart still contained them (Dynamo 4.4: "deleted
            items can resurface").
    """

    added: frozenset[str]
    removed: frozenset[str]
    lost: frozenset[str]
    returned: frozenset[str]


def cart_outcome(operations: Iterable[Operation], values: Iterable[str]) -> CartOutcome:
    """Find a cart's lost and returned items, from its operations (by index) and final `values`."""
    added = set[str]()
    removed = set[str]()
    perhaps_removed = set[str]()
    for change in find_element_changes(operations):
        if change.write.outcome is RequestOutcome.OK:
            added |= change.added
            removed |= change.removed
        if change.write.outcome is not RequestOutcome.FAIL:
            perhaps_removed |= change.removed
    there = decode_elements(values)
    return CartOutcome(
        added=frozenset(added),
        removed=frozenset(removed),
        lost=frozenset(added - perhaps_removed - there),
        returned=frozenset(removed & there),
    )
