"""Rings whose replicas a test chooses."""

from dataclasses import replace

from dynamo.core.cluster.placement import PlacementMember, first_placement
from dynamo.core.cluster.ring import Ring


def ring_in_order(nodes, partitions):
    """A ring in which every partition prefers the nodes in this order."""
    return Ring(
        partitions,
        first_placement(dict.fromkeys(nodes, PlacementMember()), [tuple(nodes)] * partitions),
    )


def moving(ring, nodes):
    """The next ring, in which every partition moves to these nodes."""
    epoch, partitions = ring.epoch + 1, ring.partitions
    placement = replace(
        ring.placement,
        epoch=epoch,
        members=dict.fromkeys(nodes, PlacementMember()) | ring.placement.members,
        targets=dict.fromkeys(range(partitions), tuple(nodes)),
        changed=[epoch] * partitions,
    )
    return Ring(partitions, placement)
