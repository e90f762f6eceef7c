"""Decides from probe timings whether a node is a *straggler*, which requests stop waiting for.

A timeout alone cannot distinguish one stalled node from a cluster that is busy everywhere, so the
evidence is relative. A *witness* against a node has answered a probe that was sent well after the
probe that the node has yet to answer. A request treats a node as a straggler once there are as many
witnesses as its quorum needs. If all nodes are equally slow, there are no witnesses.

`node/peers/prober.py` sends the probes. All times are in seconds on one clock.
"""

import math
from collections import deque
from collections.abc import Mapping, Set
from dataclasses import dataclass
from typing import Final, NamedTuple

from dynamo.core.ids import NodeId
from dynamo.core.quorums.timing import HEAD_START, TIMER_SLACK_S

WITNESS_ROUND_TRIPS: Final = 2
"""A node must also be overdue by this many of the witness's own recent round trips."""

USUAL_ROUND_TRIPS: Final = 1.5
"""A node's probe must also have been unanswered for this many of its own usual round trips."""

USUAL_WINDOW_S: Final = 300.0
"""A round trip becomes usual once there has been no shorter one for one or two of these periods."""

_ROUND_TRIPS_KEPT: Final = 3
_ROUND_TRIP_AGE_S_MAX: Final = 1.0


@dataclass(order=True, slots=True)
class Overdue:
    """A node's failure to answer a probe so far.

    Attributes:
        since_s: since when the node is known to have owed a reply.
        probed_s: when its oldest unanswered probe was sent.
        excused_s: no earlier time is held against it.
        failed_s: when its last probe failed, unless another one is in flight.
        is_confirmed: a request has found the node to be a straggler.
    """

    since_s: float
    probed_s: float
    excused_s: float
    failed_s: float = math.inf
    is_confirmed: bool = False

    def for_request(self, asked_s: float) -> "Overdue":
        """The same evidence, for a request that the node has not answered since `asked_s`."""
        since_s = min(self.since_s, max(asked_s, self.excused_s))
        return Overdue(since_s, self.probed_s, self.excused_s, is_confirmed=self.is_confirmed)

    def excuse_until(self, until_s: float) -> None:
        """Disregard the time before `until_s`, in which no reply could have been received."""
        self.since_s = max(self.since_s, until_s)
        self.probed_s = max(self.probed_s, until_s)
        self.excused_s = max(self.excused_s, until_s)

    def comparable_from_s(self, delay_s: float) -> float:
        """The earliest time at which a witness's probe can have been sent."""
        return max(self.since_s + delay_s, self.probed_s + HEAD_START * delay_s) - TIMER_SLACK_S


class UsualRoundTrip:
    """The shortest round trip to a peer in the last minutes, which recent faults cannot raise."""

    def __init__(self) -> None:
        self._previous_s = self._current_s = math.inf
        self._window_ends_s = -math.inf

    @property
    def seconds(self) -> float:
        """The round trip; 0 until one has been measured."""
        return 0.0 if self._current_s == math.inf else min(self._previous_s, self._current_s)

    def record(self, round_trip_s: float, now_s: float) -> None:
        """Add a measurement."""
        if now_s >= self._window_ends_s:
            self._previous_s = self._current_s
            self._current_s = math.inf
            self._window_ends_s = now_s + USUAL_WINDOW_S
        self._current_s = min(self._current_s, round_trip_s)


def span_enough_machines(
    witnesses: Set[NodeId], needed: int, machines: Mapping[NodeId, str]
) -> bool:
    """Whether the witnesses run on `needed` of the given nodes' machines, or on all but one.

    The processes of a machine that has lost its network still reach each other.
    """
    spanned = {machines.get(node, node) for node in witnesses}
    return len(spanned) >= min(needed, len(set(machines.values())) - 1)


class _Reply(NamedTuple):
    sent_s: float
    received_s: float


class ProbeLog:
    """The recent probes of one kind. Each node has at most one in flight.

    Attributes:
        overdue: the nodes that have not answered their last probe.
        sent_s: when each node was last probed.
    """

    def __init__(self) -> None:
        self.overdue: dict[NodeId, Overdue] = {}
        self.sent_s: dict[NodeId, float] = {}
        self._replies: dict[NodeId, deque[_Reply]] = {}

    def may_probe(self, node: NodeId, unless_after_s: float) -> bool:
        """Whether a node has no probe in flight, and was sent none after the given time."""
        is_in_flight = node in self.overdue and self.overdue[node].failed_s == math.inf
        return not is_in_flight and self.sent_s.get(node, -math.inf) <= unless_after_s

    def responsive_at_s(self, node: NodeId) -> float:
        """When the last probe that a node has answered was sent."""
        return self._replies[node][-1].sent_s if node in self._replies else -math.inf

    def record_probe(self, node: NodeId, now_s: float) -> Overdue:
        """Record that a probe was sent."""
        self.sent_s[node] = now_s
        overdue = self.overdue.setdefault(node, Overdue(now_s, now_s, self.responsive_at_s(node)))
        overdue.failed_s = math.inf
        return overdue

    def record_reply(self, node: NodeId, now_s: float) -> None:
        """Record a successful probe, which clears the node of all suspicion."""
        del self.overdue[node]
        if (replies := self._replies.get(node)) is None:
            replies = self._replies[node] = deque(maxlen=_ROUND_TRIPS_KEPT)
        while replies and replies[0].received_s < now_s - _ROUND_TRIP_AGE_S_MAX:
            replies.popleft()
        replies.append(_Reply(self.sent_s[node], now_s))

    def record_failure(self, node: NodeId, now_s: float) -> None:
        """Record a failed probe. The node remains overdue, and can be probed again."""
        self.overdue[node].failed_s = now_s
        self._replies.pop(node, None)

    def forget_failures(self, before_s: float) -> None:
        """Clear the nodes whose last probe failed so long ago that they may have recovered."""
        self.overdue = {
            node: overdue for node, overdue in self.overdue.items() if overdue.failed_s >= before_s
        }

    def witnesses_against(self, overdue: Overdue, now_s: float, delay_s: float) -> set[NodeId]:
        """The nodes whose recent replies show that `overdue` is not a cluster-wide delay.

        Against a confirmed straggler, older replies count too, until their nodes become overdue.
        Otherwise each step of a request could wait one more round trip for new witnesses.
        """
        from_s = overdue.comparable_from_s(delay_s)
        witnesses = set()
        for node, replies in self._replies.items():
            sent_s, received_s = replies[-1]
            is_recent = received_s > now_s - delay_s
            if overdue.is_confirmed and not is_recent:
                own = self.overdue.get(node)
                is_late = own is not None and own.probed_s <= now_s - delay_s
                is_recent = not is_late and received_s > now_s - _ROUND_TRIP_AGE_S_MAX
            if sent_s >= from_s and is_recent:
                round_trip_s = max(reply.received_s - reply.sent_s for reply in replies)
                if sent_s - overdue.since_s >= WITNESS_ROUND_TRIPS * round_trip_s:
                    witnesses.add(node)
        return witnesses
