"""Finds a key's copies on the simulated disks, without asking a node or using its counting."""

from itertools import combinations
from typing import NamedTuple

from dynamo.core.encoding.codec import decode_siblings, decode_value
from dynamo.storage.hints.hint_format import hint_storage_key, unseal_hint
from dynamo.storage.records import PARTITION_BYTES, partition_prefix, storage_key_of, unseal
from dynamo.storage.tables import Table
from tests.simulation.support.copies import stored_key


class Copy(NamedTuple):
    """A durable state. Its holder and its target are the same node, unless it is a hint."""

    holder: str
    target: str


def copies_of(world, key, *, is_delete):
    """The copies of a key's only value, or of its tombstone, including those of stopped nodes."""
    return [
        copy
        for copy, state in _states_of(world, stored_key(world, key))
        if has_sibling(decode_siblings(state), deleted=is_delete)
    ]


def has_sibling(siblings, *, deleted):
    return any(decode_value(value).deleted == deleted for _, value in siblings.dots())


def failures_to_hide(copies, machine_of):
    """The fewest machines that include the holder or the target of every copy."""
    pairs = [{*map(machine_of, copy)} for copy in copies]
    machines = set().union(*pairs)
    return next(
        count
        for count in range(len(machines) + 1)
        for failed in combinations(machines, count)
        if all(pair.intersection(failed) for pair in pairs)
    )


def _states_of(world, encoded):
    partition = next(world.running_nodes()).ring.partition_of(encoded)
    own_key = storage_key_of(partition_prefix(partition), encoded)
    hint_keys = {target: hint_storage_key(target, partition, encoded) for target in world.machines}
    for node in world.names:
        disk = world.machines[node].disk
        if record := disk.get(Table.OBJECTS, own_key):
            yield Copy(node, node), unseal(own_key, PARTITION_BYTES, record)[1]
        for target, hint_key in hint_keys.items():
            if record := disk.get(Table.HINTS, hint_key):
                yield Copy(node, target), unseal_hint(hint_key, record)[1]
