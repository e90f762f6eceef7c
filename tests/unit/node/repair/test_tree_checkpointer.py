"""A restart never restores an incorrect hash tree, and usually restores all of them."""

import asyncio
import random
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chaos.simulation.loop import simulate
from dynamo.core import merkle
from dynamo.errors import Overloaded
from dynamo.node.pacing import Pacer
from dynamo.node.repair.scrubber import Scrubber
from dynamo.node.repair.tree_checkpointer import TreeCheckpointer
from dynamo.storage import bucket_ns, tree_journal, tree_snapshots
from dynamo.storage.engine import TREES_PREFIX
from dynamo.storage.memory_engine import CommitFault, MemoryEngine
from dynamo.storage.objects import ObjectStore
from dynamo.storage.records import prefix_range_end
from dynamo.storage.tables import Table
from dynamo.storage.trees import MerkleTrees
from tests.planted.tree_bugs import replay_ignores_gaps
from tests.search import sized
from tests.simulation.swarm.cluster.stored_trees import restored, small_journal, wrong_partitions
from tests.unit.node.repair.scrubbed_store import KEYS, LONG, PARTITIONS, RING, Kept, act, keys
from tests.unit.storage.samples import A, blind, key, state, write_one

JOURNAL_BYTES = 2**12
MANY = [key(b"m%d" % number) for number in range(400)]


class Stored(Kept):
    """A node's stores with a checkpointer."""

    n_vals_hash = b""

    def _open(self):
        self.engine = MemoryEngine(self.disk, delay_s=lambda: 0.0001)
        self.trees = trees = self.restored(self.engine)
        self.store = ObjectStore(self.engine, RING.partition_of, self.rng, [trees], "", trees.index)
        pacer = Pacer(asyncio.get_running_loop().time, p99_s_max=1)
        pacer.rate = 1e6
        self.scrubber = Scrubber(trees, self.store, pacer, partitions=PARTITIONS)
        self.checkpointer = TreeCheckpointer(self.engine, trees, self.store)
        self.task = asyncio.gather(self._keep_loaded(), self._keep_stored())
        self.task.add_done_callback(asyncio.Future.exception)

    async def _keep_stored(self):
        while True:
            await self.checkpointer.checkpoint_when_due()

    def restored(self, engine):
        n_vals = lambda bucket: self.n_of(bucket), lambda: self.n_vals_hash
        return restored(engine, PARTITIONS, RING.partition_of, *n_vals)

    def wrongs(self):
        """The partitions that a restart would restore incorrectly after a power failure now."""
        engine = MemoryEngine(self.disk)
        return wrong_partitions(engine, self.restored(engine), PARTITIONS)

    def rows(self, prefix):
        return self.disk.scan(Table.META, prefix, prefix_range_end(prefix), 10**6)

    async def filled(self, names=KEYS):
        await asyncio.sleep(1)
        for name in names:
            await self.merge(name, state(A, b"x"))
        await asyncio.sleep(1)


def run(scenario, journal_bytes=JOURNAL_BYTES):
    async def main(_loop):
        kept = Stored()
        try:
            return await scenario(kept)
        finally:
            kept.task.cancel()

    with small_journal(journal_bytes, 2), patch.object(merkle, "LEAVES_IN_ALL", 2**8):
        return simulate(main)


actions = st.one_of(
    st.tuples(st.sampled_from(["write", "write", "merge", "forget", "damage"]), keys),
    st.tuples(st.sampled_from(["fail", "wait", "settle", "crash", "unload"]), st.none()),
    st.tuples(st.sampled_from(["commit", "commit", "commit", "short", "n", "share"]), st.none()),
    st.just(("nearly full", None)),
)


