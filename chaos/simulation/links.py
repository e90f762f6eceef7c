"""The simulated links between hosts: the latency of each direction, and how it can be cut."""

import enum
import math
import random
from collections import deque
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass

from chaos.simulation.loop import VirtualLoop

PACKET_BYTES = 16 * 1024


class Cut(enum.Enum):
    """What happens to the bytes sent over a cut link.

    Attributes:
        REFUSE: connections between the hosts are reset and new ones are refused, so both notice.
        DROP: bytes are silently discarded. This also breaks the connection, because TCP delivers
            nothing after a gap. Neither end is notified, even after the link heals.
        STALL: bytes are held back, and delivered in order after the link heals.
    """

    REFUSE = "refuse"
    DROP = "drop"
    STALL = "stall"


@dataclass(frozen=True, slots=True, kw_only=True)
class LatencyProfile:
    """The distribution of the links' latencies.

    Attributes:
        base_s: the range from which each link's base latency is drawn.
        jitter_s: the mean extra delay of each chunk of bytes, exponentially distributed.
        spike_share: the fraction of chunks that are delayed by a spike.
        spike_s: the maximum length of a spike.
        split_share: the fraction of chunks that arrive in two parts.
    """

    base_s: tuple[float, float] = (0.0002, 0.002)
    jitter_s: float = 0.0005
    spike_share: float = 0.002
    spike_s: float = 0.2
    split_share: float = 0.05


@dataclass(slots=True)
class SimulatedStream:
    """The requests, or the replies, on the connections that one host opens to another.

    This is the unit that a Toxiproxy toxic affects. In contrast, a `SimulatedLink` carries all
    bytes from one host to another, whichever of them opened the connection.

    Attributes:
        cut: how the stream is cut; None if it is open. Only `REFUSE` prevents new connections.
        delay_s: returns the delay for the next bytes; None if bytes are not delayed.
        loses_packet: draws whether the next packet is lost; None if no packets are lost.
        resets: whether arriving bytes are dropped, and cause a reset of their TCP connection.
    """

    cut: Cut | None = None
    delay_s: Callable[[], float] | None = None
    loses_packet: Callable[[], bool] | None = None
    resets: bool = False


class BandwidthLimit:
    """A bandwidth limit that links share. Connections alternate by packet, roughly as in TCP."""

    def __init__(self, loop: VirtualLoop, bytes_per_s: float) -> None:
        self._loop = loop
        self.bytes_per_s = bytes_per_s
        self._waiting: dict[object, deque[tuple[int, Callable[[], None]]]] = {}
        self._is_busy = False

    def send(self, connection: object, size_bytes: int, on_sent: Callable[[], None]) -> None:
        """Queue a packet behind the others of its connection."""
        self._waiting.setdefault(connection, deque()).append((size_bytes, on_sent))
        if not self._is_busy:
            self._next()

    def drop(self, connection: object) -> None:
        """Discard a connection's unsent packets."""
        self._waiting.pop(connection, None)

    def _next(self, on_sent: Callable[[], None] = lambda: None) -> None:
        on_sent()
        self._is_busy = bool(self._waiting)
        if self._is_busy:
            packets = self._waiting.pop(connection := next(iter(self._waiting)))
            size_bytes, on_sent = packets.popleft()
            if packets:
                self._waiting[connection] = packets
            takes_s = size_bytes / self.bytes_per_s
            self._loop.call_later(takes_s, self._next, on_sent, context=Context())


class SimulatedLink:
    """One direction between two hosts.

    Attributes:
        source: the sending host.
        target: the receiving host.
        base_s: its minimum latency.
        cut: how it is cut, None if it is open.
        changed_s: when it was last cut, healed or reset.
        bottleneck: its bandwidth limit, if any.
        stalled: the deliveries that a stall holds back; called in order when the link reopens.
    """

    def __init__(
        self, source: str, target: str, weather: LatencyProfile, rng: random.Random
    ) -> None:
        self.source = source
        self.target = target
        self.cut: Cut | None = None
        self.changed_s = -math.inf
        self.bottleneck: BandwidthLimit | None = None
        self.stalled: list[Callable[[], None]] = []
        self._weather = weather
        self._rng = rng
        self.base_s = rng.uniform(*weather.base_s)

    def draw_latency_s(self) -> float:
        """Sample the latency of the next chunk of bytes."""
        rng = self._rng
        weather = self._weather
        latency_s = self.base_s + rng.expovariate(1.0) * weather.jitter_s
        if rng.random() < weather.spike_share:
            latency_s += rng.random() * weather.spike_s
        return latency_s

    def draw_piece_size(self, size: int) -> int:
        """Choose how many of `size` received bytes the next read returns; usually all of them."""
        if size < 2 or self._rng.random() >= self._weather.split_share:
            return size
        return self._rng.randrange(1, size)
