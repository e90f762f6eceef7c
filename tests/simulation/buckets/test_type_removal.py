"""Removing a bucket type never loses an acknowledged write, or shows one under a new definition."""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import replace

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.process import ProcessDied
from chaos.simulation.world import WorldOptions, until, with_slow_heartbeats
from dynamo import Client, Refused
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.errors import DynamoError, NotReady, TypeNotEmpty, UnknownBucketType
from tests.planted import type_removal_bugs
from tests.simulation.regions.globe import on_globe
from tests.simulation.support.asking import put
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OPTIONS = with_slow_heartbeats(
    WorldOptions(
        nodes=4, partitions=8, commit_s=(0.001, 0.02), weather=LatencyProfile(base_s=(0.001, 0.01))
    )
)
NAME = b"t"
TYPE = Bucket(NAME, b"")
ROUNDS = 6
SEEDS = range(8)


def run(program, seed=0, options=OPTIONS):
    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        with application(world):
            async with Client(url("n1")) as client:
                return await program(world, client)

    return in_world(seed, options, scenario)


def remove(world, at="n1"):
    return world.call(at, lambda node: node.type_remover.remove(NAME))


def activate(world, at="n1"):
    return world.call(at, lambda node: node.bucket_types.activate(NAME))


def write(world, at, key, quorum):
    return put(world, at, Key(NAME, b"b", key), "v", quorum)


def close(world, at):
    """Leave a node as a removal does that is interrupted after its first step."""
    node = world.node(at)
    node.view.merge_gossip_record(node.properties.type_closing_gossip_record(NAME))


DEFINITIONS = {
    "plain": {},
    "consistent": {"consistent": True},
    "counter": {"datatype": "counter", "n_val": 2},
    "set": {"datatype": "set", "n_val": 4},
}


async def write_and_read(bucket, kind):
    if kind == "counter":
        await bucket.counter("k").increment(1)
        assert (await bucket.counter("k").get()).value == 1
    elif kind == "set":
        await bucket.set("k").add("a")
        assert (await bucket.set("k").get()).value == {"a"}
    else:
        await bucket.put("k", b"a")
        # The tombstone of a data type stays as a sibling, as after a concurrent delete.
        siblings = (await bucket.get("k")).siblings
        assert [value.body for value in siblings if not value.deleted] == [b"a"]


@pytest.mark.parametrize("first", DEFINITIONS)
@pytest.mark.parametrize("second", DEFINITIONS)
def test_deleted_key_can_be_reused_under_another_definition(first, second):
    async def program(world, client):
        bucket = client.bucket("b", bucket_type="t")
        await client.ensure_bucket_type("t", DEFINITIONS[first])
        await write_and_read(bucket, first)
        with pytest.raises(Refused, match="has keys") as refusal:
            await client.remove_bucket_type("t")
        assert refusal.value.status == 409
        await bucket.delete("k")
        await asyncio.sleep(0.2)
        await client.remove_bucket_type("t")
        await client.ensure_bucket_type("t", DEFINITIONS[second])
        await write_and_read(bucket, second)

    run(program)


def test_new_definition_inherits_no_properties_and_no_flushed_keys():
    async def program(world, client):
        bucket = client.bucket("b", bucket_type="t")
        await client.ensure_bucket_type("t", {"x_first": 1})
        await client.update_bucket_type("t", {"r": 1})
        await bucket.set_properties({"ttl_s": 50})
        await bucket.put("k", b"old", w="all")
        await bucket.flush()
        await client.remove_bucket_type("t")
        await client.remove_bucket_type("t")
        assert NAME not in world.node("n2").bucket_types.activity_by_type()
        await client.ensure_bucket_type("t", {})
        await bucket.set_properties({"w": 3})
        for name in world.names:
            world.crash(name)
        await world.start_all()
        for node in world.running_nodes():
            properties = node.properties.properties_of(Bucket(NAME, b"b")).everything
            assert (properties["r"], properties["w"]) == ("quorum", 3)
            assert properties.keys().isdisjoint({"ttl_s", "x_first"})
        assert not await bucket.get("k")

    run(program)


