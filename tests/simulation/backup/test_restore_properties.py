"""A restore treats a type or bucket as empty only if it can prove that."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Bucket, Key
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.features.dumps.node.dump_reader import DumpReader
from dynamo.node.coverage import scans
from tests.simulation.support.asking import put
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

TYPE = Bucket(b"default", b"")
USED = [Bucket(b"default", b"used%d" % number) for number in range(12)]
UNUSED = Bucket(b"default", b"unused")
NAMES = {TYPE, UNUSED, *USED}
ALL = WriteQuorum(n=3, w=3)
OPTIONS = WorldOptions(nodes=4, partitions=8)


async def find_empty(world):
    return await world.call("n1", lambda node: node.installed[DumpReader].find_empty(NAMES))


def test_nothing_counts_as_empty_while_w_nodes_are_down():
    async def scenario(world):
        await world.start_all()
        for name, expected in [("n4", NAMES), ("n3", set())]:
            world.crash(name)
            await asyncio.sleep(3)
            assert await find_empty(world) == expected

    in_world(1, OPTIONS, scenario)


def test_only_keys_written_since_the_last_flush_occupy_a_bucket(monkeypatch):
    monkeypatch.setattr(scans, "PAGE_KEYS", 1)

    async def scenario(world):
        await world.start_all()
        for bucket in USED:
            await put(world, "n1", Key(*bucket, b"k"), "old", ALL)
        assert await find_empty(world) == {UNUSED}
        for bucket in USED[:2]:
            await world.ask("n1", lambda api, bucket=bucket: api.buckets.flush(bucket))
        await put(world, "n1", Key(*USED[0], b"k"), "new", ALL)
        assert await find_empty(world) == {UNUSED, USED[1]}

    in_world(1, OPTIONS, scenario)


def test_low_write_quorum_leaves_only_its_bucket_and_type_in_doubt():
    async def scenario(world):
        await world.start_all()
        await world.ask("n1", lambda api: api.buckets.change_properties(UNUSED, {"w": 1}))
        world.crash("n4")
        assert await find_empty(world) == set(USED)

    in_world(1, OPTIONS, scenario)
