"""The holder's side: the keys of its hints, and the nodes that must hear about them."""

from collections.abc import Callable, Iterable

from dynamo.core.cluster.placement import Placement
from dynamo.core.hints.key_filter import KeyFilter, position_and_fingerprint
from dynamo.core.ids import NodeId


class TargetKeys(KeyFilter):
    """The keys that have had a hint for one target since it last had none.

    Attributes:
        partitions: the ring partitions of those keys.
        predates_replicas: an `n_val` has been raised since the first of these hints was stored.
    """

    def __init__(self) -> None:
        super().__init__()
        self.partitions: set[int] = set()
        self.predates_replicas = False


class HeldKeys:
    """The keys of a node's hints. It is always up to date, so an announcement needs no scan.

    Attributes:
        by_target: has an entry for each node that has hints.
        on_added: called with the target and the key's position when a hint is added or changed.
    """

    def __init__(self, partition_of: Callable[[bytes], int]) -> None:
        self.by_target: dict[NodeId, TargetKeys] = {}
        self.on_added: Callable[[NodeId, int], None] = lambda _target, _position: None
        self._partition_of = partition_of

    def add(self, target: NodeId, key: bytes) -> None:
        """Record that a hint was stored, or that a write was merged into it."""
        keys = self.by_target.get(target)
        if keys is None:
            keys = self.by_target[target] = TargetKeys()
        position, _ = position_and_fingerprint(key)
        keys.add(position)
        keys.partitions.add(self._partition_of(key))
        self.on_added(target, position)

    def clear(self, target: NodeId) -> None:
        """Record that the last hint for a target is gone."""
        self.by_target.pop(target, None)


def replicas_that_await(
    target: NodeId, partitions: Iterable[int], placement: Placement, n_vals: Iterable[int]
) -> set[NodeId]:
    """The nodes that may receive a target's hints in these partitions.

    That is the target, and the replicas of each partition that has moved away from it or is about
    to. The keys' buckets are unknown, so a partition counts as moved if it is for any of `n_vals`.
    """
    replicas = {target}
    moving = placement.joint_replicas
    for n in n_vals:
        for partition in partitions:
            primaries = moving.get(partition, placement.replicas[partition])[:n]
            if target not in primaries:
                replicas.update(primaries)
    return replicas