def test_tombstones_of_a_removed_type_disturb_nothing():
    async def program(world, client):
        await client.ensure_bucket_type("t", {})
        bucket = client.bucket("b", bucket_type="t")
        await bucket.put("k", b"old", w="all")
        await bucket.delete("k", w="all")
        await client.remove_bucket_type("t")
        await asyncio.sleep(120)
        await world.wait_until_healthy()
        await client.ensure_bucket_type("t", {})
        await until(lambda: not world.sum_counters()["tombstones_held"], within_s=120, every_s=1)

    run(program)


def test_absent_node_prevents_removal_and_the_type_stays_usable():
    async def program(world, client):
        await client.ensure_bucket_type("t", {})
        world.crash("n4")
        with pytest.raises(NotReady, match="n4"):
            await remove(world)
        await client.bucket("b", bucket_type="t").put("k", b"v")

    run(program)


def test_key_that_exists_only_as_a_hint_prevents_removal():
    async def program(world, client):
        await client.ensure_bucket_type("t", {"n_val": 1})
        key = Key(NAME, b"b", b"k")
        [primary] = world.node("n1").view.primaries(encode_key(key))
        other = next(name for name in world.names if name != primary)
        for peer in set(world.names) - {primary}:
            world.network.cut(primary, peer, Cut.REFUSE)
            world.network.cut(peer, primary, Cut.REFUSE)
        await asyncio.sleep(10)
        await write(world, other, b"k", WriteQuorum(n=1, w=1))
        close(world, primary)
        world.network.heal_all()
        await world.wait_until_healthy()
        with pytest.raises(TypeNotEmpty, match="hint"):
            await remove(world, other)
        await asyncio.sleep(30)
        assert await client.bucket("b", bucket_type="t").get("k")

    run(program)


@pytest.mark.parametrize("resolve", [remove, activate])
def test_interrupted_removal_rejects_writes_until_it_is_resolved(resolve):
    async def program(world, client):
        await client.ensure_bucket_type("t", {})
        close(world, "n2")
        await asyncio.sleep(5)
        with pytest.raises(DynamoError, match="being removed") as refusal:
            await client.bucket("b", bucket_type="t").put("k", b"v")
        assert refusal.value.definite
        with pytest.raises(Refused, match="incomplete"):
            await client.create_bucket_type("t", {"datatype": "set"})
        await resolve(world, "n3")
        await client.ensure_bucket_type("t", {})
        await client.bucket("b", bucket_type="t").put("k", b"v", w="all")

    run(program)


def test_write_that_outlasts_a_redefinition_is_not_acknowledged():
    async def program(world, client):
        await client.ensure_bucket_type("t", {"n_val": 1})
        [primary] = world.node("n1").view.primaries(encode_key(Key(NAME, b"b", b"k")))
        sender, operator, _ = (name for name in world.names if name != primary)
        world.network.cut(sender, primary, Cut.STALL)
        writing = asyncio.create_task(
            write(world, sender, b"k", WriteQuorum(n=1, w=1, sloppy=False))
        )
        async with Client(url(operator)) as other:
            await other.remove_bucket_type("t")
            await other.ensure_bucket_type("t", {"datatype": "set", "n_val": 1})
        assert not writing.done()
        world.network.heal_all()
        with pytest.raises(DynamoError):
            await writing

    run(program, options=WorldOptions(nodes=4, partitions=8))


def test_only_created_types_can_be_removed():
    async def program(_world, client):
        for name, status in {"default": 400, "redis": 400, "unknown": 404}.items():
            with pytest.raises(Refused) as refusal:
                await client.remove_bucket_type(name)
            assert refusal.value.status == status
        await client.create_bucket_type("inactive", {})
        await client.remove_bucket_type("inactive")
        with pytest.raises(Refused, match="not an existing"):
            await client.activate_bucket_type("inactive")

    run(program)


