"""Compares this node's wall clock with its peers', to determine the time used for expiry.

`core/cluster/cluster_time.py` computes this *cluster time*, with each machine's clock as one vote.
The time is *unsynchronised*, and keys with a TTL are rejected, in three cases: while the votes are
tied, while reachable nodes that have not replied could still outvote this node, and after this
node's wall clock has jumped. A jump means either that the clock is wrong, or that the machine was
suspended with its monotonic clock stopped, which invalidates all offsets. A single reply from a
peer distinguishes the two.
"""

import asyncio
import math
from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import replace
from typing import Final, NamedTuple

from dynamo.core.cluster.cluster_time import ClockAgreement, ClockOffset, compute_clock_agreement
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import majority
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.core.values import Value
from dynamo.errors import DynamoError, NotReady
from dynamo.node.calls import Send, call
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Job, Part, immediate_handler
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.messages.membership import AskTime, WallClock

CHECK_S: Final = 1.0
"""The pause between clock comparisons, and the timeout for a peer's reply."""

INTERVAL_S: Final = 5.0
PEERS_AT_ONCE: Final = 8
"""The maximum number of peers asked for their time per check.

In a cluster of more than 40 nodes, each peer is therefore asked less than once per `INTERVAL_S`.
"""

KEPT_S: Final = 3600.0
"""How long the last clock offset of a silent peer is used.

Clocks drift by about 0.2 s meanwhile.
"""

REPAIR_S: Final = 60.0
"""How long after a node's return hints and repairs are assumed to be still in flight."""

JUMP_MS: Final = 1000
TIE_MS_MAX: Final = 2000

_DRIFT_MS_PER_S: Final = 1.0  # NTP slews a clock by at most 0.5 ms per second
_VOTES_ENOUGH: Final = 3  # the clocks of three machines are enough to outvote a wrong one


class _OffsetSample(NamedTuple):
    offset: ClockOffset
    at_s: float


