"""What a move of partitions means for each node, for an operator to read."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from dynamo.core.cluster.placement import Awaited, Placement
from dynamo.core.ids import NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeShare:
    """A node's part of the data now, and when nothing moves any more.

    Attributes:
        node: its id.
        zone: nodes of one zone may fail together.
        weight: its share of the load relative to others.
        copies_now: the replicas that it holds; a partition with N=3 has three.
        copies_then: the same at the end.
        bytes_now: the size of its data; None if it did not tell.
        bytes_then: the same at the end, estimated.
        room_bytes: how much more fits on its disk; None if it did not tell.
        leaves: whether it gives up what it holds.
    """

    node: NodeId
    zone: str
    weight: int
    copies_now: int
    copies_then: int
    bytes_now: int | None
    bytes_then: int | None
    room_bytes: int | None
    leaves: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Moves:
    """What moves in a placement.

    Attributes:
        epoch: of the placement.
        copies: all replicas of all partitions.
        moving: those of them that nodes have yet to copy.
        moving_bytes: their size, estimated; None if no node told its size.
        nodes: the shares of all members.
        zones_shared: partitions of which two replicas will be in one zone, although another zone
            has none.
    """

    epoch: int
    copies: int
    moving: int
    moving_bytes: int | None
    nodes: list[NodeShare]
    zones_shared: int


def moves_of(
    placement: Placement, held_bytes: Mapping[NodeId, int], room_bytes: Mapping[NodeId, int]
) -> Moves:
    """What moves in a placement, given what the nodes told of their disks."""
    now = Counter(node for nodes in placement.replicas for node in nodes)
    wanted = [placement.targets.get(p, nodes) for p, nodes in enumerate(placement.replicas)]
    then = Counter(node for nodes in wanted for node in nodes)
    moving = sum(
        len(set(nodes).difference(placement.replicas[partition]))
        for partition, nodes in placement.targets.items()
    )
    told = [node for node in held_bytes if now[node]]
    copy_bytes = (
        sum(held_bytes[node] for node in told) / sum(now[node] for node in told) if told else None
    )
    nodes = [
        NodeShare(
            node=node,
            zone=seat.zone,
            weight=seat.weight,
            copies_now=now[node],
            copies_then=then[node],
            bytes_now=held_bytes.get(node),
            bytes_then=None if copy_bytes is None else round(copy_bytes * then[node]),
            room_bytes=room_bytes.get(node),
            leaves=seat.leaves,
        )
        for node, seat in sorted(placement.members.items())
    ]
    zones = {node: seat.zone for node, seat in placement.members.items()}
    in_use = {seat.zone for seat in placement.members.values() if not seat.leaves}
    return Moves(
        epoch=placement.epoch,
        copies=sum(now.values()),
        moving=moving,
        moving_bytes=None if copy_bytes is None else round(copy_bytes * moving),
        nodes=nodes,
        zones_shared=sum(
            len({zones.get(node, "") for node in nodes}) < min(len(nodes), len(in_use))
            for nodes in wanted
        ),
    )


def waits_for(
    missing: Iterable[Collection[Awaited]], reachable: Collection[NodeId]
) -> dict[NodeId, int]:
    """The nodes that cannot be reached, and how many moving partitions wait for each."""
    waits: Counter[NodeId] = Counter()
    for pairs in missing:
        waits.update({node for pair in pairs for node in pair if node not in reachable})
    return dict(waits)
