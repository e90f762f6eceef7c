"""Switches a running cluster between quorums of nodes and quorums of machines.

    NODE <--> MACHINE_PENDING <--> MACHINE

Requests count machines in both machine states. Dumps and flushes rely on where acknowledged writes
are, so they count machines only in MACHINE. Neither direction skips the middle state.
"""

from dataclasses import replace
from typing import Literal

from dynamo.core.cluster.placement import Placement, QuorumUnit
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.move_progress import ClusterMoveProgress

UnitName = Literal["node", "machine"]


def with_quorum_unit(placement: Placement, unit: QuorumUnit) -> Placement:
    """The next placement, which differs only in its quorum unit."""
    return replace(placement, epoch=placement.epoch + 1, quorum_unit=unit)


def switched_placement(placement: Placement, name: UnitName) -> Placement:
    """The next placement, in which requests count this unit."""
    if name == "node":
        return with_quorum_unit(placement, QuorumUnit.NODE)
    return with_quorum_unit(placement, max(placement.quorum_unit, QuorumUnit.MACHINE_PENDING))


def nodes_blocking_node_quorums(survey: ClusterMoveProgress, copies_max: int) -> set[NodeId]:
    """The members that must learn the current placement before requests may count nodes again.

    They may still be in state MACHINE, and would then trust a dump that omits a whole machine. That
    is harmless if the informed nodes, which reject an older epoch, span too many machines to omit.

    Args:
        survey: the current placement, and the nodes' progress reports.
        copies_max: the highest W of any bucket.
    """
    placement = survey.placement
    informed = {
        node
        for node, progress in survey.progress_by_node.items()
        if progress.epoch == placement.epoch
    }
    spanned = {placement.failure_domains[node].machine for node in informed & placement.voters}
    if len(spanned) >= min(copies_max, placement.quorum_machines_max):
        return set()
    return placement.members.keys() - informed - placement.departed_members - survey.removed
