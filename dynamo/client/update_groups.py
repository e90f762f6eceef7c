"""Queued updates that share one read and one write, so that a busy key does not starve.

An update passes its read to the next one, together with the value that it wants to store, if any.
The last member of the group writes a value that contains every change, and the others wait for the
outcome. The result is that of running the updates in order. Separate concurrent writes would leave
it to the resolver, which can lose an increment or restore a removed item.

* Every member was waiting when the read began, so the read reflects all that preceded its call.
* A member that has seen an unwritten value reports nothing until that value is stored.
* If the last member leaves or stalls, earlier members write their own values. All writes have the
  same context, so none applies a change twice. They may become siblings, which is why only
  unconditional updates with a resolver share a write, and only in a bucket that keeps siblings.
* A last member that resumes after a stall replaces those values, if the key contains no others.
"""

import time
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from typing import Final, Generic, TypeVar

from dynamo.client.answers import HttpAnswer
from dynamo.client.values import Found
from dynamo.core.values import Value
from dynamo.errors import DynamoError

_WRITERS_MAX: Final = 16
"""Well below the default `siblings_max`, because each member of a stalled group adds a sibling."""

_READ_AGE_S_MAX: Final = 0.25
"""An older read is not passed on, because it is more likely to miss another client's write."""

_Member = TypeVar("_Member")

WriteOutcome = HttpAnswer | DynamoError | None
"""The result of a group's write, or None if the waiting member must write its own value."""


def as_if_read(value: Value) -> Value:
    """An unwritten value as a read would return it: recently modified, with lowercase names."""
    return replace(
        value,
        meta=tuple((name.lower(), text) for name, text in value.meta),
        indexes=tuple((name.lower(), term) for name, term in value.indexes),
        modified_at_ms=int(time.time() * 1000),
    )


def _content(value: Value) -> tuple[object, ...]:
    entries = map(frozenset, (value.meta, value.indexes, value.links))
    return value.body, value.content_type, value.content_encoding, value.deleted, *entries


@dataclass(slots=True)
class UpdateGroup(Generic[_Member]):
    """The updates that share one read. The lock of their queue protects the membership.

    Attributes:
        last: the member that must write, or pass the read on.
        value: the unwritten value that was passed on most recently.
        waiting: the members whose values are part of a later member's, in order.
        early_writes: for each member that stopped waiting, its value and the end of its attempt.
        is_uncertain: whether a write may take effect without the members learning of it.
    """

    seen: Found[Value]
    asked_at_s: float
    answered_at_s: float
    last: _Member
    value: Value | None = None
    waiting: dict[_Member, Future[WriteOutcome]] = field(default_factory=dict)
    early_writes: dict[_Member, tuple[Value, Future[None]]] = field(default_factory=dict)
    is_writing: bool = False
    is_uncertain: bool = False

    def is_open(self, now_s: float) -> bool:
        """Whether another update may join."""
        is_fresh = now_s - self.answered_at_s <= _READ_AGE_S_MAX
        return is_fresh and len(self.waiting) + 1 < _WRITERS_MAX

    def has_written(self, found: Found[Value]) -> bool:
        """Whether a read returned only values that members wrote when they stopped waiting."""
        written = [_content(as_if_read(value)) for value, _ in list(self.early_writes.values())]
        return found.exists and all(_content(sibling) in written for sibling in found.siblings)

    def finish(self, writer: _Member, outcome: WriteOutcome) -> None:
        """Report the outcome of a write, if its value contains every waiting member's change."""
        if writer is self.last:
            for future in self.waiting.values():
                future.set_result(outcome)
            self.waiting.clear()

    def leave(self, member: _Member) -> _Member | None:
        """Remove a member. Returns the member that must now write in its place, if any."""
        self.waiting.pop(member, None)
        if member in self.early_writes:
            _, ended = self.early_writes[member]
            ended.set_result(None)
        if member is not self.last or not self.waiting:
            return None
        self.last, future = self.waiting.popitem()
        future.set_result(None)
        return self.last
