"""Large collections that are merged in many slices or written in many messages."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.chunks import workspace
from dynamo.core.datatypes.members import rewrite
from dynamo.core.support.metrics import values_by_name
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.server.commands.command import TIMEOUT_S
from dynamo.node.chunks import copier
from tests.simulation.support.chunks import wrong_chunks
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.redis_scenarios import cut_off, run_command, story

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


def slices(world):
    return sum(
        values_by_name(node.metrics)["collection_slices_total"] for node in world.running_nodes()
    )


def adding(numbers):
    return "ZADD k " + " ".join(f"{number} m{number}" for number in numbers)


@pytest.mark.parametrize(
    ("one", "other", "left"),
    [
        ("DEL k", adding([7, 900]), [7, 900]),
        ("DEL k", "ZREM k m7", []),
        ("ZREMRANGEBYSCORE k 0 99", adding(range(300, 400)), range(100, 400)),
    ],
    ids=["delete and add", "delete and remove", "long split"],
)
def test_large_merge_converges_without_leaking_chunks(monkeypatch, one, other, left):
    monkeypatch.setattr(workspace, "LEAF_BYTES", 128)
    monkeypatch.setattr(workspace, "SLICE_STEPS", 500)
    monkeypatch.setattr(rewrite, "_BATCHES_PER_FLUSH", 2)

    @story(WorldOptions(nodes=4))
    async def _(world, first, second, _third):
        loose = {"r": 1, "w": 1, "dw": 1, "pr": 0, "pw": 0}
        await world.call(first, lambda node: node.bucket_properties.change(DATABASES[0], loose))
        assert await run_command(world, first, adding(range(300))) == 300
        await asyncio.sleep(1)
        cut_off(world, [first])
        await until(lambda: first not in world.node(second).view.reachable, within_s=10)
        assert await run_command(world, first, one) > 0
        assert await run_command(world, second, other) > 0
        await world.heal_all()
        await world.call(first, lambda node: node.bucket_properties.change(DATABASES[0], {"r": 3}))
        before, names = slices(world), [f"m{number}" for number in left]
        for node in world.names:
            shown = await redis(world, node, "ZCARD k", "ZRANGE k 0 -1", "KEYS *")
            assert shown == [len(names), names, ["k"] * bool(names)]
        assert slices(world) > before + 10
        await asyncio.sleep(10)  # the joins of the reads are forgotten
        writes = [run_command(world, node, f"ZADD k 0 {node}") for node in world.names]
        assert await asyncio.gather(*writes) == [1] * 4
        assert await run_command(world, second, "ZCARD k") == len(names) + 4
        await until(lambda: not wrong_chunks(world), within_s=90, every_s=1)


def test_write_waits_for_chunk_transfer_beyond_replica_timeout(monkeypatch):
    monkeypatch.setattr(workspace, "LEAF_BYTES", 128)
    monkeypatch.setattr(copier, "PAGE_BYTES_MAX", 1024)

    @story(WorldOptions(nodes=3, commit_s=(0.05, 0.05)))
    async def _(world, first, *_):
        loop = asyncio.get_running_loop()
        assert await run_command(world, first, adding([0])) == 1
        began_s = loop.time()
        assert await run_command(world, first, adding(range(400))) == 399
        assert loop.time() - began_s > world.node(first).config.replica_timeout_s


@pytest.mark.parametrize("properties", [{}, {"r": 1, "w": 1, "dw": 1}], ids=["strict", "merging"])
def test_large_command_is_sliced_and_interleaves_with_other_writes(monkeypatch, properties):
    monkeypatch.setattr(workspace, "LEAF_BYTES", 256)
    monkeypatch.setattr(rewrite, "BATCH_MEMBERS", 2)
    made_in_a_turn, make = [0], workspace.ChunkWorkspace.make_chunk

    def counted(*arguments):
        if not made_in_a_turn[-1]:
            asyncio.get_running_loop().call_soon(made_in_a_turn.append, 0)
        made_in_a_turn[-1] += 1
        return make(*arguments)

    monkeypatch.setattr(workspace.ChunkWorkspace, "make_chunk", counted)

    @story(WorldOptions(nodes=3))
    async def _(world, first, second, third):
        async def increments():
            for _ in range(30):
                await run_command(world, second, "ZINCRBY k 1 m0")

        await world.call(
            first, lambda node: node.bucket_properties.change(DATABASES[0], properties)
        )
        assert await run_command(world, first, adding(range(1000))) == 1000
        await asyncio.sleep(1)
        removing = "ZREM k " + " ".join(f"m{number}" for number in range(1, 500))
        long = (
            run_command(world, first, adding(range(900, 2000))),
            run_command(world, third, removing),
        )
        assert await asyncio.gather(increments(), *long) == [None, 1000, 499]
        await asyncio.sleep(2)
        assert await redis(world, first, "ZCARD k", "ZSCORE k m0") == [1501, "30"]
        await until(lambda: not wrong_chunks(world), within_s=90, every_s=1)

    assert max(made_in_a_turn) < 250


def test_large_command_gets_extended_timeout(monkeypatch):
    monkeypatch.setattr(copier, "PAGE_BYTES_MAX", 4096)

    @story(WorldOptions(nodes=3, commit_s=(0.05, 0.05)))
    async def _(world, first, *_):
        began_s = (loop := asyncio.get_running_loop()).time()
        assert await run_command(world, first, adding(range(4000))) == 4000
        assert loop.time() - began_s > TIMEOUT_S
