"""Decides whether a value's bytes can be part of a JSON document, as its `json` field. Pure.

The bytes are checked and copied, but never decoded and encoded again, so numbers keep every digit.
One value must not make a whole document unreadable, so the check also excludes the valid JSON that
strict parsers reject: unpaired surrogates and very deep nesting (RFC 8259, sections 8.2 and 9).
"""

import re
from itertools import accumulate
from typing import Final

from msgspec import DecodeError, Raw
from msgspec.json import Decoder

JSON_TYPE: Final = "application/json"

DEPTH_MAX: Final = 500
"""The most levels of arrays and objects. Python's and Java's parsers stop at about 1000."""

_JSON_TYPES: Final = re.compile(
    r"[ \t]*(application/json|[^/;]+/[^/;]+\+json)[ \t]*(;|$)", re.IGNORECASE
)
_TOO_DEEP: Final = f"it is nested more than {DEPTH_MAX} levels deep"
_check_syntax: Final = Decoder(Raw).decode

_AS_BRACKETS: Final = bytes.maketrans(b"{}", b"[]")
_NOT_BRACKETS: Final = bytes(set(range(256)) - set(b"[]{}"))
_STRING: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"')
_DEPTH_CHANGES: Final = {ord("["): 1, ord("]"): -1}


def is_json_type(content_type: str) -> bool:
    """Whether a media type is `application/json` or ends in `+json`, with any parameters."""
    return content_type == JSON_TYPE or _JSON_TYPES.match(content_type) is not None


def embed_json(body: bytes) -> Raw:
    """The one JSON value in `body`, without the white space around it.

    Raises:
        ValueError: the bytes cannot be embedded, for the reason in the message.
    """
    try:
        if not body.isascii():
            body.decode()  # msgspec does not check the strings that it skips
        embedded = _check_syntax(body)
    except UnicodeDecodeError:
        raise ValueError("it is not valid UTF-8") from None
    except DecodeError:
        raise ValueError("it is malformed, or has half of a surrogate pair") from None
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    if len(body) > 2 * DEPTH_MAX and _is_too_deep(body):
        raise ValueError(_TOO_DEEP)
    return embedded


def _is_too_deep(text: bytes) -> bool:
    """Whether valid JSON has more than `DEPTH_MAX` levels.

    Removing the strings would double the cost of `embed_json`, so it only confirms a suspicion.
    Closing brackets in strings can therefore hide levels, up to the parser's own recursion limit.
    """
    if text.find(b"[", 1) < 0 and text.find(b"{", 1) < 0:
        return False
    return _has_too_many_open_brackets(text) and _has_too_many_open_brackets(_STRING.sub(b"", text))


def _has_too_many_open_brackets(text: bytes) -> bool:
    brackets = text.translate(_AS_BRACKETS, _NOT_BRACKETS)
    depth = 0
    for start in range(0, len(brackets), DEPTH_MAX):
        part = brackets[start : start + DEPTH_MAX]
        opened = part.count(b"[")
        if depth + opened > DEPTH_MAX:  # rare, so most brackets are only counted
            deepest = max(accumulate(map(_DEPTH_CHANGES.__getitem__, part), initial=depth))
            if deepest > DEPTH_MAX:
                return True
        depth += 2 * opened - len(part)
    return False
