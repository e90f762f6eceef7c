"""Shares the results of header parsing between requests. Pure.

Only the headers that are declared here, and misspellings of them, belong to the cache's key, so
tracing headers cannot cause a miss. A cached function receives nothing but that key, and therefore
cannot return another request's data. Handlers can read every header from `HttpRequest.headers`.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Final, TypeVar

from dynamo.http.misspelled_headers import is_mistaken_header

T = TypeVar("T")

Headers = Mapping[str, str]

CHECKED_PREFIXES: Final = ("if-", "x-dynamo-", "x-riak-", "range", "link", "idempotency-key")
"""The prefixes of the headers that produce an error or a warning if a route does not use them."""

DECLARED_PREFIXES: Final = tuple(prefix.encode() for prefix in CHECKED_PREFIXES)

DECLARED_NAMES: Final = frozenset(
    {
        b"accept",
        b"accept-charset",
        b"accept-encoding",
        b"authorization",
        b"connection",
        b"content-digest",
        b"content-encoding",
        b"content-length",
        b"content-md5",
        b"content-type",
        b"digest",
        b"expect",
        b"host",
        b"origin",
        b"proxy-connection",
        b"referer",
        b"repr-digest",
        b"sec-fetch-site",
        b"trailer",
        b"transfer-encoding",
        b"user-agent",
    }
)

VARYING: Final = frozenset(
    {
        b"content-length",
        b"idempotency-key",
        b"x-dynamo-session",
        b"x-riak-clientid",
        b"x-riak-vclock",
    }
)
"""Declared headers that can differ in each request of a client, and are left out of the key."""


def is_in_cache_key(name: bytes) -> bool:
    """Whether requests must agree on this header in order to share a `HeaderCache`."""
    name = name.lower()
    return name not in VARYING and (
        name in DECLARED_NAMES or name.startswith(DECLARED_PREFIXES) or is_mistaken_header(name)
    )


class CacheKeyHeaders(Mapping[str, str]):
    """The headers in a cache key. Looking up any other name is a bug, and raises `LookupError`."""

    __slots__ = ("_headers",)

    def __init__(self, headers: Headers) -> None:
        self._headers = headers

    def __getitem__(self, name: str) -> str:
        if not is_in_cache_key(name.encode()):
            raise LookupError(
                f"{name} is not in the header cache's key: read it from request.headers, or add it"
                " to DECLARED_NAMES"
            )
        return self._headers[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._headers)

    def __len__(self) -> int:
        return len(self._headers)


class HeaderCache(dict[Callable[[Headers], object], object]):
    """Caches pure functions of a request's headers: `cache[function]` is `function(headers)`."""

    __slots__ = ("_headers",)

    def __init__(self, headers: CacheKeyHeaders) -> None:
        self._headers = headers

    def __missing__(self, function: Callable[[Headers], T]) -> T:
        result = self[function] = function(self._headers)
        return result

    if TYPE_CHECKING:

        def __getitem__(self, function: Callable[[Headers], T]) -> T: ...
