"""CORS: lets web pages from the origins in `http_origins` use buckets and keys. Does no IO.

Other paths stay closed to those pages, so that a bug in an application's page cannot change members
or users. No answer allows the browser's own credentials: a page sends `Authorization` itself, and
cannot use a login that its visitor has entered for the console.
"""

from collections.abc import Iterable
from typing import Final

from dynamo.http.paths import is_data_path
from dynamo.http.reply import HttpReply
from dynamo.http.request import HttpRequest

_PREFLIGHT_AGE_S_MAX: Final = 600

_VARY: Final = "Vary: Origin\r\n"


def is_allowed(request: HttpRequest, origins: frozenset[str]) -> bool:
    """Whether the request comes from one of `origins`, and is for a data path."""
    return request.headers.get("Origin") in origins and is_data_path(request.raw_path)


def cors_header_lines(request: HttpRequest, origins: frozenset[str]) -> str:
    """The CORS header lines for any response, errors included, of a node with `http_origins`."""
    if not is_allowed(request, origins):
        return _VARY
    # Without `no-store`, browsers guess a lifetime from `Last-Modified`, and show old values.
    return (
        f"{_VARY}Access-Control-Allow-Origin: {request.headers['Origin']}\r\n"
        "Access-Control-Expose-Headers: *\r\nCache-Control: no-store\r\n"
    )


def preflight_reply(methods: Iterable[str]) -> HttpReply:
    """The response to a CORS preflight: the OPTIONS request that a browser sends without login."""
    return HttpReply(
        204,
        f"Access-Control-Allow-Methods: {', '.join(methods)}\r\n"
        "Access-Control-Allow-Headers: *, Authorization\r\n"  # `*` excludes `Authorization`
        f"Access-Control-Max-Age: {_PREFLIGHT_AGE_S_MAX}\r\n",
    )
