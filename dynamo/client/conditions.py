"""The conditions of a write, as HTTP headers. Pure."""

import re
from typing import Any

from dynamo.client.headers import VCLOCK
from dynamo.client.values import Context, Found, UnknownETag
from dynamo.errors import BadRequest

Expected = Found[Any] | str
"""A condition for `if_match`: the result of a read, an ETag, or `"*"` for any existing value."""

_ETAG = re.compile(r'"([!#-~]+)"|([!#-~]+)')


def condition_headers(
    context: Context | None, if_match: Expected | None = None, *, if_none_match: bool = False
) -> dict[str, str]:
    """The headers for a write's causal context and its conditions (If-Match, If-None-Match).

    If `if_match` is a read's result, that read's context is the default for `context`. If the read
    found no value, the condition is that the key still has none. An empty ETag means the same.

    Raises:
        BadRequest: `if_match` has no valid ETag, or is combined with `if_none_match`.
    """
    if isinstance(if_match, Found):
        context = context or if_match.context
        if_match = (if_match.etag or UnknownETag()) if if_match.exists else ""
    if isinstance(if_match, UnknownETag):
        raise BadRequest(
            "if_match comes from a read that returned a value without an ETag; check that no proxy"
            " removes the ETag header, and read the key again with get"
        )
    if if_match == "":
        if_match = None
        if_none_match = True
    if if_match is not None and if_none_match:
        raise BadRequest("if_match and if_none_match are mutually exclusive; pass only one of them")
    headers = {} if context is None else {VCLOCK: str(context)}
    if if_match is not None:
        headers["if-match"] = _quote_etag(if_match)
    if if_none_match:
        headers["if-none-match"] = "*"
    return headers


def unchanged_since(found: Found[Any]) -> dict[str, str]:
    """The headers of a write that requires the version of `found`, even if it has no ETag."""
    if can_be_condition(found):
        return condition_headers(None, found)
    return {VCLOCK: str(found.context), "x-riak-if-not-modified": str(found.context)}


def can_be_condition(found: Found[Any]) -> bool:
    """Whether `if_match` accepts a read's result. A proxy may have removed or weakened its ETag."""
    return not found.exists or _ETAG.fullmatch(found.etag or "") is not None


def _quote_etag(etag: object) -> str:
    if not isinstance(etag, str) or (match := _ETAG.fullmatch(etag)) is None:
        raise BadRequest(f"invalid ETag: {etag!r:.80}; use the ETag returned by a read of the key")
    return etag if etag == "*" else f'"{match[1] or match[2]}"'
