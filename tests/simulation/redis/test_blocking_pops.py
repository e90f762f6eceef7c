"""Blocking pops in a cluster: wake-up order and fault tolerance."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import until
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import PeerLost
from dynamo.features.redis.node.blocking_pops.wait_queues import LEASE_S, WaitQueues
from dynamo.features.redis.node.blocking_pops.waiters import BlockedPopRegistry
from dynamo.rpc.messages.replicas import ForwardUpdate
from dynamo.rpc.peers import Peers
from dynamo.storage.tables import Table
from tests.planted.replacing import replaced
from tests.simulation.support.copies import primaries, stored_key
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.redis_scenarios import KEY, THREE, run_command, story
from tests.simulation.support.reshaping import change_membership

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

FOUR = replace(THREE, nodes=4)


async def waiting(world, node, keys="k", wait_s=0):
    """The task of a pop whose tickets have arrived."""
    waiters = world.node(node).installed[BlockedPopRegistry]
    before, task = (
        len(waiters),
        asyncio.create_task(run_command(world, node, f"BLPOP {keys} {wait_s}")),
    )
    await until(lambda: len(waiters) > before, within_s=5)
    await asyncio.sleep(0.2)
    return task


async def is_served(world, task, through, element="job", within_s=0.2):
    assert await run_command(world, through, f"RPUSH k {element}") == 1
    return (await asyncio.wait_for(task, within_s)) == ["k", element]


def without_copy(world, nodes):
    (node,) = set(world.names) - set(nodes)
    return node


def messages(world):
    return sum(node.links.server.requests_in for node in world.running_nodes())


def test_waiters_are_served_fifo_across_nodes():
    @story(FOUR)
    async def _(world, *nodes):
        tasks = [await waiting(world, node) for node in [*world.names, *world.names[::-1]]]
        for number, task in enumerate(tasks):
            assert await is_served(world, task, nodes[number % 3], f"job{number}")
        metrics = [one for node in world.running_nodes() for one in node.metrics]
        assert sum(one.read() for one in metrics if one.name == "wake_ups_sent") <= 3 * len(tasks)


def test_client_waiting_on_two_keys_does_not_block_other_waiters():
    @story()
    async def _(world, first, second, third):
        for number in range(4):
            both = await waiting(world, first, f"a{number} b{number}")
            others = [await waiting(world, second, f"{key}{number}", 2) for key in "ab"]
            pushes = [f"RPUSH {key}{number} {key}" for key in "ab"]
            await asyncio.gather(*[run_command(world, third, push) for push in pushes])
            replies = await asyncio.gather(both, *others)
            assert sorted(reply[1] for reply in replies if reply) == ["a", "b"]


@pytest.mark.parametrize("is_silent", [False, True])
def test_waiter_survives_coordinator_crash(is_silent):
    @story(FOUR)
    async def _(world, *nodes):
        task = await waiting(world, without_copy(world, nodes))
        world.crash(nodes[0], silent=is_silent)
        await until(
            lambda: all(nodes[0] not in one.view.reachable for one in world.running_nodes()),
            within_s=9,
        )
        assert await is_served(world, task, nodes[2])


def test_waiter_survives_restart_of_all_primaries():
    @story(FOUR)
    async def _(world, *nodes):
        task = await waiting(world, without_copy(world, nodes))
        for node in nodes:
            world.crash(node)
        await world.start_all()
        assert await is_served(world, task, nodes[0], within_s=3)


def test_waiter_is_served_after_its_key_moves():
    @story(replace(THREE, nodes=5))
    async def _(world, first, second, third):
        task = await waiting(world, third)
        await change_membership(world, MembershipChanges(leave=(first, second)))
        await until(
            lambda: {first, second}.isdisjoint(primaries(world.node(third), KEY)), within_s=120
        )
        assert await is_served(world, task, third, within_s=2)


def test_push_wakes_waiter_when_first_primary_is_unreachable():
    @story()
    async def _(world, first, second, third):
        task = await waiting(world, third)
        world.network.cut(first, second, Cut.REFUSE)
        world.network.cut(second, first, Cut.REFUSE)
        await until(lambda: first not in world.node(second).view.reachable, within_s=9)
        assert await is_served(world, task, second, within_s=1)


def test_waiter_on_paused_node_does_not_block_others_and_resumes():
    @story(FOUR)
    async def _(world, *nodes):
        paused = without_copy(world, nodes)
        older, younger = await waiting(world, paused), await waiting(world, nodes[2])
        world.pause(paused)
        assert await is_served(world, younger, nodes[0], within_s=1.5)
        await asyncio.sleep(2 * LEASE_S)
        world.resume(paused)
        await world.wait_until_healthy()
        assert await is_served(world, older, nodes[0], within_s=3)


def test_waiter_survives_flush():
    @story()
    async def _(world, first, second, third):
        task = await waiting(world, third)
        assert await redis(world, first, "SET other 1", "FLUSHDB") == ["OK", "OK"]
        assert await is_served(world, task, second)


def test_idle_waiters_send_no_per_waiter_messages():
    @story()
    async def _(world, first, *_):
        async def in_ten_seconds():
            before = messages(world)
            await asyncio.sleep(10)
            return messages(world) - before

        without = await in_ten_seconds()
        pops = asyncio.gather(*[run_command(world, first, f"BLPOP k{at} 14") for at in range(300)])
        await asyncio.sleep(3)
        assert len(world.node(first).installed[BlockedPopRegistry]) == 300
        assert await in_ten_seconds() < without + 100
        assert await pops == [None] * 300


def test_blocking_pop_is_not_retried_after_lost_reply():
    lost = []

    def losing_one_reply(send):
        def sent(peers, node, request, timeout_s, on_reply, *lane):
            if type(request) is not ForwardUpdate or lost:
                return send(peers, node, request, timeout_s, on_reply, *lane)
            lost.append(request)
            return send(
                peers, node, request, timeout_s, lambda *_: on_reply(node, PeerLost("cut")), *lane
            )

        return sent

    with replaced(Peers, "send", losing_one_reply):

        @story()
        async def _(world, first, second, _third):
            await run_command(world, first, "RPUSH k one two")
            assert str(await run_command(world, second, "BLPOP k 5")).startswith(
                "ERR outcome unknown"
            )
            assert await run_command(world, first, "LRANGE k 0 -1") == ["two"]


def test_waiter_gets_tryagain_when_majority_is_unreachable():
    @story(replace(THREE, nodes=5))
    async def _(world, first, *others):
        task = await waiting(world, first)
        for other in others:
            world.network.cut(first, other, Cut.REFUSE)
            world.network.cut(other, first, Cut.REFUSE)
        assert (await asyncio.wait_for(task, 10)).startswith("TRYAGAIN")


async def waiting_on_a_slow_disk(world, node):
    """Pops of `k` and `other`, and the queues of a node whose pages are all on its disk."""
    await run_command(world, node, "RPUSH other gone")
    await run_command(world, node, "LPOP other")
    await run_command(world, node, "RPUSH k gone")
    await run_command(world, node, "LPOP k")
    tasks = [await waiting(world, node, key) for key in ("k", "other")]
    engine = world.machines[node].engine
    engine.set_cold(True)
    engine.read_s = lambda: 0.01
    engine.cache.evict_all()
    [queues] = [one for one in world.node(node)._parts if isinstance(one, WaitQueues)]
    return tasks, queues


def test_waiters_survive_damaged_record_on_cold_disk():
    @story()
    async def _(world, first, second, _third):
        tasks, queues = await waiting_on_a_slow_disk(world, first)
        key = stored_key(world, KEY)
        storage_key = world.node(first).stores.objects.storage_key(key)
        world.machines[first].disk.corrupt(Table.OBJECTS, storage_key, world.rng("damage"))
        queues._schedule_check(key)
        await asyncio.sleep(1)
        assert await is_served(world, tasks[0], second, within_s=1)
        tasks[1].cancel()


def test_all_queues_are_rechecked_if_commit_fails_during_disk_read():
    @story()
    async def _(world, first, *_others):
        tasks, queues = await waiting_on_a_slow_disk(world, first)
        checked, key = set(), stored_key(world, KEY)
        queues._tickets_to_wake = lambda key, _queue: checked.add(key) or []
        queues._schedule_check(key)
        await asyncio.sleep(0.005)
        queues.mark_suspect(b"")
        await asyncio.sleep(0.1)
        assert len(checked) == 2
        for task in tasks:
            task.cancel()
