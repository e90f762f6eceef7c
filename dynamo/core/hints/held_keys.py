"""The holder's side: the keys of its hints, and the nodes that must hear about them."""

import zlib
from collections.abc import Callable, Iterable
from typing import Final

from dynamo.core.cluster.placement import Placement
from dynamo.core.hints.key_filter import KeyFilter, position_and_fingerprint
from dynamo.core.ids import TAG_START, NodeId, bucket_and_type_prefixes, generation_prefix, group_of

_PREFIX_SLOTS: Final = 4096
"""Bounds the memory for a target's buckets. Buckets that share a slot cannot be told apart."""


def _slot_of(prefix: bytes) -> int:
    return zlib.crc32(prefix) % _PREFIX_SLOTS


def group_entry(tagged_bucket: bytes, group: bytes) -> bytes:
    """The entry that a filter has for each group with a hint. No key can be equal to it."""
    return tagged_bucket + TAG_START + group


class TargetKeys(KeyFilter):
    """The keys that have had a hint for one target since it last had none.

    Attributes:
        partitions: the ring partitions of those keys.
        prefix_slots: the hashes of their buckets and bucket types.
    """

    def __init__(self) -> None:
        super().__init__()
        self.partitions: set[int] = set()
        self.prefix_slots: set[int] = set()


class HeldKeys:
    """The keys of a node's hints. It is always up to date, so an announcement needs no scan.

    Attributes:
        by_target: has an entry for each node that has hints.
        on_added: called with the target and the key's position when a hint is added or changed.
        on_cleared: called when the last hint for a target is gone.
    """

    def __init__(self, partition_of: Callable[[bytes], int]) -> None:
        self.by_target: dict[NodeId, TargetKeys] = {}
        self.on_added: Callable[[NodeId, int], None] = lambda _target, _position: None
        self.on_cleared: Callable[[], None] = lambda: None
        self._partition_of = partition_of

    def add(self, target: NodeId, key: bytes) -> None:
        """Record that a hint was stored, or that a write was merged into it."""
        keys = self.by_target.get(target)
        if keys is None:
            keys = self.by_target[target] = TargetKeys()
        keys.partitions.add(self._partition_of(key))
        if key:
            keys.prefix_slots.update(map(_slot_of, bucket_and_type_prefixes(key)))
        else:  # an unreadable hint may belong to any bucket
            keys.prefix_slots.update(range(_PREFIX_SLOTS))
        group = group_of(key)
        for entry in [key] if group is None else [key, group_entry(generation_prefix(key), group)]:
            position, _ = position_and_fingerprint(entry)
            keys.add(position)
            self.on_added(target, position)

    def clear(self, target: NodeId) -> None:
        """Record that the last hint for a target is gone."""
        self.by_target.pop(target, None)
        self.on_cleared()

    def targets_with_prefix(self, prefix: bytes) -> list[NodeId]:
        """The nodes for which there may be hints in an encoded bucket or bucket type."""
        slot = _slot_of(prefix)
        return [target for target, keys in self.by_target.items() if slot in keys.prefix_slots]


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
