"""In an ordinary bucket, one node decides the conditional writes of a key, one at a time."""

import asyncio

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, Update
from dynamo.core.ids import Key, encode_key
from dynamo.core.values import Value
from dynamo.core.versioning.conditions import ANY_TAG, ONLY_CREATES, Condition
from dynamo.errors import QuorumError, RequestError
from dynamo.node.requests.scope import RequestScope
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.one_object import (
    bodies,
    context_in,
    if_match,
    read,
    remove,
    split,
    write,
)
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

TYPES = {
    "siblings": {},
    "newest": {"allow_mult": False},
    "strict": {"allow_mult": False, "sloppy_quorum": False},
    "lww": {"allow_mult": False, "last_write_wins": True, "dvv_enabled": False},
    "ones": {"r": 1, "w": 1, "dw": 1},
}
FIVE = WorldOptions(
    nodes=5,
    partitions=8,
    weather=LatencyProfile(spike_share=0),
    cluster=ClusterConfig(bucket_types={**TYPES, "sets": {"datatype": "set"}}),
)
KEY = Key(b"siblings", b"b", b"k")
HOUR_MS = 3_600_000

in_each_bucket = pytest.mark.parametrize(
    "key", [Key(t.encode(), b"b", b"k") for t in TYPES], ids=TYPES
)


def story(key=KEY, excused=()):
    """Runs a story in a started world. It gets the primaries of the key, then the other nodes."""

    def run(steps):
        async def scenario(world):
            await world.start_all()
            first = primaries(world.node("n1"), key)
            return await steps(world, *first, *sorted({*world.names} - {*first}))

        return in_world(1, FIVE, scenario, excused=excused)

    return run


async def winners(world, nodes, key, condition, **asked):
    writes = (write(world, node, key, node.encode(), condition, **asked) for node in nodes)
    won = await asyncio.gather(*writes)
    return [node.encode() for node, has_won in zip(nodes, won, strict=True) if has_won]


@in_each_bucket
def test_exactly_one_concurrent_write_wins_despite_clock_skew(key):
    @story(key)
    async def _(world, *nodes):
        for number in range(4):
            condition = if_match(await read(world, "n1", key, r=3)) if number else ONLY_CREATES
            [winner] = await winners(world, nodes, key, condition)
            assert bodies(await read(world, "n1", key, r=3)) == [winner]
            for node in nodes:
                world.set_clock(node, -(number + 1) * HOUR_MS)


@in_each_bucket
def test_either_put_or_delete_wins_when_they_race(key):
    @story(key)
    async def _(world, first, second, third, *_):
        await write(world, first, key, b"old", w=3)
        condition = if_match(await read(world, first, key))
        put, deleted = await asyncio.gather(
            write(world, second, key, b"new", condition), remove(world, third, key, condition)
        )
        assert put != deleted
        assert bodies(await read(world, first, key, r=3)) == [b"new"] * put


def test_conditional_write_replaces_missed_value_with_future_timestamp():
    key = Key(b"newest", b"b", b"k")

    @story(key)
    async def _(world, first, second, *_):
        world.set_clock(second, HOUR_MS)
        split(world, [first], Cut.REFUSE)
        await write(world, second, key, b"fast", sloppy_quorum=False)
        seen = await read(world, second, key)
        world.network.heal_all()
        await until(lambda: not world.describe_disagreements(), within_s=30, every_s=0.001)
        assert await write(world, first, key, b"slow", if_match(seen))
        assert bodies(await read(world, second, key, r=3)) == [b"slow"]


@pytest.mark.parametrize("key", [KEY, Key(b"ones", b"b", b"k")], ids=["quorum", "one"])
@pytest.mark.parametrize("full_count", [1, 2, 3])
def test_exactly_one_write_wins_when_primary_disks_are_full(key, full_count):
    @story(key, excused=["failed to store a write"])
    async def _(world, *nodes):
        for node in nodes[:full_count]:
            world.machines[node].disk.bytes_max = world.machines[node].disk.held_bytes
        asked = {"sloppy_condition": full_count > 1}  # a majority of the primaries is full
        assert len(await winners(world, nodes, key, ONLY_CREATES, **asked)) == 1
        for pause_s in (0, 1.5, 5):
            await asyncio.sleep(pause_s)
            assert not await winners(world, nodes, key, ONLY_CREATES, **asked)


def test_only_version_specific_condition_replaces_siblings():
    @story()
    async def _(world, first, second, *_):
        await write(world, first, KEY, b"a")
        assert await write(world, second, KEY, b"b", Condition(if_match=(ANY_TAG,)))
        both = await read(world, first, KEY)
        assert bodies(both) == [b"a", b"b"]
        assert await write(world, second, KEY, b"c", Condition(if_not_modified=context_in(both)))
        assert bodies(await read(world, first, KEY)) == [b"c"]


