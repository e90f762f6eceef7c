"""Compares the response times of endpoints, to find those that are overdue or persistently slow.

An endpoint is only ever late relative to the others, so a uniformly slow cluster has no late
endpoints. This module does no I/O. See docs/design/client.md for the reasoning.
"""

import math
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from statistics import median_low

PARTITION_LATE_S_MIN = 0.5
"""The shortest wait in a partition, where another endpoint may have different data."""

_LATE_FACTOR = 3
"""A response is late after this multiple of the other endpoints' typical response time."""

_SAMPLES = 3


class Pace(Enum):
    """How a response time compares with those of the other endpoints."""

    PROMPT = auto()
    LATE = auto()
    PERSISTENTLY_LATE = auto()


@dataclass(eq=False, slots=True)
class Flight:
    """One request in flight at one endpoint.

    Attributes:
        is_suspect: whether a delay can be attributed to the endpoint. A read may be slow because
            its value is large, so it becomes suspect only when another endpoint has served it.
        is_responding: whether the response headers have arrived.
    """

    url: str
    sent_at_s: float
    is_suspect: bool
    is_responding: bool = False

    def mark_responding(self) -> None:
        """Record that the response headers have arrived."""
        self.is_responding = True


@dataclass(slots=True)
class _History:
    """The recent requests of one endpoint.

    Attributes:
        flights: an ordered set, oldest first.
        prompt_at_s: when the newest request with a prompt response was sent. Older requests that
            are still waiting are slow for reasons of their own.
        late_since_s: when the first late response since then arrived.
    """

    flights: dict[Flight, None] = field(default_factory=dict)
    samples_s: deque[float] = field(default_factory=lambda: deque(maxlen=_SAMPLES))
    prompt_at_s: float = -math.inf
    late_since_s: float = math.inf

    def typical_s(self, now_s: float) -> float:
        """The recent response time, or the current wait if that is longer."""
        waits_s = (now_s - f.sent_at_s for f in self.flights if f.sent_at_s >= self.prompt_at_s)
        return max(median_low(self.samples_s), next(waits_s, 0.0))


class LatencyTracker:
    """The response times of all endpoints for one kind of request, either reads or writes."""

    def __init__(
        self, late_s_min: float, now_s: Callable[[], float], is_partitioned: Callable[[], bool]
    ) -> None:
        self._is_partitioned = is_partitioned
        self._late_s_min = late_s_min
        self._now_s = now_s
        self._histories: defaultdict[str, _History] = defaultdict(_History)

    @property
    def has_flights(self) -> bool:
        """Whether any request is in flight."""
        return any(history.flights for history in self._histories.values())

    def begin(self, url: str, *, is_suspect: bool) -> Flight:
        """Start timing a request. The caller must call `end`, whatever the outcome."""
        flight = Flight(url, self._now_s(), is_suspect)
        self._histories[url].flights[flight] = None
        return flight

    def end(self, flight: Flight) -> None:
        """Stop timing a request."""
        del self._histories[flight.url].flights[flight]

    def record_response(self, flight: Flight) -> Pace:
        """Record the response time of a successful request, and classify it."""
        history = self._histories[flight.url]
        now_s = self._now_s()
        took_s = now_s - flight.sent_at_s
        history.samples_s.append(took_s)
        if took_s < self._late_s_min or self.time_until_late_s(flight) > 0:
            history.prompt_at_s = max(history.prompt_at_s, flight.sent_at_s)
            history.late_since_s = math.inf
            return Pace.PROMPT
        # One pause delays all requests in flight, so only a request sent after it counts again.
        if flight.sent_at_s >= history.late_since_s:
            return Pace.PERSISTENTLY_LATE
        if flight.sent_at_s >= history.prompt_at_s:
            history.late_since_s = min(history.late_since_s, now_s)
        return Pace.LATE

    def time_until_late_s(self, flight: Flight) -> float:
        """How much longer a request may wait before it is checked again; at most 0 if late."""
        now_s = self._now_s()
        waited_s = now_s - flight.sent_at_s
        if waited_s < self._late_s_min:
            return self._late_s_min - waited_s
        if waited_s < PARTITION_LATE_S_MIN and self._is_partitioned():
            return PARTITION_LATE_S_MIN - waited_s
        others_s = [
            history.typical_s(now_s)
            for url, history in self._histories.items()
            if url != flight.url and history.samples_s
        ]
        return _LATE_FACTOR * median_low(others_s or [0.0]) - waited_s

    def is_overdue(self, url: str) -> bool:
        """Whether a request is late, and the endpoint has served no newer one promptly."""
        if history := self._histories.get(url):
            for flight in history.flights:
                if flight.is_suspect and flight.sent_at_s >= history.prompt_at_s:
                    return not flight.is_responding and self.time_until_late_s(flight) <= 0
        return False

    def forget_other_endpoints(self, urls: set[str]) -> None:
        """Drop the history of idle endpoints that are not among `urls`."""
        for url in self._histories.keys() - urls:
            if not self._histories[url].flights:
                del self._histories[url]
