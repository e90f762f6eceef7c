"""A request as handlers see it."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import msgspec

from dynamo.api.logins import ConnectionOrigin
from dynamo.http.body import ArrivingBody
from dynamo.http.deadlines import WriteDeadline
from dynamo.http.header_cache import CacheKeyHeaders, HeaderCache

Headers = Mapping[str, str]

_UNKNOWN: Final = ConnectionOrigin("", is_local=False, is_encrypted=False)
_NOTHING_DERIVED: Final = HeaderCache(CacheKeyHeaders({}))


class HttpRequest(msgspec.Struct):
    """One request.

    Attributes:
        raw_path: with the query, not decoded.
        headers: names are compared without regard to case, and each name occurs once.
        derived: cached values that are computed from the headers.
        content_length: None if it is not announced.
        keeps_alive: whether the client may send another request on the connection.
        is_http_1_0: the request is HTTP/1.0 or older, so the client knows no chunked encoding.
        large_head_bytes: the bytes reserved for its request line and headers in `LargeHeadBudget`.
        deadline_text: the value of `X-Dynamo-Deadline`, which is not in `headers`.
        has_attempt: it has a header of a retryable write (`resources/retries.py`).
        deadline: set by the router for a write with that header.
        origin: where its connection comes from.
        warnings: ASCII texts about parts of the request that had no effect. They are sent with the
            response, whatever its status.
        cache_line: the `Cache-Control` header line for the response, whatever its status.
        resolved: its path's entry in the router's table. Admission sets it, and `query`.
        on_body: must be awaited between reading the body and acting on it, with the body's size and
            the time at which the request times out. It waits for admission control.
        waited_s: how much of its timeout was spent waiting for admission control.
        has_missed_quorum: it has failed with a quorum error, at least for one key.
    """

    method: str
    raw_path: str
    headers: Headers
    derived: HeaderCache
    content: ArrivingBody
    content_length: int | None = None
    keeps_alive: bool = True
    is_http_1_0: bool = False
    large_head_bytes: int = 0
    deadline_text: bytes | None = None
    has_attempt: bool = False
    deadline: WriteDeadline | None = None
    origin: ConnectionOrigin = _UNKNOWN
    warnings: tuple[str, ...] = ()
    cache_line: str = ""
    resolved: Any = None
    query: str = ""
    on_body: Callable[["HttpRequest", int, float], Awaitable[None]] | None = None
    waited_s: float = 0.0
    has_missed_quorum: bool = False

    def discard_head(self) -> None:
        """Free the request line and the headers, once the response has begun."""
        self.raw_path = self.query = ""
        self.resolved = None
        self.headers = {}
        self.derived = _NOTHING_DERIVED
        self.deadline_text = None
        self.large_head_bytes = 0