def test_shared_type_cannot_be_removed_and_closing_type_cannot_be_shared():
    async def story(globe):
        await globe.link("eu", "us")
        eu, us = globe.worlds["eu"], globe.worlds["us"]
        for world, at in ((eu, "eu1"), (us, "us1")):
            await world.call(at, lambda node: node.bucket_types.create(NAME, {}))
            await activate(world, at)
        await globe.share("eu", "us", at=["eu"], bucket_type="t", bucket="b")
        with pytest.raises(TypeNotEmpty, match="unshare"):
            await remove(eu, "eu2")
        for name in us.names:
            close(us, name)
        with pytest.raises(UnknownBucketType):
            await globe.share("eu", "us", at=["us"], bucket_type="t", bucket="b")

    on_globe(story)


# -- random races --------------------------------------------------------------------------------


async def race(world, rng, number):
    """Race removals against writes, an activation and a fault.

    Returns:
        For each acknowledged key, the definition that its node had when the write began.
    """
    acknowledged = {}

    async def after_pause(action, within_s):
        await asyncio.sleep(rng.uniform(0, within_s))
        with suppress(DynamoError, ProcessDied):
            await action(rng.choice(world.names))

    async def write_key(at):
        key = b"%d-%d" % (number, rng.getrandbits(32))
        if not world.machines[at].is_serving:
            return
        if properties := world.node(at).properties.properties_of(TYPE):
            await write(world, at, key, WriteQuorum(n=properties.n_val, w=1))
            acknowledged[key] = properties.everything["x_definition"]

    async def redefine(at):
        await remove(world, at)
        given = {"x_definition": rng.random()}
        await world.call(at, lambda node: node.bucket_types.create(NAME, given))

    async def fault(at):
        if rng.random() < 0.5:
            world.crash(at)
        else:
            other = rng.choice([name for name in world.names if name != at])
            world.network.cut(at, other, rng.choice(list(Cut)))

    steps = [after_pause(redefine, 0.05) for _ in range(rng.randint(1, 2))]
    steps += [after_pause(write_key, 0.25) for _ in range(rng.randint(0, 2))]
    if rng.random() < 0.4:
        steps.append(after_pause(lambda at: activate(world, at), 0.3))
    if rng.random() < 0.4:
        steps.append(after_pause(fault, 0.3))
    await asyncio.gather(*steps)
    await world.heal_all()
    await world.start_all()
    await world.wait_until_healthy()
    return acknowledged


def check_random_races(seed):
    async def program(world, client):
        rng = world.rng("removals")
        bucket = client.bucket("b", bucket_type="t")
        outcomes = Counter()
        for number in range(ROUNDS):
            given = {"n_val": rng.randint(1, 3), "x_definition": number}
            await client.create_bucket_type("t", given)
            await activate(world)
            assert await keys_of(bucket) == set(), "a key appeared under a new definition"
            acknowledged = await race(world, rng, number)
            if rng.random() < 0.5:
                with suppress(TypeNotEmpty):
                    await remove(world, rng.choice(world.names))
            properties = world.node("n1").properties.properties_of(TYPE)
            current = properties and properties.everything["x_definition"]
            outcomes[current == number, bool(acknowledged)] += 1
            assert {*acknowledged.values()} <= {current}, "an acknowledged write lost its type"
            if properties:
                await activate(world)
                await asyncio.sleep(15)
                assert acknowledged.keys() <= await keys_of(bucket), "an acknowledged write is lost"
                await bucket.flush()
            await remove(world)
        return outcomes

    return run(
        program, seed, replace(OPTIONS, read_s=(0.0001, 0.001)) if seed % 4 == 3 else OPTIONS
    )


async def keys_of(bucket):
    return {key.encode() async for key in bucket.list_keys()}


def test_no_acknowledged_write_is_lost_or_outlives_its_definition():
    outcomes = sum(map(check_random_races, SEEDS), Counter())
    assert outcomes[True, True] > 5 < outcomes[False, False], "both sides must win races"


@pytest.mark.parametrize(
    "bug",
    [type_removal_bugs.closing_type_accepts_writes, type_removal_bugs.first_search_is_trusted],
)
def test_random_races_find_planted_bug(bug):
    with bug(), pytest.raises(AssertionError, match=r"^an acknowledged write|^a key appeared"):
        list(map(check_random_races, range(40)))
