"""Ranks endpoints by reachability, errors and response times, and decides when to hedge a read."""

import asyncio
import math
from collections.abc import Sequence

from dynamo.client.network.demotions import Demotions
from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.network.latencies import Flight, LatencyTracker, Pace
from dynamo.client.network.stall_clock import StallFreeClock
from dynamo.client.requests import ClientRequest

HEDGE_S = 0.1
"""The default for the shortest wait after which a response is late."""

_PARTITION_S = 30.0
_TICK_S_MIN = 0.005
_HEDGE_BURST = 10.0
_HEDGES_PER_READ = 0.05


class EndpointHealth:
    """What one event loop has observed about the endpoints. Must be created in that loop.

    Attributes:
        hedge_s: the shortest wait after which a response is late; infinite if hedging is disabled.
        tick_s: the resolution at which waiting requests are checked.
    """

    def __init__(self, endpoints: EndpointSelector, hedge_s: float | None) -> None:
        self.hedge_s = math.inf if hedge_s is None else hedge_s
        self.tick_s = max(self.hedge_s / 4, _TICK_S_MIN)
        self._endpoints = endpoints
        self._clock = StallFreeClock(self.tick_s, self._has_flights)
        self._hedge_budget = _HEDGE_BURST
        self._now_s = asyncio.get_running_loop().time
        self._partitioned_until_s = -math.inf
        self.reads = LatencyTracker(self.hedge_s, self._clock.now_s, self._is_partitioned)
        self.writes = LatencyTracker(self.hedge_s, self._clock.now_s, self._is_partitioned)
        self.demotions = Demotions(endpoints.rest_s, self._now_s, endpoints.log)

    def close(self) -> None:
        """Stop the clock."""
        self._clock.stop()

    def is_timed(self, request: ClientRequest) -> bool:
        """Whether the request's response time is used to compare endpoints."""
        return self.hedge_s < math.inf and request.is_small

    def is_healthy(self, url: str) -> bool:
        """Whether an endpoint is reachable, and neither demoted nor overdue."""
        return not self._endpoints.has_failed(url) and not any(self._penalties(url))

    def best_of(self, urls: Sequence[str]) -> str:
        """The first healthy endpoint, or else an overdue, a demoted or an unreachable one."""
        for url in urls:
            if self.is_healthy(url):
                return url
        return self._endpoints.order_by_failure(sorted(urls, key=self._penalties))[0]

    def record_response(self, tracker: LatencyTracker, flight: Flight, *, is_probe: bool) -> None:
        """Demote or restore an endpoint according to the time that a small response took."""
        pace = tracker.record_response(flight)
        if pace is Pace.PROMPT:
            if is_probe:
                self.demotions.restore(flight.url)
        elif is_probe or pace is Pace.PERSISTENTLY_LATE:
            self.demotions.demote(flight.url)

    def record_partition(self) -> None:
        """Record that one node has reached a quorum that another one could not."""
        self._partitioned_until_s = self._now_s() + _PARTITION_S

    def record_read(self) -> None:
        """Add one read's share to the hedge budget."""
        self._hedge_budget = min(self._hedge_budget + _HEDGES_PER_READ, _HEDGE_BURST)

    def take_hedge(self, late: Sequence[Flight]) -> bool:
        """Whether a read may be hedged. Leaving unhealthy endpoints does not use the budget."""
        if any(flight.is_responding for flight in late):
            return False
        if not any(self.is_healthy(flight.url) for flight in late):
            return True
        if self._hedge_budget < 1:
            return False
        self._hedge_budget -= 1
        return True

    def forget_other_endpoints(self, urls: Sequence[str]) -> None:
        """Drop all observations of endpoints that are not among `urls`."""
        self._endpoints.forget_other_endpoints(urls)
        for part in (self.reads, self.writes, self.demotions):
            part.forget_other_endpoints(set(urls))

    def _penalties(self, url: str) -> tuple[bool, bool]:
        is_overdue = self.reads.is_overdue(url) or self.writes.is_overdue(url)
        return self.demotions.is_demoted(url), is_overdue

    def _is_partitioned(self) -> bool:
        return self._now_s() < self._partitioned_until_s

    def _has_flights(self) -> bool:
        return self.reads.has_flights or self.writes.has_flights
