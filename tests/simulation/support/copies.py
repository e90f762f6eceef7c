"""Where the copies of a key are in a simulated cluster, seen from above."""

from collections.abc import Iterable

from chaos.simulation.world import World
from dynamo.core.buckets.property_settings import SLOTS_PREFIXES
from dynamo.core.encoding.codec import clock_of
from dynamo.core.ids import Key, NodeId, decode_key, encode_key
from dynamo.core.merkle import digest_of
from dynamo.core.objects.dead_keys import is_dead
from dynamo.node.node import Node
from dynamo.storage.records import PARTITION_BYTES
from dynamo.storage.tables import Table

Held = tuple[bytes | None, dict[NodeId, bytes]]
"""A node's own copy of a key, and the hints it keeps for others; encoded states."""


def primaries(node: Node, key: Key, n: int = 3) -> list[NodeId]:
    """Who should hold a key, as a node sees it."""
    return list(node.view.preference_list(node.view.generations.encode_key(key), n).primaries)


def stored_key(world: World, key: Key) -> bytes:
    """A key as the nodes hold it, in the current generation of its bucket."""
    node = next(world.running_nodes(), None)
    return node.view.generations.encode_key(key) if node else encode_key(key)


def copies_by_node(world: World, key: Key) -> dict[NodeId, Held]:
    """What each running node has of a key on its disk."""
    encoded = stored_key(world, key)
    return {node.view.me: node.stores.copy_and_hints_of(encoded) for node in world.running_nodes()}


def holders(world: World, key: Key) -> set[NodeId]:
    """Who has anything of a key, as a copy or as a hint."""
    return {name for name, (copy, hints) in copies_by_node(world, key).items() if copy or hints}


def only_copy_is_damaged(world: World, key: Key, n: int) -> bool:
    """Whether a primary has a damaged record of a key, and nobody has anything to replace it."""
    encoded = stored_key(world, key)
    nodes = primaries(next(world.running_nodes()), key, n)
    is_damaged = any(world.node(name).stores.objects.is_lost(encoded) for name in nodes)
    return is_damaged and not holders(world, key)


def hints(world: World, key: Key) -> list[tuple[NodeId, NodeId]]:
    """Who holds a hint of a key, and for whom."""
    return [
        (name, target) for name, (_, kept) in copies_by_node(world, key).items() for target in kept
    ]


def convergence_problems(world: World, keys: Iterable[Key], n: int = 3) -> list[str]:
    """What still differs between replicas, or waits to be handed over."""
    found = []
    for key in keys:
        copies = copies_by_node(world, key)
        wanted = primaries(next(world.running_nodes()), key, n)
        if len({copies.get(name, (None, {}))[0] for name in wanted}) > 1:
            found.append(f"the primaries of {key.key.decode()} differ")
        if kept := hints(world, key):
            found.append(f"hints for {key.key.decode()}: {kept}")
    return found


def misplaced_copies(world: World, keys: Iterable[Key], n: int = 3) -> list[str]:
    """Copies on nodes that are no primaries of their keys."""
    node = next(world.running_nodes())
    return [
        f"{name} holds {key.key.decode()}"
        for key in keys
        for name, (copy, _) in copies_by_node(world, key).items()
        if copy and name not in primaries(node, key, n)
    ]


def tombstones(world: World, keys: Iterable[Key]) -> list[str]:
    """The keys that are deleted and not forgotten yet."""
    return [
        key.key.decode()
        for key in keys
        if any(copy and is_dead(copy, 0) for copy, _ in copies_by_node(world, key).values())
    ]


def unswept(world):
    """The nodes that have keys of past generations on their disks."""
    return [
        node.view.me
        for node in world.running_nodes()
        if not all(
            node.view.generations.is_in_current_generation(place[PARTITION_BYTES:])
            for place in node.stores.engine.keys(Table.OBJECTS, b"", None, 10**6)
        )
    ]


def transaction_slots(world: World, n: int) -> list[Key]:
    """The keys that transactions have created for their commit records, if they have N replicas."""
    properties_of = next(world.running_nodes()).view.properties.properties_of
    stored = (
        place[PARTITION_BYTES:]
        for node in world.running_nodes()
        for place in node.stores.engine.keys(Table.OBJECTS, b"", None, 10**6)
    )
    slots = [decode_key(key) for key in stored if key.startswith(SLOTS_PREFIXES)]
    return [slot for slot in slots if properties_of(slot[:2]).n_val == n]


def wrong_trees(world: World, keys: Iterable[Key], n: int = 3) -> list[str]:
    """Hash trees whose roots are not those of what the primaries hold.

    Where replicas hold the same, trees that are right are equal.
    """
    ring = next(world.running_nodes()).ring
    wanted: dict[tuple[NodeId, int], int] = {}
    for key in dict.fromkeys([*keys, *transaction_slots(world, n)]):
        encoded = stored_key(world, key)
        partition = ring.partition_of(encoded)
        for name, (copy, _) in copies_by_node(world, key).items():
            if copy:
                digest = digest_of(encoded, bytes(clock_of(copy)))
                wanted[name, partition] = wanted.get((name, partition), 0) ^ digest
    found = []
    for node in world.running_nodes():
        for partition in range(ring.partitions):
            trees = node.stores.trees.trees_of(partition)
            if trees is None:
                found.append(f"{node.view.me} has not loaded the trees of {partition}")
                continue
            tree = trees.get(n)
            if (tree.root if tree else 0) != wanted.get((node.view.me, partition), 0):
                found.append(f"the tree of {partition} at {node.view.me} is not that of its keys")
    return found


def hint_accounting_errors(world: World) -> list[str]:
    """Nodes that cannot account for every hint they ever kept."""
    found = []
    for node in world.running_nodes():
        counts = node.stores.hints.counts
        kept = node.stores.hints.hint_count
        if counts.stored != counts.delivered + counts.superseded + counts.expired + kept:
            found.append(f"{node.view.me} holds {kept} hints after {counts}")
    return found
