"""Plans an operator's membership changes together, so that no replica has to move twice."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Annotated

import msgspec

from dynamo.core.cluster.placement import (
    WEIGHT_MAX,
    ZONE_CHARS_MAX,
    Placement,
    PlacementMember,
    PlacementRole,
)
from dynamo.core.cluster.zones import failure_domains_of
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing import transitions
from dynamo.core.rebalancing.lanes import Alignment, can_align, default_alignment
from dynamo.core.rebalancing.next_placement import (
    has_avoidable_shared_machine,
    has_too_few_staying_members,
    with_enough_staying_members,
)
from dynamo.core.rebalancing.quorum_unit import UnitName, switched_placement
from dynamo.core.rebalancing.rebalance_progress import (
    ClusterRebalanceProgress,
    estimate_replica_bytes,
)
from dynamo.core.rebalancing.report import node_shares_of, partitions_without_live_copy
from dynamo.core.rebalancing.shared_disks import shared_disk_shortages
from dynamo.core.rebalancing.votes import voters_needed
from dynamo.errors import BadRequest


class MembershipChanges(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The membership changes to plan. An empty request rebalances the existing members.

    Attributes:
        join: The waiting nodes to admit as members.
        leave: The members that should hand off their data and then stop.
        replace: Maps each member to the node that takes over its partitions. The replaced member
            leaves if it is reachable, and is otherwise declared dead.
        dead: The members that are permanently lost.
        weight: New relative weights, by node. A node with weight 0 becomes a gateway.
        zone: New zones, by node. A change applies to all nodes on the same machine.
        accept_loss: Confirms data loss. It must be the number of partitions that contain keys whose
            replicas are all on dead members.
        quorum_unit: Whether R, W and DW count nodes or distinct machines. This moves no data, and
            cannot be combined with other changes.
        align: Whether to move partitions so that each node replicates with few nodes of other
            machines. This can move most of the data.
    """

    join: Sequence[NodeId] = ()
    leave: Sequence[NodeId] = ()
    replace: Mapping[NodeId, NodeId] = msgspec.field(default_factory=dict)
    dead: Sequence[NodeId] = ()
    weight: Mapping[NodeId, int] = msgspec.field(default_factory=dict)
    zone: Mapping[NodeId, str] = msgspec.field(default_factory=dict)
    accept_loss: Annotated[int, msgspec.Meta(ge=0)] = 0
    # An unset field is neither sent nor in a plan's ID.
    quorum_unit: UnitName | msgspec.UnsetType = msgspec.UNSET
    align: bool | msgspec.UnsetType = msgspec.UNSET


class CommitPlanRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to apply a previewed membership change.

    Attributes:
        plan: The plan's ID.
    """

    plan: str


def planned_placement(changes: MembershipChanges, survey: ClusterRebalanceProgress) -> Placement:
    """Compute the next placement, which starts to apply these changes.

    Raises:
        BadRequest: the changes are invalid, or would lose data.
    """
    placement = survey.placement
    _check_names(changes, survey)
    check_voter_quorum(survey)
    if changes.quorum_unit is not msgspec.UNSET:
        given = {name for name, value in msgspec.to_builtins(changes).items() if value}
        if given != {"quorum_unit"}:
            raise BadRequest(
                "the quorum unit cannot be combined with other changes: change it separately"
            )
        return switched_placement(placement, changes.quorum_unit)
    dead = {*changes.dead, *changes.replace} - survey.progress_by_node.keys()
    if placement.targets and not dead:
        raise BadRequest(
            f"{len(placement.targets)} partitions are still being transferred: wait for the"
            " rebalance to finish, or run `dynamo cluster abort`"
        )
    members = _members_after(changes, survey, dead)
    wanted = transitions.replicas_after_replacement(placement.target_replicas, changes.replace)
    if changes.align is True:
        _check_alignable(members, placement.n_max)
        after = transitions.begin_rebalance(placement, members, changes.replace, Alignment.ALL)
    elif _only_replaces(changes, placement, members) and not has_avoidable_shared_machine(
        wanted, members
    ):
        after = transitions.begin_moves(placement, members, wanted)
    else:
        alignment = default_alignment(survey)
        after = transitions.begin_rebalance(placement, members, changes.replace, alignment)
    if dead:
        _check_loss(after, survey, changes.accept_loss)
    _check_free_space(after, survey)
    return after


def check_voter_quorum(survey: ClusterRebalanceProgress) -> None:
    """Check that enough voters are reachable to agree on the next placement.

    Raises:
        BadRequest: too few voters replied, or the first placement has not been agreed yet.
    """
    voters = survey.placement.voters
    if not survey.has_voter_quorum:
        silent = sorted(voters - survey.progress_by_node.keys() - survey.removed)
        wiped = sorted(node for node, remembers in survey.remembers_votes.items() if not remembers)
        needed = voters_needed(survey.placement, survey.remembers_votes.keys() - wiped)
        besides = (
            f" (not counting {', '.join(wiped)}, whose votes were lost with a disk)"
            if wiped
            else ""
        )
        raise BadRequest(
            f"a membership change requires votes from {needed} of {len(voters)}"
            f" members, but only {sum(survey.remembers_votes.values())} responded{besides}. Start"
            f" {', '.join(silent)}, or run `dynamo remove` for nodes that are permanently gone"
        )
    if survey.placement.is_from_token_ring:
        raise BadRequest("the cluster has not agreed on its initial placement yet: try again")


def _check_names(changes: MembershipChanges, survey: ClusterRebalanceProgress) -> None:
    if same := [old for old, new in changes.replace.items() if old == new]:
        raise BadRequest(
            f"no plan is needed to replace {same[0]:.64} with itself: start it with an empty data"
            " directory"
        )
    coming = [*changes.join, *changes.replace.values()]
    going = [*changes.leave, *changes.dead, *changes.replace]
    if twice := [node for node, count in Counter(coming + going).items() if count > 1]:
        raise BadRequest(f"{twice[0]:.64} is specified more than once")
    for node in coming:
        if node not in survey.progress_by_node or not survey.progress_by_node[node].seat.voter:
            raise BadRequest(f"{node:.64} is not responding: start it with this cluster's seeds")
    members = survey.members
    for node in (*going, *changes.weight, *changes.zone):
        if node not in coming and (
            node not in members or members[node].state is PlacementRole.GONE
        ):
            raise BadRequest(f"{node:.64} is not a member")
    for node in changes.leave:
        if node not in survey.progress_by_node:
            raise BadRequest(f"{node} is not responding: start it, or declare it dead")
    for node in changes.dead:
        if node in survey.progress_by_node:
            raise BadRequest(f"{node} is up: make it leave instead, so that it hands off its data")


def _members_after(
    changes: MembershipChanges, survey: ClusterRebalanceProgress, dead: set[NodeId]
) -> dict[NodeId, PlacementMember]:
    members = survey.members
    n = survey.placement.n_max
    for node in (*changes.join, *changes.replace.values()):
        members[node] = members.get(node, survey.progress_by_node[node].seat)._replace(
            state=PlacementRole.STAYS
        )
    for node in (*changes.leave, *changes.dead, *changes.replace):
        state = PlacementRole.GONE if node in dead else PlacementRole.LEAVES
        members[node] = members[node]._replace(state=state)
    for node, weight in changes.weight.items():
        if not 0 <= weight <= WEIGHT_MAX:
            raise BadRequest(
                f"weight for {node} must be between 0 and {WEIGHT_MAX}, got {weight!s:.20}"
            )
        members[node] = members[node]._replace(weight=weight)
    sites = failure_domains_of(members)
    for node, zone in changes.zone.items():
        if len(zone) > ZONE_CHARS_MAX:
            raise BadRequest(
                f"zone name must be at most {ZONE_CHARS_MAX} characters long, got {len(zone)}"
            )
        for mate in [other for other in members if sites[other] == sites[node]]:
            if changes.zone.get(mate, zone) != zone:
                raise BadRequest(
                    f"{node} and {mate} are on the same machine, so they must be in the same zone"
                )
            members[mate] = members[mate]._replace(zone=zone)
    if dead and not changes.leave:
        members = with_enough_staying_members(members, survey.placement)
    if has_too_few_staying_members(members, survey.placement):
        left = sum(member.takes_partitions for member in members.values())
        or_else = (
            ". If a node only lost its disk, no plan is needed: start it with an empty data"
            " directory"
            if dead
            else ""
        )
        raise BadRequest(
            f"buckets with n_val {n} require {n} members, but only {left} would remain: add nodes,"
            f" or lower n_val first{or_else}"
        )
    return members


def _only_replaces(
    changes: MembershipChanges, placement: Placement, members: Mapping[NodeId, PlacementMember]
) -> bool:
    """Whether the changes only replace nodes by new ones of the same weight and zone.

    Then only the partitions of the replaced nodes have to move.
    """
    if changes.join or changes.leave or changes.dead or changes.weight or changes.zone:
        return False
    return bool(changes.replace) and all(
        new not in placement.replica_nodes
        and old in placement.staying_members
        and (members[new].weight, members[new].zone) == (members[old].weight, members[old].zone)
        for old, new in changes.replace.items()
    )


def _check_alignable(members: Mapping[NodeId, PlacementMember], n: int) -> None:
    staying = {node: member for node, member in members.items() if member.takes_partitions}
    sites = list(failure_domains_of(staying).values())
    machines = len(set(sites))
    if machines == len(sites):
        raise BadRequest(
            "there is nothing to align, because no two nodes share a machine: run nodes with"
            " --processes, or set `machine` for nodes that share a host"
        )
    if not can_align(sites, n):
        raise BadRequest(
            f"aligning buckets with n_val {n} requires {n} machines, but the cluster would have"
            f" {machines}: add machines, or lower n_val first"
        )


def _check_loss(after: Placement, survey: ClusterRebalanceProgress, accepted: int) -> None:
    lost = partitions_without_live_copy(after, survey.progress_by_node)
    if lost and lost != accepted:
        raise BadRequest(
            f"in {lost} partitions, all replicas of keys with n_val {after.n_min} are on dead"
            " members or lost disks. Start one of the dead members, or accept the data loss with"
            f" --accept-loss {lost}"
        )


def _check_free_space(after: Placement, survey: ClusterRebalanceProgress) -> None:
    for load in node_shares_of(after, survey.progress_by_node):
        if load.room_bytes is not None and load.incoming_bytes > load.room_bytes:
            raise BadRequest(
                f"{load.node} needs about {load.incoming_bytes:,} bytes of free space, but has only"
                f" {load.room_bytes:,}"
            )
    reports = survey.progress_by_node
    each_bytes = estimate_replica_bytes(after, reports)
    incoming_bytes = Counter[NodeId]()
    for partition in after.targets:
        for node in after.incoming_replicas(partition):
            if node in reports and partition not in reports[node].copied:
                incoming_bytes[node] += each_bytes
    if shortages := shared_disk_shortages(incoming_bytes, survey.disks):
        nodes, needed_bytes, free_bytes = shortages[0]
        raise BadRequest(
            f"{', '.join(nodes)} share a disk and need about {needed_bytes:,} bytes of free space,"
            f" but it has only {free_bytes:,}: add disk space or another machine"
        )
