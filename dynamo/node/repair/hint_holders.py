"""Asks holders for their hints, and decides when a read stops waiting for them.

A holder is awaited like a primary (`core/quorums/timing.py`, `core/quorums/grace.py`):

* Once it is a straggler, a read does without it.
* A read that could lose data first gives it the grace period.

Probes cannot reveal every straggler here. Hints travel over the holder's own connection, which may
be slow although the probes' connection is fast, and an isolated node has no witnesses. A holder is
therefore also a straggler while its deliveries are overdue. All reads share that verdict, so a
request does not wait for it again in each of its steps.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Set
from dataclasses import dataclass, field
from typing import Final

from dynamo.core.hints.waits import UnfinishedDeliveries, overdue_after_s
from dynamo.core.ids import NodeId
from dynamo.core.quorums.timing import TIMER_SLACK_S
from dynamo.errors import DynamoError
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.peers.request_watcher import Question
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.rpc.caller import OnReply
from dynamo.rpc.messages.hints import DeliverHints, HintsDelivered

_WITNESSES: Final = 2
"""This node alone does not show that the network is working."""


@dataclass(slots=True)
class HolderWait:
    """One wait for holders. Times are stopwatch readings.

    Attributes:
        awaited: the holders that have not replied.
        grace_ends_s: equal to `began_s` unless the read could lose data.
        served_from_s: for each holder, when a stalled local disk no longer hides its hints.
    """

    awaited: set[NodeId]
    began_s: float
    grace_ends_s: float
    served_from_s: dict[NodeId, float] = field(default_factory=dict)


class HintHolders:
    """The nodes from which this replica requests hints."""

    def __init__(self, ctx: NodeContext, send: Send, stragglers: StragglerDetector) -> None:
        self._ctx = ctx
        self._send = send
        self._stragglers = stragglers
        self._watcher = stragglers.watcher
        self._unfinished = defaultdict[NodeId, UnfinishedDeliveries](UnfinishedDeliveries)

    def request_delivery(
        self, holder: NodeId, keys: list[bytes], on_reply: OnReply[HintsDelivered]
    ) -> None:
        """Ask a holder to deliver its hints of these keys now."""
        unfinished = self._unfinished[holder]
        request = unfinished.record_request(keys, self._ctx.stopwatch_s())

        def record_reply(node: NodeId, reply: HintsDelivered | DynamoError) -> None:
            has_delivered = isinstance(reply, HintsDelivered) and bool(reply.delivered)
            unfinished.record_end(request, has_delivered=has_delivered)
            on_reply(node, reply)

        self._send(holder, DeliverHints(keys), self._ctx.config.replica_timeout_s, record_reply)

    def are_known_to_be_overdue(self, holders: Iterable[NodeId]) -> bool:
        """Whether earlier reads have given up on all of these holders, which are still overdue."""
        now_s = self._ctx.stopwatch_s()
        return all(
            self._unfinished[holder].was_overdue and now_s >= self._overdue_from_s(holder)
            for holder in holders
        )

    def is_worth_continuing(self, wait: HolderWait) -> bool:
        """Whether a read must keep waiting. This is a check for `request_watcher.py`."""
        is_in_grace = self._ctx.stopwatch_s() < wait.grace_ends_s - TIMER_SLACK_S
        late = self._find_stragglers(wait)
        me = self._ctx.me
        is_disk_stalled = (
            me in self._stragglers.find({me: wait.began_s}, 1, is_write=True).stragglers
        )
        if not is_in_grace:
            return not (is_disk_stalled or wait.awaited <= late)
        self._watcher.wake_at(wait.grace_ends_s)
        past_grace = {holder for holder in sorted(late) if self._stragglers.is_past_grace(holder)}
        awaited = wait.awaited - past_grace
        if is_disk_stalled:
            awaited -= self._find_served(wait)
        return bool(awaited)

    def _find_stragglers(self, wait: HolderWait) -> Set[NodeId]:
        asked_s = dict.fromkeys(wait.awaited, wait.began_s)
        stragglers = set(self._stragglers.find(asked_s, _WITNESSES).stragglers)
        for holder in sorted(wait.awaited):
            if self._watcher.ask(Question(self._is_overdue, holder)):
                stragglers.add(holder)
        return stragglers

    def _find_served(self, wait: HolderWait) -> Set[NodeId]:
        """The holders that have had time to send their hints, which a stalled disk cannot store.

        The replica serves such a write to readers once it has been waiting for the disk for
        `serve_uncommitted_after_s`. The same time again is allowed for its delivery.
        """
        now_s = self._ctx.stopwatch_s()
        served = set()
        for holder in sorted(wait.awaited):
            if holder not in wait.served_from_s:
                if self._stragglers.responsive_at_s(holder) < wait.began_s:
                    continue
                wait.served_from_s[holder] = now_s + 2 * self._stragglers.serve_uncommitted_after_s
            if now_s >= wait.served_from_s[holder] - TIMER_SLACK_S:
                served.add(holder)
            else:
                self._watcher.wake_at(wait.served_from_s[holder])
        return served

    def _is_overdue(self, _details: object, holder: NodeId) -> bool:
        overdue_from_s = self._overdue_from_s(holder)
        if self._ctx.stopwatch_s() < overdue_from_s:
            self._watcher.review_at(overdue_from_s + TIMER_SLACK_S)
            return False
        self._unfinished[holder].was_overdue = True
        return True

    def _overdue_from_s(self, holder: NodeId) -> float:
        if (oldest_s := self._unfinished[holder].oldest_s) is None:
            return math.inf
        stragglers = self._stragglers
        patience_s = overdue_after_s(stragglers.delay_s, stragglers.distance_s(holder))
        return max(oldest_s, stragglers.resumed_s) + patience_s
