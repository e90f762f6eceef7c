"""Makes the requests of all front ends wait for the seats that `FairScheduler` assigns.

A request waits only on the node that received it, and before it has read any state. Peers' requests
never wait, so queues cannot deadlock, and no state is held for longer than without a queue.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TypeAlias

from dynamo.api.admission import BEAT_S
from dynamo.api.client_source import ClientSource
from dynamo.api.fairness.scheduler import FairScheduler
from dynamo.api.fairness.statistics import AdmissionStatistics
from dynamo.api.fairness.waits import has_input_ended, wait_of
from dynamo.api.fairness.workloads import AdmissionTicket, WorkloadName, describe_workload
from dynamo.api.freezes import FreezeGuard
from dynamo.errors import Overloaded, RequestError

OnTurn: TypeAlias = Callable[[float, RequestError | None], None]
"""Receives the seconds that a request has waited, and an error if it must not start."""


class AdmissionGate:
    """Runs the scheduler's queues on the event loop."""

    def __init__(
        self, scheduler: FairScheduler, freezes: FreezeGuard, statistics: AdmissionStatistics
    ) -> None:
        self.scheduler = scheduler
        self.freezes = freezes
        self._loop = asyncio.get_running_loop()
        self._is_start_scheduled = False
        self.record_rejection = statistics.record_rejection
        self.record_delay = statistics.record_delay
        scheduler.on_seats_freed = self._start_soon

    def require_room(self, name: WorkloadName, *, counted: int = 0) -> None:
        """Raise `Overloaded` if `FairScheduler.must_reject` a request."""
        if self.scheduler.must_reject(name, counted=counted):
            self.record_rejection(name)
            raise Overloaded(
                f"this node has too many requests in flight; send fewer {describe_workload(name)}"
            )

    def enqueue(
        self, ticket: AdmissionTicket, client: ClientSource, timeout_s: float, on_turn: OnTurn
    ) -> bool:
        """Queue a request that may not start, for at most half of its timeout.

        Returns False if it cannot wait, in which case the caller starts it. Otherwise `on_turn` is
        called once, unless the ticket is finished first.
        """
        start = partial(_report_turn, ticket, client, on_turn)
        return self._enqueue(ticket, client, timeout_s, start)

    async def wait_for_seats(
        self, ticket: AdmissionTicket, client: ClientSource, timeout_s: float
    ) -> float:
        """Like `enqueue`, for a request that runs in a task. Returns the seconds that it waited.

        The task asks `RequestWait.late_write_error` itself, when its write is about to start.
        """
        turn: asyncio.Future[float] = self._loop.create_future()

        def start(waited_s: float) -> None:
            if not turn.cancelled():
                turn.set_result(waited_s)

        return await turn if self._enqueue(ticket, client, timeout_s, start) else 0.0

    def _enqueue(
        self,
        ticket: AdmissionTicket,
        client: ClientSource,
        timeout_s: float,
        start: Callable[[float], None],
    ) -> bool:
        wait_s_max = timeout_s / 2
        if wait_s_max <= BEAT_S or has_input_ended(client):
            self.scheduler.request_seats(ticket, force=True)
            return False
        ticket.queued_s = self._loop.time()
        ticket.due_s = ticket.queued_s + wait_s_max
        wait_of(client).begin(ticket, partial(self._start_now, ticket))
        self.scheduler.enqueue(ticket, partial(self._end_wait, ticket, client, start))
        return True

    def _start_now(self, ticket: AdmissionTicket) -> None:
        if ticket in ticket.workload.waiting:
            start = self.scheduler.take(ticket)
            start()

    def _end_wait(
        self, ticket: AdmissionTicket, client: ClientSource, start: Callable[[float], None]
    ) -> None:
        waited_s = self._loop.time() - ticket.queued_s
        self.record_delay(ticket.workload.name, waited_s)
        wait_of(client).end(ticket)
        start(waited_s)

    def on_end_of_input(self, client: ClientSource) -> None:
        """Start or reject a client's waiting request, since a later disconnect cannot be seen."""
        client.input_ended_s = asyncio.get_running_loop().time()
        self.freezes.check()
        if client.wait is not None:
            client.wait.hurry()

    def on_beat(self, now_s: float, lag_s: float) -> None:
        """Advance the scheduler, and start the requests that now fit or are due."""
        self.scheduler.on_beat(now_s, lag_s)
        self._start_waiting()
        for start in self.scheduler.take_due():
            start()

    def stop_queueing(self) -> None:
        """Start all waiting requests, so that a stopping node answers them."""
        self.scheduler.is_queueing = False
        self._start_waiting()

    def _start_soon(self) -> None:
        # Requests that start in the same iteration share a batch.
        if not self._is_start_scheduled:
            self._is_start_scheduled = True
            self._loop.call_soon(self._start_waiting)

    def _start_waiting(self) -> None:
        self._is_start_scheduled = False
        self.freezes.check()
        for start in self.scheduler.take_startable():
            start()


def _report_turn(
    ticket: AdmissionTicket, client: ClientSource, on_turn: OnTurn, waited_s: float
) -> None:
    on_turn(waited_s, wait_of(client).late_write_error() if ticket.is_write else None)
