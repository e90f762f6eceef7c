"""Hints, pacing and progress reports account for the chunks of large collections."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.core.values import Value
from dynamo.node import pacing
from dynamo.node.requests.scope import RequestScope
from dynamo.node.streaming.state_puller import UNIT_BYTES
from dynamo.rpc.messages.replicas import MISSING, ReplicaGet
from tests.simulation.collections.chunked_hash import KEY, THREE, change, chunks_at, replicas
from tests.simulation.support.asking import key_of
from tests.simulation.support.chunks import lasting_wrong_chunks
from tests.simulation.support.copies import convergence_problems, copies_by_node, hints, stored_key
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sickness import slow_network
from tests.simulation.swarm.cluster.datatypes import update

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

ONLY_HINTS = replace(
    THREE,
    settings=replace(
        THREE.settings, anti_entropy=False, read_repair=False, refill_bytes_per_s_min=0
    ),
)
LONG, SMALL = "x" * 5000, Value(body=b"v")
HSET = f"HSET h f {LONG}"
HUGE = ["HSET", "h", *[word for at in range(100) for word in (f"f{at}", f"{at:010000}")]]
HUGE_BYTES = 10**6


def story(options=ONLY_HINTS, excused=()):
    def run(steps):
        async def scenario(world):
            await world.start_all()
            return await steps(world)

        return in_world(1, options, scenario, excused=excused)

    return run


async def down(world, name):
    world.crash(name)
    await until(
        lambda: all(name not in n.view.reachable for n in world.running_nodes()), within_s=30
    )


async def hints_wait(world):
    """Start all nodes, and do what `dynamo hints wait` does."""
    await world.start_all()
    for name in [node.view.me for node in world.running_nodes()]:
        assert not (
            await world.call(name, lambda it: it.maintenance.handoff.wait_for_delivery(120))
        ).held


def metric(node, name):
    return next(one.read() for one in node.metrics if one.name == name)


@pytest.fixture
def slow_pacers(monkeypatch):
    monkeypatch.setattr(pacing, "RATE_MAX", pacing.RATE_MIN / 4)
    monkeypatch.setattr(pacing, "RATE_START", pacing.RATE_MIN / 4)
    return HUGE_BYTES / UNIT_BYTES / pacing.RATE_MAX


def test_hinted_handoff_delivers_all_collection_types():
    commands = f"HSET a f {LONG}", f"SADD b {LONG}", f"ZADD c 1 {LONG}", f"RPUSH d {LONG}"
    keys = [*(Key(b"redis", b"0", name) for name in (b"a", b"b", b"c", b"d")), key_of("set")]
    strict = ReadQuorum(n=3, r=2, sloppy=False), WriteQuorum(n=3, w=2, sloppy=False)

    @story()
    async def _(world):
        await down(world, "n3")
        assert await redis(world, "n1", *commands) == [1] * 4
        await update(world, "n2", keys[-1], *strict, Add(Kind.SET, (LONG.encode(),)))
        await asyncio.sleep(1)
        world.crash("n1")
        world.crash("n2")
        await hints_wait(world)
        assert all(root_chunk_ids_in_encoded(copies_by_node(world, key)["n3"][0]) for key in keys)
        assert not convergence_problems(world, keys)


@pytest.mark.parametrize("then", [f"HSET h f y{LONG}", "SET h small", "DEL h", "FLUSHDB"])
@pytest.mark.parametrize("is_hinted", [True, False], ids=["hinted", "no space for its hint"])
def test_hint_delivers_newer_state_if_its_chunks_were_freed(then, is_hinted):
    @story()
    async def _(world):
        await down(world, "n3")
        await redis(world, "n1", HSET)
        await until(lambda: hints(world, KEY), within_s=1)
        for node in () if is_hinted else world.running_nodes():
            node.stores.hints.merge = lambda *_: None
        await redis(world, "n2", then)
        await asyncio.sleep(5)
        await hints_wait(world)
        assert not convergence_problems(world, [KEY])
        assert not await lasting_wrong_chunks(world)


def test_collection_hint_is_small_and_invisible_to_reads():
    @story()
    async def _(world):
        await down(world, "n3")
        await redis(world, "n1", HUGE, *[f"HSET h f{at} y" for at in range(10)])
        await asyncio.sleep(1)
        [(holder, _)] = hints(world, KEY)
        assert world.node(holder).stores.hints.total_bytes < 1000
        asked = ReplicaGet(stored_key(world, KEY), "n3", False)
        assert world.node(holder).replica.get(asked).data == MISSING


@pytest.mark.parametrize("is_sloppy", [False, True])
def test_leaving_node_forwards_collection_hint(is_sloppy):
    @story(replace(ONLY_HINTS, nodes=5))
    async def _(world):
        await redis(world, "n1", HUGE)
        first, _, third = replicas(world)
        await change(world, sloppy_quorum=is_sloppy)
        await down(world, third)
        await world.ask(
            first,
            lambda api: api.objects.put(
                KEY, SMALL, None, RequestOptions(as_object=True), RequestScope(5)
            ),
        )
        await until(lambda: hints(world, KEY) == [(first, third)], within_s=5)
        await asyncio.sleep(0.1)  # the hint may predate the PUT, and is kept if it changes
        [row] = world.node(first).stores.hints.oldest_rows()
        await world.call(first, lambda it: it.rebalancing.decommissioner._forward_hint(row))
        await until(lambda: (first, third) not in hints(world, KEY), within_s=5)
        await hints_wait(world)
        assert not convergence_problems(world, [KEY])


def test_hint_is_kept_while_target_disk_is_full():
    @story(excused=["failed to store a write"])
    async def _(world):
        await down(world, "n3")
        await redis(world, "n1", HUGE)
        disk = world.machines["n3"].disk
        before, disk.bytes_max = disk.bytes_max, HUGE_BYTES // 2
        await world.start_all()
        await asyncio.sleep(10)
        assert hints(world, KEY)
        disk.bytes_max = before
        await hints_wait(world)
        assert not convergence_problems(world, [KEY])


def test_hint_is_kept_only_while_its_chunks_may_exist():
    @story()
    async def _(world):
        await down(world, "n3")
        await redis(world, "n1", HSET)
        await until(lambda: hints(world, KEY), within_s=1)
        [(holder, _)], key = hints(world, KEY), stored_key(world, KEY)
        [other] = {"n1", "n2"} - {holder}
        await down(world, other)
        world.node(holder).stores.objects.get = lambda _key: None
        await world.start("n3")
        await asyncio.sleep(10)
        assert world.node(holder).stores.hints.has_hint(key)
        world.wipe(other)
        await hints_wait(world)


def test_hint_delivery_does_not_wait_for_lagging_primary():
    @story(replace(ONLY_HINTS, nodes=5))
    async def _(world):
        first, slow, target = replicas(world)
        await down(world, target)
        await redis(world, first, HSET)
        slow_network(world, slow)
        await until(lambda: slow in world.node(first).view.lagging, within_s=10)
        await world.start(target)
        await until(lambda: target in world.node(first).view.reachable, within_s=5)
        await until(lambda: not hints(world, KEY), within_s=ONLY_HINTS.settings.replica_timeout_s)


@pytest.mark.parametrize("by", ["hint", "anti-entropy", "refill", "move"])
def test_background_transfers_are_throttled_on_sender_and_receiver(slow_pacers, by):
    settings = replace(
        ONLY_HINTS.settings,
        anti_entropy=by in ("anti-entropy", "refill"),
        hinted_handoff=by == "hint",
    )

    @story(replace(THREE, nodes=4, settings=settings))
    async def _(world):
        *others, new = replicas(world)
        if by in ("hint", "anti-entropy"):
            await down(world, new)
        await redis(world, others[0], HUGE)
        await asyncio.sleep(2)
        if by == "refill":
            world.crash(new)
            world.wipe(new)
        if by == "move":
            await change_membership(world, MembershipChanges(weight={new: 0}))
            [new] = {*world.names} - {*others, new}
        else:
            await world.start(new)
        await until(lambda: chunks_at(world, new) > 1, within_s=300)
        began_s = asyncio.get_running_loop().time()
        await until(lambda: chunks_at(world, new) > 50, within_s=300)
        if by == "refill":
            assert metric(world.node(new), "refill_bytes_per_second") > HUGE_BYTES / 100
        await until(lambda: copies_by_node(world, KEY)[new][0], within_s=300)
        assert asyncio.get_running_loop().time() - began_s > slow_pacers / 2
        sent = sum(node.ctx.pacer.units for node in world.running_nodes() if node.view.me != new)
        assert sent > HUGE_BYTES / UNIT_BYTES


def test_throttled_transfer_does_not_block_small_hints_or_writes(slow_pacers):
    @story()
    async def _(world):
        await down(world, "n3")
        await redis(world, "n1", HUGE)
        await until(lambda: hints(world, KEY), within_s=1)
        await redis(world, "n1", *[f"SET k{at} v" for at in range(5)])
        await world.start_all()
        small = [Key(b"redis", b"0", b"k%d" % at) for at in range(5)]
        await until(lambda: not convergence_problems(world, small), within_s=slow_pacers / 3)
        await until(lambda: chunks_at(world, "n3") > 1, within_s=60)
        assert not copies_by_node(world, KEY)["n3"][0]
        await change(world, w=3, dw=3)
        assert await redis(world, "n1", "HSET h new v") == [1]


def test_flush_is_reported_as_waiting_until_chunks_are_freed():
    @story()
    async def _(world):
        await redis(world, "n1", HUGE, "FLUSHDB", HSET)
        await until(lambda: not metric(world.node("n1"), "flushed_buckets_waiting"), within_s=90)
        assert chunks_at(world, "n1") == 1
