"""Decides whether a put or delete must first read its key, and what follows from that read.

Most writes need no values from their key. Five kinds do, and any combination shares one read:

    a value that looks like a rendered counter      is refused if the key holds a data type
    a retry after its window has ended              needs an earlier attempt to be visible
    a condition with a session token                is checked against the session's writes
    a date as the only safeguard                    is refused if it cannot tell versions apart
    a put that keeps attributes                     takes them from the read, if its coordinator
                                                    cannot supply them

An overwrite (`overwrites.py`) uses the same read. If it has no other, it reads only clocks.
"""

from typing import NamedTuple

from msgspec import Struct

from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.ids import Key
from dynamo.core.objects.overwrites import OverwriteRead
from dynamo.core.objects.plain_writes import RENDERED_COUNTER, require_no_datatype
from dynamo.core.objects.views import ObjectView
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.retries.attempts import Attempt, RecordedAttempt
from dynamo.core.retries.cancellations import earlier_attempts, may_have_taken_effect
from dynamo.core.values import Value
from dynamo.core.versioning.conditions import ONLY_CREATES, Condition, find_mismatch, require_match
from dynamo.core.versioning.siblings import Context
from dynamo.errors import AttemptRejected, BadRequest


class ClientWrite(Struct, gc=False):
    """A put or delete as its client sent it.

    Attributes:
        value: a tombstone for a delete.
        context: the dots of this key that the client has seen; None if it sent no context.
        attempt: set if the write is retryable.
        is_late_retry: it is a retry, and its idempotency key is outside the retry window.
        return_object: the client wants the object as it is after the write.
        may_omit_object: the write succeeds even if the object is too large to return.
    """

    key: Key
    value: Value
    context: Context | None
    options: RequestOptions
    condition: Condition | None = None
    attempt: Attempt | None = None
    is_late_retry: bool = False
    has_session: bool = False
    return_object: bool = False
    may_omit_object: bool = False


class PriorRead(NamedTuple):
    """The reasons why a write needs a read, besides being a late retry."""

    checks_datatype: bool
    checks_condition: bool
    checks_date: bool = False
    keeps_attributes: bool = False


class PriorReadResult(NamedTuple):
    """What the read before a write found, and how many primaries answered or hold all of it."""

    view: ObjectView
    primaries: int
    holders: int = 0


class WritePlan(Struct, gc=False):
    """The parts of a write that its read can change. `found` is None if there was no read.

    `view` is set if the write must keep its attributes from there.
    """

    attempt: Attempt | None
    found: OverwriteRead | None = None
    view: ObjectView | None = None


def read_needed(
    write: ClientWrite, properties: Properties, *, keeps_attributes: bool = False
) -> PriorRead | None:
    """The read that must precede a write; None if it can be sent at once."""
    checks_datatype = write.value.content_type == RENDERED_COUNTER and (
        write.context is not None or write.condition not in (None, ONLY_CREATES)
    )
    # Only a read searches for a session's writes. A consistent bucket needs no session.
    checks_condition = (
        write.has_session and write.condition is not None and not properties.consistent
    )
    checks_date = write.condition is not None and _relies_on_date(
        write, write.condition, properties
    )
    if (
        checks_datatype
        or write.is_late_retry
        or checks_condition
        or checks_date
        or keeps_attributes
    ):
        return PriorRead(checks_datatype, checks_condition, checks_date, keeps_attributes)
    return None


def _relies_on_date(write: ClientWrite, condition: Condition, properties: Properties) -> bool:
    """Whether only a date keeps a write from replacing a value that its client has not seen."""
    return (
        condition.if_unmodified_since_s is not None
        and condition.if_match is None
        and condition.if_not_modified is None
        and write.context is None
        and (write.value.deleted or not properties.consistent)  # such a put only creates
    )


def _require_date_is_decisive(write: ClientWrite, condition: Condition, view: ObjectView) -> None:
    """Refuse a date in the second of the key's last write, which may have had several writes."""
    if write.attempt is not None and may_have_taken_effect(view.state, write.attempt.alias):
        return
    current = view.as_resource_state()
    if current.exists and current.modified_at_ms // 1000 == condition.if_unmodified_since_s:
        raise BadRequest(
            "If-Unmodified-Since names the second of the key's last write, so it cannot detect"
            " another write in that second: send the ETag of your read in If-Match instead"
        )


def plan_write(
    write: ClientWrite, properties: Properties, need: PriorRead, seen: PriorReadResult
) -> WritePlan:
    """Check a write against its read.

    Raises:
        BadRequest: the write would replace a data type with its rendered form, or its date is
            ambiguous.
        AttemptRejected: it is a late retry, and no earlier attempt is visible.
        ConditionFailed: its condition does not hold.
        QuorumError: a check needs a primary, and only stand-ins say that the key is absent.
    """
    view = seen.view
    plan = WritePlan(write.attempt, view=view if need.keeps_attributes else None)
    if properties.conflicts is Conflicts.CAUSAL:
        plan.found = OverwriteRead(view.state.context(), seen.primaries)
    if need.checks_datatype:
        require_no_datatype(view)
    if write.attempt is not None and write.is_late_retry:
        if earlier_attempts(view.state, write.attempt.alias).isdisjoint(dict(view.values)):
            raise AttemptRejected(
                "the idempotency key is outside the retry window, and no earlier attempt is visible"
            )
        plan.attempt = RecordedAttempt(write.attempt.key, write.attempt.number)
    if write.condition is not None and need.checks_date:
        _require_date_is_decisive(write, write.condition, view)
    if write.condition is not None and need.checks_condition:
        require_condition_holds(write.condition, view, properties, write.attempt)
    return plan


def stored_copy(write: ClientWrite, attempt: Attempt, view: ObjectView) -> Value | None:
    """The value or tombstone of a write's earlier copy or attempt, if its key still shows it."""
    earlier = earlier_attempts(view.state, attempt.alias)
    content = write.value.deleted, write.value.body  # a client may have reused the idempotency key
    own = (value for dot, value in view.values if dot in earlier)
    return next((value for value in own if (value.deleted, value.body) == content), None)


def require_condition_holds(
    condition: Condition, view: ObjectView, properties: Properties, attempt: Attempt | None = None
) -> None:
    """Check a write's condition against a read. For the errors see `plan_write`."""
    mismatch = find_mismatch(condition, view.as_resource_state())
    if attempt is not None and may_have_taken_effect(view.state, attempt.alias):
        mismatch = None  # the write itself may be the cause, so its coordinator decides
    require_match(
        mismatch, is_from_stand_ins=view.is_from_stand_ins, is_consistent=properties.consistent
    )
    view.refuse_if_absence_unconfirmed(properties.conflicts)
