"""The handlers for `/console`: its page, and the scripts and styles in `http/console/`.

Stored values have the same origin as the console, so a policy that allows scripts of `'self'` would
allow whatever a client has stored. Only the elements that carry the page's nonce are allowed, and
the modules that they import.
"""

import hashlib
import secrets
from functools import cache
from importlib.resources import files
from typing import Final

from dynamo.http.paths import PathNames
from dynamo.http.reply import NO_PATH, VARY, HttpReply, html_status_reply
from dynamo.http.request import HttpRequest

_TYPES: Final = {"js": "text/javascript", "css": "text/css"}

_ALWAYS: Final = f"{VARY}X-Content-Type-Options: nosniff\r\n"

_PAGE_HEAD: Final = (
    f"Content-Type: text/html; charset=utf-8\r\n{_ALWAYS}"
    "Content-Security-Policy: default-src 'none'; script-src 'nonce-NONCE';"
    " style-src 'nonce-NONCE'; connect-src 'self'; img-src data:; base-uri 'none';"
    " form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script';"
    " trusted-types 'none'\r\n"
)


async def console_page(request: HttpRequest, target: PathNames, query: str) -> HttpReply:
    """GET of the page. Its links are relative, so that a proxy may put a prefix before them."""
    if request.raw_path.partition("?")[0].endswith("/"):
        return html_status_reply(303, "Location: ../console\r\n")
    nonce = secrets.token_hex(16)
    return HttpReply(
        200, _PAGE_HEAD.replace("NONCE", nonce), _page().replace("NONCE", nonce).encode()
    )


async def console_file(request: HttpRequest, target: PathNames, query: str) -> HttpReply:
    """GET of a script or stylesheet. Its name is looked up in a table, never used as a path."""
    found = _files().get((target.bucket, target.key))
    if found is None:
        return NO_PATH
    tag, reply = found
    return HttpReply(304, reply.head) if request.headers.get("If-None-Match") == tag else reply


@cache
def _page() -> str:
    return (files("dynamo.http") / "console" / "index.html").read_text("utf-8")


@cache
def _files() -> dict[tuple[bytes, bytes], tuple[str, HttpReply]]:
    """The ETag and the prepared reply for each console file, by (folder, file name)."""
    found = {}
    for folder in (files("dynamo.http") / "console").iterdir():
        if not folder.is_dir():
            continue
        for file in folder.iterdir():
            if media_type := _TYPES.get(file.name.rpartition(".")[2]):
                body = file.read_bytes()
                tag = f'W/"{hashlib.blake2b(body, digest_size=8).hexdigest()}"'
                head = f"Content-Type: {media_type}; charset=utf-8\r\nETag: {tag}\r\n{_ALWAYS}"
                found[folder.name.encode(), file.name.encode()] = tag, HttpReply(200, head, body)
    return found
