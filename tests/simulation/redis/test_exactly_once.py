"""Commands take effect at most once, even at their deadline or during a RENAME or flush."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count

import pytest

from chaos.simulation.links import LatencyProfile
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Pop
from dynamo.errors import DynamoError
from dynamo.features.redis.api.services import RedisServices
from tests.simulation.support.redis_clients import Error, RedisConnection, send
from tests.simulation.support.redis_scenarios import KEY, THREE, run_command, story

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

JOBS = [f"job{number}" for number in range(200)]


def apart(one_way_s):
    return replace(THREE, weather=LatencyProfile(base_s=(one_way_s, one_way_s), spike_share=0))


@asynccontextmanager
async def repeating(world, *commands):
    """Each node repeats each command, with a new number for {}. Yields the replies by number."""
    numbers, replies, is_over = count(), {}, False

    async def repeat(node, command):
        while not is_over:
            number = str(next(numbers))
            [replies[number]] = await send(world, node, command.format(number))

    tasks = asyncio.gather(*[repeat(node, one) for node in world.names for one in commands])
    yield replies
    is_over = True
    await tasks
    assert not [one for one in replies.values() if isinstance(one, Error)]


def test_timed_out_pipeline_loses_no_elements():
    @story(apart(0.018))
    async def _(world, _first, second, _third):
        await run_command(world, second, ("RPUSH", "k", *JOBS))
        replies = []
        for _ in range(3):  # the reads keep the pops from sharing a write
            replies += (await RedisConnection(world, second).ask(*["LPOP k", "LLEN k"] * 32))[::2]
        assert {one.split()[0] for one in replies if isinstance(one, Error)} == {"TRYAGAIN"}
        popped = [one for one in replies if not isinstance(one, Error)]
        assert popped + await run_command(world, second, "LRANGE k 0 -1") == JOBS


# Forwarding takes two round trips: the probe and the command.
@pytest.mark.parametrize(("through", "round_trips"), [(0, 2), (1, 4)], ids=["direct", "forwarded"])
@pytest.mark.parametrize("spare_s", [-0.05, 0.05])
def test_pop_is_applied_only_if_reply_can_meet_deadline(through, round_trips, spare_s):
    async def pop(api):
        timeout_s = round_trips * 0.2 + spare_s
        [done] = await api.installed[RedisServices].operations.run(
            [(KEY, [Pop(Kind.LIST, 1)])], timeout_s, None
        )
        return ("refused" if done.definite else "lost") if isinstance(done, DynamoError) else "job"

    @story(apart(0.1))
    async def _(world, *nodes):
        await run_command(world, nodes[0], "RPUSH k a b")
        outcome = await world.call(
            nodes[through], lambda _: pop(world.machines[nodes[through]].api)
        )
        left = await run_command(world, nodes[0], "LLEN k")
        assert (outcome, left) == (("job", 1) if spare_s > 0 else ("refused", 2))


@pytest.mark.parametrize("padding", ["", "." * 3000], ids=["small", "chunked"])
@pytest.mark.parametrize(("add", "take"), [("RPUSH", "LPOP"), ("SADD", "SPOP")])
@pytest.mark.sample_combinations
def test_rename_moves_each_member_once_during_concurrent_adds(add, take, padding):
    @story()
    async def _(world, *nodes):
        found = []
        async with repeating(world, f"{add} k {{}}{padding}") as added:
            for node in nodes * 2:
                await asyncio.sleep(0.15)
                assert await run_command(world, node, "RENAME k batch") == "OK"
                found += await run_command(world, node, f"{take} batch 1000")
        found += await run_command(world, node, f"{take} k 1000") or []
        assert sorted(one.rstrip(".") for one in found) == sorted(added)


def test_continuous_set_commands_do_not_starve_rename():
    @story()
    async def _(world, *nodes):
        async with repeating(world, "SET k {}"):
            for node in nodes:
                await asyncio.sleep(0.1)  # the SETs that have waited for the last lock resume
                assert await send(world, node, "RENAME k new") == ["OK"]


@pytest.mark.parametrize("padding", ["", "." * 5000], ids=["small", "chunked"])
def test_flush_does_not_duplicate_pushes_or_fail_commands(padding):
    @story()
    async def _(world, *nodes):
        async with repeating(world, "RPUSH k {}" + padding, "LPOP k") as replies:
            for node in nodes * 6:
                await asyncio.sleep(0.03)
                await run_command(world, node, "FLUSHDB")
        popped = [one.rstrip(".") for one in replies.values() if isinstance(one, str)]
        assert len(popped) == len({*popped}) > 20


def test_watch_detects_set_followed_by_flush():
    @story()
    async def _(world, first, second, _third):
        watcher = RedisConnection(world, second)
        await watcher.ask("WATCH k")
        await send(world, first, "SET k 1", "FLUSHDB")
        assert await watcher.ask("MULTI", "SET k 2", "EXEC") == ["OK", "QUEUED", None]
        assert (await watcher.ask("WATCH k", "MULTI", "SET k 2", "EXEC"))[-1] == ["OK"]
