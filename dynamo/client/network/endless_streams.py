"""Reads responses that never end, and detects when their node is frozen or isolated.

A frozen node keeps its connections open, and a node that is cut off from the cluster has nothing to
report. Both look like an idle stream, so the node is checked through its readiness probe.
"""

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from typing import Final

from dynamo.client.errors import Lost
from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.network.tasks import stop_tasks
from dynamo.client.network.time_limit import TimeLimit

TICK_S: Final = 1.0
"""A silent stream yields an empty chunk this often, so that its reader never waits for long."""

SILENCE_S_MAX: Final = 30.0
"""Two heartbeats. Only this reveals a frozen node behind a load balancer."""

CHECK_INTERVAL_S: Final = 5.0
PROBE_S_MAX: Final = 1.5
FAILED_CHECKS_MAX: Final = 2

_FROZEN: Final = "it does not respond"

Probe = Callable[[str], Awaitable[bool | None]]
"""Returns whether an endpoint can meet its quorums, or None if it does not respond."""


class EndlessStreams:
    """The streams of one transport, which share their probes. Made inside a running loop."""

    def __init__(self, endpoints: EndpointSelector, probe: Probe) -> None:
        self._endpoints = endpoints
        self._probe = probe
        self._now_s = asyncio.get_running_loop().time
        self._checks: dict[str, asyncio.Task[None]] = {}
        self._checked_s: dict[str, float] = {}
        self._failures: dict[str, list[str]] = {}  # the reasons of the latest failed checks

    async def close(self) -> None:
        """Cancel all probes."""
        await stop_tasks(self._checks.values())

    async def chunks(
        self, url: str, read: Callable[[], Awaitable[bytes]]
    ) -> AsyncGenerator[bytes, None]:
        """Yield what `read` returns, until it returns nothing.

        Raises:
            Lost: the node is frozen, or it is cut off while another endpoint is ready.
        """
        self._failures.pop(url, None)
        self._checked_s.setdefault(url, self._now_s())
        silent_ticks = 0  # not a time, since the application may pause between two chunks
        yield b""
        while True:
            chunk = None
            with suppress(TimeoutError), TimeLimit(TICK_S):
                chunk = await read()
            if chunk == b"":
                return
            silent_ticks = 0 if chunk else silent_ticks + 1
            yield chunk or b""
            if reason := self._reason_to_leave(url, silent_ticks * TICK_S):
                self._endpoints.record_outcome(url, self._now_s(), answered=False, reason=reason)
                raise Lost(f"left {url}: {reason}", definite=True)

    def _reason_to_leave(self, url: str, silent_s: float) -> str | None:
        if silent_s >= SILENCE_S_MAX:
            return f"it has sent no heartbeat for {SILENCE_S_MAX:g} s"
        failures = self._failures.get(url, [])
        if len(failures) >= FAILED_CHECKS_MAX and (silent_s or _FROZEN not in failures):
            return failures[-1]
        interval_s = TICK_S if failures else CHECK_INTERVAL_S
        is_due = self._now_s() >= self._checked_s.get(url, -math.inf) + interval_s
        if is_due and url not in self._checks:
            check = self._checks[url] = asyncio.create_task(self._check(url))
            check.add_done_callback(lambda _: self._checks.pop(url))
        return None

    async def _check(self, url: str) -> None:
        reason = None
        is_ready = await self._probe_in_time(url)
        if is_ready is None:
            reason = _FROZEN
        elif not is_ready:
            others = [other for other in self._endpoints.urls if other != url]
            if any(await asyncio.gather(*map(self._probe_in_time, others))):
                reason = "it cannot reach a quorum, but another endpoint can"
        earlier = self._failures.pop(url, [])
        if reason is not None:
            self._failures[url] = [*earlier, reason][-FAILED_CHECKS_MAX:]
        self._checked_s[url] = self._now_s()

    async def _probe_in_time(self, url: str) -> bool | None:
        with suppress(TimeoutError), TimeLimit(PROBE_S_MAX):
            return await self._probe(url)
        return None
