"""Measures the link to one peer, and keeps its congestion window.

The time that a call takes says little about the link, because it includes the peer's disk. While
data is in flight, the link is therefore pinged on the same connection. A ping waits behind the data
in both directions, but not for the disk. Its delay is what a heartbeat or a client's request would
suffer, and the window keeps that delay near its target.

A ping's reply also proves that the requests ahead of it have crossed the link. They then leave the
window, unless a large reply is expected, so the link does not idle while the peer's disk works.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError, PeerError, PeerLost
from dynamo.node.calls import Send, raise_if_error
from dynamo.node.transfers.futile_reads import FutileReads
from dynamo.node.transfers.message_sizes import payload_bytes
from dynamo.node.transfers.pieces import PieceTransfer
from dynamo.node.transfers.window import BYTES_MAX, CongestionWindow, MessageInFlight, TrafficLane
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Done, R, Reply, Request
from dynamo.rpc.messages.membership import Heartbeat
from dynamo.rpc.messages.transfers import PieceStored

FIRST_WINDOW_BYTES: Final = 16 * 2**10
"""About half a second of the slowest supported link. A fast link doubles it in each round trip."""

BYTES_PER_S_MIN: Final = 10_000
"""A third of the slowest supported link. Transfers yield to other traffic only down to this rate.

Bursts of small reads delay the pings even if the link is idle between them. On a long round trip,
the smallest window alone would then use only a small part of the spare bandwidth.
"""

DELAY_S_MAX: Final = 0.25
"""The target for the delay that transfers add to other messages."""

PING_INTERVAL_S: Final = 0.1
PING_TIMEOUT_S: Final = 5.0

IDLE_ROUND_TRIP_S_MAX: Final = 0.6
"""The longest ping that can pass for the link's own latency, unless heartbeats usually take longer.

Without this limit, senders that share a queue would take each other's delay for latency, and add
their own to it until heartbeats failed.
"""

SLOW_AFTER_S: Final = 1.0
"""A link counts as slow once transfers have filled it for this long. One pause is not enough."""

REPEATED_RESET_S: Final = 120.0
"""A partition resets a connection once. A second reset within this time points to a slow link."""

FULL_S: Final = 10.0
"""A link counts as full for this long after a transfer was last delayed on it."""

FORGOTTEN_AFTER_S: Final = 300.0
"""A link's measurements are discarded if nothing has been delayed on it for this long."""

CLIENT_WHOLE_BYTES_MIN: Final = 16 * 2**10
"""A client's request or reply up to this size is sent whole, however small the window is."""

TRANSFERS_AT_ONCE: Final = 8
"""The most transfers in pieces per class of traffic. With more, each would advance too rarely."""

_BLOCKED_DELAYS: Final = 4
_PINGS_KEPT: Final = 128
_SPEED_DECAY: Final = 0.99  # per ping interval, so the speed covers about ten busy seconds


@dataclass(slots=True)
class RepairInProgress:
    """A read repair that is waiting for a link or crossing it.

    Attributes:
        clock: the encoded clock of its state.
        is_outdated: a later read has found a different state.
    """

    clock: bytes
    is_outdated: bool = False


