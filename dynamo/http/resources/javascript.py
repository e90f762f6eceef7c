"""The handler for `/dynamo.js`, the JavaScript client in `http/javascript/`."""

import hashlib
from functools import cache

from dynamo.http.paths import PathNames
from dynamo.http.reply import VARY, HttpReply
from dynamo.http.request import HttpRequest
from dynamo.javascript_bundle import bundled_client


async def javascript_module(request: HttpRequest, target: PathNames, query: str) -> HttpReply:
    """GET of the module. Any origin may import it, because it is a static file."""
    tag, reply = _module()
    return HttpReply(304, reply.head) if request.headers.get("If-None-Match") == tag else reply


@cache
def _module() -> tuple[str, HttpReply]:
    body = bundled_client().encode()
    tag = f'W/"{hashlib.blake2b(body, digest_size=8).hexdigest()}"'
    head = (
        f"Content-Type: text/javascript; charset=utf-8\r\nETag: {tag}\r\n{VARY}"
        "X-Content-Type-Options: nosniff\r\nAccess-Control-Allow-Origin: *\r\n"
    )
    return tag, HttpReply(200, head, body)
