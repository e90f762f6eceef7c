"""The Paxos steps of an ordered update. Rule numbers refer to `../paxos/__init__.py`.

An update has no effect until it gets its ordering stamp. So any obstacle before that raises
`BallotTooLow`, and `update.py` retries the update, perhaps at another coordinator.
"""

import asyncio
from contextlib import suppress
from typing import Final

from dynamo.core.datatypes.operations import NEVER_DELETING
from dynamo.core.encoding.codec import stamp_of
from dynamo.core.ids import Actor, NodeId
from dynamo.core.versioning.siblings import EMPTY, Context, Siblings
from dynamo.core.versioning.stamps import (
    OrderPosition,
    cluster_of,
    highest_stamps,
    is_uninherited_stamp,
    stamp_after,
    term_of,
)
from dynamo.errors import BallotTooLow, DynamoError, TimeoutWithCause
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.paxos.modes import UpdateMode
from dynamo.node.paxos.terms import Term, TermRegistry
from dynamo.node.requests.phases import QUEUED
from dynamo.node.requests.reads.quorum_read import QuorumRead
from dynamo.node.updates.lock_guard import KeyLocked
from dynamo.node.updates.request import AnyUpdateRequest, UpdateAttempt

PAUSE_S_MIN: Final = 0.002
PAUSE_S_MAX: Final = 0.2

PREPARE_S_MAX: Final = 1.0
"""The longest wait for a Paxos ballot. The update is then rerouted, as this node may be slow."""


class NeedsWriteBack(BallotTooLow):
    """The state that an update has read must be written back to a majority first.

    Until then the update may not replace its unstamped values (rule 7 in `../paxos/__init__.py`).
    """

    def __init__(self, found: Siblings) -> None:
        super().__init__()
        self.found = found


def take_ballot(terms: TermRegistry, request: AnyUpdateRequest) -> bool:
    """Give an update its Paxos ballot if it needs one, without waiting.

    Returns False if that takes waiting, so that the caller must use `await_ballot`.
    """
    attempt = request.attempt
    if request.mode.needs_term:
        if (term := terms.current_term(request.encoded)) is None:
            return False
        operations = request.change.operations
        may_delete = not NEVER_DELETING.issuperset(map(type, operations))
        if request.mode is UpdateMode.CLAIM and request.object_operation is not None:
            may_delete = False  # its key has no stamps
        attempt.ballot = terms.ballot_for_update(term, may_delete=may_delete)
        if not attempt.ballot:
            return False
        attempt.term = term
        term.record_update_started(request.encoded)
    elif request.mode.is_stamped:
        attempt.ballot = terms.ballot_of_plain_set()
    return True


async def await_ballot(terms: TermRegistry, request: AnyUpdateRequest) -> None:
    """As `take_ballot`, but first begin a term or store a promise if necessary."""
    if take_ballot(terms, request):
        return
    until_s = asyncio.get_running_loop().time() + PREPARE_S_MAX
    try:
        async with asyncio.timeout_at(min(request.deadline_s, until_s)):
            await terms.ensure_term_and_promise(request.encoded)
    except TimeoutError:
        raise BallotTooLow("the coordinator timed out waiting for its disk or its peers") from None
    if not take_ballot(terms, request):
        raise BallotTooLow


def assign_stamp(
    terms: TermRegistry, request: AnyUpdateRequest, found: Siblings
) -> OrderPosition | None:
    """Give an update its ordering stamp, and return its position in the key's order.

    `found` is what it read, merged with the local copy. In `UpdateMode.CLAIM` this returns None:
    the replicas check the stamp, but it is not stored with the value.
    """
    attempt = request.attempt
    ballot = request.attempt.ballot
    base, unstamped = _base_of(found, cluster_of(ballot))
    attempt.stamp = stamp = terms.new_stamp(base, ballot)
    if attempt.term is not None:
        _check_term(terms, request, attempt.term, base)
    elif not terms.acceptor.admits_read(request.encoded, stamp):
        raise BallotTooLow
    if not request.mode.is_stamped:
        return None
    if attempt.term is None and not unstamped:
        return OrderPosition(stamp, base, is_agreed=False, is_blind=True)
    is_agreed = _is_agreed(request, found)
    if unstamped and not (is_agreed or _is_replicated(request, unstamped)):
        raise NeedsWriteBack(found)
    return OrderPosition(
        stamp, b"" if unstamped else base, is_agreed, is_settled=attempt.is_settled
    )