def test_failed_condition_stores_nothing():
    @story()
    async def _(world, *nodes):
        assert not await winners(world, nodes, KEY, Condition(if_match=(ANY_TAG,)))
        assert not holders(world, KEY)


@pytest.mark.parametrize("bucket", [(b"sets", b"b"), (b"redis", b"0")], ids=["set", "redis"])
def test_conditional_delete_of_data_type_requires_current_version(bucket):
    key = Key(*bucket, b"k")

    @story(key)
    async def _(world, first, second, *_):
        async def add(member):
            update = Update((Add(Kind.SET, (member,)),))
            await world.ask(first, lambda api: api.datatypes.update(key, update, NO_OPTIONS, 5))
            return if_match(await read(world, second, key))

        stale, current = await add(b"a"), await add(b"b")
        assert not await remove(world, second, key, stale)
        assert await remove(world, second, key, current)
        assert not (await read(world, first, key)).exists
        assert await redis(world, first, "SADD k c") == [1]
        assert await redis(world, first, "SCARD k") == [1]


@pytest.mark.parametrize("asked", [{}, {"w": 1, "dw": 1, "r": 1}, {"n_val": 1}], ids=str)
@in_each_bucket
def test_minority_rejects_conditional_writes_in_network_partition(key, asked):
    @story(key)
    async def _(world, first, second, third, *others):
        split(world, [first, *others], Cut.REFUSE)
        await asyncio.sleep(5)
        for node in (first, *others):
            with pytest.raises(QuorumError) as refusal:
                await write(world, node, key, b"x", ONLY_CREATES, **asked)
            assert refusal.value.definite
        assert len(await winners(world, [second, third], key, ONLY_CREATES, **asked)) == 1


def test_one_sloppy_write_wins_on_each_side_of_network_partition():
    @story()
    async def _(world, *nodes):
        split(world, nodes[3:], Cut.REFUSE)
        await asyncio.sleep(5)
        won = [
            *await winners(world, nodes[:3], KEY, ONLY_CREATES, sloppy_condition=True),
            *await winners(world, nodes[3:], KEY, ONLY_CREATES, sloppy_quorum=True),
        ]
        assert len(won) == 2
        await world.heal_all()
        await until(
            lambda: all(node.stores.hints.is_empty for node in world.running_nodes()), within_s=60
        )
        assert bodies(await read(world, "n1", KEY, r=3)) == sorted(won)


def test_stand_ins_alone_cannot_create_key_in_bucket_without_siblings():
    key = Key(b"newest", b"b", b"k")

    @story(key)
    async def _(world, *nodes):
        split(world, nodes[3:], Cut.REFUSE)
        await asyncio.sleep(5)
        for node in nodes[3:]:
            with pytest.raises(QuorumError) as refusal:
                await write(world, node, key, b"x", ONLY_CREATES, sloppy_condition=True)
            assert refusal.value.definite


@pytest.mark.parametrize("cut", list(Cut))
def test_sloppy_bucket_with_siblings_accepts_sloppy_conditions_in_network_partition(cut):
    async def refusals(world, *_):
        async def sign_up(number):
            await asyncio.sleep(number * 0.05)
            key, node = Key(b"siblings", b"b", b"%d" % number), world.names[number % 5]
            try:
                return not await write(
                    world, node, key, b"x", ONLY_CREATES, timeout_s=10, sloppy_condition=True
                )
            except RequestError:
                return True

        split(world, world.names[:2], cut)
        return sum(await asyncio.gather(*map(sign_up, range(120))))

    assert story()(refusals) == 0


@pytest.mark.parametrize("cut", [Cut.REFUSE, Cut.DROP])
def test_conditional_write_is_not_resent_after_lost_reply(cut):
    @story()
    async def _(world, first, second, *_):
        writing = asyncio.create_task(write(world, second, KEY, b"once", ONLY_CREATES))
        copies = world.node(first).stores.objects
        await until(lambda: copies.newest_state(encode_key(KEY)), within_s=1, every_s=0.0001)
        world.network.cut(first, second, cut)
        with pytest.raises(RequestError) as unknown:
            await writing
        assert not unknown.value.definite
        await world.heal_all()
        assert bodies(await read(world, first, KEY, r=3)) == [b"once"]


def test_conditional_write_returns_object_and_advances_session():
    @story()
    async def _(world, first, *others):
        async def create(api):
            session, value = api.objects.decode_session_token("new"), Value(body=b"x")
            stored = await api.objects.put(
                KEY,
                value,
                None,
                NO_OPTIONS,
                RequestScope(5, session=session),
                return_object=True,
                condition=ONLY_CREATES,
            )
            return stored.view, session.context_with_session_dots(encode_key(KEY), {})

        view, known = await world.ask(others[-1], create)
        assert bodies(view) == [b"x"]
        assert known == view.state.version_vector()
        assert view.context == (await read(world, first, KEY)).context
