"""Reports for operators: the preview of a membership change, and the progress of a rebalance.

A *copy* is one replica of one partition: 256 partitions with N=3 are 768 copies. Sizes are
estimates that assume that all copies are the same size.
"""

from collections import Counter
from collections.abc import Mapping, Set
from dataclasses import replace
from typing import Final, Literal

import msgspec

from dynamo.core.cluster.placement import Placement, PlacementRole, QuorumUnit
from dynamo.core.cluster.zones import FailureDomains
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import majority
from dynamo.core.rebalancing.next_placement import (
    has_too_few_staying_members,
    with_enough_staying_members,
)
from dynamo.core.rebalancing.rebalance_progress import (
    ClusterRebalanceProgress,
    RebalanceProgress,
    copy_sources_of,
    estimate_replica_bytes,
    median_copy_bytes_per_s,
)
from dynamo.core.rebalancing.votes import voters_needed

ASSUMED_BYTES_PER_S: Final = 5_000_000
"""The copy rate per node that a preview assumes until a node has measured its own."""

State = Literal["waiting", "joining", "member", "leaving", "dead"]

_STATES: Final[Mapping[PlacementRole, State]] = {
    PlacementRole.STAYS: "member",
    PlacementRole.WAITS: "waiting",
    PlacementRole.LEAVES: "leaving",
    PlacementRole.GONE: "dead",
}


class NodeShare(msgspec.Struct, frozen=True, kw_only=True):
    """A member's share of the data, before and after a rebalance.

    Attributes:
        copies_now: The number of partition replicas that the member currently serves.
        copies_then: The number of partition replicas that it will serve after the rebalance.
        bytes_now: The current size of its data, or null if it did not respond.
        bytes_then: The estimated size of its data after the rebalance.
        incoming_bytes: The estimated amount of data that it receives.
        room_bytes: Its free space, or null if it did not respond.
        last_copies: The number of partitions that would lose keys if this member were removed.
        refills: Whether the member lost its disk and may not have finished rebuilding.
    """

    node: NodeId
    zone: str
    machine: str = ""
    weight: int
    state: State
    copies_now: int
    copies_then: int
    bytes_now: int | None
    bytes_then: int
    incoming_bytes: int
    room_bytes: int | None
    last_copies: int = 0
    refills: bool = False


class Move(msgspec.Struct, frozen=True, kw_only=True):
    """A partition transfer from the nodes in `from` to the nodes in `to`.

    Attributes:
        done: The fraction of the partition's target replicas that are complete.
        queued: Whether the transfer is waiting for other partitions, or for its own chunks, to be
            copied first.
    """

    partition: int
    from_: list[NodeId] = msgspec.field(name="from")
    to: list[NodeId]
    done: float
    queued: bool = False


class MoveBlocker(msgspec.Struct, frozen=True, kw_only=True):
    """A node that is blocking a rebalance, and the reason.

    Attributes:
        partitions: The number of partition transfers that are waiting for the node. It is 0 if the
            node blocks something else, such as its own admission.
    """

    node: NodeId
    partitions: int
    reason: str


class Majority(msgspec.Struct, frozen=True, kw_only=True):
    """The voting members that decide the next placement.

    Attributes:
        needed: The number of voters required.
        reached: The number of voters that are reachable.
    """

    needed: int
    reached: int


class MoveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of the current rebalance. A *copy* is one replica of one partition.

    Attributes:
        copies_moving: The number of copies that have yet to be transferred.
        copies_done: The number of copies that have been transferred.
        waiting: The nodes that have not been admitted yet.
        waiting_machines: The machine of each waiting node that is not a member yet.
        waits: The nodes that are blocking the rebalance.
        zones_shared: The partitions that have two replicas in one zone and none in another.
        resize_due: Whether the placement has yet to be adjusted for a changed `n_val` or a new
            bucket type.
        quorum_unit_pending: Whether a requested switch to machine quorums has yet to finish.
        needs_removal: Whether the nodes that do not answer can be given up only by removing them,
            because a plan that declares them dead would lack a majority or leave too few members.
        notes: Warnings, such as that the new nodes take load from only some zones or machines.
    """

    epoch: int
    copies: int
    copies_moving: int
    copies_done: int
    bytes_left: int
    left_s: float | None
    waiting: list[NodeId]
    waits: list[MoveBlocker]
    majority: Majority
    zones_shared: list[int]
    moves: list[Move]
    nodes: list[NodeShare]
    resize_due: bool = False
    notes: list[str] = []
    waiting_machines: dict[NodeId, str] = {}
    quorum_unit_pending: bool = False
    needs_removal: bool = False

    @property
    def is_settled(self) -> bool:
        """Whether no partition is moving, and no change of members or `n_val` is pending."""
        all_stay = all(node.state in ("member", "waiting") for node in self.nodes)
        return all_stay and not self.moves and not self.resize_due


class PlanPreview(msgspec.Struct, frozen=True, kw_only=True):
    """The expected data transfer and duration of a planned membership change.

    Attributes:
        plan: The plan's ID, which is required to commit the plan.
        assumed_bytes_per_s: The transfer rate per node on which `duration_s` is based.
        risks: Descriptions of how the plan reduces safety, and of anything that it must wait for.
        notes: Warnings that the new nodes take load from only some zones or machines.
        is_pace_measured: Whether `assumed_bytes_per_s` was measured during this cluster's earlier
            rebalances.
    """

    plan: str
    copies: int
    copies_moving: int
    moving_bytes: int
    duration_s: float
    assumed_bytes_per_s: int
    risks: list[str]
    notes: list[str] = []
    nodes: list[NodeShare]
    is_pace_measured: bool = False


def rebalance_status_of(
    survey: ClusterRebalanceProgress, *, resize_due: bool = False
) -> MoveStatus:
    """Summarize the progress of the current rebalance."""
    placement = survey.placement
    told = survey.progress_by_node
    behind = {
        partition: survey.incomplete_replicas(partition) for partition in sorted(placement.targets)
    }
    left = Counter(
        node for p in behind for node in placement.incoming_replicas(p) if node in behind[p]
    )
    waits = _waits(survey, behind)
    each_bytes = estimate_replica_bytes(placement, told)
    pace = median_copy_bytes_per_s(told)
    # The time per copy in earlier moves, used until a node has finished its first copy.
    earlier_s = each_bytes / pace if pace else 0.0
    paces_s = {node: (told[node].copy_s or earlier_s) if node in told else 0.0 for node in left}
    is_steady = left and not any(wait.partitions for wait in waits) and all(paces_s.values())
    reached = len(placement.voters & told.keys())
    majority = voters_needed(placement, told.keys())
    paused = [
        node for node, member in placement.members.items() if member.state is PlacementRole.WAITS
    ]
    return MoveStatus(
        epoch=placement.epoch,
        copies=sum(map(len, placement.target_replicas)),
        copies_moving=left.total(),
        copies_done=placement.copies_done + _incoming_counts(placement).total() - left.total(),
        bytes_left=left.total() * each_bytes,
        left_s=round(max(left[node] * paces_s[node] for node in left), 1) if is_steady else None,
        waiting=sorted([*survey.non_members, *paused]),
        waiting_machines={
            node: member.machine or node for node, member in survey.non_members.items()
        },
        waits=waits,
        majority=Majority(
            needed=min(majority, reached)
            if survey.has_voter_quorum
            else max(majority, reached + 1),
            reached=reached,
        ),
        zones_shared=_zones_shared(placement),
        moves=[
            _describe_rebalance(placement, partition, len(nodes))
            for partition, nodes in behind.items()
        ],
        nodes=_expected_loads(survey),
        resize_due=resize_due,
        quorum_unit_pending=placement.quorum_unit is QuorumUnit.MACHINE_PENDING
        and placement.is_unit_chosen,
        notes=_notes(placement),
        needs_removal=_needs_removal(survey, {wait.node for wait in waits} - told.keys()),
    )


def _needs_removal(survey: ClusterRebalanceProgress, silent: Set[NodeId]) -> bool:
    """Whether `changes.py` would reject a plan that declares these members dead."""
    if not silent:
        return False
    members = {node: member for node, member in survey.members.items() if node not in silent}
    members = with_enough_staying_members(members, survey.placement)
    return not survey.has_voter_quorum or has_too_few_staying_members(members, survey.placement)


def preview_of(
    plan: str, after: Placement, told: Mapping[NodeId, RebalanceProgress]
) -> PlanPreview:
    """The preview of a plan whose resulting placement is `after`."""
    incoming = _incoming_counts(after)
    each_bytes = estimate_replica_bytes(after, told)
    measured = median_copy_bytes_per_s(told)
    bytes_per_s = measured or ASSUMED_BYTES_PER_S
    return PlanPreview(
        plan=plan,
        copies=sum(map(len, after.target_replicas)),
        copies_moving=incoming.total(),
        moving_bytes=incoming.total() * each_bytes,
        duration_s=round(max(incoming.values(), default=0) * each_bytes / bytes_per_s, 1),
        assumed_bytes_per_s=bytes_per_s,
        is_pace_measured=measured > 0,
        risks=_risks(after, told),
        notes=_notes(after),
        nodes=node_shares_of(after, told),
    )


def node_shares_of(
    placement: Placement, told: Mapping[NodeId, RebalanceProgress]
) -> list[NodeShare]:
    """Each member's copies and bytes, now and after the rebalance."""
    now = Counter(node for nodes in placement.replicas for node in nodes)
    then = Counter(node for nodes in placement.target_replicas for node in nodes)
    incoming = _incoming_counts(placement)
    each_bytes = estimate_replica_bytes(placement, told)
    live = (nodes - placement.departed_members for nodes in _holders(placement, told))
    last = Counter(node for nodes in live if len(nodes) == 1 for node in nodes)
    return [
        NodeShare(
            node=node,
            zone=placement.failure_domains[node].zone,
            machine=member.machine,
            weight=member.weight,
            state="joining" if node in placement.joining_members else _STATES[member.state],
            copies_now=now[node],
            copies_then=then[node],
            bytes_now=told[node].held_bytes if node in told else None,
            bytes_then=then[node] * each_bytes,
            incoming_bytes=incoming[node] * each_bytes,
            room_bytes=told[node].room_bytes if node in told else None,
            last_copies=last[node],
            refills=node in told and told[node].refills,
        )
        for node, member in sorted(placement.members.items())
        if member.state is not PlacementRole.GONE or now[node]
    ]


