"""Decides how many keys of a multi-key request may run at once.

The bulk requests or pipelines of a workload divide its window instead of queueing, so that a short
one does not wait for long ones.
"""

import asyncio

from dynamo.api.client_source import ClientSource
from dynamo.api.fairness.gate import AdmissionGate
from dynamo.api.fairness.waits import RequestWait
from dynamo.api.fairness.workloads import SEAT_BYTES, Ticket
from dynamo.errors import RequestError


class KeyWindow:
    """One multi-key request's part of its workload's window.

    Attributes:
        write_error: once set, the request's remaining writes must fail with it.
    """

    def __init__(
        self,
        gate: AdmissionGate,
        ticket: Ticket,
        client: ClientSource,
        key_count: int,
        timeout_s: float,
    ) -> None:
        self.write_error: RequestError | None = None
        self._gate = gate
        self._ticket = ticket
        self._client = client
        self._seats_per_key = 1 + ticket.size_bytes // (key_count * SEAT_BYTES)
        self._clock_s = asyncio.get_running_loop().time
        self._wait: RequestWait | None = None
        ticket.due_s = min(ticket.due_s, self._clock_s() + timeout_s / 2)

    @property
    def left_s(self) -> float:
        """For how much longer the request may be slowed down."""
        return self._ticket.due_s - self._clock_s()

    async def keys_at_once(self, wanted: int) -> int:
        """How many of `wanted` keys may run now. This never waits for seats."""
        ticket = self._ticket
        if self._wait is not None and ticket.is_write and self.write_error is None:
            self.write_error = await self._wait.check_from_task() or self._front_end_error()
        workload = ticket.workload
        allowed = max(workload.window // (workload.requests * self._seats_per_key), 1)
        if allowed >= wanted or self.left_s <= 0 or not self._gate.scheduler.is_limited(workload):
            return wanted
        wait = self._wait or self._gate.begin_wait(self._client)
        if wait.has_client_hung_up():
            return wanted
        self._wait = wait
        return allowed

    def _front_end_error(self) -> RequestError | None:
        """The error for keys that were held back until after the request's deadline."""
        try:
            if self._client.check_write is not None:
                self._client.check_write()
        except RequestError as error:
            return error.with_traceback(None)
        return None

    def close(self) -> None:
        """Record the delay, if there was one."""
        if self._wait is not None:
            delay_s = self._clock_s() - self._wait.began_s
            self._gate.record_delay(self._ticket.workload.name, delay_s)
