"""The interface through which a read becomes linearizable (`linearizable_reads.py`)."""

import enum
from typing import Protocol, TypeAlias, TypeVar

from dynamo.core.cluster.preference_list import PreferenceList
from dynamo.core.versioning.siblings import Siblings

_Request_contra = TypeVar("_Request_contra", contravariant=True)
_Read_contra = TypeVar("_Read_contra", contravariant=True)

Promise: TypeAlias = tuple[bytes, int]
"""A Paxos term, and the time in microseconds up to which plain SETs are refused."""


class Finality(enum.Enum):
    """Whether a state that a majority holds is certain to keep its place in the key's order."""

    FINAL = enum.auto()
    NEEDS_ALL_PRIMARIES = enum.auto()
    NEEDS_COORDINATOR = enum.auto()


class Linearizer(Protocol[_Request_contra, _Read_contra]):
    """Decides whether a quorum read may return its state, and replaces the read if it may not."""

    @property
    def patience_s(self) -> float:
        """How long after its start a read may still wait for primaries beyond its quorum."""

    def own_promise(self, key: bytes, /) -> Promise:
        """What this node has promised for an encoded key."""

    def is_outranked(self, state: Siblings, promised: Promise, /) -> bool:
        """Whether a write that has missed `state` could replace it, given these promises."""

    def finality_of(
        self, state: Siblings, preference: PreferenceList, holders: int, promised: Promise | None, /
    ) -> Finality:
        """Judge a state that `holders` primaries, at least a majority, have reported.

        `promised` is their highest term and floor, as of their replies or later. It is None if one
        of them has not reported its promises.
        """

    async def is_final(self, request: _Request_contra, read: _Read_contra, /) -> bool:
        """Whether the state that a read has found in a task may be returned."""

    async def read_in_order(self, request: _Request_contra, /) -> None:
        """Read through the key's coordinator into `query_results`, or raise a `DynamoError`."""
