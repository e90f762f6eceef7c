"""Notices when the delivery of hints to a target has stalled. This affects only reports.

The time is counted from the first attempt that no progress has followed. It keeps running through
brief outages, because a value that blocks a slow link also makes its target seem unreachable.
"""

from collections import defaultdict
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.core.reports.local_copies import StallCause
from dynamo.node.transfers.slow_links import SlowLinks

STALLED_AFTER_S: Final = 20.0
"""Twice the default time limit of a message, so that one lost message is not a stall."""

OUTAGE_S_MIN: Final = 30.0
"""A target that has been unreachable for this long gets a fresh start when it returns."""


@dataclass(slots=True)
class _Attempts:
    """The attempts since the latest delivery to one target."""

    began_s: float
    reachable_at_s: float
    cause: StallCause = StallCause.UNKNOWN


class HandoffProgress:
    """The progress of hinted handoff, by target."""

    def __init__(self, clock_s: Callable[[], float], slow_links: SlowLinks) -> None:
        self._clock_s = clock_s
        self._slow_links = slow_links
        self._attempts: dict[NodeId, _Attempts] = {}
        self._copies_began_s = defaultdict[NodeId, list[float]](list)

    def record_attempt(self, target: NodeId) -> None:
        """Note that hints are about to be sent."""
        now_s = self._clock_s()
        self._attempts.setdefault(target, _Attempts(now_s, now_s)).reachable_at_s = now_s

    def record_delivery(self, target: NodeId) -> None:
        """Note that a hint was delivered."""
        self._attempts.pop(target, None)

    def record_failure(self, target: NodeId, cause: StallCause) -> None:
        """Note why the latest attempt has failed."""
        attempts = self._attempts.get(target)
        if attempts is None:
            return
        # A rejection also makes later attempts time out, because others keep sending the value.
        if cause is not StallCause.NO_REPLY or attempts.cause is not StallCause.REJECTED:
            attempts.cause = cause

    @contextmanager
    def copying_collection(self, target: NodeId) -> Iterator[None]:
        """Note that the chunks of a large collection are being copied."""
        began_s = self._clock_s()
        self._copies_began_s[target].append(began_s)
        try:
            yield
        finally:
            self._copies_began_s[target].remove(began_s)

    def forget_outdated(
        self, targets: Container[NodeId], can_deliver: Callable[[NodeId], bool]
    ) -> None:
        """Keep only the attempts for `targets`, unless an outage has interrupted them."""
        now_s = self._clock_s()
        for target, attempts in list(self._attempts.items()):
            if can_deliver(target):
                attempts.reachable_at_s = now_s
            if target not in targets or now_s >= attempts.reachable_at_s + OUTAGE_S_MIN:
                del self._attempts[target]

    def stall(self, target: NodeId) -> tuple[float, StallCause] | None:
        """For how long delivery has made no progress, and why. None if it has not stalled."""
        attempts = self._attempts.get(target)
        if attempts is None or self._is_copy_advancing(target):
            return None
        since_s = attempts.began_s
        link = self._slow_links.link_to(target)
        # The pieces of a rejected hint arrive again and again, which is not progress.
        if link is not None and attempts.cause is not StallCause.REJECTED:
            since_s = max(since_s, link.piece_arrived_s)
        stalled_s = self._clock_s() - since_s
        return (stalled_s, attempts.cause) if stalled_s >= STALLED_AFTER_S else None

    def _is_copy_advancing(self, target: NodeId) -> bool:
        """A copy ends when a page fails, so one that outlasts a message's time limit advances."""
        now_s = self._clock_s()
        return now_s - min(self._copies_began_s[target], default=now_s) >= STALLED_AFTER_S / 2
