"""Merges two states of one hint, within the per-key limits."""

from typing import NamedTuple

from dynamo.core.encoding.codec import (
    clock_of,
    decode_siblings,
    encode_siblings,
    has_one_sibling,
    supersedes,
)
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import MERGE_REMEDY, TooManySiblings


class HintLimits(NamedTuple):
    """The limits on a hint into which several writes are merged.

    Attributes:
        siblings_max: the most siblings.
        siblings_bytes_max: the most bytes of all values together, if the hint has several.
    """

    siblings_max: int
    siblings_bytes_max: int

    def join_states(self, held: bytes, incoming: bytes) -> bytes | None:
        """Merge two encoded states; None if `incoming` adds nothing to `held`.

        Raises:
            TooManySiblings: the hint would grow past a limit.
        """
        if has_one_sibling(incoming) and supersedes(incoming, held):  # the usual overwrite
            return incoming
        if clock_of(held) == clock_of(incoming):
            return None
        ours = decode_siblings(held)
        theirs = decode_siblings(incoming)
        if theirs.merge(ours) is theirs:
            self._check(ours, theirs)
            return incoming
        merged = ours.merge(theirs)
        if merged is ours:
            return None
        self._check(ours, merged)
        return encode_siblings(merged)

    def _check(self, held: Siblings, merged: Siblings) -> None:
        """Reject a merge that exceeds a limit, unless the hint was already as large."""
        siblings = len(merged)
        if siblings < 2:
            return
        if siblings > max(self.siblings_max, len(held)):
            raise TooManySiblings(
                f"too many siblings: the hint would have {siblings}, the limit is"
                f" {self.siblings_max}; {MERGE_REMEDY}"
            )
        size_bytes = _bytes_of(merged)
        if size_bytes > max(self.siblings_bytes_max, _bytes_of(held)):
            raise TooManySiblings(
                f"the hint's siblings would total {size_bytes} bytes, the limit is"
                f" {self.siblings_bytes_max}; {MERGE_REMEDY}"
            )


def _bytes_of(state: Siblings) -> int:
    return sum([len(value) for _, values in state.entries.values() for value in values])
