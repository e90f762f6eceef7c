"""The conditions of a write, as HTTP headers. Pure."""

import re
from typing import Any

from dynamo.client.headers import VCLOCK
from dynamo.client.values import Context, Found
from dynamo.errors import BadRequest

Expected = Found[Any] | str
"""What `if_match` takes: the result of a read, an ETag, or `"*"` for any value."""

_ETAG = re.compile(r'"([!#-~]+)"|([!#-~]+)')


def condition_headers(
    context: Context | None, if_match: Expected | None = None, *, if_none_match: bool = False
) -> dict[str, str]:
    """The headers for a write's causal context and its conditions (If-Match, If-None-Match).

    If `if_match` is a read's result, that read's context is the default for `context`. If the read
    found no value, the condition is that the key still has none.

    Raises:
        BadRequest: `if_match` has no valid ETag, or is combined with `if_none_match`.
    """
    if if_match is not None and if_none_match:
        raise BadRequest("if_match and if_none_match exclude each other: give one of them")
    if isinstance(if_match, Found):
        if if_match.exists and if_match.etag is None:
            raise BadRequest("a result of get_many or get_each has no ETag: read the key with get")
        context, if_none_match = context or if_match.context, not if_match.exists
        if_match = if_match.etag if if_match.exists else None
    headers = {} if context is None else {VCLOCK: str(context)}
    if if_match is not None:
        headers["if-match"] = _quote_etag(if_match)
    if if_none_match:
        headers["if-none-match"] = "*"
    return headers


def _quote_etag(etag: object) -> str:
    if not isinstance(etag, str) or (match := _ETAG.fullmatch(etag)) is None:
        raise BadRequest(f"not an ETag: {etag!r:.80}; copy the one that a read of the key gives")
    return etag if etag == "*" else f'"{match[1] or match[2]}"'
