"""The nodes' latest progress reports, and what they imply for the next placement."""

import enum
import math
from collections import Counter
from collections.abc import Mapping, Set
from dataclasses import dataclass, fields
from statistics import median_low
from typing import Annotated, Final, NamedTuple

import msgspec

from dynamo.core.cluster.placement import COUNTED, Placement, PlacementMember, PlacementRole
from dynamo.core.cluster.zones import failure_domains_of
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.balance import fair_loads
from dynamo.core.rebalancing.paxos import is_quorum
from dynamo.core.rebalancing.shared_disks import DiskSpace, SpaceShortage, shared_disk_shortages
from dynamo.core.rebalancing.votes import vote_shares
from dynamo.errors import CodecError

OBSTACLE_CHARS_MAX: Final = 200


class ChunkProgress(NamedTuple):
    """One node's progress in copying the chunks of large collections before a partition moves.

    See `node/chunks/precopier.py`.

    Attributes:
        held: the partitions in which the node stores chunks.
        sent: the partitions in `held` that wait to move, and whose new replicas already have the
            chunks.
    """

    held: Annotated[frozenset[int], COUNTED] = frozenset()
    sent: Annotated[frozenset[int], COUNTED] = frozenset()


NO_CHUNKS: Final = ChunkProgress()


class SpreadStage(enum.IntEnum):
    """How far a node has verified that earlier writes span enough machines (`quorum_unit.py`)."""

    NONE = 0
    WRITES_ENDED = 1
    HINTS_DELIVERED = 2
    COMPARED = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class RebalanceProgress:
    """One node's report on its part in moving partitions.

    Attributes:
        epoch: the epoch of the placement that it uses; 0 if it has none.
        seat: the placement entry that it would get as a new member.
        born_ms: when its cluster was founded; None if it has no placement.
        copied: the moving partitions that it has fully copied from their old replicas.
        chunks: its progress in copying the chunks of large collections.
        copy_s: the time that it takes to copy one partition; 0.0 if it has not copied any.
        copy_bytes_per_s: its copy rate in its last large partition move; 0 if there was none.
        obstacle: why its part in a cluster change last failed, as a phrase to print after the
            node's name; or "".
        failing: the members that it cannot reach, or from which its last attempt to copy failed.
        is_empty: it is leaving the cluster, holds no data, and accepts no more.
        is_undecided: it has accepted a proposed placement, and has not heard whether it was chosen.
        refills: it lost its disk, and may not have recovered all of its data.
        facts: the hash of all gossiped cluster metadata that it knows.
        held_bytes: the size of its data.
        room_bytes: the free space on its disk.
        wants_machine_quorums: its configuration sets `quorum_unit` to `machine`.
        spread_stage: its stage in this epoch, while the quorum unit is MACHINE_PENDING.
        disk_space: the disk that it may share; None without a `machine`.
    """

    epoch: int
    seat: PlacementMember
    born_ms: int | None = None
    copied: Annotated[frozenset[int], COUNTED] = frozenset()
    chunks: ChunkProgress = NO_CHUNKS
    copy_s: Annotated[float, msgspec.Meta(ge=0, le=1e9)] = 0.0
    copy_bytes_per_s: Annotated[int, msgspec.Meta(ge=0)] = 0
    obstacle: Annotated[str, msgspec.Meta(max_length=OBSTACLE_CHARS_MAX)] = ""
    failing: Annotated[frozenset[NodeId], COUNTED] = frozenset()
    is_empty: bool = False
    is_undecided: bool = False
    refills: bool = False
    facts: bytes = b""
    held_bytes: Annotated[int, msgspec.Meta(ge=0)] = 0
    room_bytes: Annotated[int, msgspec.Meta(ge=0)] = 0
    wants_machine_quorums: bool = False
    spread_stage: SpreadStage = SpreadStage.NONE
    disk_space: DiskSpace | None = None


