"""Tells a client that its placement is old, so that it fetches the new one. Pure."""

from typing import Final

from dynamo.http.routes import Resource, resolve, split_query

EPOCH: Final = "X-Dynamo-Epoch"

_DIGITS_MAX: Final = 20


def epoch_line(known: str, epoch: int, raw_path: str) -> str:
    """The header line for the answer; empty unless a request for an object names an older epoch.

    Args:
        known: the header of the request. Anything but a whole number is ignored.
        epoch: of the node's placement.
        raw_path: of the request.
    """
    is_number = len(known) <= _DIGITS_MAX and known.isascii() and known.isdigit()
    if not is_number or int(known) >= epoch:
        return ""
    route = resolve(split_query(raw_path)[0])
    return f"{EPOCH}: {epoch}\r\n" if route and route[0] is Resource.OBJECT else ""
