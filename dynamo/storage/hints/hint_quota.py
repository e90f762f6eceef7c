"""Decides whether there is space for another hint.

A hint that is on its way to the disk has its part of the space reserved. So a refusal comes before
anything is stored anywhere, and a hint that was accepted is never refused for want of space later.
"""

import logging
from collections.abc import Callable
from typing import Final

from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.ids import NodeId
from dynamo.errors import HintsFull
from dynamo.storage.hints.hint_totals import HintTotals

log = logging.getLogger(__name__)

COMPLAINT_EVERY: Final = 1000
"""Only one in this many refusals is logged, because a full quota may refuse every write."""

TARGETS_MAX: Final = 1024
"""The most nodes for which hints are kept, so that a peer's made-up names cannot fill memory."""


class HintQuota:
    """The space for the hints of one node.

    Attributes:
        bytes_max: the most bytes of keys and states.
        refused: how many hints were refused.
    """

    def __init__(self, totals: HintTotals, bytes_max: int) -> None:
        """Start with no space reserved.

        Args:
            totals: the counts and sizes of the durable hints.
            bytes_max: the most bytes of keys and states.
        """
        self.bytes_max = bytes_max
        self.refused = 0
        self._totals = totals
        self._reserved_bytes = 0
        self._pending_keys: dict[NodeId, dict[bytes, int]] = {}

    @property
    def fullness(self) -> float:
        """The fraction of the quota that durable hints use."""
        return self._totals.size_bytes / self.bytes_max

    def has_reservation(self, key: bytes) -> bool:
        """Whether a hint of an encoded key is on its way to the disk."""
        return any(key in keys for keys in self._pending_keys.values())

    def require_room_for_merge(
        self, target: NodeId, key: bytes, state: bytes, held: Callable[[], bytes | None]
    ) -> int:
        """How many bytes to reserve for a state that is joined to its hint.

        Args:
            target: the node that the hint is for.
            key: the encoded key.
            state: the incoming state, encoded.
            held: returns the hint's stored state, or None if there is no hint.

        Raises:
            HintsFull: there is no free space for that.
            StorageError: the disk cannot be read.
        """
        if target not in self._pending_keys and not self._has_space_for(target):
            raise self._refusal(f"hints are already stored for the maximum of {TARGETS_MAX} nodes")
        needed_bytes = len(key) + len(state)
        free_bytes = max(self.bytes_max - self._totals.size_bytes - self._reserved_bytes, 0)
        # The hint grows by less if the new state replaces a part of it. Finding that out takes a
        # disk read, so it is done only if space is short and no change of the hint is pending.
        if needed_bytes > free_bytes and key not in self._pending_keys.get(target, ()):
            before = held()
            needed_bytes = needed_bytes if before is None else _growth_bytes(before, state)
        if needed_bytes > free_bytes:
            raise self._refusal(
                f"hint storage is full: {needed_bytes} more bytes are needed, but only"
                f" {free_bytes} of {self.bytes_max} are free"
            )
        return needed_bytes

    def _has_space_for(self, target: NodeId) -> bool:
        if self._totals.totals_for(target).hints:
            return True
        return len(self._totals.counts_by_target().keys() | self._pending_keys.keys()) < TARGETS_MAX

    def _refusal(self, reason: str) -> HintsFull:
        if self.refused % COMPLAINT_EVERY == 0:
            log.warning("hint rejected", extra={"reason": reason, "before": self.refused})
        self.refused += 1
        return HintsFull(reason)

    def reserve(self, target: NodeId, key: bytes, size_bytes: int) -> None:
        """Reserve space for a state that is queued for merging into its hint."""
        self._reserved_bytes += size_bytes
        keys = self._pending_keys.setdefault(target, {})
        keys[key] = keys.get(key, 0) + 1

    def release(self, target: NodeId, key: bytes, size_bytes: int) -> None:
        """Release a reservation, once the state is durable or its commit has failed."""
        self._reserved_bytes -= size_bytes
        keys = self._pending_keys[target]
        keys[key] -= 1
        if not keys[key]:
            del keys[key]
        if not keys:
            del self._pending_keys[target]


def _growth_bytes(held: bytes, incoming: bytes) -> int:
    joined = encode_siblings(decode_siblings(held).merge(decode_siblings(incoming)))
    # If the hint is delivered before this merge, `incoming` becomes a new hint by itself.
    return max(len(joined), len(incoming), len(held)) - len(held)
