"""Computes the placement changes that a cluster makes automatically, without an operator."""

from collections.abc import Collection, Iterable, Mapping

from dynamo.core.cluster.placement import (
    Placement,
    PlacementMember,
    PlacementRole,
    QuorumUnit,
    Replicas,
)
from dynamo.core.cluster.replica_counts import NVals, counts_during_resize
from dynamo.core.cluster.zones import failure_domains_of
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing import transitions
from dynamo.core.rebalancing.lanes import default_alignment
from dynamo.core.rebalancing.quorum_unit import (
    have_all_reached,
    is_due_to_count_machines,
    with_quorum_unit,
)
from dynamo.core.rebalancing.rebalance_progress import ClusterRebalanceProgress, SpreadStage
from dynamo.core.rebalancing.waves import WAVE_BYTES_MAX, split_into_waves


def next_automatic_placement(
    survey: ClusterRebalanceProgress,
    n_vals: NVals,
    *,
    may_admit: bool,
    may_switch_some: bool,
    overdue: Collection[NodeId] = (),
    wave_bytes_max: int = WAVE_BYTES_MAX,
) -> Placement | None:
    """The placement that the cluster should propose next; None if no change is needed.

    Args:
        survey: the current placement, and the nodes' progress reports.
        n_vals: the replication factors configured in the bucket properties.
        may_admit: whether to admit new nodes now, rather than wait for more to arrive.
        may_switch_some: whether to switch the copied partitions to their new replicas, in a new
            epoch, while others are still being copied.
        overdue: joining nodes that have been unreachable for too long. They are set to wait, and
            get no partitions.
        wave_bytes_max: the maximum amount of data that one node copies in one wave.
    """
    placement = survey.placement
    if is_due_to_count_machines(survey) and not placement.is_from_token_ring:
        return with_quorum_unit(placement, QuorumUnit.MACHINE_PENDING)
    after = _next_placement(
        survey, n_vals, overdue, may_admit=may_admit, may_switch_some=may_switch_some
    )
    if after is not None:
        return split_into_waves(after, survey, wave_bytes_max)
    if placement.queued and (may_switch_some or not placement.joint_replicas):
        after = split_into_waves(
            transitions.with_members(placement, placement.members), survey, wave_bytes_max
        )
        if after.queued != placement.queued:
            return after
    return None


def _next_placement(
    survey: ClusterRebalanceProgress,
    n_vals: NVals,
    overdue: Collection[NodeId],
    *,
    may_admit: bool,
    may_switch_some: bool,
) -> Placement | None:
    placement = survey.placement
    members = survey.members
    if placement.is_from_token_ring:
        return (
            transitions.placement_after_token_ring(placement, members, n_vals.now)
            if survey.has_gossip_converged
            else None
        )

    for node in overdue:
        if members[node].state is PlacementRole.STAYS:
            members[node] = members[node]._replace(state=PlacementRole.WAITS)
    joining = survey.admissible_nodes if may_admit else {}
    members |= joining
    if _staying_nodes(joining) or _is_misassigned(placement, members):
        return transitions.begin_rebalance(
            placement,
            with_enough_staying_members(members, placement),
            {},
            default_alignment(survey),
        )

    copied = [
        partition
        for partition in placement.joint_replicas
        if not survey.incomplete_replicas(partition)
    ]
    if copied and (may_switch_some or len(copied) == len(placement.joint_replicas)):
        return transitions.finish_moves(placement, members, copied)

    if (
        survey.has_gossip_converged
        and not placement.resizing
        and lacks_replica_counts(placement, n_vals)
    ):
        return transitions.begin_n_val_change(
            placement,
            members,
            counts_during_resize(placement.counts, n_vals),
            default_alignment(survey),
        )

    # If a Paxos proposal was abandoned half way, decide that epoch now. Otherwise the proposal
    # could take effect at the next change.
    if members != placement.members or survey.is_undecided:
        return transitions.with_members(placement, members)

    is_pending = placement.quorum_unit is QuorumUnit.MACHINE_PENDING
    if is_pending and have_all_reached(survey, SpreadStage.COMPARED):
        return with_quorum_unit(placement, QuorumUnit.MACHINE)
    return None


def lacks_replica_counts(placement: Placement, n_vals: NVals) -> bool:
    """Whether the placement lacks a new bucket type, or has an outdated `n_val` for a bucket."""
    return not n_vals.initial.keys() <= placement.counts.keys() or any(
        count.n != count.former for count in counts_during_resize(placement.counts, n_vals).values()
    )


def with_enough_staying_members(
    members: dict[NodeId, PlacementMember], placement: Placement
) -> dict[NodeId, PlacementMember]:
    """The members, with departures cancelled if too few nodes would remain for all replicas."""
    if len(_staying_nodes(members)) >= placement.n_max:
        return members
    needed = {**members}
    for node, member in members.items():
        weight = member.weight or int(node in placement.voters)
        if weight and member.state in (PlacementRole.STAYS, PlacementRole.LEAVES):
            needed[node] = member._replace(state=PlacementRole.STAYS, weight=weight)
    return needed


def has_too_few_staying_members(
    members: dict[NodeId, PlacementMember], placement: Placement
) -> bool:
    """Whether keys would have fewer replicas with these members than they have now."""
    return len(_staying_nodes(members)) < min(placement.n_max, len(placement.staying_members))


def has_avoidable_shared_machine(
    replicas: Iterable[Replicas], members: Mapping[NodeId, PlacementMember]
) -> bool:
    """Whether a machine gets a second replica of a partition before each machine has one."""
    sites = failure_domains_of(
        {node: member for node, member in members.items() if member.takes_partitions}
    )
    machines = len(set(sites.values()))
    return machines < len(sites) and any(
        len(set(map(sites.get, nodes[:machines]))) < len(nodes[:machines]) for nodes in replicas
    )


def _is_misassigned(placement: Placement, members: dict[NodeId, PlacementMember]) -> bool:
    """Whether a rebalance is needed.

    This is the case if a partition is assigned to a node that should hold none, or to too few nodes
    or machines.
    """
    staying = _staying_nodes(members)
    copies = min(placement.n_max, len(staying))
    return has_avoidable_shared_machine(placement.target_replicas, members) or any(
        len(nodes) < copies or not staying.issuperset(nodes) for nodes in placement.target_replicas
    )


def _staying_nodes(members: dict[NodeId, PlacementMember]) -> set[NodeId]:
    return {node for node, member in members.items() if member.takes_partitions}