@given(st.lists(actions, max_size=50), st.sampled_from([2**8, 2**11]))
@settings(max_examples=sized(40, thorough=1500), deadline=None)
def test_restored_trees_match_rebuild_after_power_failure_at_any_point(history, journal_bytes):
    async def scenario(kept):
        await kept.filled(KEYS[::3])
        for turn, (what, name) in enumerate(history):
            if what == "commit":
                await asyncio.sleep(0.00011)
            elif what == "short":
                kept.disk.bytes_max = 2**40 if kept.disk.bytes_max == 2**20 else 2**20
            elif what == "nearly full":
                kept.disk.bytes_max = kept.disk.held_bytes + 2**16
            elif what == "n":
                kept.n_of = lambda bucket, turn=turn: 1 + (len(bucket.bucket) + turn) % 3
                kept.trees.on_properties_changed()
            elif what == "share":
                kept.trees.track_shared_prefixes((KEYS[0][:-2],) * (turn % 2))
            else:
                await act(kept, (what, name), turn)
            assert kept.wrongs() == []
        await asyncio.sleep(15)
        assert kept.wrongs() == wrong_partitions(kept.engine, kept.trees, PARTITIONS) == []
        assert kept.trees.unloaded_partitions() == []

    run(scenario, journal_bytes)


def test_writes_are_rejected_only_while_checkpoints_lag(monkeypatch):
    monkeypatch.setattr(tree_journal, "BEHIND_BYTES_MAX", 2 * JOURNAL_BYTES)

    async def scenario(kept):
        await kept.filled()
        with patch.object(kept.checkpointer, "checkpoint", side_effect=Overloaded("queue")):
            with pytest.raises(Overloaded, match="cannot keep up") as refusal:
                await kept.filled(MANY)
            assert refusal.value.definite
            assert kept.trees.index.journal.new_bytes < 3 * JOURNAL_BYTES
        await asyncio.sleep(2)
        await kept.filled(MANY)
        assert kept.wrongs() == []

    run(scenario)


def test_startup_reads_bounded_journal_and_no_index_entries():
    async def scenario(kept):
        await kept.filled(MANY + LONG)
        assert sum(len(record) for _, record in kept.rows(tree_journal.PREFIX)) < 2 * JOURNAL_BYTES
        engine, read = MemoryEngine(kept.disk), set()
        for name in "get", "scan":
            right = getattr(engine, name)
            setattr(engine, name, lambda table, *a, r=right: read.add(table) or r(table, *a))
        assert kept.restored(engine).key_count() == len(MANY + LONG)
        assert (read, kept.wrongs()) == ({Table.META}, [])

    run(scenario)


def test_listings_merge_the_journal_with_the_index_on_the_disk():
    async def scenario(kept):
        await kept.filled(MANY[:100])
        await kept.checkpointer.close()
        await kept.filled(MANY[100:150])
        for name in MANY[:75]:
            kept.store.collect_dead_objects([name], lambda *_: True, lambda error: None)
        await kept.settled()
        index, listed = kept.trees.index, []
        assert kept.disk.count(Table.TREES) == 100
        for partition in range(PARTITIONS):
            after, more = b"", True
            while more:
                entries, more = index.page(partition, after, 2)
                listed += [entry.key for entry in entries]
                after = entries[-1].storage_key
        assert listed == sorted(MANY[75:150], key=index.storage_key)
        held = [name in listed for name in MANY]
        assert [*map(index.has_entry, MANY)] == [*map(bool, index.digests(MANY))] == held
        first = [name for name in MANY if RING.partition_of(name) == 0]
        assert index.digests_in_partition(0, first) == index.digests(first)

    run(scenario, 2**20)


def test_write_based_on_failed_commit_invalidates_snapshots():
    async def scenario(kept):
        await kept.filled()
        kept.engine.fail_next_commit(CommitFault.FULL)
        for value in b"refused", b"stored":
            write_one(kept.store, KEYS[0], blind(value), lambda error: None)
        await asyncio.sleep(0.00011)
        return kept.wrongs()

    assert run(scenario, 2**20) == []
    with replay_ignores_gaps():
        assert run(scenario, 2**20)


