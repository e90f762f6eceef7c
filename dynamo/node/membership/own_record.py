"""Publishes a node's own member record, and detects other processes with the same node id.

If the cluster has a different record under this node's name, the node publishes its own again with
a higher incarnation. This is how the cluster accepts a node whose disk was lost or replaced. A
second process with the same node_id would do the same, so the pauses between corrections grow.

Other nodes reject a second process while they are in contact with the first (`rpc/instances.py`). A
new process stops if it is rejected for longer than a restart takes. If two processes have both
joined, on different sides of a network partition, they log an error and continue, because only an
operator knows which is the right one. The same applies to two nodes that each report the other's
disk as rolled back, except that a node that has not joined yet stops immediately.
"""

import asyncio
import logging
import math
from collections.abc import Mapping
from dataclasses import replace

from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.cluster.membership import MemberRecord, MemberState, member_gossip_record_name
from dynamo.core.cluster.placement import PlacementMember, PlacementRole
from dynamo.core.ids import NodeId
from dynamo.core.support.backoff import next_backoff_s
from dynamo.errors import HandshakeRefused, StartupError
from dynamo.node.context import NodeContext
from dynamo.node.membership.clone_check import explain_clone_refusal
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gate import MembershipGate
from dynamo.node.membership.rebuild import RebuildTracker
from dynamo.node.part import Job, Part
from dynamo.process.ticks import time_to_next_tick_s
from dynamo.rpc.peers import Peers

log = logging.getLogger(__name__)

CORRECTION_PAUSE_S_MIN = 0.1
CORRECTION_PAUSE_S_MAX = 60.0
"""The pause before this node again overrides a member record that claims its node id.

It doubles each time, since a second process with the same id would override the record in turn.
"""

LOG_PAUSE_S = 60.0

CHECK_S = 0.25
"""How often this node checks that gossip has its own member record, and no peer rejects it."""

_STATES = {
    PlacementRole.STAYS: MemberState.MEMBER,
    PlacementRole.WAITS: MemberState.JOINING,
    PlacementRole.LEAVES: MemberState.LEAVING,
}