class MeasuredLink:
    """The link to a peer on which a transfer has been late or has failed.

    Attributes:
        node: the peer.
        is_slow: transfers have filled the link, so a large message would block it.
        is_crowded: large replies have kept the reply to a heartbeat from arriving.
        transfers: the transfers that are under way in pieces.
        piece_arrived_s: when a repair in pieces was last seen to advance.
        transfer_slots: limit those transfers, by class of traffic.
        futile_reads: paces the transfers of large replies to clients.
        call_counts: the calls that have begun and not ended, by lane.
        call_bytes: the size of their requests.
        read_repairs: by encoded key, the read repairs among those calls.
        reply_bytes: the size of the latest reply, by type of request.
    """

    def __init__(
        self,
        node: NodeId,
        send: Send,
        *,
        timeout_s: float,
        usual_round_trip_s: Callable[[], float],
    ) -> None:
        """`send` must send a message whole. `timeout_s` is the timeout of a replica request."""
        self.node = node
        self._send = send
        self._usual_round_trip_s = usual_round_trip_s
        self._loop = asyncio.get_running_loop()
        self._target_s = min(DELAY_S_MAX, timeout_s / 4)
        self.window = CongestionWindow(
            self._target_s, FIRST_WINDOW_BYTES, bytes_per_s_min=BYTES_PER_S_MIN
        )
        self.is_slow = False
        self.is_crowded = False
        self.transfers: list[PieceTransfer] = []
        self.piece_arrived_s = -math.inf
        self.transfer_slots = {lane: asyncio.Semaphore(TRANSFERS_AT_ONCE) for lane in TrafficLane}
        self.futile_reads = FutileReads()
        self.call_counts = dict.fromkeys(Lane, 0)
        self.call_bytes = dict.fromkeys(Lane, 0)
        self.read_repairs: dict[bytes, RepairInProgress] = {}
        self.reply_bytes: dict[type[Request[Any]], int] = {}
        self._suspected_s = self._loop.time()
        self._reset_s = -math.inf
        self._is_reset_repeatedly = False
        self._full_since_s = self._full_at_s = -math.inf
        self._flight_count = 0
        self._is_pinging = False
        self._unanswered_pings_s: list[float] = []
        self._ping_count = 0
        # The flights that occupy the window, each with the first ping that can release it.
        self._occupying: dict[object, tuple[MessageInFlight, float]] = {}
        self._ended_pings = deque[tuple[float, float]](maxlen=_PINGS_KEPT)  # end and duration
        self._carried_bytes = self._busy_s = 0.0
        self._full_bytes_per_s = 0

    @property
    def bytes_per_s(self) -> int:
        """The speed of transfers when they last filled the link, or else their recent speed.

        Small requests leave the link mostly idle, so they say nothing about its speed.
        """
        return self._full_bytes_per_s if self.is_slow else self._recent_bytes_per_s

    @property
    def _recent_bytes_per_s(self) -> int:
        return int(self._carried_bytes / self._busy_s) if self._busy_s else 0

    @property
    def splits_client_calls(self) -> bool:
        """Whether a client's large request or reply would probably block the link.

        A node without repairs of its own never fills the window, and learns this only from resets.
        """
        return self.is_slow or self._is_reset_repeatedly

    @property
    def is_full(self) -> bool:
        """Whether the link's speed is currently what limits repair."""
        return self.is_slow and self._loop.time() < self._full_at_s + FULL_S

    @property
    def is_obsolete(self) -> bool:
        """Whether the link has proved to be fast, or has long given no cause for concern."""
        quiet_s = self._loop.time() - max(self._suspected_s, self._full_at_s)
        return self.window.size_bytes >= BYTES_MAX or quiet_s >= FORGOTTEN_AFTER_S

    def describe(self) -> str:
        """Name this link and its speed, for error messages."""
        return f"the slow link to {self.node} ({self.bytes_per_s // 1000:,} kB/s)"

    def whole_bytes_max(self, *, is_repair: bool) -> int:
        """The size of the largest request or reply that is not split into pieces."""
        # A batch that was cut to the window must still fit after the window has shrunk a little.
        size_bytes = 3 * self.window.size_bytes // 2
        return size_bytes if is_repair else max(size_bytes, CLIENT_WHOLE_BYTES_MIN)

    def notify(self, request: Request[Done]) -> None:
        """Send a small request whose outcome does not matter."""
        self._send(self.node, request, PING_TIMEOUT_S, lambda _node, _reply: None)

    def record_suspicion(self, *, is_reset: bool) -> None:
        """Note a late or failed message. With `is_reset`, the connection was closed for silence."""
        now_s = self._loop.time()
        self._suspected_s = now_s
        if is_reset:
            self._is_reset_repeatedly |= now_s < self._reset_s + REPEATED_RESET_S
            self._reset_s = now_s

    async def call(
        self, request: Request[R], timeout_s: float, lane: TrafficLane, size_bytes: int
    ) -> R:
        """Send a request whole in this event loop iteration, and wait for the reply.

        `size_bytes` is the expected size of both together. It occupies the window until it has
        crossed the link or the call has ended, even if the caller is cancelled.

        Raises:
            DynamoError: there was no reply in time, or the reply was an error.
        """
        sent_s = self._loop.time()
        flight = self.window.on_sent(lane, size_bytes)
        self._flight_count += 1
        if not self._is_pinging:
            self._ping()  # ahead of the data, to find the latency of the idle link
        ended: asyncio.Future[R | DynamoError] = self._loop.create_future()
        request_bytes = payload_bytes(request)
        awaits_data = size_bytes > request_bytes
        self._occupying[ended] = flight, math.inf if awaits_data else self._ping_count + 1

        def on_reply(_node: NodeId, reply: R | DynamoError) -> None:
            self._release_window(ended)
            self._on_flight_ended(flight, sent_s, request_bytes, reply)
            if not ended.done():
                ended.set_result(reply)

        self._send(self.node, request, timeout_s, on_reply)
        reply = raise_if_error(await ended)
        # This process may have been paused since the reply arrived (see `rpc/caller.py`).
        if self._loop.time() >= sent_s + timeout_s:
            raise PeerLost(f"{self.node} did not reply in time")
        return reply

    def _release_window(self, call: object) -> None:
        if call in self._occupying:
            flight, _ = self._occupying.pop(call)
            self.window.on_ended(flight)

    def _on_flight_ended(
        self,
        flight: MessageInFlight,
        sent_s: float,
        request_bytes: int,
        reply: Reply | DynamoError,
    ) -> None:
        self._flight_count -= 1
        round_trip_s = self._longest_ping_since(sent_s)
        delay_s = self.window.delay_s(round_trip_s)
        if isinstance(reply, PeerError):
            # The delay was cut short, so it does not tell how much slower the link has become.
            if delay_s > _BLOCKED_DELAYS * self._target_s:
                self.window.shrink_to(min(FIRST_WINDOW_BYTES, flight.window_bytes / 2))
            return
        size_bytes = request_bytes + (payload_bytes(reply) if isinstance(reply, Reply) else 0)
        self._carried_bytes += size_bytes
        # The peer declines a key only while the pieces of another node are bringing it.
        is_taken = isinstance(reply, PieceStored) and reply.is_taken
        has_data = isinstance(reply, Reply) and flight.size_bytes > 0
        if flight.lane is TrafficLane.LARGE and (has_data or is_taken):
            self.piece_arrived_s = self._loop.time()
        # A reply that is much smaller than expected shows nothing about a larger window.
        is_limited = flight.is_limited and 2 * size_bytes >= flight.size_bytes
        flight = flight._replace(size_bytes=size_bytes, is_limited=is_limited)
        self.window.on_arrived(flight, round_trip_s)
        # Reads alone must not cause writes to be split, which travel in the other direction.
        is_evidence = flight.lane is not TrafficLane.WRITES or self.splits_client_calls
        if is_limited and is_evidence and delay_s > self._target_s / 2:
            self._record_full()

    def _record_full(self) -> None:
        now_s = self._loop.time()
        if now_s >= self._full_at_s + FULL_S:
            self._full_since_s = now_s
        self._full_at_s = now_s
        self._full_bytes_per_s = self._recent_bytes_per_s
        if now_s >= self._full_since_s + SLOW_AFTER_S:
            self.is_slow = True

    # -- pings -----------------------------------------------------------------------------------

    def _ping(self) -> None:
        self._is_pinging = self._flight_count > 0
        if not self._is_pinging:
            return
        self._busy_s = _SPEED_DECAY * self._busy_s + PING_INTERVAL_S
        self._carried_bytes *= _SPEED_DECAY
        now_s = self._loop.time()
        self._unanswered_pings_s.append(now_s)
        self._ping_count += 1
        on_reply = partial(self._on_ping_ended, self._ping_count, now_s)
        self._send(self.node, Heartbeat(), PING_TIMEOUT_S, on_reply)
        self._loop.call_later(PING_INTERVAL_S, self._ping)

    def _on_ping_ended(
        self, number: int, sent_s: float, _node: NodeId, reply: Reply | DynamoError
    ) -> None:
        now_s = self._loop.time()
        self._unanswered_pings_s.remove(sent_s)
        self._ended_pings.append((now_s, now_s - sent_s))
        if isinstance(reply, Reply):
            idle_s_max = max(IDLE_ROUND_TRIP_S_MAX, self._usual_round_trip_s())
            self.window.on_ping(min(now_s - sent_s, idle_s_max))
            for call, (_, first_ping) in list(self._occupying.items()):
                if first_ping <= number:
                    self._release_window(call)

    def _longest_ping_since(self, since_s: float) -> float:
        """The longest time that a ping has waited, of those in flight at or after `since_s`."""
        now_s = self._loop.time()
        longest_s = now_s - min(self._unanswered_pings_s, default=now_s)
        for ended_s, round_trip_s in reversed(self._ended_pings):
            if ended_s <= since_s:
                break
            longest_s = max(longest_s, round_trip_s)
        return longest_s
