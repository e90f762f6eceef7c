"""Zones: nodes of one zone may fail together, so the replicas of a key are spread over them."""

from collections.abc import Callable, Hashable, Sequence
from typing import TypeVar

_Node = TypeVar("_Node")


def spread_over_zones(walk: Sequence[_Node], zone_of: Callable[[_Node], Hashable]) -> list[_Node]:
    """Reorder the nodes of a walk so that its first nodes are in as many zones as possible.

    First comes the nearest node of every zone, then the second nearest of every zone, and so on.
    The nodes of each such round keep the order of the walk.
    """
    met: dict[Hashable, int] = {}
    rounds: dict[_Node, int] = {}
    for node in walk:
        zone = zone_of(node)
        rounds[node] = met[zone] = met.get(zone, 0) + 1
    return sorted(walk, key=rounds.__getitem__)
