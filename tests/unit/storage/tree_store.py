"""An object store with hash trees and a single partition."""

import random

from dynamo.core.encoding.codec import clock_of
from dynamo.core.merkle import digest_of
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.trees import MerkleTrees
from tests.unit.storage.samples import CommitWaiter

PARTITION = 7


class Opened:
    """Objects and their trees, all keys in one partition."""

    def __init__(self, disk=None, *, queued_bytes_max=2**20):
        self.disk = disk if disk is not None else SimulatedDisk()
        self.engine = MemoryEngine(self.disk, queued_bytes_max=queued_bytes_max)
        self.trees = MerkleTrees(self.engine, 256, lambda key: PARTITION, lambda bucket: 3)
        self.store = ObjectStore(self.engine, lambda key: PARTITION, random.Random(1), [self.trees])

    async def barrier(self):
        commit = CommitWaiter()
        self.trees.call_when_durable(commit)
        assert await commit.error() is None

    async def load(self, limit=100):
        self.trees.begin_load([PARTITION])
        await self.barrier()
        while self.trees.load_page(PARTITION, limit):
            pass

    async def merge(self, name, incoming):
        commit = CommitWaiter()
        self.store.merge(name, incoming, commit)
        assert await commit.error() is None

    @property
    def root(self):
        trees = self.trees.trees_of(PARTITION)
        return None if trees is None else sum(tree.root for tree in trees.values())

    def by_objects(self):
        root = 0
        for name, held in self.store.keys(PARTITION, b"", b"", 1000)[0]:
            root ^= digest_of(name, clock_of(held))
        return root
