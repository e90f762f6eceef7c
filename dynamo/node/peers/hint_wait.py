"""The interface through which reads wait for hints. `repair/awaited_hints.py` implements it."""

from collections.abc import Callable, Mapping, Sequence, Set
from typing import Any, Protocol

from dynamo.core.ids import NodeId
from dynamo.node.part import Handler, IncomingCall
from dynamo.rpc.messages.base import Request

KeysByHolder = Mapping[NodeId, list[bytes]]

OnWaitEnded = Callable[[Set[bytes]], None]
"""Receives the keys whose hints may still be missing."""


class HintWait(Protocol):
    """Defers reads until other nodes have delivered the hints of their keys."""

    @property
    def by_holder(self) -> Mapping[NodeId, object]:
        """Empty while no read has to wait."""

    def find_holders(self, keys: Sequence[bytes]) -> KeysByHolder:
        """The holders that a read of these keys should wait for, each with its keys."""

    def wait(
        self, holders: KeysByHolder, limit_s: float, grace_s: float, on_ended: OnWaitEnded
    ) -> bool:
        """Ask for the hints, and call back within `limit_s`. Stragglers are given `grace_s`.

        Returns False, and does not call back, if too many reads are waiting.
        """

    def delay_read(self, request: Request[Any], incoming: IncomingCall, handle: Handler) -> bool:
        """Whether a request is a read that must wait for hints. If so, `handle` is called later."""
