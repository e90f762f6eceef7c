"""CORS: lets web pages from the origins in `http_origins` use buckets and keys. Does no IO.

Other routes stay closed to those pages, so that a bug in an application's page cannot change
members or users. No answer allows the browser's own credentials: a page sends `Authorization`
itself, and cannot use a login that its visitor has entered for the console.

A browser hides an answer unless the preflight has succeeded. So a preflight depends only on origin
and path, and whatever is wrong with the request is told in the answer to the request itself.
"""

from collections.abc import Callable, Iterable
from typing import Final

from dynamo.http.paths import is_data_path
from dynamo.http.reply import HttpReply

_PREFLIGHT_AGE_S_MAX: Final = 600

_VARY: Final = "Vary: Origin\r\n"

_PREFLIGHT_REPLY: Final = HttpReply(
    204,
    "Access-Control-Allow-Methods: GET, HEAD, PUT, POST, DELETE, *\r\n"
    "Access-Control-Allow-Headers: *, Authorization\r\n"  # `*` excludes `Authorization`
    f"Access-Control-Max-Age: {_PREFLIGHT_AGE_S_MAX}\r\n",
)


class CorsPolicy:
    """Decides which answers the page of an origin may read. An origin is "" if none was sent.

    Attributes:
        origins: those that are allowed.
    """

    def __init__(self, origins: Iterable[str], has_route: Callable[[str], bool]) -> None:
        self.origins = frozenset(origins)
        self._has_route = has_route

    def allows(self, origin: str | None, raw_path: str) -> bool:
        """Whether a web page of this origin may request this path.

        The origin must be listed, and the path must be for buckets and keys, or have no route.
        """
        return origin in self.origins and (is_data_path(raw_path) or not self._has_route(raw_path))

    def preflight_reply(self, method: str, origin: str | None, raw_path: str) -> HttpReply | None:
        """The answer to an allowed page's preflight, which needs no login; otherwise None."""
        return _PREFLIGHT_REPLY if method == "OPTIONS" and self.allows(origin, raw_path) else None

    def header_lines(self, origin: str | None, raw_path: str) -> str:
        """The CORS header lines of any answer.

        `origin` is None if the request was refused before its `Origin` could be read. Such an
        answer only names an exceeded limit or says that the node is stopping, so any web page may
        read it.
        """
        if not self.origins:
            return ""
        if origin is not None and not self.allows(origin, raw_path):
            return _VARY
        return (
            f"{_VARY}Access-Control-Allow-Origin: {origin or '*'}\r\n"
            "Access-Control-Expose-Headers: *\r\n"
        )
