"""The patterns of KEYS and MATCH: `*`, `?`, `[a-z]`, `[^a]`; a backslash quotes.

The parts between the stars have fixed lengths. The first must begin the name and the last must end
it. Every other part takes its first match, since backtracking takes exponential time. That search
is linear for plain text; with `?` or `[`, it takes the name's length times the part's.
"""

import re
from collections.abc import Collection
from functools import cached_property
from itertools import takewhile
from typing import Final

from dynamo.core.support.work_units import WorkCounter
from dynamo.features.redis.rules.replies import unsupported_error

PATTERN_BYTES_MAX: Final = 1024

AT_ONCE_STEPS_MAX: Final = 2**19
"""The work limit for matching the names of one hash or set, which is done without a pause."""

_COMPARISONS_PER_STEP: Final = 128
_COMPILE_STEPS: Final = 32  # the `WorkCounter` cost of compiling one byte of a pattern

_TOKEN: Final = re.compile(rb"\[(\^?)((?:\\.|[^\]]-.|[^\]])*+)\]?|\\?(.)", re.DOTALL)
_IN_CLASS: Final = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)


class _Part:
    """A part of a pattern between two stars, or before the first or after the last."""

    def __init__(self, tokens: list[re.Match[bytes]]) -> None:
        self.length = len(tokens)
        plain = takewhile(lambda token: token[3] is not None and token[0] != b"?", tokens)
        self.prefix = b"".join(token[3] for token in plain)
        # The comparisons per byte of a name when searching for this part.
        self.comparisons = 1 if len(self.prefix) == self.length else self.length
        self._tokens = tokens

    @cached_property
    def regex(self) -> re.Pattern[bytes]:
        """The part as a regular expression, compiled when a name is first matched against it."""
        return re.compile(b"".join(map(_regex, self._tokens)), re.DOTALL)


class GlobPattern:
    """A glob pattern, which filters names and charges the matching to a `WorkCounter`."""

    def __init__(self, text: bytes, work_counter: WorkCounter) -> None:
        """Raises `Failure` if the text is too long. It is not parsed before it is needed."""
        if len(text) > PATTERN_BYTES_MAX:
            raise unsupported_error(f"pattern must be at most {PATTERN_BYTES_MAX} bytes long")
        self._text = text
        self._work_counter = work_counter

    @property
    def prefix(self) -> bytes:
        """The pattern's literal prefix, with which every matching name begins."""
        return self._parts[0].prefix

    def select(self, names: Collection[bytes]) -> list[bytes]:
        """The names that match.

        Raises:
            Failure: matching all the names would exceed the work limit.
        """
        steps = sum(map(self.match_cost_max, names))
        self._work_counter.steps += len(names)
        if steps > AT_ONCE_STEPS_MAX:
            raise unsupported_error(
                "pattern is too expensive to match against names of this length; use fewer *"
                " wildcards, and avoid ? or [ between two of them"
            )
        self._work_counter.steps += steps
        return list(filter(self._matches, names))

    def matches_key(self, name: bytes) -> bool:
        """Whether a key matches. Keys are short enough to need no work limit."""
        self._work_counter.steps += self.match_cost_max(name)
        return self._matches(name)

    @cached_property
    def _parts(self) -> list[_Part]:
        self._work_counter.steps += _COMPILE_STEPS * len(self._text)
        parts: list[list[re.Match[bytes]]] = [[]]
        for token in _TOKEN.finditer(self._text):
            if token[0] != b"*":
                parts[-1].append(token)
            elif parts[-1] or len(parts) == 1:  # consecutive stars count as one
                parts.append([])
        return list(map(_Part, parts))

    @cached_property
    def _length_min(self) -> int:
        return sum(part.length for part in self._parts)

    @cached_property
    def _comparisons(self) -> int:
        return max((part.comparisons for part in self._parts[1:-1]), default=0)

    def match_cost_max(self, name: bytes) -> int:
        """An upper bound on the `WorkCounter` cost of matching this name."""
        if len(name) < self._length_min:
            return 1
        comparisons = self._length_min + len(name) * self._comparisons
        return len(self._parts) + comparisons // _COMPARISONS_PER_STEP

    def _matches(self, name: bytes) -> bool:
        if len(name) < self._length_min:
            return False
        first, last = self._parts[0], self._parts[-1]
        if first is last:
            return first.regex.fullmatch(name) is not None
        start, end = first.length, len(name) - last.length
        if not (first.regex.match(name) and last.regex.match(name, end)):
            return False
        for part in self._parts[1:-1]:
            if (found := part.regex.search(name, start, end)) is None:
                return False
            start = found.end()
        return True


def _regex(token: re.Match[bytes]) -> bytes:
    if token[0] == b"?":
        return b"."
    if token[3] is not None:
        return re.escape(token[3])
    ranges = b""
    for found in _IN_CLASS.finditer(token[2]):
        ends = b"".join(found.groups(b""))
        ranges += b"\\x%02x-\\x%02x" % (min(ends), max(ends))
    if not ranges:
        return b"." if token[1] else b"(?!)"
    return b"[%b%b]" % (token[1], ranges)