@pytest.mark.parametrize(
    "prefix", [tree_journal.PREFIX, tree_snapshots.PREFIX, tree_snapshots.HEADER_KEY]
)
def test_damaged_rows_are_replaced_after_a_start(prefix):
    async def scenario(kept):
        await kept.filled()
        kept.disk.corrupt(Table.META, kept.rows(prefix)[-1][0], random.Random(1))
        kept.crash(0)
        assert kept.trees.unloaded_partitions()
        await asyncio.sleep(5)
        kept.crash(0)
        assert (kept.trees.key_count(), kept.wrongs()) == (len(KEYS), [])

    run(scenario, 2**20)


def test_scrubber_replaces_only_incorrect_tree_and_snapshot():
    async def scenario(kept):
        await kept.filled()
        kept.trees.trees_of(0)[3].toggle_digest(1, 1)
        await kept.checkpointer.close()
        kept.crash(0)
        right = kept.trees.trees_of(1)
        assert kept.wrongs()
        await kept.scrubber.scan()
        assert (kept.trees.mended, kept.trees.trees_of(1) is right) == (1, True)
        kept.crash(0)
        assert (kept.trees.key_count(), kept.wrongs()) == (len(KEYS), [])

    with patch("dynamo.node.repair.scrubber.ROUND_S_MIN", 8):
        run(scenario)


@pytest.mark.parametrize("buckets_max", [10_000, 1], ids=["few buckets", "many buckets"])
def test_snapshots_are_discarded_when_n_val_changes(monkeypatch, buckets_max):
    monkeypatch.setattr(bucket_ns, "_BUCKETS_MAX", buckets_max)

    async def scenario(kept):
        await kept.filled()
        await kept.checkpointer.close()
        kept.crash(0)
        assert (kept.trees.unloaded_partitions(), kept.trees.n_vals()) == ([], [2, 3])
        n_of, kept.n_of, kept.n_vals_hash = kept.n_of, lambda bucket: 5, b"changed"
        kept.crash(0)
        assert len(kept.trees.unloaded_partitions()) == PARTITIONS
        await asyncio.sleep(5)
        kept.crash(0)
        assert (kept.trees.unloaded_partitions(), kept.trees.n_vals(), kept.wrongs()) == (
            [],
            [5],
            [],
        )
        kept.n_of = n_of
        kept.trees.on_properties_changed()
        assert len(kept.trees.unloaded_partitions()) == PARTITIONS

    run(scenario)


def test_low_disk_space_drains_journal_and_snapshots_resume_later():
    async def scenario(kept):
        await kept.filled(MANY)
        kept.disk.bytes_max, held_bytes = 2**20, kept.disk.held_bytes
        for name in MANY[:4]:
            kept.store.collect_dead_objects([name], lambda *_: True, lambda error: None)
        await asyncio.sleep(10)
        assert (kept.rows(tree_journal.PREFIX), kept.wrongs()) == ([], [])
        assert kept.disk.held_bytes < held_bytes - 20 * len(MANY)
        kept.disk.bytes_max = 2**40
        await asyncio.sleep(10)
        kept.crash(0)
        assert (kept.trees.key_count(), kept.wrongs()) == (len(MANY) - 4, [])

    run(scenario, 2**20)


def test_close_empties_journal():
    async def scenario(kept):
        await kept.filled()
        assert kept.rows(tree_journal.PREFIX)
        await kept.checkpointer.close()
        kept.crash(0)
        assert (kept.rows(tree_journal.PREFIX), kept.trees.key_count()) == ([], len(KEYS))

    run(scenario, 2**20)


def test_close_keeps_progress_on_timeout():
    async def scenario(kept):
        await kept.filled(MANY)
        for _ in range(2 * PARTITIONS):
            await kept.checkpointer.close()
            kept.crash(0)
            assert kept.wrongs() == []
        assert (kept.rows(tree_journal.PREFIX), kept.trees.key_count()) == ([], len(MANY))

    with patch("dynamo.node.repair.tree_checkpointer.CLOSE_S_MAX", 0.00075):
        run(scenario, 2**20)


