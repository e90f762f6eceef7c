"""Rejects nodes of other clusters (*strangers*), rolled-back disks and removed nodes.

The rules are in `core/cluster/peer_admission.py` and `core/cluster/lineage.py`, and both ends of a
handshake apply them. A node stops if it learns that its disk was rolled back or that it was
removed. For this decision it trusts only handshakes that it initiated, because their reply comes
from a member's known address, and from a node that has found its own disk to be current. An
incoming handshake could come from anywhere, such as a clone of the cluster with a separate history.

An empty node has no cluster identity, so addresses decide instead (`why_unverified`). It accepts
only the cluster of its seeds (`seed_check.py`). A cluster that has moved does not accept an empty
node at one of its former addresses.

A node that must stop because of its disk or a network partition (it is *shut out*) records this in
its data directory. It then does not serve after a restart either, even if no peer is there to
inform it. The exception is a mutual removal that a release up to 0.7.0 inferred from truncated
lists of removed nodes: the supposed rival can disprove it (`rival_to_ask_again`).
"""

import logging
import math
import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from dynamo.core.cluster.gossip_records import LEVEL, MEMBER, PLACEMENT, GossipRecord
from dynamo.core.cluster.levels import describe_old_node
from dynamo.core.cluster.lineage import LineagePoint
from dynamo.core.cluster.membership import member_gossip_record_name
from dynamo.core.cluster.peer_admission import (
    NAMES_MAX,
    MembershipStatement,
    PeerRelation,
    covers_all_removals,
    encode_node_id_set,
    is_outdated_member,
    is_own_disk_replaced,
    knows_peer_epoch_and_removals,
    must_stop_after_split,
    relation_of,
    summarize_removals,
)
from dynamo.core.cluster.placement import NAME, Placement, decode_placement
from dynamo.core.ids import NodeId
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.errors import StorageError
from dynamo.node.context import NodeContext
from dynamo.node.membership.clone_check import explain_clone_refusal
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.lineage_tracker import LineageTracker
from dynamo.node.membership.rebuild import RebuildTracker
from dynamo.node.membership.seed_check import SeedCheck
from dynamo.node.part import Part
from dynamo.storage.engine import Engine
from dynamo.storage.level_lock import FeatureLevelLock
from dynamo.storage.tables import Table

log = logging.getLogger(__name__)

YIELD_S: Final = 10.0
"""If both sides of a network partition removed each other, the smaller stops after this long.

The delay is needed because a side whose nodes are restarting seems small at first.
"""

STRANGER_SHOWN_S: Final = 10.0
# Rivals are two sides of a network partition that have removed each other's nodes.
RIVAL_SHOWN_S: Final = 3600.0
"""How long nodes of other clusters, and rivals, are reported after their last handshake.

Rivals are reported for longer: the smaller side stops, but its data still has to be recovered.
"""

_MADE_BY_FOUNDING: Final = (MEMBER, PLACEMENT, LEVEL)

_RIVALS_MESSAGE: Final = (
    "{me} and {peer} are in two groups of nodes that have removed each other's members; the smaller"
    ' group stops and keeps its data. See "Mutual removal" in the manual'
)
_STORED_RIVAL: Final = re.compile(r" (\S+) (?:are in two groups|have removed nodes of each other)")
"""Finds the peer in `_RIVALS_MESSAGE`, including the wording that earlier releases stored."""


