"""Tells a client that its placement is old, so that it fetches the new one. Pure."""

from typing import Final

from dynamo.http.request import Headers
from dynamo.http.routes import Resource, resolve, split_query

EPOCH: Final = "X-Dynamo-Epoch"

_DIGITS_MAX: Final = 20


def known_epoch(headers: Headers) -> int | None:
    """The epoch that a request names; None if it names none, or no whole number."""
    known = headers.get(EPOCH, "")
    is_number = len(known) <= _DIGITS_MAX and known.isascii() and known.isdigit()
    return int(known) if is_number else None


def epoch_line(epoch: int, raw_path: str) -> str:
    """The header line for a client with an older epoch; empty unless it asked for an object."""
    route = resolve(split_query(raw_path)[0])
    return f"{EPOCH}: {epoch}\r\n" if route and route[0] is Resource.OBJECT else ""
