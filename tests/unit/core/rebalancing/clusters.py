"""Placements and surveys of clusters that exist only as data."""

from dataclasses import replace

from dynamo.core.cluster.placement import PlacementMember
from dynamo.core.cluster.replica_counts import NVals
from dynamo.core.ids import Bucket, encode_bucket, type_prefix
from dynamo.core.rebalancing import transitions
from dynamo.core.rebalancing.rebalance_progress import ClusterRebalanceProgress, RebalanceProgress

TYPE = type_prefix(b"default")
BUCKET = encode_bucket(Bucket(b"default", b"b"))
N_IS_3 = NVals({TYPE: 3}, {TYPE: 3})

COPY_BYTES = 1_000_000
SEAT = PlacementMember(voter=b"disk")


def seats(size, zones=("",)):
    """Equally weighted members n1, n2, ..., assigned to the zones round robin."""
    return {f"n{i + 1}": SEAT._replace(zone=zones[i % len(zones)]) for i in range(size)}


def initial_placement(size, zones=("",), partitions=32, n=3):
    """The placement of equal nodes that started together."""
    return transitions.founding_placement(seats(size, zones), partitions, {TYPE: n}, born_ms=1)


def finished(placement):
    """The placement after all its moves."""
    return transitions.finish_moves(placement, placement.members, [*placement.targets])


def incoming(placement):
    """The receiving node of each copy in progress."""
    return [
        node for partition in placement.targets for node in placement.incoming_replicas(partition)
    ]


def held_by(placement, node):
    """The number of partitions that a node serves."""
    return sum(node in nodes for nodes in placement.replicas)


def surveyed(placement, *, silent=(), removed=(), copied=(), **special):
    """The members' progress reports. `special` overrides fields by node, or adds non-members."""
    removed = placement.departed_members.union(removed)
    progress_by_node = {}
    for node in sorted({*placement.members, *special} - {*silent, *removed}):
        usual = RebalanceProgress(
            epoch=placement.epoch,
            seat=SEAT._replace(machine=placement.members.get(node, SEAT).machine),
            copied=frozenset(copied),
            held_bytes=held_by(placement, node) * COPY_BYTES,
            room_bytes=10**12,
        )
        progress_by_node[node] = replace(usual, **special.get(node, {}))
    return ClusterRebalanceProgress(placement, progress_by_node, removed)