def encode_progress(progress: RebalanceProgress) -> bytes:
    """Encode a node's progress as msgpack."""
    told = {field.name: getattr(progress, field.name) for field in fields(progress)}
    told |= {"seat": progress.seat.msgpack_fields(), "failing": sorted(progress.failing)}
    if progress.disk_space is None:
        del told["disk_space"]
    for name in ("wants_machine_quorums", "spread_stage"):
        if not told[name]:  # only clusters that use machine quorums send these
            del told[name]
    return msgspec.msgpack.encode(told)


def decode_progress(data: bytes) -> RebalanceProgress:
    """The inverse of `encode_progress`.

    Raises:
        CodecError: malformed.
    """
    try:
        return msgspec.msgpack.decode(data, type=RebalanceProgress)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise CodecError(f"invalid rebalance progress record: {error}") from error


def estimate_replica_bytes(placement: Placement, told: Mapping[NodeId, RebalanceProgress]) -> int:
    """Estimate the size of one partition replica.

    This takes the median over the nodes, since some may hold leftover data or have lost a disk.
    """
    now = Counter(node for nodes in placement.replicas for node in nodes if node in told)
    return median_low([told[node].held_bytes // copies for node, copies in now.items()] or [0])


def median_copy_bytes_per_s(told: Mapping[NodeId, RebalanceProgress]) -> int:
    """The median copy rate of the nodes that have measured theirs; 0 if none has."""
    return median_low(
        list(filter(None, (progress.copy_bytes_per_s for progress in told.values()))) or [0]
    )


def copy_sources_of(placement: Placement, partition: int) -> list[NodeId]:
    """The live nodes that may have the last copy of an acknowledged write of a moving partition.

    These are its old replicas. But while `n_val` rises, a write has most of its copies elsewhere,
    and may outlive all old replicas that had it. The placement does not record earlier targets, so
    any node may then have the write.
    """
    nodes = placement.replicas[partition]
    if partition in placement.resizing and not placement.departed_members.isdisjoint(nodes):
        nodes = (*nodes, *sorted(placement.replica_nodes.difference(nodes)))
    return [node for node in nodes if node not in placement.departed_members]


@dataclass(frozen=True, slots=True)
class ClusterRebalanceProgress:
    """The rebalance progress that all reachable nodes have reported, with the current placement.

    Attributes:
        placement: the current placement.
        progress_by_node: each node's report, including nodes that are not members yet.
        removed: the members that will not return.
    """

    placement: Placement
    progress_by_node: Mapping[NodeId, RebalanceProgress]
    removed: Set[NodeId] = frozenset()

    @property
    def members(self) -> dict[NodeId, PlacementMember]:
        """The members' placement entries, updated from their progress reports."""
        placement = self.placement
        members = {}
        for node, member in placement.members.items():
            if member.state is PlacementRole.GONE and node not in placement.replica_nodes:
                continue
            progress = self.progress_by_node.get(node)
            if node in self.removed or (
                progress and progress.is_empty and progress.epoch == placement.epoch
            ):
                members[node] = member._replace(state=PlacementRole.GONE)
            elif progress and progress.seat.voter and progress.epoch == placement.epoch:
                # Record a node's new disk id only if the node is at the current epoch. Only then
                # has it seen that the placement lists its old disk.
                reported = progress.seat
                members[node] = member._replace(voter=reported.voter, machine=reported.machine)
            else:
                members[node] = member
        return members

    @property
    def non_members(self) -> dict[NodeId, PlacementMember]:
        """The nodes that are not members yet, with the placement entries that they ask for."""
        return {
            node: progress.seat
            for node, progress in self.progress_by_node.items()
            if node not in self.placement.members and progress.seat.voter
        }

    @property
    def admissible_nodes(self) -> dict[NodeId, PlacementMember]:
        """The new nodes that can be admitted without an operator's command."""
        too_small = self.nodes_lacking_space
        return {node: member for node, member in self._applicants.items() if node not in too_small}

    @property
    def disks(self) -> dict[NodeId, tuple[str, DiskSpace]]:
        """The machine and disk of each node that may share its disk."""
        return {
            node: (progress.seat.machine, progress.disk_space)
            for node, progress in self.progress_by_node.items()
            if progress.disk_space is not None
        }

    @property
    def nodes_lacking_space(self) -> dict[NodeId, SpaceShortage]:
        """The new nodes that lack the free space to be admitted."""
        found: dict[NodeId, SpaceShortage] = {}
        applicants = {
            node: member for node, member in self._applicants.items() if member.takes_partitions
        }
        staying = {n: member for n, member in self.members.items() if member.takes_partitions}
        while applicants:  # rejecting one applicant enlarges the loads of the others
            loads = _fair_copies(self.placement, staying | applicants)
            short = self._space_shortages(applicants.keys(), loads)
            if not short:
                break
            found |= short
            applicants = {node: member for node, member in applicants.items() if node not in found}
        return found

    def _space_shortages(
        self, applicants: Set[NodeId], loads: Mapping[NodeId, float]
    ) -> dict[NodeId, SpaceShortage]:
        """The applicants whose load does not fit; if there are none, those on overfull disks."""
        reports = self.progress_by_node
        each_bytes = estimate_replica_bytes(self.placement, reports)
        short = {}
        for node in applicants:
            needed_bytes = math.ceil(loads[node]) * each_bytes
            if needed_bytes > reports[node].room_bytes:
                short[node] = SpaceShortage([node], needed_bytes, reports[node].room_bytes)
        if short:
            return short
        incoming_bytes = {
            node: int(loads[node] * each_bytes) - reports[node].held_bytes
            for node in loads.keys() & reports.keys()
        }
        return {
            node: shortage
            for shortage in shared_disk_shortages(incoming_bytes, self.disks)
            for node in shortage.nodes
            if node in applicants
        }

    @property
    def _applicants(self) -> dict[NodeId, PlacementMember]:
        return {
            n: member
            for n, member in self.non_members.items()
            if member.state is PlacementRole.STAYS
        }

    @property
    def has_gossip_converged(self) -> bool:
        """Whether gossip has converged, so no node has newer bucket properties or ring tokens."""
        return len({progress.facts for progress in self.progress_by_node.values()}) == 1

    @property
    def is_undecided(self) -> bool:
        """Whether a node has accepted a next placement without learning if it was decided."""
        epoch = self.placement.epoch
        return any(
            progress.is_undecided and progress.epoch == epoch
            for progress in self.progress_by_node.values()
        )

    @property
    def remembers_votes(self) -> dict[NodeId, bool]:
        """For each Paxos voter that has replied, whether it still has the disk with its votes."""
        return {
            node: self.placement.remembers_votes(node, self.progress_by_node[node].seat.voter)
            for node in self.placement.voters & self.progress_by_node.keys()
        }

    @property
    def has_voter_quorum(self) -> bool:
        """Whether enough voters have replied to decide the next placement."""
        shares = vote_shares(self.placement)
        return is_quorum(self.remembers_votes, self.placement.voters, self.removed, shares)

    def incomplete_replicas(self, partition: int) -> list[NodeId]:
        """The new replicas of a moving partition that are not known to have all of it."""
        placement = self.placement
        return [
            node
            for node in placement.targets[partition]
            if (progress := self.progress_by_node.get(node)) is None
            or partition not in progress.copied
            or not placement.changed[partition] <= progress.epoch <= placement.epoch
        ]


def _fair_copies(
    placement: Placement, members: Mapping[NodeId, PlacementMember]
) -> dict[NodeId, float]:
    """Estimate how many partitions each node would hold, much faster than `assign_partitions`."""
    sites = failure_domains_of(members)
    loads = fair_loads(
        [members[node].weight for node in sites],
        list(sites.values()),
        len(placement.replicas),
        min(placement.n_max, len(members)),
    )
    return dict(zip(sites, loads, strict=True))
