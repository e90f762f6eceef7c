"""Reads responses that never end, and detects when their node is frozen or isolated.

A frozen node keeps its connections open, and a node that is cut off from the cluster has nothing to
report. Both look like an idle stream, so the node is checked through its readiness probe.
"""

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from dynamo.client.answers import HttpAnswer, error_code
from dynamo.client.errors import BadAnswer, Lost, Unreachable
from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.network.tasks import stop_tasks
from dynamo.client.network.time_limit import TimeLimit
from dynamo.client.requests import EndlessReader

TICK_S: Final = 1.0
"""A silent stream yields an empty chunk this often, so that its reader never waits for long."""

SILENCE_S_MAX: Final = 30.0
"""Two heartbeats. Only this reveals a frozen node behind a load balancer."""

CHECK_INTERVAL_S: Final = 5.0
PROBE_S_MAX: Final = 1.5
FAILED_CHECKS_MAX: Final = 2

CATCH_UP_S: Final = 0.001
CATCH_UP_STEPS_MAX: Final = 200
BACKLOG_BYTES: Final = 16 * 2**10
"""If this much arrives within `CATCH_UP_S`, more is probably waiting in the socket."""

LAST_EVENTS_S: Final = 1.0
"""Once a response has ended, its unread events count as current for this long."""

_FROZEN: Final = "it does not respond"

Probe = Callable[[str], Awaitable[bool | None]]
"""Returns whether an endpoint can meet its quorums, or None if it does not respond."""


def require_node_as_sender(answer: HttpAnswer) -> None:
    """Raise `BadAnswer` for a proxy's rejection, which says nothing about the request itself."""
    if 400 <= answer.status < 500 and answer.status != 429 and error_code(answer) is None:
        raise BadAnswer(
            f"the status {answer.status} came from a proxy, and not from a node", definite=True
        )


@dataclass(slots=True)
class _Progress:
    """What the task that reads a response has achieved."""

    changed: asyncio.Event = field(default_factory=asyncio.Event)
    received_bytes: int = 0
    ended_s: float = math.inf
    error: Exception | None = None

    async def catch_up(self) -> None:
        """Let the task read what has piled up while the application blocked the event loop."""
        for _ in range(CATCH_UP_STEPS_MAX):
            before_bytes = self.received_bytes
            await asyncio.sleep(CATCH_UP_S)
            if self.received_bytes - before_bytes < BACKLOG_BYTES:
                return


class EndlessStreams:
    """The streams of one transport, which share their probes. Made inside a running loop."""

    def __init__(self, endpoints: EndpointSelector, probe: Probe) -> None:
        self._endpoints = endpoints
        self._probe = probe
        self._now_s = asyncio.get_running_loop().time
        self._checks: dict[str, asyncio.Task[None]] = {}
        self._readers: set[asyncio.Task[None]] = set()
        self._checked_s: dict[str, float] = {}
        self._failures: dict[str, list[str]] = {}  # the reasons of the latest failed checks

    async def close(self) -> None:
        """Cancel all reads and probes."""
        await stop_tasks([*self._readers, *self._checks.values()])

    async def turns(
        self, url: str, read: Callable[[], Awaitable[bytes]], reader: EndlessReader
    ) -> AsyncGenerator[bytes, None]:
        """Feed `reader` in the background, and yield an empty chunk whenever it has something.

        Raises:
            Lost: the node is frozen, or it is cut off while another endpoint is ready.
            Exception: whatever `read` or `reader` has raised.
        """
        progress = _Progress()
        task = asyncio.create_task(self._read_in_background(url, read, reader, progress))
        self._readers.add(task)
        task.add_done_callback(self._readers.discard)
        try:
            while not task.done() or (
                not reader.is_empty and self._now_s() < progress.ended_s + LAST_EVENTS_S
            ):
                yielded_s = self._now_s()
                yield b""
                if not reader.is_empty or self._now_s() - yielded_s > 10 * CATCH_UP_S:
                    await progress.catch_up()
                if reader.is_empty and not task.done():
                    progress.changed.clear()
                    await progress.changed.wait()  # at most one tick
            if task.cancelled():
                raise Unreachable("the client was closed during a response")
            if progress.error is not None:
                raise progress.error
        finally:
            task.cancel()

    async def _read_in_background(
        self,
        url: str,
        read: Callable[[], Awaitable[bytes]],
        reader: EndlessReader,
        progress: _Progress,
    ) -> None:
        try:
            await self._feed(url, read, reader, progress)
        except Exception as error:
            progress.error = error
        finally:
            progress.ended_s = self._now_s()
            progress.changed.set()

    async def _feed(
        self,
        url: str,
        read: Callable[[], Awaitable[bytes]],
        reader: EndlessReader,
        progress: _Progress,
    ) -> None:
        self._failures.pop(url, None)
        self._checked_s.setdefault(url, self._now_s())
        silent_ticks = 0  # not a time, since the application may block the event loop
        while True:
            if reader.is_full:
                await asyncio.sleep(TICK_S / 10)
                continue
            chunk = None
            with suppress(TimeoutError), TimeLimit(TICK_S):
                chunk = await read()
            if chunk == b"":
                return
            silent_ticks = 0 if chunk else silent_ticks + 1
            progress.changed.set()
            if chunk:
                progress.received_bytes += len(chunk)
                reader.feed(chunk)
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
