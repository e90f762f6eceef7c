"""Nodes count exactly those concurrent writes that a bucket with `allow_mult=false` hides."""

import asyncio
from dataclasses import replace
from itertools import combinations

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.reports.hidden_writes import BUCKETS_MAX
from dynamo.core.values import Value
from dynamo.core.versioning.conditions import ANY_TAG, ONLY_CREATES, Condition
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.copies import primaries
from tests.simulation.support.one_object import if_match, read, remove, write
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split

pytestmark = pytest.mark.simulation

BUCKET = Bucket(b"default", b"b")
KEY = Key(*BUCKET, b"k")
ONE, ALL = RequestOptions(r=1, w=1, dw=1), RequestOptions(r=3, w=3)
REPAIRS = ("hinted_handoff", "read_repair", "anti_entropy")
THREE = WorldOptions(
    partitions=8, cluster=replace(WorldOptions().cluster, bucket_defaults={"allow_mult": False})
)
FIVE = replace(THREE, nodes=5)


async def put(world, node, context=None, *, key=KEY, asked=ALL, session=None):
    def request(api):
        value = Value(body=node.encode(), modified_at_ms=api.wall_ms())
        return api.objects.put(key, value, context, asked, RequestScope(9, session=session))

    await world.ask(node, request)


async def read_context(world, node="n1", key=KEY):
    return (
        await world.ask(node, lambda api: api.objects.get(key, ALL, RequestScope(9)))
    ).state.context()


async def lose_an_update(world, node, key=KEY):
    """Two clients read the same version, and write one after the other."""
    await put(world, "n1", key=key)
    context = await read_context(world, key=key)
    await put(world, "n1", context, key=key)
    await put(world, node, context, key=key)


async def change(world, **properties):
    await world.ask("n1", lambda api: api.buckets.change_properties(BUCKET, properties))
    await asyncio.sleep(3)


async def cut(world, *sides):
    split(world, *sides)
    for side in sides:
        for name in side:
            view = world.node(name).view
            await until(lambda view=view, side=side: view.reachable == {*side}, within_s=30)


async def heal_and_read(world, keys):
    await world.heal_all()
    hints = [node.stores.hints for node in world.running_nodes()]
    await until(lambda: not any(one.hint_count for one in hints), within_s=60)
    for name in world.names:
        for key in keys:
            await read_context(world, name, key)
    await asyncio.sleep(1)


def counted(world):
    return sum(node.statistics.read()["hidden_writes_total"] for node in world.running_nodes())


async def reported(world, node="n2"):
    report = await world.call(node, lambda node: node.reports.hidden_writes())
    return [(one.bucket, one.key, one.writes) for one in report.buckets]


def test_lost_update_is_counted_as_hidden_write_through_any_node():
    async def scenario(world):
        await world.start_all()
        for count, node in enumerate(world.names, 1):
            await lose_an_update(world, node)
            assert counted(world) == count
        assert await reported(world) == [("b", "k", 5)]

    in_world(1, FIVE, scenario)


def test_delete_without_context_does_not_hide_later_write():
    async def scenario(world):
        await world.start_all()
        first, *others = primaries(world.node("n1"), KEY)
        for node in sorted({*world.names} - {*others}):  # so `first` coordinates every write
            for delay_ms in range(8):
                await put(world, first)
                delete = world.ask(
                    node, lambda api: api.objects.delete(KEY, None, ALL, RequestScope(9))
                )
                deleting = asyncio.ensure_future(delete)
                await asyncio.sleep(delay_ms / 2000)
                await put(world, first)
                await deleting
        assert counted(world) == 0

    in_world(1, FIVE, scenario)


def test_hidden_writes_from_network_partition_are_counted_once_per_key():
    async def scenario(world):
        await world.start_all()
        keys = [Key(*BUCKET, b"k%d" % number) for number in range(12)]
        await cut(world, ["n1", "n2"], ["n3", "n4", "n5"])
        for key in keys:
            await put(world, "n1", key=key, asked=ONE)
            await put(world, "n4", key=key, asked=ONE)
        assert counted(world) == 0
        await heal_and_read(world, keys)
        assert counted(world) == len(keys)
        [(bucket, key, writes)] = await reported(world)
        assert (bucket, Key(*BUCKET, key.encode()) in keys, writes) == ("b", True, len(keys))

        # Its rebuild transfers the old conflicts again.
        first = primaries(world.node("n1"), keys[0])[0]
        world.crash(first)
        world.wipe(first)
        before = counted(world)
        await world.start(first)
        await until(lambda: world.node(first).stores.rebuild.has_all_data, within_s=120)
        await heal_and_read(world, keys)
        assert counted(world) == before

    in_world(1, FIVE, scenario)


