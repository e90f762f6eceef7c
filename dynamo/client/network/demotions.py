"""Tracks the endpoints that respond to pings but serve requests slowly or not at all.

A demoted endpoint is tried after the others. Every `rest_s` it is probed with a duplicate of a
read, and a prompt response restores it. A demotion that no probe confirms expires, so a client that
only writes also returns to the endpoint.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass

from dynamo.client.network.endpoint_log import EndpointLog

_EXPIRY_RESTS = 2.5
_RELAPSE_RESTS = 5
"""A demotion within this many rest periods of the previous one doubles the rest period."""

_BACKOFF_MAX = 8


@dataclass(slots=True)
class _Demotion:
    rest_s: float
    probe_at_s: float
    ends_at_s: float


class Demotions:
    """The current or most recent demotion of each endpoint."""

    def __init__(self, rest_s: float, now_s: Callable[[], float], log: EndpointLog) -> None:
        self._log = log
        self._rest_s = rest_s
        self._now_s = now_s
        self._by_url: dict[str, _Demotion] = {}

    def is_demoted(self, url: str) -> bool:
        """Whether the endpoint should be tried after the others."""
        return url in self._by_url and self._now_s() < self._by_url[url].ends_at_s

    def demote(self, url: str) -> None:
        """Demote an endpoint, or extend its demotion."""
        now_s = self._now_s()
        rest_s = self._rest_s
        if not self.is_demoted(url):
            self._log.record(
                logging.INFO, now_s, "%s is slow or failing, and will be tried last", url
            )
        if last := self._by_url.get(url):
            if now_s < last.ends_at_s:
                rest_s = last.rest_s
            elif now_s < last.ends_at_s + _RELAPSE_RESTS * last.rest_s:
                rest_s = min(2 * last.rest_s, _BACKOFF_MAX * self._rest_s)
        self._by_url[url] = _Demotion(rest_s, now_s + rest_s, now_s + _EXPIRY_RESTS * rest_s)

    def restore(self, url: str) -> None:
        """End the endpoint's demotion, if it has one."""
        if self.is_demoted(url):
            self._by_url[url].ends_at_s = self._now_s()
            self._log.record(logging.INFO, self._now_s(), "%s is responsive again", url)

    def take_due_probes(self) -> list[str]:
        """Return the endpoints to probe now, and schedule their next probes."""
        now_s = self._now_s()
        due = []
        for url, demotion in self._by_url.items():
            if demotion.probe_at_s <= now_s < demotion.ends_at_s:
                demotion.probe_at_s = now_s + demotion.rest_s
                due.append(url)
        return due

    def forget_other_endpoints(self, urls: set[str]) -> None:
        """Drop the demotions of endpoints that are not among `urls`."""
        self._by_url = {url: demotion for url, demotion in self._by_url.items() if url in urls}
