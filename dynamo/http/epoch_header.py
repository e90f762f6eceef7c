"""Tells a client that its placement is old, so that it fetches the new one. Pure."""

from typing import Final

from dynamo.http.request import Headers

EPOCH: Final = "X-Dynamo-Epoch"

_DIGITS_MAX: Final = 20


def known_epoch(headers: Headers) -> int | None:
    """The epoch that a request names; None if it names none, or no whole number."""
    known = headers.get(EPOCH, "")
    is_number = len(known) <= _DIGITS_MAX and known.isascii() and known.isdigit()
    return int(known) if is_number else None