def partitions_without_live_copy(
    placement: Placement, told: Mapping[NodeId, RebalanceProgress]
) -> int:
    """The number of partitions in which only dead members are known to have some keys."""
    return sum(
        bool(nodes) and nodes <= placement.departed_members for nodes in _holders(placement, told)
    )


def _holders(placement: Placement, told: Mapping[NodeId, RebalanceProgress]) -> list[set[NodeId]]:
    """For each partition, the nodes that hold its keys with the lowest `n_val`.

    Nodes that are rebuilding a lost disk are omitted. If none is left, the next `n_val` is used.
    """
    rebuilding = {node for node, progress in told.items() if progress.refills}
    return [
        next(
            (left for n in placement.n_vals_in_use if (left := set(nodes[:n]) - rebuilding)), set()
        )
        for nodes in placement.replicas
    ]


def _expected_loads(survey: ClusterRebalanceProgress) -> list[NodeShare]:
    """`node_shares_of`, including the arrivals and removals that are not in the placement yet."""
    arriving = survey.admissible_nodes
    members = {**survey.placement.members}
    for node in members.keys() & survey.removed:
        members[node] = members[node]._replace(state=PlacementRole.GONE)
    return [
        msgspec.structs.replace(load, state="joining") if load.node in arriving else load
        for load in node_shares_of(
            replace(survey.placement, members=members | arriving), survey.progress_by_node
        )
    ]


def _incoming_counts(placement: Placement) -> Counter[NodeId]:
    return Counter(node for p in placement.targets for node in placement.incoming_replicas(p))


def _describe_rebalance(placement: Placement, partition: int, behind: int) -> Move:
    new = placement.targets[partition]
    return Move(
        partition=partition,
        from_=[node for node in placement.replicas[partition] if node not in new],
        to=placement.incoming_replicas(partition),
        done=round(1 - behind / len(new), 2),
        queued=partition in placement.queued,
    )


