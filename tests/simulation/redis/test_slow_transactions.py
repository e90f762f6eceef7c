"""No timer defeats a transaction that makes progress, and one that stalls blocks nobody."""

import asyncio
from dataclasses import replace
from itertools import count
from random import Random

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import REDIS_PORT, serve_clients
from chaos.simulation.links import Cut
from chaos.simulation.world import until
from dynamo.core.ids import Key
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.server.set_runs import KEYS_MIN
from dynamo.node.transactions.attempt import TransactionAttempt
from tests.simulation.support.copies import primaries
from tests.simulation.support.redis_clients import Error, RedisConnection, redis, send
from tests.simulation.support.redis_scenarios import THREE, story
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split
from tests.simulation.support.stalled_commits import stall_next_step

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

FIVE = replace(THREE, nodes=5, partitions=16)
TRANSFER = "MULTI", "DECRBY a 5", "INCRBY b 5", "EXEC"


async def delay_links(world, delay_s):
    for link in world.network.links_among(set(world.names)):
        link.base_s = delay_s
    await asyncio.sleep(5)


def total(world, metric):
    return sum(node.statistics.read()[metric] for node in world.running_nodes())


def names_with_primaries(world, side, counts):
    node = world.node(world.names[0])
    for name in map("key{}".format, count()):
        if len(side.intersection(primaries(node, Key(*DATABASES[0], name.encode())))) in counts:
            yield name


@pytest.mark.parametrize("delay_s", [0.15, 0.4])
def test_readers_do_not_abort_a_transaction_on_slow_links(delay_s):
    @story(FIVE)
    async def _(world, first, second, _third):
        await delay_links(world, delay_s)
        for number in range(1, 4):
            transfer = asyncio.create_task(redis(world, first, *TRANSFER))
            while not transfer.done():
                await send(world, second, "GET a")
            assert transfer.result()[-1] == [-5 * number, 5 * number]
        assert total(world, "transaction_conflicts_total") == 0


@pytest.mark.parametrize(("delay_s", "hot"), [(0.05, "ab"), (0.2, "ab"), (0.4, "a")])
def test_plain_sets_and_mgets_of_the_same_keys_all_succeed_on_slow_links(delay_s, hot):
    @story()
    async def _(world, first, *_others):
        async def keep_setting(node):
            rng = Random(node)
            while not reading.done():
                assert await redis(world, node, f"SET {rng.choice(hot)} 1") == ["OK"]
                await asyncio.sleep(rng.uniform(0, 0.1))

        await redis(world, first, "MSET a 1 b 1 c 1")
        await delay_links(world, delay_s)
        reading = asyncio.create_task(redis(world, first, *["MGET a b c"] * 4))
        await asyncio.gather(*map(keep_setting, world.names))
        assert reading.result() == [["1"] * 3] * 4


def test_round_trips_hardly_depend_on_the_number_of_keys():
    @story()
    async def _(world, first, *_others):
        async def measure_s(key_count):
            began_s = world.loop.time()
            words = [word for number in range(key_count) for word in (f"k{number}", "v")]
            assert await redis(world, first, ("MSET", *words)) == ["OK"]
            return world.loop.time() - began_s

        await delay_links(world, 0.05)
        await measure_s(100)
        assert await measure_s(2000) < 2 * await measure_s(100)
        assert total(world, "transactions_completed_total") == 3


@pytest.mark.parametrize("delay_s", [0.1, 0.16, 0.2, 0.24, 0.3])
def test_transaction_is_answered_within_five_seconds_or_has_no_effect_if_its_client_leaves(delay_s):
    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        await delay_links(world, delay_s)
        with application(world):
            reader, writer = await asyncio.open_connection("n1", REDIS_PORT)
            writer.write(b"MSET a 1 b 1 c 1\r\n")
            try:
                reply = await asyncio.wait_for(reader.readline(), 5)
            except TimeoutError:
                reply = None
            writer.close()
        await asyncio.sleep(15)
        assert reply in (None, b"+OK\r\n")
        assert await redis(world, "n2", "GET a") == ["1" if reply else None]

    in_world(1, THREE, scenario)


@pytest.mark.parametrize("delay_s", [0.14, 0.15, 0.16, 0.17])
def test_outcome_is_known_without_a_fault_if_every_step_is_forwarded(delay_s):
    @story(FIVE)
    async def _(world, *_primaries):
        names = names_with_primaries(world, {"n1"}, {0})
        await delay_links(world, delay_s)
        for _ in range(4):
            assert await redis(world, "n1", f"MSET {next(names)} 1 {next(names)} 1") == ["OK"]


def test_transaction_waits_for_a_rival_until_its_timeout(monkeypatch):
    @story()
    async def _(world, first, second, _third):
        monkeypatch.setattr(TransactionAttempt, "is_progressing", lambda _attempt: True)
        has_stopped, may_continue = stall_next_step(monkeypatch, "commit")
        rival = asyncio.create_task(redis(world, first, *TRANSFER))
        await has_stopped.wait()
        world.loop.call_later(3.5, may_continue.set)
        assert (await redis(world, second, *TRANSFER))[-1] == [-10, 10]
        await rival


