"""An object store with hash trees and a scrubber, which tests can crash and restart."""

import asyncio
import random
from collections.abc import Callable

from hypothesis import strategies as st

from chaos.simulation.world import until
from dynamo.core.cluster.ring import Ring
from dynamo.core.encoding.codec import clock_of
from dynamo.core.ids import Bucket
from dynamo.core.merkle import HashTree, digest_of, key_position_in_tree, leaf_count_of
from dynamo.node.pacing import Pacer
from dynamo.node.repair.scrubber import Scrubber
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.records import storage_key_of
from dynamo.storage.tables import Table
from dynamo.storage.trees import MerkleTrees
from tests.unit.storage.samples import A, CommitWaiter, blind, key, state, write_one

PARTITIONS = 4
KEYS = [key(b"k%d" % number, bucket) for bucket in (b"three", b"two") for number in range(8)]
LONG = [key(b"k" * 600 + b"%d" % number) for number in range(3)]
RING = Ring(PARTITIONS)

Roots = dict[tuple[int, int], list[int]]
"""Digests of each tree, by partition and n."""


def n_of(bucket: Bucket) -> int:
    return 2 if bucket.bucket == b"two" else 3


class Kept:
    """The objects, trees and scrubbing of a node. `crash` restarts them on the same disk."""

    def __init__(self) -> None:
        self.disk = SimulatedDisk()
        self.rng = random.Random(1)
        self.n_of: Callable[[Bucket], int] = n_of
        self._open()

    def _open(self) -> None:
        self.engine = MemoryEngine(self.disk, delay_s=lambda: 0.0001)
        partition_of = RING.partition_of
        self.trees = MerkleTrees(self.engine, PARTITIONS, partition_of, lambda b: self.n_of(b))
        self.store = ObjectStore(self.engine, partition_of, self.rng, [self.trees])
        pacer = Pacer(asyncio.get_running_loop().time, p99_s_max=1)
        pacer.rate = 1e6
        self.scrubber = Scrubber(self.trees, self.store, pacer, partitions=PARTITIONS)
        self.task = asyncio.get_running_loop().create_task(self._keep_loaded())

    async def _keep_loaded(self) -> None:
        while True:
            await self.scrubber.keep_trees_loaded()

    def crash(self, survivors: int) -> None:
        self.task.cancel()
        self.engine.crash(survivors=survivors)
        self._open()

    async def settled(self) -> None:
        """Wait until all commits are done and the trees are loaded."""
        commit = CommitWaiter()
        self.trees.call_when_durable(commit)
        await commit.error()
        await until(lambda: not self.trees.unloaded_partitions(), within_s=60)

    async def merge(self, name: bytes, incoming: bytes) -> None:
        commit = CommitWaiter()
        self.store.merge(name, incoming, commit)
        assert await commit.error() is None

    def row(self, table: Table, name: bytes) -> bytes:
        """The storage key of the object or of the entry of a key."""
        if table is Table.TREES:
            return self.trees.index.storage_key(name)
        return storage_key_of(RING.partition_of(name).to_bytes(2, "big"), name)

    def in_memory(self) -> Roots:
        return {
            (partition, n): leaves(tree)
            for partition in range(PARTITIONS)
            for n, tree in (self.trees.trees_of(partition) or {}).items()
            if tree.root
        }

    def by_objects(self) -> Roots:
        trees: dict[tuple[int, int], HashTree] = {}
        for partition in range(PARTITIONS):
            for name, held in self.store.keys(partition, b"", b"", 1000)[0]:
                tree = trees.setdefault(
                    (partition, self.trees.n_of(name)), HashTree(leaf_count_of(PARTITIONS))
                )
                tree.toggle_digest(key_position_in_tree(name), digest_of(name, clock_of(held)))
        return {of: leaves(tree) for of, tree in trees.items()}

    def indexed(self) -> dict[bytes | None, int | None]:
        return {
            name: digest
            for partition in range(PARTITIONS)
            for _, name, digest in self.trees.index.page(partition, b"", 1000)[0]
        }


def leaves(tree: HashTree) -> list[int]:
    """Digests of a few hundred parts of a tree, because different trees may have the same root."""
    step = leaf_count_of(PARTITIONS) // 256
    return [tree.root, *(tree.digest(first, step) for first in range(0, 256 * step, step))]


keys = st.sampled_from(KEYS + LONG)


async def act(kept: Kept, action: tuple[str, bytes | None], turn: int) -> None:
    what, name = action
    if what == "fail":
        kept.engine.fail_next_commit(CommitFault.FULL)
    elif what == "wait":
        await asyncio.sleep(0)
    elif what == "settle":
        await asyncio.sleep(0.06)
    elif what == "crash":
        kept.crash(survivors=turn % (kept.engine.pending_commit_count + 1))
    elif what == "unload":
        kept.trees.unload(range(PARTITIONS))
    elif name is None:
        raise AssertionError(what)
    elif what == "write":
        write_one(kept.store, name, blind(b"%d" % turn), lambda error: None)
    elif what == "merge":
        kept.store.merge(name, state(A, *[b"x"] * (1 + turn)), lambda error: None)
    elif what == "forget":
        if kept.store.newest_state(name) is not None:
            kept.store.collect_dead_objects([name], lambda *_: True, lambda error: None)
    else:
        table = Table.OBJECTS if what == "damage" else Table.TREES
        if kept.disk.get(table, kept.row(table, name)) is not None:
            kept.disk.corrupt(table, kept.row(table, name), random.Random(turn))
