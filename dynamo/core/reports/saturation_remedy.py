"""Chooses the steps that would add capacity to a cluster with saturated nodes."""

from collections import Counter, defaultdict
from collections.abc import Set
from itertools import permutations
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.core.reports.health_summary import HealthSummary

_FORWARDED_SHARE_MAX: Final = 0.2
"""If more of the writes are forwarded, clients are not sending them to their keys' primaries."""

_ALIGNED_SHARE_MIN: Final = 0.7
"""An aligned node shares at least this much with its main peer on each other machine."""


def saturation_remedy(seen: HealthSummary, saturated: Set[NodeId]) -> str:
    """The steps that apply to this cluster, starting with those that need no new machine."""
    steps = []
    if _has_unused_cores(seen, saturated):
        steps.append("Use the remaining cores by running more nodes per machine (`--processes`).")
    if _is_unaligned(seen):
        steps.append("Give each node fewer peers with `dynamo cluster change --align`.")
    forwarded = seen.sum_over_nodes(lambda local_health: local_health.recent.coord_redirs)
    writes = seen.sum_over_nodes(lambda local_health: local_health.recent.node_puts)
    if forwarded > _FORWARDED_SHARE_MAX * writes:
        steps.append(
            "Many writes are forwarded, so route HTTP requests by key"
            " (`dynamo prepare --route-by-key`)."
        )
    if steps:
        steps.append("If that is not enough, add nodes on new machines or reduce the load.")
    else:
        steps.append("Add nodes on new machines or reduce the load.")
    if saturated != seen.vitals.keys():
        steps.append(
            "Only some nodes are affected, so check for unevenly distributed clients, hot keys, and"
            " other processes that compete for the CPU."
        )
    return " ".join(steps)


def _has_unused_cores(seen: HealthSummary, saturated: Set[NodeId]) -> bool:
    node_counts = Counter(seen.machines.values())
    return any(
        (seen.vitals[node].available_cores or 0) > node_counts[seen.machines[node]]
        for node in saturated
    )


def _is_unaligned(seen: HealthSummary) -> bool:
    """Whether nodes replicate with several nodes of a machine where one would be enough."""
    situation = seen.situation
    machines = {
        member.node: seen.machines[member.node] for member in situation.nodes if member.partitions
    }
    node_counts = Counter(machines.values())
    n_max = max(situation.replica_sets)
    if situation.moving.partitions or len(node_counts) < n_max:
        return False
    shared: defaultdict[tuple[NodeId, str], Counter[NodeId]] = defaultdict(Counter)
    for replicas, partitions in situation.replica_sets[n_max].items():
        for node, peer in permutations(replicas.intersection(machines), 2):
            # Only machines with the same number of nodes have the same lanes.
            if node_counts[machines[node]] == node_counts[machines[peer]] > 1:
                shared[node, machines[peer]][peer] += partitions
    with_main_peers = sum(max(peers.values()) for peers in shared.values())
    return with_main_peers < _ALIGNED_SHARE_MIN * sum(peers.total() for peers in shared.values())
