"""The headers and the content security policy that all pages of the demo share."""

import secrets
from typing import Final

from aiohttp import web

HEADERS: Final = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}


def page_response(
    page: str, *, frame_ancestors: str = "'none'", extra_policy: str = ""
) -> web.Response:
    """An HTML page that may use only the scripts and styles that have `nonce="NONCE"`."""
    nonce = secrets.token_hex(16)
    policy = (
        f"default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}';"
        " connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none';"
        f" frame-ancestors {frame_ancestors}; require-trusted-types-for 'script';"
        " trusted-types 'none'"
    )
    if extra_policy:
        policy += f"; {extra_policy}"
    return web.Response(
        text=page.replace("NONCE", nonce),
        content_type="text/html",
        headers=HEADERS | {"Content-Security-Policy": policy},
    )
