"""Lets the pages of the origins in `http_origins` use the data paths (CORS). Pure.

Other paths stay closed to them, so that a fault in an application's page cannot change members or
users. No answer allows the browser's own credentials: a page sends `Authorization` itself, and
reads nothing with a login that its visitor has typed for the console.
"""

from collections.abc import Iterable
from typing import Final

from dynamo.http.paths import is_data_path
from dynamo.http.reply import HttpReply
from dynamo.http.request import HttpRequest

_PREFLIGHT_AGE_S_MAX: Final = 600

_VARY: Final = "Vary: Origin\r\n"


def is_allowed(request: HttpRequest, origins: frozenset[str]) -> bool:
    """Whether a page of one of these origins asks for a path that is open to it."""
    return request.headers.get("Origin") in origins and is_data_path(request.raw_path)


def answer_lines(request: HttpRequest, origins: frozenset[str]) -> str:
    """The header lines of every answer, errors included, on a node that allows some origins."""
    if not is_allowed(request, origins):
        return _VARY
    # Without `no-store`, browsers guess a lifetime from `Last-Modified`, and show old values.
    return (
        f"{_VARY}Access-Control-Allow-Origin: {request.headers['Origin']}\r\n"
        "Access-Control-Expose-Headers: *\r\nCache-Control: no-store\r\n"
    )


def preflight_reply(methods: Iterable[str]) -> HttpReply:
    """The answer to OPTIONS, by which a browser asks, without a login, what it may send."""
    return HttpReply(
        204,
        f"Access-Control-Allow-Methods: {', '.join(methods)}\r\n"
        "Access-Control-Allow-Headers: *, Authorization\r\n"  # `*` does not include that one
        f"Access-Control-Max-Age: {_PREFLIGHT_AGE_S_MAX}\r\n",
    )