@pytest.mark.parametrize("repair", REPAIRS)
def test_blind_overwrites_and_their_repairs_are_not_counted(repair):
    async def scenario(world):
        await world.start_all()
        for node in (*world.names, *world.names):
            await put(world, node)
        first, *others = primaries(world.node("n1"), KEY)
        await cut(world, [first], [name for name in world.names if name != first])
        for node in (*others, *others):
            await put(world, node)
        newest = world.node(others[0]).stores.objects.get(encode_key(KEY))
        await world.heal_all()
        if repair == "read_repair":
            await read_context(world, others[0])
        objects = world.node(first).stores.objects
        await until(lambda: objects.get(encode_key(KEY)) == newest, within_s=120)
        await put(world, first, await read_context(world))
        assert (counted(world), await reported(world)) == (0, [])

    settings = replace(FIVE.settings, **{one: one == repair for one in REPAIRS})
    in_world(1, replace(FIVE, settings=settings), scenario)


def test_conditional_write_is_counted_only_if_it_replaces_an_unseen_version():
    any_version = Condition(if_match=(ANY_TAG,))

    async def scenario(world):
        await world.start_all()
        await put(world, "n1")
        stale = await read_context(world)
        assert await write(world, "n2", KEY, b"covers", any_version, stale)
        assert await write(world, "n2", KEY, b"blind", any_version)
        named = if_match(await read(world, "n1", KEY))
        assert await write(world, "n2", KEY, b"names", named, stale)
        assert not await write(world, "n2", KEY, b"fails", ONLY_CREATES, stale)
        assert counted(world) == 0
        for count, node in enumerate(world.names, 1):
            assert await write(world, node, KEY, b"hides", any_version, stale)
            assert counted(world) == count
        assert await remove(world, "n2", KEY, any_version, stale)
        assert await write(world, "n2", KEY, b"creates", ONLY_CREATES, stale)
        assert counted(world) == len(world.names) + 1

    in_world(1, FIVE, scenario)


def test_write_with_session_token_but_no_context_is_not_counted():
    async def scenario(world):
        await world.start_all()
        session = SessionState.from_token("new")
        for node in world.names:
            await put(world, node, session=session)
            await put(world, "n1")
        assert counted(world) == 0

    in_world(1, FIVE, scenario)


@pytest.mark.parametrize("remedy", ["allow_mult", "last_write_wins"])
def test_hidden_writes_are_not_counted_with_another_conflict_policy(remedy):
    async def scenario(world):
        await world.start_all()
        await lose_an_update(world, "n2")
        await change(world, **{remedy: True})
        await lose_an_update(world, "n2")
        await cut(world, ["n1"], ["n2", "n3"])
        await put(world, "n1", asked=ONE)
        await put(world, "n2", asked=ONE)
        await heal_and_read(world, [KEY])
        assert (counted(world), await reported(world)) == (1, [])

    in_world(1, THREE, scenario)


def test_default_policy_hides_no_write():
    async def scenario(world):
        await world.start_all()
        await lose_an_update(world, "n2")
        await cut(world, ["n1"], ["n2", "n3"])
        await put(world, "n1", asked=ONE)
        await put(world, "n2", asked=ONE)
        await heal_and_read(world, [KEY])
        assert (counted(world), await reported(world)) == (0, [])

    in_world(1, WorldOptions(partitions=8), scenario)


def test_two_simultaneous_writes_count_as_one_hidden_write():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1")
        for count, nodes in enumerate(combinations(world.names, 2), 1):
            context = await read_context(world)
            await asyncio.gather(*(put(world, node, context) for node in nodes))
            assert counted(world) == count

    in_world(1, FIVE, scenario)


def test_report_keeps_only_most_recent_buckets():
    async def scenario(world):
        await world.start_all()
        for number in range(BUCKETS_MAX + 2):
            await lose_an_update(world, "n1", Key(b"default", b"%d" % number, b"k"))
        kept = [bucket for bucket, _, _ in await reported(world, "n1")]
        assert sorted(map(int, kept)) == [*range(2, BUCKETS_MAX + 2)]
        assert counted(world) == BUCKETS_MAX + 2

    in_world(1, THREE, scenario)


def test_first_primary_counts_conflicts_that_occurred_while_it_was_cut_off():
    async def scenario(world):
        await world.start_all()
        first, *others = primaries(world.node("n1"), KEY)
        for node in world.names:
            await put(world, node)
        await cut(world, [first], others)
        await asyncio.gather(*(put(world, node, asked=RequestOptions(w=2)) for node in others))
        assert counted(world) == 0
        await world.heal_all()
        await until(lambda: counted(world), within_s=60)
        await read_context(world)
        assert counted(world) == 1

    settings = replace(FIVE.settings, hinted_handoff=False)  # hints would deliver them one by one
    in_world(1, replace(THREE, settings=settings), scenario)
