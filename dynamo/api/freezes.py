"""Detects that this process was frozen, and tracks the client input that waited meanwhile.

A write gets its timestamp and its deadline when it is executed. If it waited in a socket buffer
during a freeze, its client has probably given up and written a newer value through another
node, which the old write would then overwrite. The front ends therefore reject such writes.

A freeze is a gap without a tick or a client request, in which the process spent `FREEZE_S_MIN` not
running. A saturated node has late ticks too, but it keeps starting requests and using CPU time.

Sockets do not report how long their input has waited. Instead, a connection is *stale* if it has
unprocessed input when the freeze is detected, and it remains stale until that input is drained.
Idle and new connections are unaffected, and a client can retry as soon as it has been rejected.

A shorter *stall* rejects nothing by itself. But a close that is read just after it may have come
long after its request, so it does not count as a half-close.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from typing import Final, Protocol

from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import FREEZE_MARKER, NotReady
from dynamo.node.freezes import FreezeFence
from dynamo.process.ticks import FREEZE_S_MIN, time_to_next_tick_s
from dynamo.system.sockets import is_readable

log = logging.getLogger(__name__)

TICK_S: Final = 0.5

SAMPLE_S: Final = 0.02
"""The shortest interval between readings of the CPU clock, each of which is a system call."""

PROBE_S: Final = 0.04
"""A timer follows client activity after this time, so that a stall differs from idleness."""

STALL_S: Final = 0.1
"""The process has stalled if it has not run for this much longer than its next timer allowed."""

STALE_S_MAX: Final = 2.0
"""A client that pipelines continuously may never drain. After this time, it must reconnect."""

DELIVERY_S: Final = 0.002
"""The time allowed for a transport, such as TLS, to deliver the input in its own buffers."""


class AcceptQueue(Protocol):
    """The connections to a port that have not been passed to a front end yet."""

    def mark_waiting(self) -> None:
        """Mark the connections that are waiting now."""

    def is_marked(self, descriptor: int) -> bool:
        """Whether the connection that is being set up with this file descriptor is marked."""


class WatchedConnection(Protocol):
    """A client's connection to a front end."""

    @property
    def has_buffered_input(self) -> bool:
        """Whether it holds input that has been read from the transport, but not executed."""

    def on_freeze(self) -> None:
        """Called when a freeze is detected."""