@pytest.mark.parametrize(("delay_s", "reads_max"), [(0.1, 1), (0.2, 2)])
def test_read_resolves_an_abandoned_lock_even_if_it_times_out(monkeypatch, delay_s, reads_max):
    @story(FIVE)
    async def _(world, first, second, _third):
        await delay_links(world, delay_s)
        has_stopped, _ = stall_next_step(monkeypatch, "commit")
        transfer = asyncio.create_task(send(world, first, *TRANSFER))
        await has_stopped.wait()
        world.crash(first)
        await asyncio.gather(transfer, world.start(first), asyncio.sleep(20))
        replies = [await send(world, second, "GET a") for _ in range(reads_max)]
        assert replies[-1] == [None]


def test_slow_node_does_not_delay_a_transaction_on_other_nodes_keys():
    @story(FIVE)
    async def _(world, *_primaries):
        names = names_with_primaries(world, {"n5"}, {0})
        for name in world.names[:4]:
            world.network.link(name, "n5").base_s = world.network.link("n5", name).base_s = 0.8
        await asyncio.sleep(5)
        for _ in range(10):
            began_s = world.loop.time()
            assert await redis(world, "n1", f"MSET {next(names)} 1 {next(names)} 1") == ["OK"]
            assert world.loop.time() < began_s + 1
            await asyncio.sleep(0.5)


def test_transactions_of_a_lagging_node_do_not_make_those_of_other_nodes_fail():
    @story()
    async def _(world, first, second, slow):
        async def keep_transferring():
            while True:
                await send(world, slow, *TRANSFER)

        for name in first, second:
            world.network.link(name, slow).base_s = world.network.link(slow, name).base_s = 0.4
        await until(lambda: slow in world.node(first).view.lagging, within_s=20)
        rivals = [asyncio.create_task(keep_transferring()) for _ in range(2)]
        for node in (first, second) * 5:
            await asyncio.sleep(1.3)
            assert not isinstance((await send(world, node, *TRANSFER))[-1], Error)
        for rival in rivals:
            rival.cancel()


def test_transaction_that_waits_for_an_unavailable_key_does_not_block_its_other_keys():
    @story(FIVE)
    async def _(world, *_primaries):
        side = set(world.names[:3])
        near = next(names_with_primaries(world, side, {3}))
        far = next(names_with_primaries(world, side, {1}))
        await redis(world, "n1", f"MSET {near} 1 {far} 1")
        split(world, side, set(world.names) - side, Cut.DROP)
        mset = asyncio.create_task(send(world, "n1", f"MSET {near} 2 {far} 2"))
        await asyncio.sleep(0.2)
        began_s = world.loop.time()
        assert await send(world, "n2", f"INCR {near}") == [2]
        assert world.loop.time() < began_s + 2
        assert (await mset)[0].startswith("TRYAGAIN")


@pytest.mark.parametrize("step", ["validate", "commit"])
def test_run_of_sets_blocks_no_key_that_has_a_majority(monkeypatch, step):
    @story(FIVE)
    async def _(world, *_primaries):
        side = set(world.names[:2])
        near = names_with_primaries(world, side, {2})
        far = names_with_primaries(world, side, {0, 1})
        names = [next(each) for _ in range(KEYS_MIN // 2) for each in (near, far)]
        has_stopped, may_continue = stall_next_step(monkeypatch, step)
        run = asyncio.create_task(redis(world, "n1", *[f"SET {name} 1" for name in names]))
        await has_stopped.wait()
        split(world, side, set(world.names) - side, Cut.DROP)
        may_continue.set()
        for name in names[1::2]:
            assert await send(world, "n4", f"GET {name}") == [None]
        assert (await run)[::2] == ["OK"] * len(names[::2])


def test_set_of_a_run_is_not_acknowledged_if_a_reader_has_discarded_it(monkeypatch):
    @story()
    async def _(world, first, second, _third):
        has_stopped, may_continue = stall_next_step(monkeypatch, "_apply")
        sets = [f"SET k{number} 1" for number in range(KEYS_MIN)]
        run = asyncio.create_task(redis(world, first, *sets))
        await has_stopped.wait()
        assert await redis(world, second, "GET k0") == [None]
        may_continue.set()
        discarded, *others = await run
        assert discarded.startswith("ERR outcome unknown")
        assert others == ["OK"] * len(others)


@pytest.mark.parametrize("lost_at_s", [0.002, 0.006, 0.012, 0.02, 0.03])
def test_forwarded_transaction_takes_effect_once_and_not_after_a_delete(lost_at_s):
    @story()
    async def _(world, coordinator, sender, other):
        async def keep_contending(node):
            connection = RedisConnection(world, node)
            while True:
                await connection.ask("MULTI", "INCR k", f"INCR {node}", "EXEC")

        rivals = [asyncio.create_task(keep_contending(node)) for node in world.names]
        await asyncio.sleep(0.5)
        task = asyncio.create_task(send(world, sender, "MULTI", "INCR k", "INCR job", "EXEC"))
        await asyncio.sleep(lost_at_s)
        world.network.reset(sender, coordinator)
        if isinstance((await task)[-1], Error):
            await redis(world, other, "DEL job")
        await asyncio.sleep(0.5)
        expected = None if isinstance(task.result()[-1], Error) else "1"
        assert await redis(world, other, "GET job") == [expected]
        for rival in rivals:
            rival.cancel()
