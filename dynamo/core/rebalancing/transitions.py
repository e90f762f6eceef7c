"""The transitions from one placement to the next.

    partition    settled {O} --> moving {O, M} --> settled {M}       switched
                                      |----------> settled {O}       given up
                                      '----------> moving {O, M'}    another target

O is a partition's old replica set, and M its new one. A partition that is queued for its move
(`waves.py`) is still {O}. Every step keeps one of the sets of each partition, which the proof in
`core/cluster/placement.py` needs. Reordering a partition's nodes also counts as a rebalance, since
buckets with fewer replicas use only the first ones.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType

from dynamo.core.cluster.placement import (
    Placement,
    PlacementMember,
    PlacementRole,
    Replicas,
    first_placement,
)
from dynamo.core.cluster.replica_counts import Counts, unchanging_replica_counts
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.assignment import MemberWeightAndDomains, assign_partitions
from dynamo.core.rebalancing.lanes import Alignment

Members = Mapping[NodeId, PlacementMember]


def founding_placement(
    members: Members,
    partitions: int,
    ns: Mapping[bytes, int],
    born_ms: int,
    alignment: Alignment = Alignment.NONE,
) -> Placement:
    """The first placement of a new cluster, with the replication factors in `ns`."""
    replicas = assign_partitions(
        [()] * partitions, _member_loads(members), max(ns.values()), alignment
    )
    return replace(
        first_placement(members, replicas, born_ms=born_ms), counts=unchanging_replica_counts(ns)
    )


def placement_after_token_ring(
    of_tokens: Placement, members: Members, ns: Mapping[bytes, int]
) -> Placement:
    """The first agreed placement of a cluster with a legacy token ring. No key moves."""
    n_max = max(ns.values())
    replicas = [nodes[:n_max] for nodes in of_tokens.replicas]
    return replace(
        with_members(of_tokens, members), replicas=replicas, counts=unchanging_replica_counts(ns)
    )


def with_members(placement: Placement, members: Members) -> Placement:
    """The next placement, with these members and no new moves."""
    return replace(
        placement,
        epoch=placement.epoch + 1,
        members=members,
        has_grown=placement.has_grown or len(members) > 1,
    )


def begin_rebalance(
    placement: Placement,
    members: Members,
    successors: Mapping[NodeId, NodeId] = MappingProxyType({}),
    alignment: Alignment = Alignment.NONE,
) -> Placement:
    """The next placement, in which partitions start moving to give each member its fair load.

    Args:
        placement: the current placement.
        members: all members from now on, including those that must hand over their partitions.
        successors: for each replaced member, the node that takes its replica slots.
        alignment: which copies to place in lanes.
    """
    loads = _member_loads(members)
    wanted = list(placement.target_replicas)
    # Cancel a running move if a target node no longer takes partitions, or now replaces another
    # member and so gets that member's slots instead.
    receivers = {*loads, *successors} - set(successors.values())
    for partition in placement.targets:
        if not receivers.issuperset(placement.incoming_replicas(partition)):
            wanted[partition] = placement.replicas[partition]
    # Only a replacement that holds nothing inherits the replaced node's slots. Any other would
    # become overloaded, and have to give up replicas that it already has.
    empty = {old: new for old, new in successors.items() if new not in placement.voters}
    return begin_moves(
        placement,
        members,
        assign_partitions(
            replicas_after_replacement(wanted, empty), loads, placement.n_max, alignment
        ),
    )


def replicas_after_replacement(
    replicas: Sequence[Replicas], successors: Mapping[NodeId, NodeId]
) -> list[Replicas]:
    """The replicas of each partition after substituting each replaced node's successor."""
    return [tuple(successors.get(node, node) for node in nodes) for nodes in replicas]


def begin_moves(placement: Placement, members: Members, wanted: Sequence[Replicas]) -> Placement:
    """The next placement, in which partitions start moving to their `wanted` replicas.

    All moves start together, unless `split_into_waves` later queues some of them.
    """
    after = with_members(placement, members)
    targets = {
        partition: nodes
        for partition, nodes in enumerate(wanted)
        if nodes != placement.replicas[partition] or partition in placement.resizing
    }
    changed = [
        epoch if targets.get(partition) == placement.joint_replicas.get(partition) else after.epoch
        for partition, epoch in enumerate(placement.changed)
    ]
    copies_done = placement.copies_done if targets else 0
    return replace(
        after, targets=targets, queued=frozenset(), changed=changed, copies_done=copies_done
    )


def begin_n_val_change(
    placement: Placement, members: Members, counts: Counts, alignment: Alignment = Alignment.NONE
) -> Placement:
    """The next placement, which starts to apply changed `n_val`s and adds new bucket types."""
    assert not placement.resizing, "the former counts are still needed"
    before = replace(placement, counts=counts)
    if any(count.n != count.former for count in counts.values()):
        partitions = len(placement.replicas)
        changed = [placement.epoch + 1] * partitions
        before = replace(before, resizing=frozenset(range(partitions)), changed=changed)
    if before.n_max > placement.n_max:
        return begin_rebalance(before, members, {}, alignment)
    return begin_moves(before, members, [nodes[: before.n_max] for nodes in before.target_replicas])


def finish_moves(placement: Placement, members: Members, partitions: Collection[int]) -> Placement:
    """The next placement, in which only the new replicas serve these partitions."""
    assert placement.queued.isdisjoint(partitions), "a move is joint before it ends"
    after = with_members(placement, members)
    replicas = list(after.replicas)
    changed = list(after.changed)
    targets = {**after.targets}
    for partition in partitions:
        replicas[partition] = targets.pop(partition)
        changed[partition] = after.epoch
    copies = sum(len(placement.incoming_replicas(partition)) for partition in partitions)
    return replace(
        after,
        replicas=replicas,
        targets=targets,
        changed=changed,
        resizing=after.resizing.difference(partitions),
        copies_done=after.copies_done + copies if targets else 0,
    )


def abort_moves(placement: Placement) -> Placement:
    """The next placement, in which the partitions that still move stay on their old replicas.

    Leaving members that still serve a partition stay, and joining ones that serve none yet wait. A
    gateway that still serves a partition gets the lowest weight.
    """
    members = dict(placement.members)
    for node, member in placement.members.items():
        if member.state is PlacementRole.LEAVES and node in placement.voters:
            members[node] = member._replace(state=PlacementRole.STAYS)
        elif node in placement.joining_members:
            members[node] = member._replace(state=PlacementRole.WAITS)
        if not member.weight and node in placement.voters:
            members[node] = members[node]._replace(weight=1)
    return begin_moves(
        placement, members, [nodes[: placement.n_max] for nodes in placement.replicas]
    )


def _member_loads(members: Members) -> dict[NodeId, MemberWeightAndDomains]:
    return {
        node: MemberWeightAndDomains(member.weight, member.zone, member.machine)
        for node, member in members.items()
        if member.takes_partitions
    }
