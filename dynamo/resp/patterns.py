"""The patterns of KEYS and MATCH: `*`, `?`, `[a-z]`, `[^a]`; a backslash quotes. Pure."""

import re
from collections.abc import Callable
from typing import Final

from dynamo.resp.replies import Failure

PATTERN_BYTES_MAX: Final = 1024
"""A match takes up to the length of the name times that of the pattern."""

_TOKEN: Final = re.compile(rb"\[(\^?)((?:\\.|[^\]]-.|[^\]])*+)\]?|\\?(.)", re.DOTALL)
_IN_CLASS: Final = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)


def matcher(pattern: bytes) -> Callable[[bytes], object]:
    """A function that tells whether a name matches.

    Raises:
        Failure: the pattern is too long.
    """
    if len(pattern) > PATTERN_BYTES_MAX:
        raise Failure(f"ERR a pattern has at most {PATTERN_BYTES_MAX} bytes")
    parts = [b""]  # between the stars
    for token in _TOKEN.finditer(pattern):
        if token[0] == b"*":
            parts.append(b"")
        elif token[0] == b"?":
            parts[-1] += b"."
        elif token[3] is None:
            parts[-1] += _class(token[2], is_negated=bool(token[1]))
        else:
            parts[-1] += re.escape(token[3])
    # A part between two stars takes its first place for good. Trying others takes exponential time.
    middle = b"".join(b"(?>.*?%b)" % part for part in parts[1:-1])
    end = b".*" + parts[-1] if len(parts) > 1 else b""
    return re.compile(parts[0] + middle + end, re.DOTALL).fullmatch


def _class(inside: bytes, *, is_negated: bool) -> bytes:
    ranges = b""
    for found in _IN_CLASS.finditer(inside):
        ends = b"".join(found.groups(b""))
        ranges += b"\\x%02x-\\x%02x" % (min(ends), max(ends))
    if not ranges:
        return b"." if is_negated else b"(?!)"
    return b"[%b%b]" % (b"^" if is_negated else b"", ranges)
