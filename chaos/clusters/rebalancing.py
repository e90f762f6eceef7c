"""Compares the placements before and after a membership change. No IO."""

from collections.abc import Sequence
from itertools import zip_longest
from typing import Self

from msgspec import Struct

Primaries = Sequence[Sequence[str]]
"""The primaries of each ring partition."""


class ReplicaMove(Struct, frozen=True):
    """`target` became a primary of a partition, in place of `source` (None for a new replica)."""

    partition: int
    source: str | None
    target: str


class Rebalancing(Struct, frozen=True):
    """The replicas that a membership change moved, and a sentence that gives their share."""

    moves: Sequence[ReplicaMove]
    summary: str

    @classmethod
    def between(cls, before: Primaries, after: Primaries) -> Self:
        """Find the moves. Keys are hashed, so each partition has about the same amount of data."""
        moves = [
            ReplicaMove(partition, source, target)
            for partition, (old, new) in enumerate(zip(before, after, strict=True))
            for source, target in zip_longest(
                sorted(set(old) - set(new)), sorted(set(new) - set(old))
            )
            if target
        ]
        total = sum(map(len, after))
        share = f"about {len(moves) / total:.0%} of the data"
        return cls(moves, f"Rebalancing moved {len(moves)} of {total} replicas, {share}.")