class ClusterTime(Part):
    """The cluster time as this node knows it. Instants are in milliseconds since 1970."""

    def __init__(
        self,
        view: ClusterView,
        send: Send,
        stopwatch_s: Callable[[], float],
        wall_ms: Callable[[], int],
    ) -> None:
        self._view = view
        self._send = send
        self._stopwatch_s = stopwatch_s
        self._wall_ms = wall_ms
        self._peer_offsets: dict[NodeId, _OffsetSample] = {}
        self._ask_again: set[NodeId] = set()
        self._own_ms = self._own_offset_ms()  # this node's offset when `_peer_offsets` was measured
        self._agreement = ClockAgreement()
        self._is_alone = True
        self._why_unsynchronised = ""
        self._wake = asyncio.Event()
        self._returned_s = -math.inf
        # Registered first, so that later listeners see the cluster time after it is recomputed.
        view.on_return.insert(0, self._on_return)
        view.on_placement.insert(0, self._recount_and_wake)

    def handlers(self) -> Handlers:
        return {AskTime: immediate_handler(lambda _: WallClock(self._wall_ms()))}

    def jobs(self) -> Mapping[str, Job]:
        return {"cluster time": self.compare_clocks_and_sleep}

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "clock_offset_seconds",
                "how far this node's wall clock is ahead of the cluster time",
                lambda: round((self._wall_ms() - self.now_ms()) / 1000, 2),
            ),
            Gauge(
                "clock_in_doubt",
                "1 while clocks are not synchronised and this node rejects keys with a TTL",
                lambda: int(bool(self.why_unsynchronised)),
            ),
        ]

    def now_ms(self) -> int:
        """The best estimate of the cluster time, for reports and background work. Never raises."""
        low_ms, high_ms = self._agreement.offset
        clock_ms = 1000 * self._stopwatch_s()
        return int(min(max(self._wall_ms(), clock_ms + low_ms), clock_ms + high_ms))

    def with_corrected_time(self, value: Value) -> Value:
        """A value that has this node's wall clock time, with the cluster time instead."""
        low_ms, high_ms = self._agreement.offset
        own_ms = self._wall_ms() - 1000 * self._stopwatch_s()
        if low_ms <= own_ms <= high_ms:
            return value
        correction_ms = int(min(max(own_ms, low_ms), high_ms) - own_ms)
        return replace(value, modified_at_ms=max(value.modified_at_ms + correction_ms, 0))

    def majority_lower_bound_ms(self) -> int:
        """A time that a majority of the machines' clocks have passed; 0 if too few reply."""
        if self._is_alone:
            return self._wall_ms()
        return int(max(1000 * self._stopwatch_s() + self._agreement.passed_ms, 0))

    def lower_bound_if_all_up_ms(self) -> int:
        """An instant that most machines' clocks have passed, or 0 while repairs may be pending.

        Repairs may be pending while a member is down, and for `REPAIR_S` after one returns.
        """
        view = self._view
        is_calm = self._stopwatch_s() >= self._returned_s + REPAIR_S
        return (
            self.majority_lower_bound_ms()
            if is_calm and view.reachable.issuperset(view.peers())
            else 0
        )

    @property
    def why_unsynchronised(self) -> str:
        """Why the cluster time cannot be trusted for expiry now; "" if it can."""
        if self._peer_offsets and self._has_jumped(self._own_ms):
            self._wake.set()
            return "its clock jumped, and no other node has confirmed the time yet"
        return self._why_unsynchronised

    def clocks_ahead_s(self) -> dict[NodeId, float]:
        """While the votes are tied, the peers that are ahead of this node, and by how much."""
        if self._agreement.tie_ms <= TIE_MS_MAX:
            return {}
        leads_s = {}
        for node, sample in self._peer_offsets.items():
            low_ms, _ = sample.offset
            if low_ms - self._own_ms > JUMP_MS:
                leads_s[node] = round((low_ms - self._own_ms) / 1000, 1)
        return leads_s

    def synchronised_now_ms(self) -> int:
        """The time for setting a client's expiry, or for checking whether a value has expired.

        Raises:
            NotReady: the time is not synchronised.
        """
        if why_unsynchronised := self.why_unsynchronised:
            raise NotReady(
                f"keys with a TTL require a synchronised clock, which {self._view.me} does not"
                f" have: {why_unsynchronised}"
            )
        return self.now_ms()

    async def compare_clocks_and_sleep(self) -> None:
        """Compare clocks, then sleep for `CHECK_S`.

        A returning node, a new placement or a jump of the wall clock ends the sleep early.
        """
        await self.compare_clocks()
        self._wake.clear()
        await wait_for_event(self._wake, CHECK_S)

    async def compare_clocks(self) -> None:
        """Ask the peers that are due for their time, stalest first, and update the cluster time."""
        asked: set[NodeId] = set()
        while len(asked) < PEERS_AT_ONCE and (due := self._due(asked)):
            asked.update(due)
            self._ask_again.difference_update(due)
            await asyncio.gather(*map(self._ask, due))
        self._count_votes()

    def _on_return(self) -> None:
        self._returned_s = self._stopwatch_s()
        self._recount_and_wake()

    def _recount_and_wake(self) -> None:
        self._count_votes()
        self._wake.set()

    def _due(self, asked: set[NodeId]) -> list[NodeId]:
        view = self._view
        now_s = self._stopwatch_s()
        has_jumped = self._has_jumped(self._own_ms)
        voters: Set[NodeId] = self._voters().keys()
        if view.me in voters:
            # A node on this machine shares its clock, so it would confirm any jump.
            voters = view.ring.units.outside_unit_of(view.me, voters)
        heard_s = {
            node: self._peer_offsets[node].at_s if node in self._peer_offsets else -math.inf
            for node in sorted(voters & view.reachable - asked)
        }
        due = [
            node
            for node, at_s in heard_s.items()
            if has_jumped or node in self._ask_again or now_s - at_s >= INTERVAL_S
        ]
        return sorted(due, key=heard_s.__getitem__)[:PEERS_AT_ONCE]

    async def _ask(self, node: NodeId) -> None:
        own_ms = self._own_offset_ms()
        sent_s = self._stopwatch_s()
        try:
            clock = await call(self._send, node, AskTime(), CHECK_S)
        except DynamoError:
            return
        came_s = self._stopwatch_s()
        if self._has_jumped(own_ms):  # the reply may predate a suspend
            return
        # Widen the range by a millisecond on each side, since clocks count whole milliseconds.
        offset = ClockOffset(clock.wall_ms - 1000 * came_s - 1, clock.wall_ms - 1000 * sent_s + 1)
        before = self._peer_offsets.get(node)
        has_moved = before is not None and offset.gap_ms(before.offset) > JUMP_MS
        has_jumped = self._has_jumped(self._own_ms)
        if has_jumped and (has_moved or before is None):
            self._peer_offsets.clear()
        # The peer's offset has changed: this machine may have been paused, with both its wall and
        # its monotonic clock stopped. Then all offsets are wrong, so ask the other peers again.
        elif has_moved:
            self._ask_again = self._peer_offsets.keys() - {node}
        elif before is not None:
            offset = offset.intersect_with(before.offset, _DRIFT_MS_PER_S * (came_s - before.at_s))
        self._own_ms = own_ms
        self._peer_offsets[node] = _OffsetSample(offset, came_s)
        # Recompute the cluster time immediately if this reply may change it. Otherwise
        # `compare_clocks` does so after all replies.
        if before is None or has_moved or has_jumped or self._why_unsynchronised:
            self._count_votes()

    def _count_votes(self) -> None:
        view = self._view
        voters = self._voters()
        now_s = self._stopwatch_s()
        self._peer_offsets = {
            node: heard
            for node, heard in sorted(
                self._peer_offsets.items(), key=lambda peer_offset: peer_offset[1].at_s
            )
            if node in voters and now_s - heard.at_s < KEPT_S
        }
        if not (self._peer_offsets and self._has_jumped(self._own_ms)):
            self._own_ms = self._own_offset_ms()
        votes = {voters[node]: heard.offset for node, heard in self._peer_offsets.items()}
        if view.me in voters:
            votes[voters[view.me]] = ClockOffset(self._own_ms - 1, self._own_ms + 1)
        machines = len(set(voters.values()))
        self._is_alone = machines == 1 and view.me in voters
        is_compared = bool(self._peer_offsets) and not self._is_alone
        self._agreement = (
            compute_clock_agreement(votes.values(), machines) if is_compared else ClockAgreement()
        )
        self._why_unsynchronised = ""
        if self._agreement.tie_ms > TIE_MS_MAX:
            self._why_unsynchronised = (
                f"half of the known clocks are {self._agreement.tie_ms / 1000:.0f} s ahead of the"
                " others; synchronise the machines' clocks with NTP"
            )
        elif len(votes) < min(majority(machines), _VOTES_ENOUGH) and any(
            machine not in votes for node, machine in voters.items() if node in view.reachable
        ):
            self._why_unsynchronised = "it has not yet compared its clock with the other nodes"

    def _voters(self) -> dict[NodeId, str]:
        """The machine of each member that holds data."""
        view = self._view
        placement = self._view.ring.placement
        members = {view.me, *view.peers()}
        if placement is None:
            return {node: node for node in members}
        return {
            node: member.machine or node
            for node, member in placement.members.items()
            if member.weight and node in members
        }

    def _own_offset_ms(self) -> float:
        return self._wall_ms() - 1000 * self._stopwatch_s()

    def _has_jumped(self, own_ms: float) -> bool:
        return abs(self._own_offset_ms() - own_ms) > JUMP_MS