class MembershipGate(Part):
    """Decides in each handshake whether to accept the peer, and whether this node must stop.

    Attributes:
        answers: what each peer stated in the last handshake in which it accepted this node.
        is_split_disproved: the mutual removal that stopped this node has proved to be false.
        why_node_refused: why this process must stop, such as a duplicate node id; else "".
        on_change: called after a new placement, a removal, or when `why_must_stop` is set.
            `must_disconnect` says which connections must end then.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        rebuild: RebuildTracker,
        engine: Engine,
        level_lock: FeatureLevelLock,
        tracker: LineageTracker,
        seed_check: SeedCheck,
        *,
        disk: Callable[[], bytes],
    ) -> None:
        """`disk` returns the id by which placements list this node's disk."""
        self.answers: dict[NodeId, MembershipStatement] = {}
        self.on_change: list[Callable[[], None]] = []
        self.is_split_disproved = False
        self._data_dir = ctx.config.data_dir
        shut_out = tracker.lineage.shut_out
        self.why_node_refused = shut_out and explain_clone_refusal(shut_out, self._data_dir)
        self._view = view
        self._engine = engine
        self._level_lock = level_lock
        self._tracker = tracker
        self._rebuild = rebuild
        self._clock_s = ctx.clock_s
        self._disk = disk
        self._seed_check = seed_check
        self._seeds = ctx.config.named_seeds
        self._address = ctx.config.advertised_rpc
        self._has_moved = False
        # The founding time (`born_ms`) of the cluster whose placement has listed this disk, if any.
        self._listed_in: int | None = None
        self._strangers_s: dict[NodeId, float] = {}
        self._rivals_s: dict[NodeId, float] = {}
        self._smaller_since_s = self._last_smaller_s = -math.inf
        view.on_change.append(self._on_gossip_record)

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "stranger_nodes",
                "members whose address is in use by a node from a different cluster",
                lambda: len(self.nodes_of_other_clusters),
            ),
            Gauge(
                "rival_nodes",
                "nodes seen in the last hour from the other side of a split brain, in which each"
                " side removed members of the other",
                lambda: len(self.split_brain_nodes),
            ),
        ]

    @property
    def why_must_stop(self) -> str:
        """Why this node must stop and stay stopped; "" if its data directory may be used."""
        return self._tracker.lineage.shut_out

    def stop_process(self, reason: str) -> None:
        """Make this process stop. The next one may use its data directory."""
        if not self.why_must_stop:
            self.why_node_refused = reason

    @property
    def stopped_by_rival(self) -> NodeId | None:
        """The peer on the larger side, if this node was shut out after a mutual removal."""
        found = _STORED_RIVAL.search(self.why_must_stop)
        return NodeId(found[1]) if found else None

    @property
    def rival_to_ask_again(self) -> NodeId | None:
        """`stopped_by_rival`, if there are enough removals for that to have been a mistake."""
        return self.stopped_by_rival if len(self._view.membership.removed) >= NAMES_MAX else None

    def readmit(self) -> None:
        """Allow the next process to use this data directory. Raises `StorageError`."""
        self._tracker.replace_lineage(replace(self._tracker.lineage, shut_out=""))

    @property
    def nodes_of_other_clusters(self) -> list[NodeId]:
        """The members and seeds whose address is in use by a node of another cluster."""
        return self._recent(self._strangers_s, STRANGER_SHOWN_S)

    @property
    def split_brain_nodes(self) -> list[NodeId]:
        """The nodes recently seen across a network partition in which both sides removed nodes."""
        return self._recent(self._rivals_s, RIVAL_SHOWN_S)

    def _recent(self, met_s: dict[NodeId, float], within_s: float) -> list[NodeId]:
        return sorted(node for node, at_s in met_s.items() if self._clock_s() - at_s < within_s)

    # -- this node -------------------------------------------------------------------------------

    def membership_statement(self, peer: NodeId) -> MembershipStatement:
        """What this node states about itself and a peer in their handshake."""
        view = self._view
        placement = self._placement()
        removed = [
            member.node_id
            for member in view.membership.all_members()
            if view.is_removed(member.node_id)
        ]
        reached = sorted(view.reachable & placement.replica_nodes) if placement and removed else []
        placed = placement.members.get(peer) if placement else None
        record = view.membership.get(peer)
        points = (LineagePoint(record.start) if record else None, self._tracker.seen.get(peer))
        machines = placement.machines if placement and placement.quorum_machines_max else {}
        return MembershipStatement(
            born_ms=self._born_ms(),
            level=self._level_lock.level,
            epoch=placement.epoch if placement else 0,
            disk=self._disk() if placement and self._was_listed(placement) else b"",
            removed=encode_node_id_set(removed),
            removal_summary=summarize_removals(removed),
            reached=encode_node_id_set(sorted(reached, key=view.me.__ne__)),
            side_size=len({machines.get(node, node) for node in view.reachable}),
            side_lowest=min(view.reachable, default=view.me),
            your_disk=placed.voter if placed else b"",
            your_marks=tuple(filter(None, points)),
            you_are_removed=view.is_removed(peer),
        )

    def _placement(self) -> Placement | None:
        """The newest placement, which need not be on disk yet."""
        gossip_record = self._view.gossip_records.get(NAME)
        return decode_placement(gossip_record) if gossip_record else self._view.ring.placement

    def _born_ms(self) -> int | None:
        """The founding time that identifies this node's cluster.

        None if this node has founded a cluster alone and holds nothing. It may then be a member of
        an older cluster and have lost its disk, so it must be able to rejoin that cluster.
        """
        placement = self._placement()
        has_identity = placement is not None and (
            placement.has_grown
            or self._engine.keys(Table.OBJECTS, b"", None, 1)
            or any(
                gossip_record.name[:1] not in _MADE_BY_FOUNDING
                for gossip_record in self._view.gossip_records
            )
        )
        return placement.born_ms if placement and has_identity else None

    def _was_listed(self, placement: Placement) -> bool:
        """Whether a placement of the same cluster has listed this node's current disk."""
        # After `dynamo detach` the operator has chosen this disk, so ignore what placements list.
        is_chosen = self._tracker.lineage.is_just_detached
        return self._listed_in == placement.born_ms and not is_chosen

    def _on_gossip_record(self, gossip_record: GossipRecord) -> None:
        if gossip_record.name == member_gossip_record_name(self._view.me) and (
            record := self._view.my_record
        ):
            self._has_moved = self._has_moved or record.rpc != self._address
        if gossip_record.name[:1] == PLACEMENT:
            self._check_member(decode_placement(gossip_record))
            self._changed()
        elif gossip_record.name[:1] == MEMBER and self._view.is_removed(
            NodeId(gossip_record.name[1:].decode())
        ):
            self._changed()

    def _check_member(self, placement: Placement) -> None:
        member = placement.members.get(self._view.me)
        if member is not None and member.voter:
            if member.voter == self._disk():
                self._listed_in = placement.born_ms
            elif self._was_listed(placement):
                self._shut_out(
                    f"{self._view.me} has run on a different disk since it last used this one"
                )

    def _shut_out(self, reason: str) -> None:
        if self.why_must_stop:
            return
        self.why_node_refused = explain_clone_refusal(reason, self._data_dir)
        try:
            self._tracker.replace_lineage(replace(self._tracker.lineage, shut_out=reason))
        except StorageError as error:
            log.warning(
                "failed to record that this data directory was rejected",
                extra={"reason": str(error)},
            )
        self._changed()

    def _changed(self) -> None:
        for changed in self.on_change:
            changed()

    # -- others ----------------------------------------------------------------------------------

    def must_disconnect(self, peer: NodeId, theirs: MembershipStatement | None) -> bool:
        """Whether to close an open connection, given what the peer stated in its handshake."""
        if self.why_must_stop or theirs is None or self._view.is_removed(peer):
            return True
        if theirs.born_ms is None:
            return False
        born_ms = self._born_ms()
        if born_ms is None:
            # Another empty node may have raised this node's level since the handshake. Gossip must
            # not carry that level into the peer's cluster.
            return self._level_lock.level > theirs.level
        return born_ms != theirs.born_ms

    def may_have_moved(self, peer: NodeId) -> bool:
        """Whether a peer has probably left the address in its member record to another cluster.

        That is the case if this node has moved, and the seeds list new addresses for both nodes.
        """
        record = self._view.membership.get(peer)
        if record is None or not self._has_moved:
            return False
        are_seeds_current = self._seeds.get(self._view.me) == self._address
        return are_seeds_current and self._seeds.get(peer, record.rpc) != record.rpc

    def possible_member(self) -> str | None:
        """A caller that this empty node has rejected, but that may belong to its own cluster."""
        return self._seed_check.possible_member()

    def seed_to_add(self) -> str | None:
        """A `possible_member` that this node will not accept unless its seeds are changed."""
        return self._seed_check.seed_to_add()

    def why_unverified(
        self, peer: NodeId, theirs: MembershipStatement, address: str, *, is_answer: bool
    ) -> str:
        """Why a peer that announces `address` may be in another cluster, if one node is empty."""
        me = self._view.me
        record = self._view.membership.get(peer)
        is_at_known_address = record is not None and str(record.rpc) == address
        if theirs.born_ms is None:
            if is_answer and is_at_known_address and self.may_have_moved(peer):
                return (
                    f"the {peer} at {address} is empty and may belong to another cluster, because"
                    f" [node] seeds on {me} lists {peer} at {self._seeds[peer]}"
                )
            return ""
        if is_answer or is_at_known_address or self._can_judge_cluster(theirs.born_ms):
            return ""
        if self._seed_check.admits(peer, address, theirs.born_ms):
            return ""
        return self._seed_check.why_rejected(theirs.born_ms)

    def _can_judge_cluster(self, born_ms: int) -> bool:
        """Whether this node has a cluster identity, or has already found its way to this one."""
        placement = self._placement()
        return (
            (placement is not None and placement.born_ms == born_ms)
            or self._born_ms() is not None
            or any(answer.born_ms == born_ms for answer in self.answers.values())
        )

    def why_refused(self, peer: NodeId, theirs: MembershipStatement, *, is_answer: bool) -> str:
        """Why this node rejects a peer; "" if it accepts the peer. May also make this node stop."""
        mine = self.membership_statement(peer)
        if is_outdated_member(mine, theirs):
            refusal = describe_old_node(peer, theirs.level)
            if mine.born_ms is None:
                self.stop_process(refusal)
            return refusal
        if is_answer and peer == self.rival_to_ask_again:
            self.is_split_disproved = (
                covers_all_removals(theirs)
                and knows_peer_epoch_and_removals(theirs, mine)
                and relation_of(mine, theirs) is PeerRelation.PEERS
            )
        if self.why_must_stop:
            return self.why_must_stop
        me = self._view.me
        relation = relation_of(mine, theirs)
        if relation is PeerRelation.STRANGERS:
            # An incoming handshake could come from anywhere. It is trusted only by a node that does
            # not belong to a cluster yet, and so has nothing to lose.
            return self._refuse_stranger(peer, is_believed=is_answer or mine.born_ms is None)
        if is_own_disk_replaced(mine, theirs) or self._is_behind(theirs):
            refusal = f"{peer} has seen {me} with newer data than {me} now has"
            if is_answer:
                self._shut_out(f"{refusal}, so the data here is older or was cloned")
            return refusal
        match relation:
            case PeerRelation.RIVALS:
                if is_answer:
                    self._yield_if_smaller(peer, is_smaller=must_stop_after_split(mine, theirs))
                return self._refuse_rival(peer)
            case PeerRelation.REMOVED:
                if is_answer and (record := self._view.my_record):
                    self._view.publish_member_record(record.as_removed())
                return f"{peer} reports that {me} was removed from the cluster"
            case PeerRelation.REMOVER:
                return f"{me} reports that {peer} was removed from the cluster"
        if is_answer:
            self.answers[peer] = theirs
        if mine.disk and mine.disk == theirs.your_disk and self._has_run_elsewhere(theirs):
            self._rebuild.begin_after_disk_loss()
        return ""

    def _is_behind(self, theirs: MembershipStatement) -> bool:
        """Whether the peer remembers a later state of this node's data directory than it has.

        Also true of a clone (`dynamo detach`) if the peer knows this node id from another clone.
        """
        lineage = self._tracker.lineage
        has_met_nobody = bool(lineage.originals) and not self._tracker.seen
        if has_met_nobody and any(map(lineage.is_other_directory, theirs.your_marks[1:])):
            return True
        return any(map(lineage.is_behind, theirs.your_marks))

    def _has_run_elsewhere(self, theirs: MembershipStatement) -> bool:
        """Whether this node id has run on another disk, one that no placement has listed.

        That disk may have accepted writes, so this one must be rebuilt. The node need not stop,
        because no tombstones were collected in the meantime.
        """
        return any(map(self._tracker.lineage.is_other_directory, theirs.your_marks[:1]))

    def _refuse_stranger(self, peer: NodeId, *, is_believed: bool) -> str:
        refusal = f"{self._view.me} and {peer} belong to two separately created clusters"
        if is_believed and not self._view.is_removed(peer) and not self.may_have_moved(peer):
            self._strangers_s = {
                node: self._strangers_s[node] for node in self.nodes_of_other_clusters
            }
            self._strangers_s[peer] = self._clock_s()
        return refusal

    def _refuse_rival(self, peer: NodeId) -> str:
        refusal = _RIVALS_MESSAGE.format(me=self._view.me, peer=peer)
        if self._view.membership.get(peer) is not None:
            if not self.split_brain_nodes:
                log.warning(
                    "nodes were removed on both sides of a network partition",
                    extra={"reason": refusal},
                )
            self._rivals_s[peer] = self._clock_s()
        return refusal

    def _yield_if_smaller(self, peer: NodeId, *, is_smaller: bool) -> None:
        """Stop this node once it has been on the smaller side of the partition for `YIELD_S`."""
        now_s = self._clock_s()
        if now_s - self._last_smaller_s > YIELD_S:
            self._smaller_since_s = now_s
        self._last_smaller_s = now_s if is_smaller else -math.inf
        if is_smaller and now_s - self._smaller_since_s >= YIELD_S:
            self._shut_out(_RIVALS_MESSAGE.format(me=self._view.me, peer=peer))