def would_restamp(request: AnyUpdateRequest) -> bool:
    """Whether an update would rewrite the stamped value that it has read even without a change."""
    if request.attempt.term is None or not request.mode.is_stamped:
        return False
    ballot = request.attempt.ballot
    base, unstamped = _base_of(request.state, cluster_of(ballot))
    position = OrderPosition(stamp_after(base, ballot, 0), base, _is_agreed(request, request.state))
    return bool(base) and not unstamped and not position.can_skip_restamping(deletes=False)


def _base_of(state: Siblings, cluster: bytes) -> tuple[bytes, Context]:
    """The highest stamp of this cluster in `state`, and a context of its unstamped values."""
    base = b""
    unstamped = dict[Actor, int]()
    for actor, (counter, values) in state.entries.items():
        for value in values:
            if not (is_uninherited_stamp(stamp := stamp_of(value)) and stamp.startswith(cluster)):
                unstamped[actor] = counter
                stamp = highest_stamps([stamp]).get(cluster, b"")
            base = max(base, stamp)
    return base, unstamped


def _check_term(terms: TermRegistry, request: AnyUpdateRequest, term: Term, base: bytes) -> None:
    if term_of(base) > term.name:  # repair has brought a write of a higher term
        terms.acceptor.promises.promise({term.partition: term_of(base)}, 0, _ignore)
    if request.mode.is_stamped and base < term.last_stamps.get(request.encoded, b""):
        # The local copy has lost a write of this term, so end the term. The next term's majority
        # read finds that write (rules 3 and 2 in `../paxos/__init__.py`).
        term.is_over = True
    if not terms.is_current(term):
        raise BallotTooLow


def has_majority(request: AnyUpdateRequest, found: Siblings, dots: Context) -> bool:
    """Whether a majority had these dots of `found` when they accepted the update's ballot."""
    return _is_agreed(request, found) or _is_replicated(request, dots)


def _is_agreed(request: AnyUpdateRequest, found: Siblings) -> bool:
    """Whether all replicas that answered the read hold exactly `found`.

    This is unknown while a partition moves, because a read ignores a new replica that is empty.
    """
    if found.is_empty:
        return True
    is_moving = request.attempt.route is None or bool(request.attempt.route.preference.joint_sets)
    return request.holders > 0 and not is_moving and found.entries == request.state.entries


def _is_replicated(request: AnyUpdateRequest, dots: Context) -> bool:
    attempt = request.attempt
    if attempt.replicated_version is None:
        return False
    stamp, clock = attempt.replicated_version
    is_as_high = term_of(stamp) == term_of(attempt.stamp) and (
        attempt.term or stamp <= attempt.stamp
    )
    return bool(is_as_high) and clock.has_seen(dots)


def record_outcome(request: AnyUpdateRequest, term: Term) -> None:
    """Record an update's outcome in its Paxos term."""
    attempt = request.attempt
    key = request.encoded
    answered = attempt.updated if request.error is None and request.on_done else None
    if (term.failed_keys or not answered) and term.last_stamps.get(key) == attempt.stamp:
        (term.failed_keys.discard if answered else term.failed_keys.add)(key)
    attempt.term = None
    term.record_update_ended(key)


async def reset_for_retry(
    view: ClusterView,
    terms: TermRegistry,
    request: AnyUpdateRequest,
    error: BallotTooLow,
    pause_s: float,
) -> None:
    """Reset an update whose ballot was too low, after adopting the refusing replica's promises.

    Raises:
        DeadlineExceeded: no time is left. The request had no effect (`definite`).
    """
    if request.attempt.term is not None:
        request.attempt.term.record_update_ended(request.encoded)
    if isinstance(request.phase, QuorumRead):  # nothing will await the batch's read
        request.phase.abandon()
    request.phase = QUEUED
    request.state = EMPTY
    request.attempt = UpdateAttempt(
        replicated_version=request.attempt.replicated_version,
        pauses_left=request.attempt.pauses_left,
    )
    try:
        async with asyncio.timeout_at(request.deadline_s):
            if error.node:
                with suppress(DynamoError):
                    partition = view.ring.partition_of(request.encoded)
                    await terms.acceptor.fetch_promises(NodeId(error.node), [partition])
            await (error.released.wait() if type(error) is KeyLocked else asyncio.sleep(pause_s))
    except TimeoutError:
        raise TimeoutWithCause(f"request timed out: {error}", definite=True) from None


def _ignore(_error: object) -> None:
    """Ignore the commit of a promise that takes effect at once and need not be durable."""