class OwnMemberRecord(Part):
    """The member record of this node.

    Attributes:
        gate: holds the reason why this process must stop, if there is one.
        has_joined: this node has finished joining its cluster.
        removed: an operator removed this node from the cluster; it must not serve.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        rebuild: RebuildTracker,
        peers: Peers,
        gate: MembershipGate,
        *,
        start: bytes,
        refused_s_max: float,
    ) -> None:
        """Prepare the record; `announce` publishes it.

        Args:
            ctx: the node.
            view: the cluster.
            rebuild: is notified if this node's disk was lost, so that its data is copied back.
            peers: the connections to other nodes.
            gate: reports whether the cluster rejects this node.
            start: random bytes that identify this run of the process.
            refused_s_max: how long the previous process may still occupy this node's name.
        """
        self.has_joined = False
        self.removed = False
        self.gate = gate
        self._view = view
        self._peers = peers
        self._rebuild = rebuild
        self._clock_s = ctx.clock_s
        self._rpc = ctx.config.advertised_rpc
        self._http = ctx.config.advertised_http
        self._weight = ctx.config.weight
        self._zone = ctx.config.zone
        self._start = start
        self._data_dir = ctx.config.data_dir
        self._refused_s_max = refused_s_max
        self._refused_since_s = math.inf
        self._logged_s = -math.inf
        self._published_record: MemberRecord | None = None
        self._corrected_s = -math.inf
        self._correction_pause_s = CORRECTION_PAUSE_S_MIN
        view.on_change.append(self._on_change)
        view.on_placement.append(self._follow_placement)

    def jobs(self) -> Mapping[str, Job]:
        return {"own record": self._check_again}

    async def _check_again(self) -> None:
        await asyncio.sleep(time_to_next_tick_s(CHECK_S))
        self.check_record_and_refusals()

    @property
    def current_record(self) -> MemberRecord:
        """This node's member record as gossip has it, which another process may have published."""
        mine = self._view.my_record
        assert mine is not None, "announce comes first"
        return mine

    def announce(self) -> None:
        """Publish this node's stored member record again, or a new one in the state `JOINING`.

        Raises:
            StartupError: an operator removed this node.
        """
        known = self._view.my_record
        if known is not None and known.state is MemberState.REMOVED:
            raise StartupError(
                f"{self._view.me} was removed from the cluster, according to its data directory;"
                " to rejoin, set a new node_id and use an empty directory"
            )
        self._publish(known or self._new_record())
        # Do not warn about a weight or zone at its default value: it was probably never set.
        member = self._member()
        if self._weight not in (1, member.weight) or self._zone not in ("", member.zone):
            log.warning(
                "weight and zone settings apply only when a node joins; use `dynamo cluster"
                " change` to change them",
                extra={"weight": member.weight, "zone": member.zone},
            )

    def check_record_and_refusals(self) -> None:
        """Correct this node's gossiped member record, and decide if it must stop after rejections.

        Call this frequently.
        """
        self._correct()
        now_s = self._clock_s()
        placement = self._view.ring.placement
        if placement and not placement.has_grown and (others := self.gate.nodes_of_other_clusters):
            self.gate.stop_process(
                f"{self._view.me} has created its own cluster, and {others[0]} belongs to a"
                " different one; to join that cluster, start this node with an empty data"
                " directory; to keep the clusters separate, change [node] seeds"
            )
        if outdated := self._peers.outdated_disk_refusals():
            if self.has_joined and self._peers.connected_peers:
                self._log_refusals("peers have seen this node with different data", outdated, now_s)
            else:
                self.gate.stop_process(explain_clone_refusal(_joined(outdated), self._data_dir))
            return
        refusals = self._peers.name_taken_refusals()
        if not refusals:
            self._refused_since_s = math.inf
            return
        self._refused_since_s = min(self._refused_since_s, now_s)
        if now_s - self._refused_since_s < self._refused_s_max:
            return
        if self.has_joined and self._peers.connected_peers:
            message = "another process is running with this node_id; stop one of them"
            self._log_refusals(message, refusals, now_s)
            return
        self.gate.stop_process(f"{_joined(refusals)}; assign this node a unique node_id")

    def _follow_placement(self) -> None:
        """Republish the member record if the placement has changed its state, weight or zone."""
        if (
            self._published_record is not None
            and self.current_record == self._published_record
            and self._with_placement_fields(self.current_record) != self.current_record
        ):
            self._publish(self.current_record)

    def _member(self) -> PlacementMember:
        """This node's entry in the placement.

        If it has none, an entry with the weight and zone of its settings, and the state `GONE`.
        """
        placement = self._view.ring.placement
        of_settings = PlacementMember(self._weight, self._zone, state=PlacementRole.GONE)
        return placement.members.get(self._view.me, of_settings) if placement else of_settings

    def _with_placement_fields(self, record: MemberRecord) -> MemberRecord:
        """`record` with the state, weight and zone that the placement gives this node."""
        member = self._member()
        state = _STATES.get(member.state, record.state)
        return replace(record, state=state, weight=max(member.weight, 1), zone=member.zone)

    def _log_refusals(
        self, message: str, refused_by: dict[NodeId, HandshakeRefused], now_s: float
    ) -> None:
        if now_s - self._logged_s < LOG_PAUSE_S:
            return
        self._logged_s = now_s
        log.error(
            message,
            extra={
                "address": " ".join(sorted({r.name_taken_at for r in refused_by.values()})),
                "refused_by": " ".join(refused_by),
            },
        )

    def _new_record(self) -> MemberRecord:
        return MemberRecord(
            node_id=self._view.me,
            incarnation=0,
            state=MemberState.JOINING,
            rpc=self._rpc,
            http=self._http,
            weight=self._weight,
            zone=self._zone,
            tokens=(),
        )

    def _publish(self, record: MemberRecord) -> None:
        """Publish `record` with the next incarnation and the current settings."""
        self._published_record = replace(
            self._with_placement_fields(record),
            incarnation=record.incarnation + 1,
            rpc=self._rpc,
            http=self._http,
            start=self._start,
        )
        self._view.publish_member_record(self._published_record)

    def _on_change(self, gossip_record: GossipRecord) -> None:
        """Override a member record under this node's name that this process has not published."""
        if (
            self._published_record is None
            or self.removed
            or self.current_record == self._published_record
        ):
            return
        if (
            gossip_record.name == member_gossip_record_name(self._view.me)
            and self.current_record.state is MemberState.MEMBER
        ):
            self._rebuild.begin_after_disk_loss()
        self._correct()

    def _correct(self) -> None:
        """Republish this node's record if gossip has a different one, unless it just did so."""
        now = self.current_record
        if now == self._published_record or self.removed:
            return
        if now.state is MemberState.REMOVED:
            self.removed = True
            log.info("node is no longer a cluster member")
            return
        since_s = self._clock_s() - self._corrected_s
        if since_s < self._correction_pause_s:
            return
        is_quiet = since_s >= 2 * CORRECTION_PAUSE_S_MAX
        last_s = 0 if is_quiet else self._correction_pause_s
        self._correction_pause_s = next_backoff_s(
            last_s, CORRECTION_PAUSE_S_MIN, CORRECTION_PAUSE_S_MAX
        )
        self._corrected_s = self._clock_s()
        self._publish(now)


def _joined(refusals: dict[NodeId, HandshakeRefused]) -> str:
    return " and ".join(sorted({str(refusal) for refusal in refusals.values()}))