def test_failed_startup_preserves_snapshots():
    async def scenario(kept):
        await kept.filled()
        kept.task.cancel()
        engine = MemoryEngine(kept.disk)
        trees = MerkleTrees(engine, PARTITIONS, RING.partition_of, kept.n_of)
        await TreeCheckpointer(engine, trees, kept.store).close()
        assert kept.restored(engine).key_count() == len(KEYS)

    run(scenario)


def test_index_only_store_gains_snapshots_while_accepting_writes(monkeypatch):
    async def scenario(kept):
        with monkeypatch.context() as patch:
            patch.setattr("dynamo.node.repair.tree_checkpointer.KEYS_MIN", len(MANY) + 1)
            await kept.filled(MANY)
        assert (kept.rows(TREES_PREFIX), kept.disk.count(Table.TREES)) == ([], len(MANY))
        kept.crash(0)
        for name in MANY:
            write_one(kept.store, name, blind(b"new"), lambda error: None)
            await asyncio.sleep(0.001)
        kept.crash(0)
        assert (kept.trees.key_count(), kept.wrongs()) == (len(MANY), [])

    run(scenario)


def test_journal_drain_on_full_disk_applies_removals_and_defers_insertions():
    async def scenario(kept):
        await kept.filled(MANY[:100])
        await kept.checkpointer.close()
        await kept.filled(MANY[100:])
        kept.disk.full = True
        for removed in MANY[:50], MANY[100:200], MANY[200:201]:
            kept.store.collect_dead_objects(removed, lambda *_: True, lambda error: None)
            await asyncio.sleep(10)
            assert (kept.disk.count(Table.TREES), kept.wrongs()) == (50, [])
        assert len(kept.rows(tree_journal.PREFIX)) <= 201
        kept.crash(0)
        assert [*filter(kept.trees.index.has_entry, MANY)] == MANY[50:100] + MANY[201:]
        await asyncio.sleep(10)
        kept.disk.full, kept.disk.bytes_max = False, 2**20
        await asyncio.sleep(10)
        assert (kept.rows(tree_journal.PREFIX), kept.wrongs()) == ([], [])
        assert kept.disk.count(Table.TREES) == 249

    run(scenario, 2**20)


def test_records_between_includes_start_and_excludes_stop():
    async def scenario(kept):
        await kept.filled(MANY[:50])
        journal = kept.trees.index.journal
        start, stop = sorted(journal.storage_keys_in_partition(0))[:2]
        assert [*journal.records_between(start, stop)] == [start]

    run(scenario, 2**20)


def test_trees_are_reloaded_if_their_rebuild_fails_partway():
    async def scenario(kept):
        await kept.filled()
        with (
            patch.object(kept.trees, "load_page", side_effect=[True, Overloaded("queue")]),
            pytest.raises(Overloaded),
        ):
            await kept.scrubber.rebuild_and_compare_trees(0)
        assert kept.trees.unloaded_partitions() == [0]
        await kept.settled()
        assert wrong_partitions(kept.engine, kept.trees, PARTITIONS) == []

    run(scenario)


@pytest.mark.parametrize("fault", [CommitFault.FULL, CommitFault.FLUSH])
def test_failed_index_write_on_a_full_disk_does_not_lose_journal_entries(fault):
    async def scenario(kept):
        await kept.filled()
        await kept.checkpointer.close()
        await kept.merge(KEYS[0], state(A, b"x", b"y"))
        expected = kept.indexed()
        kept.disk.bytes_max = kept.disk.held_bytes + 2**16
        kept.engine.fail_next_commit(fault)
        kept.checkpointer.wake()
        await asyncio.sleep(0.5)
        kept.crash(0)
        assert (kept.indexed(), kept.wrongs()) == (expected, [])

    run(scenario, 2**20)
