"""Checks that the data which several nodes receive fits on the disk that they share.

Each node's own free space, which includes its size limit, is checked separately. Data that leaves a
node frees nothing for the others, because a store's file does not shrink.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Annotated, NamedTuple

import msgspec

from dynamo.core.ids import NodeId


class DiskSpace(NamedTuple):
    """A node's view of the disk that holds its store.

    Attributes:
        disk: equal for the nodes of a machine that draw on the same free space.
        free_bytes: the free space that is available to all of these nodes.
        unused_bytes: the space that this node's file already occupies and can still fill.
    """

    disk: Annotated[bytes, msgspec.Meta(max_length=16)]
    free_bytes: Annotated[int, msgspec.Meta(ge=0)]
    unused_bytes: Annotated[int, msgspec.Meta(ge=0)] = 0


class SpaceShortage(NamedTuple):
    """One node, or several on one disk, whose incoming data does not fit."""

    nodes: list[NodeId]
    needed_bytes: int
    free_bytes: int


def shared_disk_shortages(
    incoming_bytes: Mapping[NodeId, int], disks: Mapping[NodeId, tuple[str, DiskSpace]]
) -> list[SpaceShortage]:
    """The disks on which two or more stores would together grow beyond the free space.

    `disks` has the machine and disk of each node that has reported them.
    """
    growth_by_disk: dict[tuple[str, bytes], dict[NodeId, int]] = defaultdict(dict)
    for node, (machine, space) in disks.items():
        growth_bytes = incoming_bytes.get(node, 0) - space.unused_bytes
        if growth_bytes > 0:
            growth_by_disk[machine, space.disk][node] = growth_bytes
    shortages = []
    for growth in growth_by_disk.values():
        needed_bytes = sum(growth.values())
        free_bytes = max(disks[node][1].free_bytes for node in growth)
        if len(growth) > 1 and needed_bytes > free_bytes:
            shortages.append(SpaceShortage(sorted(growth), needed_bytes, free_bytes))
    return sorted(shortages)
