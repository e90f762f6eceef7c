"""Decides how many keys of a multi-key request may run at once.

The bulk requests or pipelines of a workload divide its window instead of queueing, so that a short
one does not wait for long ones.
"""

import asyncio
from collections.abc import Callable

from dynamo.api.client_source import ClientSource
from dynamo.api.fairness.gate import AdmissionGate
from dynamo.api.fairness.waits import has_input_ended, wait_of
from dynamo.api.fairness.workloads import SEAT_BYTES, AdmissionTicket


class KeyWindow:
    """One multi-key request's part of its workload's window."""

    def __init__(
        self,
        gate: AdmissionGate,
        ticket: AdmissionTicket,
        client: ClientSource,
        key_count: int,
        timeout_s: float,
    ) -> None:
        self._gate = gate
        self._ticket = ticket
        self._client = client
        self._seats_per_key = 1 + ticket.size_bytes // (key_count * SEAT_BYTES)
        self._clock_s = asyncio.get_running_loop().time
        self._first_delay_s: float | None = None
        ticket.due_s = min(ticket.due_s, self._clock_s() + timeout_s / 2)

    @property
    def left_s(self) -> float:
        """For how much longer the request may be slowed down."""
        return self._ticket.due_s - self._clock_s()

    def keys_at_once(self, wanted: int, ask_again: Callable[[], None]) -> int:
        """How many of `wanted` keys may run now. `ask_again` is called if all may run later."""
        workload = self._ticket.workload
        allowed = max(workload.window // (workload.requests * self._seats_per_key), 1)
        if (
            allowed >= wanted
            or self.left_s <= 0
            or not self._gate.scheduler.is_limited(workload)
            or has_input_ended(self._client)
        ):
            if self._first_delay_s is not None:
                wait_of(self._client).end(self)
            return wanted
        if self._first_delay_s is None:
            self._first_delay_s = self._clock_s()
        wait_of(self._client).begin(self, ask_again)
        return allowed

    def close(self) -> None:
        """Record the delay, if there was one."""
        if self._first_delay_s is None:
            return
        self._gate.record_delay(self._ticket.workload.name, self._clock_s() - self._first_delay_s)
        if self._client.wait is not None:
            self._client.wait.end(self)