def _waits(
    survey: ClusterRebalanceProgress, behind: Mapping[int, list[NodeId]]
) -> list[MoveBlocker]:
    held_up = Counter[NodeId]()
    reasons = dict[NodeId, str]()
    for partition, nodes in behind.items():
        if nodes:
            found = _obstacles(survey, partition, nodes)
            held_up.update(found.keys())
            reasons |= found
    if not reasons:  # show the nodes' own errors only if no root cause was found above
        reasons = {
            node: progress.obstacle
            for node, progress in survey.progress_by_node.items()
            if progress.obstacle
        }
    for node, shortage in survey.nodes_lacking_space.items():
        purpose = "for its share"
        if len(shortage.nodes) > 1:
            purpose = f"on the disk shared by {', '.join(shortage.nodes)}"
        reasons[node] = (
            f"needs about {shortage.needed_bytes:,} bytes of free space {purpose}, but has only"
            f" {shortage.free_bytes:,}: add disk space, or lower its weight"
        )
    return [
        MoveBlocker(node=n, partitions=held_up[n], reason=why) for n, why in sorted(reasons.items())
    ]


def _obstacles(
    survey: ClusterRebalanceProgress, partition: int, behind: list[NodeId]
) -> dict[NodeId, str]:
    """The nodes that block a partition's move, each with the reason."""
    told = survey.progress_by_node
    old = set(copy_sources_of(survey.placement, partition)) - survey.removed
    if silent := old.union(behind) - told.keys() - survey.removed:
        return dict.fromkeys(silent, "does not answer")
    found = {}
    for node in told.keys() & behind:
        if told[node].obstacle and partition not in survey.placement.queued:
            found[node] = told[node].obstacle
        elif failing := sorted(told[node].failing & old):
            found[node] = told[node].obstacle or f"cannot reach {', '.join(failing)}"
        elif told[node].epoch < survey.placement.epoch and not told[node].room_bytes:
            found[node] = "has no free space to store the placement"
    return found


def _zones_shared(placement: Placement) -> list[int]:
    sites = placement.failure_domains
    zones = len({sites[node].zone for node in placement.staying_members})
    return [
        partition
        for partition, nodes in enumerate(placement.replicas)
        if len({sites[node].zone for node in nodes}) < min(len(nodes), zones)
    ]


def _risks(after: Placement, told: Mapping[NodeId, RebalanceProgress]) -> list[str]:
    risks = []
    if dead := after.departed_members & after.voters:
        names = ", ".join(sorted(dead))
        thinned = sum(not dead.isdisjoint(nodes) for nodes in after.replicas)
        risks.append(
            f"until the rebalance completes, {thinned} partitions are missing their replicas on"
            f" {names}"
        )
        risks.append(
            f"writes stored only on {names} are lost, which can include writes made with w=1"
        )
    if lost := partitions_without_live_copy(after, told):
        risks.append(f"keys with n_val {after.n_min} are lost in {lost} partitions")
    if silent := sorted(after.replica_nodes - after.departed_members - told.keys()):
        risks.append(
            f"no response from {', '.join(silent)}: the affected partitions cannot be transferred"
            " until these nodes return"
        )
    machines = {after.failure_domains[node] for node in after.staying_members}
    if len(machines) < min(after.n_max, len(after.staying_members)):
        risks.append(f"with fewer than {after.n_max} machines, some replicas share a machine")
        if after.quorum_machines_max and 1 < len(machines) <= majority(after.n_max):
            risks.append(
                f"quorums count machines, so default requests with n_val {after.n_max} fail while"
                f" any of the {len(machines)} machines is down"
            )
    zones = {machine.zone for machine in machines}
    if 1 < len(zones) < after.n_max:
        risks.append(
            f"with {len(zones)} zones and {after.n_max} replicas, some replicas share a zone"
        )
    return risks


def _notes(after: Placement) -> list[str]:
    """A note if new nodes take no load from other zones or machines; otherwise empty."""
    moves = after.targets.items()
    givers = {node for p, new in moves for node in after.replicas[p] if node not in new}
    for level in FailureDomains._fields:
        domain_of = {
            node: getattr(after.failure_domains[node], level) for node in after.staying_members
        }
        domains = set(domain_of.values())
        joined = {domain_of[node] for node in after.joining_members}
        relieved = {domain_of[node] for node in givers & after.staying_members}
        if len(domains) <= after.n_max and relieved and relieved <= joined < domains:
            return [
                f"the new nodes reduce the load only on {_describe_domains(level, relieved)}: with"
                f" {len(domains)} {level}s and n_val {after.n_max}, each {level} holds all data."
                f" Add nodes to {_describe_domains(level, domains - joined)} too"
            ]
    return []


def _describe_domains(level: str, domains: Set[str]) -> str:
    return f"{level}{'s' if len(domains) > 1 else ''} {' and '.join(map(repr, sorted(domains)))}"
