"""Writes stored values as Riak's HTTP API does: header lines, siblings, dates. Pure."""

from collections.abc import Iterable
from email.utils import formatdate
from functools import lru_cache
from typing import Final
from urllib.parse import quote, quote_plus

from dynamo.core.encoding.header_values import term_lines_of
from dynamo.core.ids import Dot
from dynamo.core.values import Value
from dynamo.core.versioning.conditions import etag_of_dot
from dynamo.http.paths import PathNames, PathStyle

_DIGITS: Final = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
DRAWN_BITS: Final = 161
"""Random bits in a generated name; they fit into 27 digits of base 62."""

_DRAWN_DIGITS: Final = 27
_TWO_DIGITS: Final = tuple(f"{number:02}" for number in range(60))


# -- names and dates -----------------------------------------------------------------------------


def random_name(number: int) -> str:
    """A unique name for a new key or a multipart boundary, from `DRAWN_BITS` random bits."""
    return base62(number, _DRAWN_DIGITS)


def base62(number: int, digits: int) -> str:
    """The lowest `digits` digits of a number in base 62."""
    text = []
    for _ in range(digits):
        number, low = divmod(number, 62)
        text.append(_DIGITS[low])
    return "".join(text)


def http_date(at_ms: int) -> str:
    """A time as HTTP writes it, in whole seconds."""
    at_s = at_ms // 1000
    hour = _date_and_hour(at_s // 3600)
    if hour is None:
        return http_date(0)  # the time is beyond the year 9999, and cannot be formatted
    return f"{hour}{_TWO_DIGITS[at_s // 60 % 60]}:{_TWO_DIGITS[at_s % 60]} GMT"


@lru_cache(maxsize=8192)
def _date_and_hour(hours: int) -> str | None:
    try:
        return formatdate(hours * 3600, usegmt=True).removesuffix("00:00 GMT")
    except (ValueError, OverflowError, OSError):
        return None


# -- paths and links -----------------------------------------------------------------------------


def quote_path_part(name: bytes) -> str:
    """A bucket, key or other name, percent-encoded for a path in `Link` or `Location`."""
    return quote(name, safe="")


def object_path(target: PathNames) -> str:
    """The path of an object, in the style of the request's path."""
    path = _path(target.style, target.bucket, target.key)
    if target.style is PathStyle.TYPES:
        return f"/types/{quote_path_part(target.bucket_type)}{path}"
    return path


def _path(style: PathStyle, bucket: bytes, key: bytes) -> str:
    if style is PathStyle.OLD:
        return f"/riak/{quote_path_part(bucket)}/{quote_path_part(key)}"
    return f"/buckets/{quote_path_part(bucket)}/keys/{quote_path_part(key)}"


@lru_cache(maxsize=1024)
def _link_up(style: PathStyle, bucket: bytes) -> str:
    prefix = "riak" if style is PathStyle.OLD else "buckets"
    return f'Link: </{prefix}/{quote_path_part(bucket)}>; rel="up"'


# -- values --------------------------------------------------------------------------------------


def value_header_lines(value: Value, target: PathNames) -> str:
    """The header lines about a value, without ETag, time and context."""
    link = _link_up(target.style, target.bucket)
    if value.deleted:
        return f"Content-Type: application/octet-stream\r\n{link}\r\nX-Riak-Deleted: true\r\n"
    for bucket, key, tag in value.links:  # they have no bucket type, so the default one is used
        link += f', <{_path(target.style, bucket, key)}>; riaktag="{quote_plus(tag)}"'
    lines = f"Content-Type: {value.content_type}\r\n{link}\r\n"
    if value.content_encoding:
        lines += f"Content-Encoding: {value.content_encoding}\r\n"
    for name, text in value.meta:
        lines += f"X-Riak-Meta-{name}: {text}\r\n"
    return lines


def ttl_header_line(left_ms: int | None) -> str:
    """The header line with the seconds until a value expires; "" if it does not."""
    return "" if left_ms is None else f"X-Dynamo-TTL: {left_ms / 1000:.3f}\r\n"


def index_header_lines(value: Value) -> str:
    """The index header lines of a single value: one for each field."""
    if not value.indexes:
        return ""
    fields = term_lines_of(value.indexes)
    return "".join([f"x-riak-index-{field}: {terms}\r\n" for field, terms in fields.items()])


def siblings_text(dots: Iterable[Dot]) -> bytes:
    """The plain text body for siblings: their vtags, for use in `?vtag=`."""
    return ("Siblings:\n" + "".join([f"{etag_of_dot(dot)}\n" for dot in dots])).encode()


def siblings_multipart(
    siblings: Iterable[tuple[Dot, Value]], target: PathNames, boundary: str, now_ms: int = 0
) -> bytes:
    """Siblings as `multipart/mixed`: one part for each.

    The body begins with a line end, which clients expect before the first boundary.
    """
    pieces: list[bytes] = []
    for dot, value in siblings:
        head = (
            f"\r\n--{boundary}\r\n{value_header_lines(value, target)}"
            f"{ttl_header_line(value.left_ms(now_ms))}"
            f"Etag: {etag_of_dot(dot)}\r\nLast-Modified: {http_date(value.modified_at_ms)}\r\n"
            + "".join([f"x-riak-index-{field}: {term}\r\n" for field, term in value.indexes])
            + "\r\n"
        )
        pieces += (head.encode("utf-8", "surrogateescape"), value.body)
    pieces.append(f"\r\n--{boundary}--\r\n".encode())
    return b"".join(pieces)
