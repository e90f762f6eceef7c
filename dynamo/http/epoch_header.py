"""The header that tells a client that its copy of the ring placement is outdated. Pure."""

from typing import Final

from dynamo.http.request import Headers

EPOCH: Final = "X-Dynamo-Epoch"

_DIGITS_MAX: Final = 20


def known_epoch(headers: Headers) -> int | None:
    """The placement epoch in a request's `X-Dynamo-Epoch`; None if absent or no whole number."""
    known = headers.get(EPOCH, "")
    is_number = len(known) <= _DIGITS_MAX and known.isascii() and known.isdigit()
    return int(known) if is_number else None
