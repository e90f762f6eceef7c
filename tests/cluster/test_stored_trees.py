"""A real node loses power, or is killed, amid checkpoints of its log and of its hash trees."""

import asyncio
import random
import shutil
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from chaos.clusters.real.power_cut import command_with_sync_tracking, roll_back_unsynced_writes
from dynamo.core.cluster.ring import Ring
from dynamo.errors import DynamoError
from dynamo.local.cluster import LocalCluster
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from tests.search import sized
from tests.simulation.swarm.cluster.stored_trees import restored, wrong_partitions
from tests.support.processes import eventually, free_base_port, unpack

CRASHES = sized(4, thorough=60)

pytestmark = [pytest.mark.cluster, pytest.mark.linux, pytest.mark.timeout(120 + 20 * CRASHES)]

# Both kinds of checkpoints follow each other without a pause.
HASTY_NODE = """
from dynamo.cli import main
from dynamo.node.repair import tree_checkpointer
from dynamo.storage import trees
from dynamo.storage.disk.lmdb_engine import LmdbEngine, LogLimits

tree_checkpointer.KEYS_MIN, tree_checkpointer.JOURNAL_BYTES = 0, 2**15
tree_checkpointer.ROWS_AT_ONCE = trees.CHANGES_PER_CALL = 4
LmdbEngine.__init__.__kwdefaults__["log_limits"] = LogLimits(2**18, 2**9)
main()
"""
COMMAND = (sys.executable, "-c", HASTY_NODE)


async def write_until_gone(node, rng, written):
    async with node.client(10) as client:
        with suppress(DynamoError):
            while True:
                bucket, key = client.bucket("b"), f"k{rng.randrange(2000)}"
                await (bucket.delete(key) if rng.random() < 0.2 else bucket.put(key, b"value"))
                written.append(key)


async def judge(node, copy, n):
    """Open a copy of a dead node's store. Returns the partitions that a start does not restore."""
    [data] = node.settings_path.parent.rglob("data.mdb")
    engine = LmdbEngine(shutil.copytree(data.parent, copy))
    partitions = node.settings.cluster.partitions
    try:
        trees = restored(engine, partitions, Ring(partitions).partition_of, lambda bucket: n)
        assert trees.complete
        assert wrong_partitions(engine, trees, partitions) == []
        return trees.unloaded_partitions()
    finally:
        await engine.close()
        shutil.rmtree(copy)


@pytest.mark.costly(
    "unit/node/repair/test_tree_checkpointer.py",
    "test_restored_trees_match_rebuild_after_power_failure_at_any_point",
)
async def test_stored_trees_match_rebuild_after_crashes_during_checkpoints(tmp_path):
    rng, data, copies = random.Random(1), tmp_path / "data", tmp_path / "copies"
    command = command_with_sync_tracking(COMMAND, data / "n1" / "data", copies)
    async with LocalCluster(data, nodes=1, base_port=free_base_port(1), command=command) as cluster:
        [node] = cluster.nodes.values()
        await node.stop()  # which stores all trees
        for crash in range(CRASHES):
            await node.start()
            await node.wait_until_ready()
            written, wanted = [], rng.randrange(300, 900)
            async with asyncio.TaskGroup() as group:
                for _ in range(8):
                    group.create_task(write_until_gone(node, rng, written))
                await eventually(lambda: len(written) > wanted, within_s=120, what="writes")  # noqa: B023
                await node.kill()
            if crash % 2:
                roll_back_unsynced_writes(data / "n1" / "data", copies)
            assert await judge(node, tmp_path / "copy", n=1) == []


@pytest.mark.usefixtures("allow_conversion")
async def test_first_start_stores_trees_for_old_format_data(tmp_path):
    unpack(Path(__file__).with_name("archives") / "format-2.tar.xz", tmp_path)
    port, copy = free_base_port(3), tmp_path / "copy"
    async with LocalCluster(tmp_path / "data", base_port=port, command=COMMAND) as cluster:
        node = cluster.nodes["n1"]

        async def has_trees():
            async with node.client(10) as client:
                return not (await client.stats())["trees_unloaded"]

        await eventually(has_trees, within_s=60, what="the trees are built")
        await node.stop()
        assert await judge(node, copy, n=3) == []
