"""Limits the bytes that are in flight to one peer or region, so that each message arrives in time.

Senders that fill a slow link with more than it carries within their timeouts would deliver nothing.
So the window follows the delay, as in LEDBAT (RFC 6817): it grows while messages hardly wait on the
link, and shrinks when they wait too long.

Each class of traffic (`TrafficLane`) may fill the window by itself. So a new write waits for
neither a repair nor a large key, except for the target delay on the link.
"""

import asyncio
import enum
import math
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

BYTES_MIN: Final = 2 * 2**10
BYTES_MAX: Final = 8 * 2**20
"""The largest congestion window. It allows 100 MB a second at a round trip of 80 ms."""

_FLOOR_ROUND_TRIP_S_MAX: Final = 0.5  # the longest round trip for which repair is guaranteed


class TrafficLane(enum.Enum):
    """The class of traffic that a message belongs to."""

    WRITES = enum.auto()
    REPAIR = enum.auto()
    LARGE = enum.auto()


class MessageInFlight(NamedTuple):
    """A message in flight.

    Attributes:
        lane: its class of traffic.
        size_bytes: the size of its keys and states.
        window_bytes: the size of the congestion window when it was sent, or its own size if that
            was more.
        is_limited: its lane used so much of the window that a larger one would help.
    """

    lane: TrafficLane
    size_bytes: int
    window_bytes: int
    is_limited: bool


class CongestionWindow:
    """The congestion window of this node towards one peer or region.

    Attributes:
        size_bytes: what each class of traffic may have in flight, apart from its last message.
    """

    def __init__(self, target_s: float, size_bytes: int, *, bytes_per_s_min: int = 0) -> None:
        """Create a window of `size_bytes`.

        Args:
            target_s: the delay that the window may add to the link's own round trip.
            size_bytes: its initial size.
            bytes_per_s_min: the rate below which it does not yield to other traffic.
        """
        self.size_bytes = size_bytes
        self._target_s = target_s
        self._bytes_per_s_min = bytes_per_s_min
        self._floor_bytes = BYTES_MIN
        self._round_trip_s = math.inf
        self._in_flight_bytes = dict.fromkeys(TrafficLane, 0)
        self._turns = {lane: asyncio.Lock() for lane in TrafficLane}
        self._freed = {lane: asyncio.Event() for lane in TrafficLane}

    @property
    def in_flight_bytes(self) -> int:
        """The bytes in flight, over all classes of traffic."""
        return sum(self._in_flight_bytes.values())

    async def admit(
        self, lane: TrafficLane, prepare: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Wait in line until a message may be sent in this event loop iteration.

        The wait is bounded, because the earlier messages have timeouts. `prepare` runs once there
        is room, while later messages still wait, so it must have a timeout too.
        """
        async with self._turns[lane]:
            while self._in_flight_bytes[lane] >= self.size_bytes:
                self._freed[lane].clear()
                await self._freed[lane].wait()
            if prepare is not None:
                await prepare()

    def on_sent(self, lane: TrafficLane, size_bytes: int) -> MessageInFlight:
        """Count a message as in flight. `on_ended` must follow."""
        self._in_flight_bytes[lane] += size_bytes
        is_limited = 3 * self._in_flight_bytes[lane] >= self.size_bytes
        return MessageInFlight(lane, size_bytes, max(self.size_bytes, size_bytes), is_limited)

    def on_ended(self, flight: MessageInFlight) -> None:
        """Stop counting a message as in flight, because it was answered or has failed."""
        self._in_flight_bytes[flight.lane] -= flight.size_bytes
        self._freed[flight.lane].set()

    def on_ping(self, round_trip_s: float) -> None:
        """Record a ping's round trip. The shortest is taken as the idle link's round trip."""
        # A delay that persists at the smallest window means a longer network route, so forget the
        # old minimum.
        before_s = math.inf if self.size_bytes <= self._floor_bytes else self._round_trip_s
        self._round_trip_s = min(before_s, round_trip_s)
        floor_s = min(self._round_trip_s, _FLOOR_ROUND_TRIP_S_MAX)
        self._floor_bytes = max(int(self._bytes_per_s_min * floor_s), BYTES_MIN)

    def delay_s(self, round_trip_s: float) -> float:
        """How much longer a round trip has taken than it does on the idle link."""
        return round_trip_s - self._round_trip_s

    def on_arrived(self, flight: MessageInFlight, round_trip_s: float) -> None:
        """Adjust the window to the round trip of an answered message."""
        delay_s = self.delay_s(round_trip_s)
        if delay_s > self._target_s:
            self.shrink_to(flight.window_bytes * self._target_s / delay_s)
        elif flight.is_limited:
            # The window doubles in each round trip. Once the delay is half the target or more, it
            # grows by only `BYTES_MIN` per round trip.
            fraction = 1 if delay_s < self._target_s / 2 else BYTES_MIN / self.size_bytes
            self.size_bytes = min(
                self.size_bytes + math.ceil(fraction * flight.size_bytes), BYTES_MAX
            )

    def on_lost(self, flight: MessageInFlight) -> None:
        """Shrink the window to a quarter, because a message was not answered in time."""
        self.shrink_to(flight.window_bytes / 4)

    def shrink_to(self, size_bytes: float) -> None:
        """Make the window at most this large, but no smaller than its minimum rate requires."""
        self.size_bytes = max(min(self.size_bytes, int(size_bytes)), self._floor_bytes)
