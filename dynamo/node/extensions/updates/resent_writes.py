"""Keeps the resent copy of a conditional write in an ordinary bucket from looking like a lost race.

The key's coordinator remembers the first attempts that it has applied, and answers a copy with an
unknown outcome if its value has been replaced since. It does the same for a failed condition if an
earlier coordinator may have applied a copy, which is the case if all of the following hold:

1. The partition has had an earlier Paxos term, which was not this process's.
2. The idempotency key was generated before this process took over.
3. Another node has written the key since the client read it.

A retry needs none of this, because it leaves a record in the key (`core/retries/cancellations.py`).
"""

from typing import NamedTuple

from dynamo.core.conditional_order import TERM_PREFIX
from dynamo.core.datatypes.operations import ReplaceObject
from dynamo.core.ids import Actor
from dynamo.core.retries.attempts import Attempt
from dynamo.core.retries.recent_attempts import RecentAttempts, resent_copy_error
from dynamo.core.versioning.siblings import Siblings
from dynamo.core.versioning.stamps import term_number
from dynamo.node.extensions.paxos.terms import Term
from dynamo.node.extensions.updates.request import AnyUpdateRequest
from dynamo.node.membership.cluster_time import ClusterTime


class _Tenure(NamedTuple):
    """This process's latest term for a partition, and when it took over from another process."""

    term_number: int
    since_ms: int


class ResentWrites:
    """The first attempts of the conditional writes that this node has coordinated."""

    def __init__(self, time: ClusterTime) -> None:
        self._cluster_ms = time.now_ms
        self._applied = RecentAttempts()
        self._tenures: dict[int, _Tenure] = {}

    def record(self, request: AnyUpdateRequest) -> None:
        """Note that a write's condition has held, and that it is about to be sent."""
        if (attempt := _first_attempt_of(request)) is not None:
            self._applied.add(request.encoded, attempt, self._cluster_ms())

    def forget(self, request: AnyUpdateRequest) -> None:
        """Note that a recorded write has had no effect after all."""
        if (attempt := _first_attempt_of(request)) is not None:
            self._applied.discard(request.encoded, attempt)

    def require_no_earlier_copy(
        self, request: AnyUpdateRequest, before: Siblings, actor: Actor, *, holds: bool
    ) -> None:
        """Check a write of which its key has no record. `holds` is the result of its condition.

        Raises:
            OutcomeUnknown: a copy of the write was applied, or may have been.
        """
        took_over_ms = self._took_over_ms(request.attempt.term)
        if (attempt := _first_attempt_of(request)) is None:
            return
        if self._applied.contains(request.encoded, attempt):
            raise resent_copy_error()
        if holds:
            return
        if self._applied.may_have_forgotten(attempt) or (
            attempt.time_ms <= took_over_ms and _has_unseen_writer(request, before, actor)
        ):
            raise resent_copy_error()

    def _took_over_ms(self, term: Term | None) -> int:
        """When this process took over the term's partition from another one; -1 if it has not."""
        if term is None:
            return -1
        number = term_number(term.name)
        last = self._tenures.get(term.partition, _Tenure(0, -1))
        if number > last.term_number:
            is_unbroken = number == last.term_number + 1
            last = _Tenure(number, last.since_ms if is_unbroken else self._cluster_ms())
            self._tenures[term.partition] = last
        return last.since_ms


def _first_attempt_of(request: AnyUpdateRequest) -> Attempt | None:
    operation = request.object_operation
    attempt = operation.attempt if type(operation) is ReplaceObject else None
    return attempt if attempt is not None and attempt.number == 1 else None


def _has_unseen_writer(request: AnyUpdateRequest, before: Siblings, own_actor: Actor) -> bool:
    """Whether another node has made a write of the key that the client has not seen."""
    operation = request.object_operation
    assert type(operation) is ReplaceObject, "the request has an attempt"
    seen = operation.context or operation.condition.if_not_modified or {}
    return any(
        counter > seen.get(actor, 0)
        for actor, counter in before.version_vector().items()
        if actor != own_actor and not actor.startswith(TERM_PREFIX)
    )