class FreezeGuard:
    """Decides which client connections hold input that waited during a freeze.

    Attributes:
        stale: the connections whose writes must be rejected. Call `check` before using it.
        count: the freezes detected so far.
    """

    def __init__(
        self,
        clock_s: Callable[[], float],
        cpu_s: Callable[[], float],
        limit_s: float,
        fence: FreezeFence | None = None,
    ) -> None:
        """Watch nothing yet.

        Args:
            clock_s: a precise clock. That of uvloop stands still within a loop iteration.
            cpu_s: the CPU time of this process.
            limit_s: a longer gap is a freeze regardless of CPU time, because the pause of a virtual
                machine can be charged to the process that was running.
            fence: is told of each freeze, so that the node drops forwarded writes too.
        """
        self.stale: dict[WatchedConnection, None] = {}
        self.count = 0
        self._clock_s = clock_s
        self._cpu_s = cpu_s
        self._limit_s = max(limit_s, FREEZE_S_MIN)
        self._fence = fence or FreezeFence()
        self._ports: dict[AcceptQueue, None] = {}
        self._transports: dict[WatchedConnection, asyncio.BaseTransport] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._active_at_s = math.inf
        self._used_cpu_s = 0.0
        self._resumed_at_s = -math.inf
        self._frozen_s = 0.0
        self._next_check_s = math.inf  # a timer makes a check by this time
        self._stalled_until_s = -math.inf
        self._rejected_count = 0

    def metrics(self) -> list[Metric]:
        """The guard's counters."""
        summary = "client writes rejected because they waited while the node was frozen"
        return [
            CounterMetric("writes_rejected_after_freeze", summary, lambda: self._rejected_count)
        ]

    def add_port(self, port: AcceptQueue) -> None:
        """Watch a listening port. Freezes are detected as long as there is at least one."""
        self._ports[port] = None
        if self._timer is None:
            self._active_at_s = self._clock_s()
            self._used_cpu_s = self._cpu_s()
            self._fence.detect = self.check
            self._tick()

    def remove_port(self, port: AcceptQueue) -> None:
        """Stop watching a port."""
        self._ports.pop(port, None)
        if not self._ports and self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._active_at_s = math.inf

    def add(self, connection: WatchedConnection, transport: asyncio.BaseTransport) -> None:
        """Watch a new connection, which may have waited to be accepted during a freeze."""
        self.check()
        self._transports[connection] = transport
        if not self._frozen_s:
            return
        if (socket := transport.get_extra_info("socket")) is None:
            has_waited = self._clock_s() - self._resumed_at_s < DELIVERY_S
        else:
            has_waited = any(port.is_marked(socket.fileno()) for port in self._ports)
        if has_waited:
            self._mark_stale(connection)

    def remove(self, connection: WatchedConnection) -> None:
        """Stop watching a connection that will not execute any more input."""
        self._transports.pop(connection, None)
        self.stale.pop(connection, None)

    def is_overdue(self, connection: WatchedConnection) -> bool:
        """Whether a connection has been stale for so long that it should be closed."""
        return connection in self.stale and self._clock_s() - self._resumed_at_s > STALE_S_MAX

    def check(self) -> None:
        """Detect a freeze that has just ended. Input may be processed before the next tick."""
        now_s = self._clock_s()
        if now_s - self._active_at_s >= SAMPLE_S:
            self._sample(now_s)
            self._next_check_s = now_s + PROBE_S
            asyncio.get_running_loop().call_later(PROBE_S, self._probe)

    def has_just_stalled(self) -> bool:
        """Whether input that is read now may have waited during a stall."""
        self.check()
        return self._clock_s() - self._stalled_until_s < STALL_S

    def _probe(self) -> None:
        now_s = self._clock_s()
        if self._timer is not None and now_s + SAMPLE_S / 2 >= self._next_check_s:
            self._sample(now_s)
            self._next_check_s = now_s + time_to_next_tick_s(TICK_S)

    def _sample(self, now_s: float) -> None:
        gap_s = now_s - self._active_at_s
        used_cpu_s = self._cpu_s()
        stopped_s = gap_s - (used_cpu_s - self._used_cpu_s)
        if stopped_s > self._next_check_s - self._active_at_s + STALL_S:
            self._stalled_until_s = now_s
        self._active_at_s = now_s
        self._used_cpu_s = used_cpu_s
        if stopped_s <= FREEZE_S_MIN and gap_s <= self._limit_s:
            return
        self.count += 1
        self._frozen_s = gap_s
        self._resumed_at_s = now_s
        self._fence.record_freeze()
        for port in self._ports:
            port.mark_waiting()
        for connection in tuple(self._transports):
            self._mark_stale(connection)
            connection.on_freeze()
        log.warning(
            "node was frozen; rejecting the client writes that were waiting",
            extra={"frozen_s": round(self._frozen_s, 1)},
        )

    def clear_if_drained(self, connection: WatchedConnection) -> None:
        """Accept a stale connection's writes again if it has no input left.

        Call this before sending a response, so that the client's retry is not taken for old input.
        """
        if connection not in self.stale or connection.has_buffered_input:
            return
        if (transport := self._transports[connection]).is_closing():
            return
        socket = transport.get_extra_info("socket")
        if socket is None or not is_readable(socket.fileno()):
            del self.stale[connection]

    def reject_write(self) -> NotReady:
        """Count a write that will not be executed, and return its error."""
        self._rejected_count += 1
        return NotReady(
            f"this node {FREEZE_MARKER} for {self._frozen_s:.0f} s while the request was waiting;"
            " send the request again"
        )

    def _mark_stale(self, connection: WatchedConnection) -> None:
        self.stale[connection] = None
        if (transport := self._transports[connection]).is_closing():
            return
        info = transport.get_extra_info
        if info("socket") is not None and info("sslcontext") is None:
            self.clear_if_drained(connection)
        else:
            # Start the timer behind any delivery that the transport has already scheduled.
            loop = asyncio.get_running_loop()
            loop.call_soon(loop.call_later, DELIVERY_S, self.clear_if_drained, connection)

    def _tick(self) -> None:
        now_s = self._clock_s()
        self._sample(now_s)
        delay_s = time_to_next_tick_s(TICK_S)
        self._next_check_s = now_s + delay_s
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._tick)
