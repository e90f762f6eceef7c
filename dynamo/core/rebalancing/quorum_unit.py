"""Switches a running cluster between quorums of nodes and quorums of machines.

    NODE <--> MACHINE_PENDING <--> MACHINE

Requests count machines in both machine states. Dumps and flushes rely on where acknowledged writes
are, so they count machines only in MACHINE. The middle state is skipped only where the
units are equivalent: no two members share a machine, or one machine holds all the data.

A cluster that counts nodes switches automatically, unless a command or a setting asks for nodes
(`is_due_to_count_machines`). That is how the data of older releases comes to count machines.

Why every acknowledged write spans enough machines in MACHINE
=============================================================
A write that counted nodes has W copies, each on or for a different primary. In one pending epoch
without moves, all nodes pass three stages together (`node/placement/spread_verifier.py`):

1. Each node uses that epoch for longer than a write's messages can have an effect. No write that
   counted nodes is acknowledged afterwards.
2. Each node waits until the hints that it now holds are gone. The write is then on W primaries.
3. Those are W machines, unless a partition has more replicas than there are machines. Each replica
   of such a partition fetches what it lacks from the replicas that share a machine.

The cluster returns to MACHINE_PENDING when a quorum can span more machines than before, or when a
node turns out to be on another machine (`with_justified_unit`). Growth needs no verification if
every member had its own machine before, since W nodes were then W machines.

Why the way back is safe
========================
A node with an older placement may still be in MACHINE. The pending epoch therefore marks every
partition as changed, so nodes that know it reject that node's dumps and flushes. NODE follows only
when they span too many machines to be omitted (`nodes_blocking_node_quorums`).
"""

from collections import Counter
from collections.abc import Iterator, Set
from dataclasses import replace
from typing import Literal

from dynamo.core.cluster.placement import Placement, QuorumUnit
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.rebalance_progress import ClusterRebalanceProgress, SpreadStage

UnitName = Literal["node", "machine"]


def with_quorum_unit(placement: Placement, unit: QuorumUnit) -> Placement:
    """The next placement, which differs only in its quorum unit."""
    return replace(placement, epoch=placement.epoch + 1, quorum_unit=unit)


def switched_placement(placement: Placement, name: UnitName) -> Placement:
    """The next placement, in which requests count this unit."""
    if name == "node":
        return with_quorum_unit(placement, QuorumUnit.NODE)
    return with_quorum_unit(placement, max(placement.quorum_unit, QuorumUnit.MACHINE_PENDING))


def fencing_placement(placement: Placement) -> Placement:
    """The next placement: it is pending, and its nodes reject every request of an older epoch."""
    after = with_quorum_unit(placement, QuorumUnit.MACHINE_PENDING)
    return replace(after, changed=[after.epoch] * len(after.changed))


def with_justified_unit(now: Placement, after: Placement) -> Placement:
    """`after`, in MACHINE_PENDING only if earlier writes may span too few of its machines."""
    if after.quorum_unit is QuorumUnit.NODE:
        return after
    if after.quorum_machines_max <= 1:
        return replace(after, quorum_unit=QuorumUnit.MACHINE)
    has_grown = now.data_machine_count < min(after.data_machine_count, after.n_max)
    is_renamed = any(
        now.failure_domains[node].machine != after.failure_domains[node].machine
        for node in now.members.keys() & after.members.keys()
    )
    if (has_grown and now.machines) or is_renamed:
        return replace(after, quorum_unit=QuorumUnit.MACHINE_PENDING)
    return after


def is_due_to_count_machines(survey: ClusterRebalanceProgress) -> bool:
    """Whether quorums count nodes although neither a command nor any member's setting asks for it.

    Every member must respond, because the setting of a silent one is unknown.
    """
    placement = survey.placement
    if placement.quorum_unit is not QuorumUnit.NODE or placement.is_unit_chosen:
        return False
    reports = survey.progress_by_node
    return all(
        node in reports and reports[node].wants_machine_quorums for node in _live_members(survey)
    )


def have_all_reached(
    survey: ClusterRebalanceProgress, stage: SpreadStage, others: Set[NodeId] = frozenset()
) -> bool:
    """Whether all members, and the `others`, report `stage` or a later one in the current epoch."""
    reached = {
        node
        for node, progress in survey.progress_by_node.items()
        if progress.epoch == survey.placement.epoch
        and progress.spread_stage >= stage
        and not progress.refills
    }
    return reached.issuperset(_live_members(survey) | others)


def sources_to_compare(placement: Placement, node: NodeId) -> Iterator[tuple[int, NodeId]]:
    """A node's partitions, each with every other replica that shares a machine with a replica."""
    machines = placement.machines
    for partition, replicas in enumerate(placement.replicas):
        if machines and node in replicas:
            copies = Counter(machines[replica] for replica in replicas)
            for replica in replicas:
                if replica != node and copies[machines[replica]] > 1:
                    yield partition, replica


def nodes_blocking_node_quorums(
    survey: ClusterRebalanceProgress, *, since_epoch: int, copies_max: int, has_flushed: bool
) -> set[NodeId]:
    """The members that must catch up before requests may count nodes again.

    Args:
        survey: the current placement, and the nodes' progress reports.
        since_epoch: the epoch that the members must know.
        copies_max: the highest W of any bucket.
        has_flushed: whether any bucket was ever flushed. A machine that missed a flush would serve
            the flushed keys once it can form a quorum alone, so every member is then needed.
    """
    placement = survey.placement
    if placement.quorum_machines_max <= 1:
        return set()
    reports = survey.progress_by_node
    informed = {node for node, progress in reports.items() if progress.epoch >= since_epoch}
    uninformed = _live_members(survey) - informed
    if has_flushed:
        return uninformed if uninformed or survey.has_gossip_converged else informed
    spanned = {placement.machines[node] for node in informed & placement.voters}
    if len(spanned) >= min(copies_max, placement.quorum_machines_max):
        return set()
    return uninformed


def _live_members(survey: ClusterRebalanceProgress) -> set[NodeId]:
    return survey.placement.members.keys() - survey.placement.departed_members - survey.removed
