"""Shares a node between workloads: which requests are rejected, and which must wait. Pure.

`api/admission.py` decides how many requests the node can have in flight. The scheduler divides that
capacity, following the idea of Kubernetes's API Priority and Fairness:

1. At the limit, a request is rejected only if its own workload has an equal share of it in flight.
2. A running request occupies *seats*. While another workload is active, a workload may only occupy
   its *window* of seats, and its other requests wait in its own queue.
3. A window grows while the event loop keeps up, and shrinks while it lags. It is therefore the
   smallest that keeps the node busy.
4. Seats expire, because a request that takes long is probably waiting rather than working.
5. A waiting request starts when it is due, whether or not there are seats.

Each request keeps its workload active for two beats. An occasional health check thus limits the
other workloads for only a fraction of the time.
"""

import math
from collections.abc import Callable, Iterator
from typing import Final

from dynamo.api.admission import BEAT_S, AdmissionControl
from dynamo.api.fairness.workloads import (
    BUCKET_WIDE,
    LARGE,
    OPERATOR,
    SMALL,
    WINDOW_MIN,
    AdmissionTicket,
    RequestKind,
    WorkloadName,
    WorkloadState,
)

WORKLOADS_MAX: Final = 256
"""Beyond this many workloads, further requests of each kind share one workload."""

SEAT_S: Final = 0.25
"""How long a small request can keep its seat."""

_EXTRA_S_PER_SEAT: Final = 0.002  # larger requests keep their seats for longer
_BEATS_PER_REQUEST: Final = 2
_MEMORY_BEATS: Final = 40  # how long a workload is remembered after its last request

_LAG_S_MAX: Final = 0.003  # windows shrink while the average lag is higher
_STALL_S: Final = 0.02  # a lag that other requests notice
_STALL_MEMORY_S: Final = 1.0
_GROWTH: Final = 1.5
_SHRINKAGE: Final = 0.7
_QUEUE_FACTOR: Final = 4  # how much longer the queue of a limited, costly workload may be
_EXTRA_QUEUE_LENGTH: Final = 512  # divided between the workloads, for small requests
_BATCH_SEATS_MAX: Final = 4 * WINDOW_MIN


