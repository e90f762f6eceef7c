"""Linearizable reads need neither the coordinator nor a write while the replicas agree."""

import asyncio
from dataclasses import replace

import pytest

from dynamo.node.paxos.terms import FLOOR_LAG_US
from dynamo.node.requests.reads.finality import Finality
from dynamo.node.updates.linearizable_reads import LinearizableReads
from tests.simulation.support.copies import copies_by_node, primaries
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.redis_scenarios import KEY, THREE, run_command, story

pytestmark = pytest.mark.simulation

FOUR = replace(THREE, nodes=4)


@pytest.fixture
def ordered_reads(monkeypatch):
    """The keys of the reads that have gone through a coordinator."""
    keys, read_in_order = [], LinearizableReads.read_in_order

    async def counted(linearizer, request):
        keys.append(request.key)
        await read_in_order(linearizer, request)

    monkeypatch.setattr(LinearizableReads, "read_in_order", counted)
    return keys


async def raise_floor(world):
    """Let the replicas promise a floor above the stamps of all earlier SETs."""
    await asyncio.sleep(2 * FLOOR_LAG_US / 1e6 + 1)
    await run_command(world, world.names[0], ("DEL", *map(str, range(20))))


@pytest.mark.parametrize("write", ["SET k 1", "INCR k"])
def test_majority_suffices_while_coordinator_is_frozen(write, ordered_reads):
    @story(FOUR)
    async def _(world, *_nodes):
        first = primaries(world.node("n1"), KEY)[0]
        await run_command(world, first, write)
        await asyncio.sleep(0.1)
        world.pause(first)
        for node in sorted(set(world.names) - {first}):
            assert await run_command(world, node, "GET k") == "1"
        world.resume(first)

    assert not ordered_reads


@pytest.mark.parametrize("size", [1, 2**21], ids=["small", "large"])
def test_old_value_is_read_without_write_if_all_primaries_agree(size, ordered_reads):
    @story(FOUR)
    async def _(world, *_nodes):
        await run_command(world, "n1", ("SET", "k", "v" * size))
        await raise_floor(world)
        for node in world.names:
            assert await run_command(world, node, "STRLEN k") == size

    assert not ordered_reads


def test_old_value_is_rewritten_once_while_primary_is_frozen(ordered_reads):
    @story(THREE)
    async def _(world, first, second, third):
        await run_command(world, first, "SET k v")
        await raise_floor(world)
        before = copies_by_node(world, KEY)[first]
        world.pause(third)
        for node in (second, first, second):
            assert await run_command(world, node, "GET k") == "v"
        assert copies_by_node(world, KEY)[first] != before
        world.resume(third)

    assert ordered_reads == [KEY]


@pytest.mark.parametrize("members", [3, 2000], ids=["small", "chunked"])
def test_ordered_read_answers_all_queries_of_a_pipeline(members, monkeypatch, ordered_reads):
    monkeypatch.setattr(
        LinearizableReads, "finality_of", lambda *_arguments: Finality.NEEDS_COORDINATOR
    )

    @story(THREE)
    async def _(world, first, second, _third):
        await run_command(world, first, ("SADD", "k", *map(str, range(members))))
        replies = await redis(world, second, "SISMEMBER k 1", "SCARD k", "SISMEMBER k x", "TTL k")
        assert replies == [1, members, 0, -1]

    assert ordered_reads == [KEY]
