"""The rule `trees`: what a start restores of the hash trees equals a rebuild from the objects.

It is judged on the disk that each kill and power cut leaves, and on disks amid a checkpoint of the
trees: what is durable at any moment is what a power cut would leave then.
"""

import random
from collections import Counter, defaultdict
from contextlib import contextmanager, suppress
from dataclasses import replace
from unittest.mock import patch

from dynamo.core.encoding.codec import clock_of
from dynamo.core.merkle import HashTree, digest_of, key_position_in_tree, leaf_count_of
from dynamo.errors import Corrupted
from dynamo.node.repair import tree_checkpointer
from dynamo.node.repair.tree_checkpointer import TreeCheckpointer
from dynamo.storage import trees as trees_module
from dynamo.storage.memory_engine import MemoryEngine
from dynamo.storage.records import PARTITION_BYTES, partition_prefix, prefix_range_end, unseal
from dynamo.storage.tables import Table
from dynamo.storage.trees import MerkleTrees
from tests.planted.replacing import replaced
from tests.simulation.support.checks import Violation
from tests.simulation.support.service import JudgedWorld
from tests.simulation.swarm.cluster.plans import NAMED_SEEDS

IMAGES_MAX = 20
"""How many disks of a world are judged amid checkpoints. Each takes about 10 ms."""


@contextmanager
def small_journal(journal_bytes, rows_at_once=tree_checkpointer.ROWS_AT_ONCE):
    """While this lasts, every node stores its trees, and a few writes make a checkpoint."""
    with (
        patch.object(tree_checkpointer, "KEYS_MIN", 0),
        patch.object(tree_checkpointer, "JOURNAL_BYTES", journal_bytes),
        patch.object(tree_checkpointer, "ROWS_AT_ONCE", rows_at_once),
        patch.object(trees_module, "CHANGES_PER_CALL", 4),
    ):
        yield


def restored(engine, partitions, partition_of, n_of, n_vals_hash=bytes):
    """The trees that a start on this disk has before it reads the index. Nothing is written."""
    trees = MerkleTrees(engine, partitions, partition_of, n_of, n_vals_hash)
    trees.restore_from_snapshots()
    return trees


def wrong_partitions(engine, trees, partitions):
    """Sentences on trees and indexes that differ from the objects. It uses no code of the trees."""
    found = []
    for partition in range(partitions) if trees.complete else ():
        prefix = partition_prefix(partition)
        with suppress(Corrupted):  # a lost object is in the trees until it is noticed
            rows = engine.scan(Table.OBJECTS, prefix, prefix_range_end(prefix), 10**9)
            objects = (unseal(place, PARTITION_BYTES, record) for place, record in rows)
            digests = {key: digest_of(key, clock_of(state)) for key, state in objects}
            indexed = {key: digest for _, key, digest in trees.index.page(partition, b"", 10**9)[0]}
            if indexed != digests and None not in indexed.values():
                found.append(f"the index of partition {partition} is not that of its objects")
            held = trees.trees_of(partition)
            if held is not None and not _are_right(held, digests, trees, leaf_count_of(partitions)):
                found.append(f"the trees of partition {partition} are not those of its objects")
    return found


def _are_right(held, digests, trees, leaves):
    built = defaultdict(lambda: HashTree(leaves))
    for key, digest in digests.items():
        prefixes = list(filter(key.startswith, trees.stored.shared))
        for name in trees.n_of(key), *prefixes[:1]:  # a key belongs to its first prefix
            built[name].toggle_digest(key_position_in_tree(key), digest)
    return held.key_count == len(digests) and _leaves(held | held.shares) == _leaves(built)


def _leaves(trees):
    return {name: leaves for name, one in trees.items() if (leaves := one.to_bytes()).strip(b"\0")}


class TreesJudge:
    """Judges the disks of all worlds that run while it is `watching`."""

    def __init__(self, rng):
        self.violations = []
        self.counts = Counter()
        self._rng = rng
        self._worlds = set()

    def add_to(self, result):
        """The result of a world, with this rule."""
        violations = result.violations + self.violations
        return replace(result, violations=violations, seen=result.seen + self.counts)

    @contextmanager
    def watching(self):
        """Judge each crash, and some moments of checkpoints."""

        def judged_start(start):
            def noting(world, name):
                self._worlds.add(world)
                return start(world, name)

            return noting

        def judged_crash(crash):
            def judging(world, name, **how):
                node = world.machines[name].node
                crash(world, name, **how)
                self._judge(world.machines[name].disk, node, "after a crash")

            return judging

        def judged_commit(commit):
            async def judging(checkpointer, batch):
                await commit(checkpointer, batch)
                self._judge_some(checkpointer)

            return judging

        with (
            replaced(JudgedWorld, "start", judged_start),
            replaced(JudgedWorld, "crash", judged_crash),
            replaced(TreeCheckpointer, "_commit", judged_commit),
        ):
            yield self

    def _judge_some(self, checkpointer):
        when = "amid a checkpoint"
        if self.counts[f"trees judged {when}"] < IMAGES_MAX and self._rng.random() < 0.05:
            for machine in (one for world in self._worlds for one in world.machines.values()):
                if machine.node and machine.node.tree_checkpointer is checkpointer:
                    self._judge(machine.disk, machine.node, when)

    def _judge(self, disk, node, when):
        if node is None:
            return
        engine, ring, stores = MemoryEngine(disk), node.ring, node.stores
        n_vals = stores._n_of, stores._n_vals_hash
        trees = restored(engine, ring.partitions, ring.partition_of, *n_vals)
        self.counts[f"trees judged {when}"] += 1
        self.counts["trees restored"] += ring.partitions - len(trees.unloaded_partitions())
        self.violations += [
            Violation(rule="trees", key="*", text=f"{node.view.me}, {when}: {text}")
            for text in wrong_partitions(engine, trees, ring.partitions)
        ]


@contextmanager
def trees_of_seed(seed):
    """Gives the judge of a seed of the swarm. Two of three fresh seeds store their trees."""
    rng = random.Random(f"{seed}/trees")
    judge = TreesJudge(rng)
    if seed < NAMED_SEEDS or rng.random() < 1 / 3:
        yield judge
        return
    with small_journal(rng.choice((2**10, 2**12, 2**15)), rng.choice((2, 256))), judge.watching():
        yield judge
