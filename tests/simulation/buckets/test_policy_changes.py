"""Deleted keys stay deleted and are collected when the bucket's conflict policy changes."""

import asyncio
from functools import partial

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.node.calls import await_commit
from dynamo.node.requests.scope import RequestScope
from dynamo.node.tombstones.hidden_values import SWEEP_REQUEST
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.one_object import context_in, read, write
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split
from tests.simulation.swarm import runner

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

BUCKET = Bucket(b"default", b"b")
KEY = Key(*BUCKET, b"k")
ONE = RequestOptions(r=1, w=1, dw=1)


def story(steps):
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", b"first", RequestOptions(w=3))
        await steps(world)

    in_world(1, WorldOptions(partitions=8), scenario)


async def put(world, node, body, options=ONE):
    def request(api):
        return api.objects.put(
            KEY, Value(body=body, modified_at_ms=api.wall_ms()), None, options, RequestScope(9)
        )

    await world.ask(node, request)


async def allow_mult(world, node, is_allowed):
    await world.ask(
        node, lambda api: api.buckets.change_properties(BUCKET, {"allow_mult": is_allowed})
    )
    await asyncio.sleep(3)


async def bodies(world):
    view = await world.ask(
        "n2", lambda api: api.objects.get(KEY, RequestOptions(r=3), RequestScope(9))
    )
    return [value.body for _, value in view.values if not value.deleted]


async def cut_off_n1(world):
    split(world, ["n1"], ["n2", "n3"])
    await until(lambda: world.node("n2").view.reachable == {"n2", "n3"}, within_s=30)


@pytest.mark.parametrize("end", ["delete", "expiry"])
def test_superseded_value_is_not_resurrected_by_policy_change(end):
    @story
    async def _(world):
        await allow_mult(world, "n1", False)
        await cut_off_n1(world)
        await put(world, "n1", b"beaten")
        world.crash("n1")
        await asyncio.sleep(1)
        if end == "delete":
            await world.ask(
                "n2", lambda api: api.objects.delete(KEY, None, NO_OPTIONS, RequestScope(9))
            )
        else:
            await put(world, "n2", b"brief", RequestOptions(ttl_s=1))
        await allow_mult(world, "n2", True)
        await world.heal_all()
        for is_allowed in (True, False, True):
            await allow_mult(world, "n2", is_allowed)
            assert await bodies(world) == []
        await until(lambda: not holders(world, KEY), within_s=300, every_s=1)


@pytest.mark.parametrize("is_default", [True, False])
def test_sibling_survives_delete_by_node_with_stale_policy(is_default):
    @story
    async def _(world):
        if not is_default:
            await allow_mult(world, "n1", False)
        await cut_off_n1(world)
        await allow_mult(world, "n2", True)
        await put(world, "n2", b"kept")
        await asyncio.sleep(1)
        await world.ask("n1", lambda api: api.objects.delete(KEY, None, ONE, RequestScope(9)))
        await world.heal_all()
        for is_allowed in (True, False, True):
            await allow_mult(world, "n2", is_allowed)
            assert await bodies(world) == [b"kept"]


@pytest.mark.parametrize("size_bytes", [1, 2**20])
@pytest.mark.parametrize("is_default", [True, False])
def test_read_in_flight_shows_siblings_written_after_policy_change(is_default, size_bytes):
    """Its context covers all siblings, so the client's next write would remove a hidden one."""
    written = [b"a" * size_bytes, b"b" * size_bytes]

    @story
    async def _(world):
        await allow_mult(world, "n1", False)
        context = context_in(await read(world, "n1", KEY))
        may_start = asyncio.Event()

        async def delayed_read(api):
            request = api.objects.get(KEY, RequestOptions(r=3), RequestScope(60))
            await may_start.wait()
            return await request

        reading = asyncio.create_task(world.ask("n1", delayed_read))
        await asyncio.sleep(0.1)
        if is_default:
            await world.ask("n1", lambda api: api.buckets.reset_properties(BUCKET))
            await asyncio.sleep(3)
        else:
            await allow_mult(world, "n1", True)
        for node, body in zip(("n2", "n3"), written, strict=True):
            await write(world, node, KEY, body, context=context, w=3)
        may_start.set()
        assert sorted(value.body for _, value in (await reading).values) == written


