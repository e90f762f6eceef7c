"""Decides which endpoint to try next: round-robin, but those that failed come last."""

import logging
import math
from collections.abc import Sequence
from urllib.parse import urlsplit

from dynamo.client.network.endpoint_log import EndpointLog
from dynamo.errors import ConfigError

SEEN_S = 0.4
"""How long an endpoint's last answer or failure is trusted without a new ping."""


class EndpointSelector:
    """The endpoints of a cluster and the last observation of each.

    An endpoint that failed is tried last until it answers again. If several have failed, the one
    that failed first is tried first. The event loops of several threads may share it.

    Attributes:
        urls: the endpoints, normalized.
        rest_s: the pause before an endpoint that failed is checked again.
        log: records events at these endpoints.
    """

    def __init__(self, urls: Sequence[str], *, rest_s: float) -> None:
        if isinstance(urls, str | bytes):
            raise ConfigError(f"endpoints must be a list of URLs, got a single URL: {urls!r:.80}")
        if not urls:
            raise ConfigError("at least one endpoint is required")
        self.urls = tuple(normalize_origin(url) for url in urls)
        self.rest_s = rest_s
        self.log = EndpointLog()
        self._seen_at_s: dict[str, float] = {}  # the last response or failure of each endpoint
        self._failed_at_s: dict[str, float] = {}  # only those that have not responded since
        self._rotation = 0

    def ordered_urls(self, preferred: Sequence[str] = ()) -> list[str]:
        """The `preferred` URLs and all endpoints, in the order to try them."""
        turn = self._rotation
        self._rotation = (turn + 1) % len(self.urls)
        urls = dict.fromkeys((*preferred, *self.urls[turn:], *self.urls[:turn]))
        return self.order_by_failure(list(urls))

    def forget_other_endpoints(self, urls: Sequence[str]) -> None:
        """Forget the state of all endpoints except `urls`, so that they are no longer pinged."""
        for times_s in (self._seen_at_s, self._failed_at_s):
            for url in times_s.copy().keys() - urls:
                times_s.pop(url, None)

    def order_by_failure(self, urls: Sequence[str]) -> list[str]:
        """The URLs in their given order, except that endpoints that have failed come last."""
        if not self._failed_at_s:
            return list(urls)
        return sorted(urls, key=lambda url: self._failed_at_s.get(url, -1.0))

    def has_failed(self, url: str) -> bool:
        """Whether an endpoint failed and has not answered since."""
        return url in self._failed_at_s

    def urls_due_for_ping(self, now_s: float) -> list[str]:
        """The endpoints that failed at least `rest_s` ago; none if there is only one endpoint."""
        if not self._failed_at_s or (len(self.urls) == 1 and len(self._seen_at_s) <= 1):
            return []
        failures = self._failed_at_s.copy()  # another thread may record an outcome meanwhile
        return [url for url, at_s in failures.items() if now_s - at_s >= self.rest_s]

    def answered_recently(self, url: str, now_s: float) -> bool | None:
        """Whether an endpoint answered its last request or ping.

        Returns None if there was none within the last `SEEN_S`.
        """
        seen_at_s = self._seen_at_s.get(url)
        if seen_at_s is None or now_s - seen_at_s >= SEEN_S:
            return None
        return url not in self._failed_at_s

    def all_answered_recently(self, urls: Sequence[str], now_s: float) -> bool:
        """Whether `answered_recently` is True for each of the `urls`, so that none needs a ping."""
        for url in urls:
            if url in self._failed_at_s or now_s - self._seen_at_s.get(url, -math.inf) >= SEEN_S:
                return False
        return True

    def record_outcome(
        self, url: str, now_s: float, *, answered: bool, reason: str = "ping failed"
    ) -> None:
        """Record whether an endpoint has answered. `reason` describes a failure for the log."""
        if not answered:
            if not self.has_failed(url):
                self.log.record(logging.WARNING, now_s, "%s is unreachable: %s", url, reason)
            self._failed_at_s[url] = now_s
        elif self._failed_at_s.pop(url, None) is not None:
            self.log.record(logging.INFO, now_s, "%s is reachable again", url)
        self._seen_at_s[url] = now_s


def normalize_origin(url: str) -> str:
    """Check that a URL is only `http://host:port`, and normalize it."""
    if "@" in str(url):  # the error omits the URL, which may contain a password
        raise ConfigError(
            "invalid endpoint: pass user and password as separate arguments, not in the URL"
        )
    try:
        parts = urlsplit(url)
        wrong = parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0
        (parts.hostname or "").encode("idna")  # rejects empty or overlong labels, as DNS would
    except ValueError:
        wrong = True
    if wrong or parts.path.strip("/") or parts.query or parts.fragment:
        raise ConfigError(
            f"invalid endpoint: {url!r} (expected a URL such as http://127.0.0.1:8098)"
        )
    return f"{parts.scheme}://{parts.netloc}"
