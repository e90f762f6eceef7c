"""Lost data is rebuilt in bulk: at a minimum rate, without duplicates, with progress reports."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import Bucket, encode_key
from dynamo.node import pacing
from dynamo.node.calls import await_commit
from dynamo.node.flush import sweeper
from dynamo.node.streaming import partition_copier, partition_inventory
from dynamo.node.streaming.state_puller import UNIT_BYTES
from dynamo.rpc.messages.anti_entropy import ReadStates
from dynamo.rpc.messages.replicas import ReplicaPut, ReplicaPuts
from dynamo.storage.tables import Table
from tests.simulation.support.copies import convergence_problems
from tests.simulation.support.scenario import in_world
from tests.simulation.support.streams import KEYS, V, count_requests, filled, grown, held_by, hold
from tests.unit.storage.samples import A, state

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

LARGE = state(A, bytes(30_000))
ALL_BYTES = len(KEYS) * len(LARGE)
RATE = 2_000_000


@pytest.fixture
def asked(monkeypatch):
    return count_requests(monkeypatch)


def options(**settings):
    return WorldOptions(partitions=32, settings=replace(WorldOptions().settings, **settings))


@pytest.fixture
def overloaded(monkeypatch):
    """Hold the pacers at their minimum rate, as if all client requests were too slow."""
    monkeypatch.setattr(pacing, "RATE_START", pacing.RATE_MIN)
    monkeypatch.setattr(pacing, "RATE_MAX", pacing.RATE_MIN)


async def rebuild_begun(world):
    world.crash("n3")
    world.wipe("n3")
    await world.start("n3")
    await until(lambda: held_by(world, "n3"), within_s=30, every_s=0.01)


async def rebuild_s(world):
    began_s = world.loop.time()
    await until(lambda: world.node("n3").stores.rebuild.has_all_data, within_s=200, every_s=0.1)
    return world.loop.time() - began_s


@pytest.mark.usefixtures("overloaded")
@pytest.mark.parametrize("rate", [0, RATE])
def test_rebuild_meets_minimum_rate_and_copies_each_key_about_once(rate):
    async def scenario(world):
        await world.start_all()
        await hold(world, world.names, KEYS, LARGE)
        await rebuild_begun(world)
        assert 0.95 * rate < ALL_BYTES / await rebuild_s(world) < rate + RATE / 4
        assert not convergence_problems(world, KEYS)
        counted = world.sum_counters()
        assert counted["exchange_keys_pulled"] + counted["exchange_keys_pushed"] < 1.1 * len(KEYS)

    in_world(1, options(refill_bytes_per_s_min=rate), scenario)


def test_rebuild_meets_minimum_rate_on_busy_nodes_with_slow_disks(monkeypatch):
    monkeypatch.setattr(pacing, "LIGHT_REQUESTS_MAX", 0)
    huge, rate = state(A, bytes(100_000)), 3 * RATE

    async def scenario(world):
        await world.start_all()
        await hold(world, world.names, KEYS, huge)
        await rebuild_begun(world)
        assert len(KEYS) * len(huge) / await rebuild_s(world) > 0.7 * rate

    slow = replace(options(refill_bytes_per_s_min=rate), partitions=8, commit_s=(0.15, 0.15))
    in_world(1, slow, scenario)


@pytest.mark.usefixtures("overloaded")
@pytest.mark.parametrize("is_dead", [False, True])
def test_rebalance_has_minimum_rate_only_when_replacing_dead_node(is_dead):
    async def scenario(world):
        await world.start_all()
        await hold(world, world.names, KEYS, LARGE)
        if is_dead:
            world.crash("n3")
            await asyncio.sleep(10)
            await world.call("n1", lambda node: node.removal.remove("n3", even_if_up=False))
        await world.start(world.add_machine())
        await asyncio.sleep(10)
        assert (len(held_by(world, "n4")) > len(KEYS) / 2) == is_dead

    in_world(1, options(), scenario)


@pytest.mark.usefixtures("overloaded")
def test_health_report_shows_rebuild_rate_and_remaining_time():
    async def report(world):
        health = await world.call("n1", lambda node: node.reports.health())
        [local_health] = [one.vitals for one in health.nodes if one.node == "n3"]
        return local_health, any("MB/s" in finding.sentence for finding in health.verdict.also)

    async def scenario(world):
        await world.start_all()
        await hold(world, world.names, KEYS, LARGE)
        await rebuild_begun(world)
        await asyncio.sleep(4)
        local_health, shows_rate = await report(world)
        assert shows_rate
        assert local_health.refill_bytes_per_s == pytest.approx(RATE, rel=0.3)
        assert local_health.refill_left_s == pytest.approx(await rebuild_s(world), rel=0.5)
        await asyncio.sleep(5)
        local_health, shows_rate = await report(world)
        assert (local_health.refill_bytes_per_s, local_health.refill_left_s, shows_rate) == (
            0,
            None,
            False,
        )

    in_world(1, options(refill_bytes_per_s_min=RATE), scenario)


def test_rebuild_fetches_damaged_record_from_other_source():
    async def scenario(world):
        await filled(world)
        for first, name in enumerate(["n1", "n2"]):
            for storage_key, _ in held_by(world, name)[first::10]:
                world.machines[name].disk.corrupt(Table.OBJECTS, storage_key, world.rng("rot"))
        await rebuild_begun(world)
        await rebuild_s(world)
        objects = world.node("n3").stores.objects
        assert {objects.get(encode_key(key)) for key in KEYS} == {V}
        assert not objects.corrupted

    in_world(1, options(), scenario)


@pytest.mark.usefixtures("overloaded")
def test_anti_entropy_is_suspended_while_rebuild_compares_large_partitions(monkeypatch):
    monkeypatch.setattr(
        partition_copier, "partition_root_digest", lambda *_: 0
    )  # roots differ during concurrent writes
    for module in (partition_inventory, partition_copier):
        monkeypatch.setattr(module, "PAGE_KEYS_MAX", 1)

    async def scenario(world):
        await filled(world)
        await rebuild_begun(world)
        await rebuild_s(world)
        assert not world.sum_counters()["exchange_keys_compared"]

    in_world(1, replace(options(refill_bytes_per_s_min=0), partitions=8), scenario)


@pytest.mark.usefixtures("overloaded")
def test_rebuild_meets_minimum_rate_if_source_lacks_some_keys():
    async def scenario(world):
        await world.start_all()
        await hold(world, ["n1", "n3"], KEYS, LARGE)
        await hold(world, ["n2"], [key for at, key in enumerate(KEYS) if at % 3], LARGE)
        await rebuild_begun(world)
        assert ALL_BYTES / await rebuild_s(world) > 5 * RATE

    in_world(1, replace(options(refill_bytes_per_s_min=10 * RATE), partitions=4), scenario)


def test_rebuild_does_not_fetch_flushed_keys_by_name(monkeypatch, asked):
    monkeypatch.setattr(sweeper, "PAUSE_S", 1000)  # as in the sweep of millions of keys

    async def scenario(world):
        await filled(world)
        await world.ask("n1", lambda api: api.buckets.flush(Bucket(*KEYS[0][:2])))
        world.crash("n3")
        world.wipe("n3")
        await world.start("n3")
        await rebuild_s(world)
        assert not asked[ReadStates]

    in_world(1, options(), scenario)


def test_stalled_rebuild_does_not_block_anti_entropy():
    async def scenario(world):
        await filled(world, KEYS[1:50])
        await rebuild_begun(world)
        world.crash("n2")
        await until(lambda: world.node("n3").stores.rebuild.source_count_left == 1, within_s=60)
        await hold(world, ["n1"], KEYS[:1])
        await until(lambda: len(held_by(world, "n3")) == 50, within_s=30)

    in_world(1, options(), scenario)


def test_hints_are_batched_and_not_repeated_by_anti_entropy(asked):
    async def keep_hints(node):
        def keep(key):
            return await_commit(
                lambda on_done: node.stores.hints.merge("n3", key, V, node.wall_ms(), on_done)
            )

        await asyncio.gather(*map(keep, map(encode_key, KEYS)))

    async def scenario(world):
        await world.start_all()
        world.crash("n3")
        await asyncio.sleep(10)
        await hold(world, ["n1", "n2"], KEYS)
        await world.call("n1", keep_hints)
        await world.start("n3")
        await until(lambda: not world.node("n1").stores.hints.hint_count, within_s=30)
        assert not convergence_problems(world, KEYS)
        assert asked[ReplicaPut] + asked[ReplicaPuts] < len(KEYS) / 10

    in_world(1, options(), scenario)


def test_rebalance_transfers_little_data_from_slow_source():
    slow_units = []

    def charge_copy_ms(units, _rate_min):
        slow_units.append(units)
        return int(100 * units)

    async def scenario(world):
        await world.start_all()
        await hold(world, world.names, KEYS, LARGE)
        await asyncio.sleep(5)
        world.node("n1").maintenance.pacer.charge_copy_get_pause_ms = charge_copy_ms
        await grown(world)
        assert 0 < sum(slow_units) * UNIT_BYTES < len(held_by(world, "n4")) * len(LARGE) / 6

    in_world(1, options(), scenario)