class FairScheduler:
    """Tracks the workloads of one node.

    Attributes:
        admission: the limits for all workloads together.
        workloads: those that have had a request recently.
        is_queueing: whether requests may be delayed. A stopping node clears it.
        on_seats_freed: called when `take_startable` may have something to return.
        on_queued: called when a request starts to wait, and therefore depends on `on_beat`.
    """

    def __init__(self, admission: AdmissionControl, *, is_fair: bool = True) -> None:
        """Without `is_fair`, no request waits, and all are rejected at the limit."""
        self.workloads: dict[WorkloadName, WorkloadState] = {}
        self.is_queueing = is_fair
        self.on_seats_freed: Callable[[], None] = lambda: None
        self.on_queued: Callable[[], None] = lambda: None
        self.admission = admission
        self._is_fair = is_fair
        self._queued_workloads: dict[WorkloadState, None] = {}
        self._busy_count = 0  # workloads with requests in flight
        self._active_count = 0  # workloads with `active_beats`
        self._small_requests = 0
        self._beat = 0
        self._now_s = 0.0
        self._lag_s = 0.0
        self._stalled_at_s = -math.inf

    # -- admission -------------------------------------------------------------------------------

    def must_reject(self, name: WorkloadName, *, counted: int = 0) -> bool:
        """Whether to reject a request, of which `counted` is already included in the totals."""
        admission = self.admission
        limit = admission.in_flight_max if name[0] is OPERATOR else admission.limit
        in_flight = admission.in_flight - counted
        if in_flight < limit:
            return False
        workload = self.workloads.get(name) or self._add_workload(name)
        sharing_count = self._busy_count if workload.requests else self._busy_count + 1
        if self.is_limited(workload):
            # Its queue delays nobody else, and being slowed down must not make its requests fail.
            if workload.kind is SMALL:
                limit += _EXTRA_QUEUE_LENGTH // max(sharing_count, 2)
            else:
                limit *= _QUEUE_FACTOR
            limit = min(limit, admission.in_flight_max)
            if in_flight < limit:
                return False
        if not self._is_fair or sharing_count == 1 or in_flight >= 2 * admission.in_flight_max:
            return True
        return workload.in_flight - counted >= limit // sharing_count

    def admit(self, name: WorkloadName, seats: int, is_write: bool) -> AdmissionTicket:
        """Admit a request, which must be passed to `finish` later.

        Unless the ticket `may_start`, the caller must `enqueue` it.
        """
        workload = self.workloads.get(name) or self._add_workload(name)
        admission = self.admission
        if admission.in_flight < admission.peak_in_flight:
            admission.in_flight += 1  # saves a call for most requests
        else:
            admission.count_started()
        if not workload.requests:
            self._busy_count += 1
        workload.requests += 1
        workload.in_flight += 1
        workload.last_beat = self._beat
        kind = workload.kind
        if kind is SMALL:
            self._small_requests += 1
        if kind is not OPERATOR and kind is not BUCKET_WIDE:
            if not workload.active_beats:
                self._active_count += 1
            workload.active_beats += _BEATS_PER_REQUEST
        ticket = AdmissionTicket(workload, seats, is_write)
        if seats:
            self.request_seats(ticket)
        return ticket

    def set_weight(self, ticket: AdmissionTicket, weight: int, *, finished_keys: int = 0) -> None:
        """Count a multi-key request as `weight` requests, after some of its keys have finished."""
        change = weight - ticket.weight
        ticket.weight = weight
        ticket.workload.in_flight += change
        self.admission.count_ended(finished_keys)
        self.admission.count_started(finished_keys + change)

    def finish(self, ticket: AdmissionTicket) -> None:
        """Release a request that has ended or was abandoned, even if it is still waiting."""
        workload = ticket.workload
        self.admission.in_flight -= ticket.weight
        self.admission.finished_count += ticket.weight
        workload.in_flight -= ticket.weight
        ticket.weight = 0
        workload.requests -= 1
        if not workload.requests:
            self._busy_count -= 1
        if ticket not in workload.seated:
            workload.waiting.pop(ticket, None)
        elif workload.kind is LARGE and self._leaves_work_behind(ticket):
            ticket.expires_s = self._now_s + (self._now_s - ticket.seated_s)
        else:
            del workload.seated[ticket]
            workload.seats -= ticket.seats
        if workload.waiting:
            self.on_seats_freed()

    def _leaves_work_behind(self, ticket: AdmissionTicket) -> bool:
        """Whether a finished large request should keep its seats for as long again.

        After a write's response, its last replica and the checkpoints are still at work. That only
        matters if small requests are running at the same time.
        """
        return ticket.is_write and self._small_requests > ticket.small_requests_before + 1

    def tracked_name(self, name: WorkloadName) -> WorkloadName:
        """The workload under which a request counts, which is a shared one if the table is full."""
        if len(self.workloads) < WORKLOADS_MAX or name in self.workloads:
            return name
        return name[0], b"", b"", ""

    def _add_workload(self, name: WorkloadName) -> WorkloadState:
        name = self.tracked_name(name)
        kind = name[0]
        if name not in self.workloads:
            self.workloads[name] = WorkloadState(
                name, kind, _smallest_window(kind), last_beat=self._beat
            )
        return self.workloads[name]

    # -- seats -----------------------------------------------------------------------------------

    def request_seats(self, ticket: AdmissionTicket, *, force: bool = False) -> None:
        """Give a request its seats if they are free, and set `may_start` accordingly."""
        workload = ticket.workload
        ticket.may_start = force or (
            not workload.waiting
            and (workload.seats + ticket.seats <= WINDOW_MIN or self._fits(ticket))
        )
        if ticket.may_start:
            workload.seats += ticket.seats
            workload.seated[ticket] = None
            ticket.seated_s = self._now_s
            ticket.expires_s = self._now_s + SEAT_S + ticket.seats * _EXTRA_S_PER_SEAT
            ticket.small_requests_before = self._small_requests

    def is_limited(self, workload: WorkloadState) -> bool:
        """Whether a workload must keep to its window, because another one is active."""
        return self.is_queueing and self._active_count > (1 if workload.active_beats else 0)

    def _fits(self, ticket: AdmissionTicket) -> bool:
        workload = ticket.workload
        if not workload.seats or not self.is_limited(workload):
            return True
        window = workload.window
        if workload.kind is SMALL:
            # Large batches are cheaper, so a busy workload may run a third of its requests.
            window = max(window, min(workload.requests // 3, _BATCH_SEATS_MAX))
        return workload.seats + ticket.seats <= window

    def enqueue(self, ticket: AdmissionTicket, start: Callable[[], None]) -> None:
        """Make a request wait, at most until its `due_s`. `start` is returned when it may run."""
        ticket.workload.waiting[ticket] = start
        self._queued_workloads[ticket.workload] = None
        self.on_queued()

    def take_startable(self) -> Iterator[Callable[[], None]]:
        """Seat the waiting requests that fit, in order within each workload."""
        for workload in list(self._queued_workloads):
            while workload.waiting and self._fits(ticket := next(iter(workload.waiting))):
                yield self.take(ticket)
            if not workload.waiting:
                self._queued_workloads.pop(workload, None)

    def take_due(self) -> Iterator[Callable[[], None]]:
        """Seat the waiting requests that would be overdue at the next beat."""
        next_beat_s = self._now_s + BEAT_S
        for workload in list(self._queued_workloads):
            for ticket in list(workload.waiting):
                if ticket.due_s <= next_beat_s and ticket in workload.waiting:
                    yield self.take(ticket)

    def take(self, ticket: AdmissionTicket) -> Callable[[], None]:
        """Seat a waiting request regardless of its window, and return its start function."""
        self.request_seats(ticket, force=True)
        return ticket.workload.waiting.pop(ticket)

    # -- time ------------------------------------------------------------------------------------

    @property
    def longest_wait_s(self) -> float:
        """For how long the oldest waiting request had waited at the last beat."""
        queues = [workload.waiting for workload in self._queued_workloads if workload.waiting]
        return max((self._now_s - next(iter(queue)).queued_s for queue in queues), default=0.0)

    def resume(self, now_s: float) -> None:
        """Set the time after an idle period, during which there are no beats."""
        self._now_s = now_s

    def forget_workloads(self) -> None:
        """Release everything, once no request is in flight and the beats stop."""
        self.workloads.clear()
        self._queued_workloads.clear()
        self._active_count = 0

    def on_beat(self, now_s: float, lag_s: float) -> None:
        """Expire seats and adapt the windows. `lag_s` is how late this beat is."""
        self._beat += 1
        self._now_s = now_s
        self._lag_s += (min(lag_s, BEAT_S) - self._lag_s) / 4
        if lag_s > _STALL_S:
            self._stalled_at_s = now_s
        self._active_count = 0
        for workload in list(self.workloads.values()):
            workload.active_beats = min(max(workload.active_beats - 1, 0), _MEMORY_BEATS)
            if workload.requests or workload.seats:
                self._expire_seats(workload)
                self._adapt_window(workload)
            elif self._beat - workload.last_beat > _MEMORY_BEATS + 1:
                del self.workloads[workload.name]
            if workload.active_beats:
                self._active_count += 1

    def _expire_seats(self, workload: WorkloadState) -> None:
        expired = [ticket for ticket in workload.seated if ticket.expires_s <= self._now_s]
        for ticket in expired:
            del workload.seated[ticket]
            workload.seats -= ticket.seats
        if expired and workload.kind is SMALL:
            # A client that waits for each response sends few requests while they are slow.
            workload.active_beats = max(workload.active_beats, _MEMORY_BEATS // 4)

    def _adapt_window(self, workload: WorkloadState) -> None:
        is_congested = self._lag_s > _LAG_S_MAX
        if workload.kind is LARGE:
            # Large values stall the loop now and then, and leave it idle in between.
            is_congested |= self._now_s - self._stalled_at_s < _STALL_MEMORY_S
        window = int(workload.window * (_SHRINKAGE if is_congested else _GROWTH))
        # A window far above the demand would let the next burst through.
        wanted_seats = workload.seats + sum(ticket.seats for ticket in workload.waiting)
        window = min(window, 4 * max(wanted_seats, workload.in_flight))
        workload.window = max(window, _smallest_window(workload.kind))


def _smallest_window(kind: RequestKind) -> int:
    """Small keys get more seats, because they are much cheaper in large batches."""
    return WINDOW_MIN if kind is LARGE else 2 * WINDOW_MIN
