"""Responses to a request whose method or origin a route does not accept, with the remedy. Pure."""

import html
import re
from collections.abc import Sequence
from typing import Final

from dynamo.core.support.error_codes import ErrorCode
from dynamo.http.paths import is_data_path
from dynamo.http.reply import HttpReply, coded_reply, explanation_line, html_status_reply
from dynamo.http.request import HttpRequest

_ORIGIN: Final = re.compile(r"https?://[A-Za-z0-9._:\[\]-]{1,300}")
"""The origins that a response repeats. Anything else may be hostile, or is not a valid setting."""

_DATA_TYPE_FOLDERS: Final = ("/datatypes/{key}", "/counters/{key}")


def method_not_allowed_reply(
    request: HttpRequest, route_path: str, allowed: Sequence[str]
) -> HttpReply:
    """The `405` page. `route_path` is the template that the request's path matched."""
    head = f"Allow: {', '.join(allowed)}\r\n"
    remedy = _method_remedy(request, route_path)
    if not remedy:
        return html_status_reply(405, head)
    details = f"<p>{html.escape(remedy)}</p>"
    return html_status_reply(405, head + explanation_line(remedy), details=details)


def cross_site_reply(request: HttpRequest, reason: str, *, is_about_host: bool) -> HttpReply:
    """The `403` for a reason from `browser_guard`. A reason about `Host` has its own remedy."""
    if is_about_host:
        return coded_reply(ErrorCode.CROSS_SITE_REQUEST, f"{reason}\n")
    remedy = _origin_remedy(request)
    reply = coded_reply(ErrorCode.CROSS_SITE_REQUEST, f"{reason}\n{remedy}\n")
    return reply.with_lines(explanation_line(remedy))


def _method_remedy(request: HttpRequest, route_path: str) -> str:
    if request.method == "OPTIONS" and request.headers.get("Origin") is not None:
        return _origin_remedy(request)  # the preflight of an allowed page never gets here
    for folder in _DATA_TYPE_FOLDERS:
        if route_path.endswith(folder) and request.method == "DELETE":
            key_path = f"{route_path.removesuffix(folder)}/keys/{{key}}"
            return f"to delete a data type, send DELETE to {key_path}"
        if route_path.endswith(folder) and request.method == "PUT":
            return "to create or update a data type, send POST to this path"
    return ""


def _origin_remedy(request: HttpRequest) -> str:
    if not is_data_path(request.raw_path):
        return "pages of other sites cannot use this path; http_origins opens only buckets and keys"
    origin = request.headers.get("Origin", "")
    if _ORIGIN.fullmatch(origin):
        return f'to allow this page, add "{origin}" to the node\'s http_origins setting'
    return (
        "to allow a page, serve it over HTTP or HTTPS, add its origin to the node's http_origins"
        " setting, and send the request with fetch, so that it has an Origin header"
    )
