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
from dynamo.api.fairness.waits import RequestWait
from dynamo.api.fairness.workloads import Ticket, WorkloadName, describe_workload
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

    def begin_wait(self, client: ClientSource) -> RequestWait:
        """Start watching a client whose request is about to be delayed."""
        return RequestWait(client, self.freezes, self._loop.time)

    def enqueue(
        self, ticket: Ticket, client: ClientSource, timeout_s: float, on_turn: OnTurn
    ) -> bool:
        """Queue a request that may not start, for at most half of its timeout.

        Returns False if it cannot wait, in which case the caller starts it. Otherwise `on_turn` is
        called once, unless the ticket is finished first.
        """
        wait = self.begin_wait(client)
        return self._enqueue(
            ticket, wait, timeout_s, partial(self._end_wait, ticket, wait, on_turn)
        )

    def _enqueue(
        self, ticket: Ticket, wait: RequestWait, timeout_s: float, start: Callable[[], None]
    ) -> bool:
        wait_s_max = timeout_s / 2
        if wait_s_max <= BEAT_S or not wait.may_begin:
            self.scheduler.request_seats(ticket, force=True)
            return False
        ticket.queued_s = wait.began_s
        ticket.due_s = wait.began_s + wait_s_max
        self.scheduler.enqueue(ticket, start)
        return True

    def _end_wait(self, ticket: Ticket, wait: RequestWait, on_turn: OnTurn) -> None:
        waited_s = self._loop.time() - wait.began_s
        self.record_delay(ticket.workload.name, waited_s)
        on_turn(waited_s, wait.late_write_error() if ticket.is_write else None)

    async def wait_for_seats(self, ticket: Ticket, client: ClientSource, timeout_s: float) -> float:
        """Like `enqueue`, for a request that runs in a task. Returns the seconds that it waited.

        Raises:
            RequestError: it is a write that must no longer start.
        """
        wait = self.begin_wait(client)
        turn = asyncio.Event()
        if not self._enqueue(ticket, wait, timeout_s, turn.set):
            return 0.0
        await turn.wait()
        waited_s = self._loop.time() - wait.began_s
        self.record_delay(ticket.workload.name, waited_s)
        if ticket.is_write and (error := await wait.check_from_task()):
            raise error
        return waited_s

    def on_end_of_input(self, client: ClientSource) -> None:
        """Start or reject a client's waiting request, since a later disconnect cannot be seen."""
        client.input_ended_s = self._loop.time()
        self.freezes.check()
        ticket = client.ticket
        if ticket is not None and ticket in ticket.workload.waiting:
            start = self.scheduler.take(ticket)
            start()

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
