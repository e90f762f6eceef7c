"""Finds out without parsing whether a read holds exactly one request for data. Pure.

An overloaded node refuses more requests than it serves, and parsing a request costs as much as
refusing it. Where this check is not sure, the request is parsed and refused afterwards.
"""

import re
from typing import Final

WHOLE_BYTES_MAX: Final = 4096
"""Larger requests are parsed first. Each connection keeps up to this much of its last read."""

_FIRST_LINE: Final = re.compile(
    rb"(GET|HEAD|PUT|POST|DELETE) (?:/buckets|/types|/riak)[!-~]* HTTP/1\.1\r\n"
)
_LENGTH: Final = re.compile(rb"\r\ncontent-length: ?([0-9]{1,4})\r\n")
_UNUSUAL: Final = re.compile(
    rb"transfer-encoding|epoch|expect|upgrade|connection:(?! ?keep-alive\r\n)"
)


def method_of_whole(data: bytes) -> str | None:
    """The method, if `data` is one whole request for data and keeps its connection; else None."""
    first = _FIRST_LINE.match(data)
    if first is None or len(data) > WHOLE_BYTES_MAX:
        return None
    head_end = data.find(b"\r\n\r\n") + 4
    if head_end < first.end():
        return None
    head = data[:head_end].lower()
    if _UNUSUAL.search(head):
        return None
    body_bytes = 0
    if b"content-length" in head:
        length = _LENGTH.search(head)
        if length is None or head.count(b"content-length") > 1:
            return None
        body_bytes = int(length[1])
    return first[1].decode() if len(data) == head_end + body_bytes else None