def test_scrub_allows_collection_of_tombstone_with_no_recorded_conflict_policy():
    @story
    async def _(world):
        node = world.node(primaries(world.node("n1"), KEY)[0])
        tombstone = Value(body=b"", modified_at_ms=node.wall_ms() + 1, deleted=True)
        state = encode_siblings(EMPTY.write(b"an actor", encode_value(tombstone), {}, 0))
        key = encode_key(KEY)

        async def merge_and_scan(node):
            await await_commit(lambda done: node.stores.objects.merge(key, state, done))
            await node.maintenance.scrubber.scrub_partition(node.ring.partition_of(key))

        await world.call(node.view.me, merge_and_scan)
        await allow_mult(world, "n2", True)
        assert await bodies(world) == []
        await until(lambda: not holders(world, KEY), within_s=300, every_s=1)


async def store_without_policy(world, **fields):
    """Give every node a newer concurrent value, as the releases up to 0.5.0 stored it."""
    newer = Value(body=b"", modified_at_ms=world.node("n1").wall_ms() + 1, **fields)
    older = Value(body=b"older", modified_at_ms=newer.modified_at_ms - 1)
    state = world.node("n1").stores.merged_copy_and_hints(encode_key(KEY))
    state = state.write(b"actor__1", encode_value(older), state.version_vector(), 0)
    encoded = encode_siblings(state.write(b"actor__2", encode_value(newer), {}, 0))

    async def merge(node):
        await await_commit(partial(node.stores.objects.merge, encode_key(KEY), encoded))

    for name in world.names:
        await world.call(name, merge)


async def restart_as_if_converted(world):
    async def request_sweep(node):
        await await_commit(partial(node.stores.engine.commit, [SWEEP_REQUEST]))

    for name in world.names:
        await world.call(name, request_sweep)
    for name in world.names:
        world.crash(name)
    await world.start_all()
    for node in world.running_nodes():
        assert node.stores.engine.get(SWEEP_REQUEST.table, SWEEP_REQUEST.key) is None


@pytest.mark.parametrize("end", ["delete", "expiry"])
def test_allow_mult_right_after_conversion_does_not_resurrect_a_key(end):
    @story
    async def _(world):
        await allow_mult(world, "n1", False)
        if end == "delete":
            await store_without_policy(world, deleted=True)
        else:
            await store_without_policy(world, expires_at_ms=world.node("n1").wall_ms() + 30_000)
        await restart_as_if_converted(world)
        await asyncio.sleep(40)
        assert await bodies(world) == []
        await allow_mult(world, "n2", True)
        assert await bodies(world) == []


def test_conversion_keeps_a_sibling_of_a_delete():
    @story
    async def _(world):
        await allow_mult(world, "n1", True)
        await store_without_policy(world, deleted=True)
        await restart_as_if_converted(world)
        assert await bodies(world) == [b"older"]


def test_default_policy_does_not_resurrect_a_value_without_recorded_policy():
    @story
    async def _(world):
        await store_without_policy(world, deleted=True)
        assert await bodies(world) == []
        await put(world, "n1", b"new", NO_OPTIONS)
        assert await bodies(world) == [b"new"]


@pytest.mark.parametrize(
    ("feature", "counted"),
    [
        ("policies", "keys deleted under all policies"),
        ("restores", "emptied keys conflict"),
        ("refusals", "writes refused by full disks"),
    ],
)
@pytest.mark.parametrize("seed", range(4))
def test_invariants_hold_in_swarm(seed, feature, counted):
    result = runner.run(seed, only=feature)
    assert not result.violations, f"{result.trace}\n{result}"
    assert result.seen[counted]
