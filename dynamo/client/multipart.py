"""Decodes `multipart/mixed`, in which siblings are sent. Pure.

    CRLF --boundary CRLF  name: text CRLF ...  CRLF  body  CRLF --boundary ... --boundary-- CRLF

Bodies are binary and may contain anything except the boundary, also line breaks. Python's mail
parser would change those.
"""

import re

from dynamo.client.errors import BadAnswer

_BOUNDARY = re.compile(r'multipart/mixed\s*;.*\bboundary="?([^";\s]{1,70})"?\s*', re.IGNORECASE)

Part = tuple[dict[str, str], bytes]
"""Headers (by name in lower case; repeated ones joined by `, `) and body."""


def boundary_of(content_type: str) -> str:
    """The boundary in a Content-Type.

    Raises:
        BadAnswer: not `multipart/mixed` with a boundary.
    """
    match = _BOUNDARY.fullmatch(content_type)
    if match is None:
        raise BadAnswer(f"unexpected Content-Type for siblings: {content_type[:80]!r}")
    return match[1]


def split_parts(body: bytes, boundary: str) -> list[Part]:
    """The parts between the boundaries.

    Raises:
        BadAnswer: `body` is malformed or cut short.
    """
    delimiter = rb"\r\n--" + re.escape(boundary.encode()) + rb"(?=\r\n|--)"
    # The line break before the first boundary may be missing.
    before, *parts = re.split(delimiter, body if body[:2] == b"\r\n" else b"\r\n" + body)
    if before or len(parts) < 2 or parts[-1] not in (b"--", b"--\r\n"):
        raise BadAnswer("malformed or incomplete multipart body")
    return [_part(part) for part in parts[:-1]]


def _part(part: bytes) -> Part:
    head, separator, body = part.partition(b"\r\n\r\n")
    if not separator:
        raise BadAnswer("sibling headers are not terminated")
    headers: dict[str, str] = {}
    # The part begins with a line break, so the first piece is empty.
    for line in head.decode("utf-8", "surrogateescape").split("\r\n")[1:]:
        name, colon, text = line.partition(":")
        if not colon:
            raise BadAnswer(f"malformed sibling header: {line[:80]!r}")
        name = name.strip().lower()
        text = text.strip()
        headers[name] = f"{headers[name]}, {text}" if name in headers else text
    return headers, body
