"""Data type updates with network partitions, stale replicas and competing claims."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, until
from dynamo.api.api import Api
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import (
    Add,
    AddInteger,
    Delete,
    GetAndDelete,
    Remove,
    SetText,
)
from dynamo.core.encoding.codec import CounterContext, decode_context, decode_siblings
from dynamo.core.ids import ACTOR_BYTES, Actor, Bucket
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, QuorumError, RequestError
from dynamo.node.repair.early_handoff import EarlyHandoff
from dynamo.node.repair.handoff import Handoff
from dynamo.node.requests.scope import RequestScope
from dynamo.storage.hints.hints import HintStore
from tests.planted import datatype_bugs as bugs
from tests.planted.replacing import replaced
from tests.simulation.support.asking import delete, get, key_of, put
from tests.simulation.support.copies import convergence_problems, copies_by_node, holders, primaries
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.datatypes import update, value_in

pytestmark = pytest.mark.simulation

KEY = key_of("k")
ONE = ReadQuorum(n=3, r=1), WriteQuorum(n=3, w=1)
TWO = ReadQuorum(n=3, r=2, sloppy=False), WriteQuorum(n=3, w=2, sloppy=False)
ALL = ReadQuorum(n=3, r=3, sloppy=False), WriteQuorum(n=3, w=3, sloppy=False)

PLUS_ONE = AddInteger(Kind.COUNTER, 1)
THREE = WorldOptions(nodes=3, partitions=8)
NO_REPAIR = replace(THREE, settings=replace(THREE.settings, anti_entropy=False, read_repair=False))


async def split(world, side):
    for one in side:
        for other in sorted(set(world.names) - set(side)):
            world.network.cut(one, other, Cut.REFUSE)
            world.network.cut(other, one, Cut.REFUSE)
    await asyncio.sleep(3.0)


async def value(world):
    return value_in(await get(world, "n1", KEY, ALL[0]))


def without_hints():
    """Meanwhile, a replica that misses a write misses it for good."""
    return replaced(HintStore, "merge", lambda _: lambda *_: None)


def test_increments_on_both_sides_of_network_partition_are_preserved():
    async def scenario(world):
        await world.start_all()
        owners = primaries(world.node("n1"), KEY)
        [outsider] = set(world.names) - set(owners)
        await update(world, outsider, KEY, *ALL, PLUS_ONE)
        await split(world, owners)
        for at in [outsider, owners[0], outsider, owners[1], outsider]:
            await update(world, at, KEY, *ONE, PLUS_ONE)
        await world.heal_all()
        await until(lambda: outsider not in holders(world, KEY), within_s=30.0)
        return await value(world)

    assert in_world(1, replace(THREE, nodes=4), scenario) == 6


@pytest.mark.parametrize("has_context", [True, False])
def test_delete_removes_set_members_except_those_added_concurrently(has_context):
    async def scenario(world):
        await world.start_all()
        await update(world, "n1", KEY, *ALL, Add(Kind.SET, (b"old",)))
        context = (await get(world, "n1", KEY, ALL[0])).context() if has_context else None
        await split(world, ["n1"])
        await update(world, "n1", KEY, *ONE, Add(Kind.SET, (b"new",)))
        await delete(world, "n2", KEY, *TWO, context=context)
        await world.heal_all()
        return await value(world)

    assert in_world(1, THREE, scenario) == [b"new"]


async def counter_unknown_to_n2(world):
    """Count 5 on n1 while it is cut off. Returns n2's API, and the context of a read on n1."""
    await world.start_all()
    apis = {name: Api(world.node(name)) for name in ("n1", "n2")}
    await apis["n1"].buckets.change_properties(Bucket(*KEY[:2]), {"allow_mult": True})
    await asyncio.sleep(3.0)
    await split(world, ["n1"])
    await update(world, "n1", KEY, *ONE, AddInteger(Kind.COUNTER, 5))
    view = await apis["n1"].objects.get(KEY, RequestOptions(r=1), RequestScope(5.0))
    return apis["n2"], decode_context(view.context)


def test_put_does_not_replace_a_counter_that_its_coordinator_lacks():
    async def scenario(world):
        api, context = await counter_unknown_to_n2(world)
        with pytest.raises(BadRequest, match="/counters"):
            await api.objects.put(KEY, Value(body=b"x"), context, NO_OPTIONS, RequestScope(5.0))
        await world.heal_all()
        return await value(world)

    assert in_world(1, THREE, scenario) == 5


def test_delete_of_an_unreachable_counter_does_not_discard_later_increments():
    async def scenario(world):
        api, context = await counter_unknown_to_n2(world)
        with pytest.raises(RequestError, match="no reachable replica") as refused:
            await api.objects.delete(KEY, context, NO_OPTIONS, RequestScope(5.0))
        assert refused.value.definite
        await world.heal_all()
        assert await value(world) == 5
        await split(world, ["n1"])
        await api.objects.delete(KEY, context, NO_OPTIONS, RequestScope(5.0))
        await update(world, "n1", KEY, *ONE, PLUS_ONE)
        await world.heal_all()
        return await value(world)

    assert in_world(1, THREE, scenario) == 1


async def counter_in_bucket(world):
    """Count 5 on n1. Returns n2's API, and the context of a read."""
    await world.start_all()
    api = Api(world.node("n2"))
    await api.buckets.change_properties(Bucket(*KEY[:2]), {"allow_mult": True})
    await asyncio.sleep(3.0)
    await update(world, "n1", KEY, *TWO, AddInteger(Kind.COUNTER, 5))
    view = await api.objects.get(KEY, NO_OPTIONS, RequestScope(5.0))
    return api, decode_context(view.context)


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("removal", ["delete", "expiry", "flush"])
def test_delete_of_a_counter_succeeds_after_its_context_was_collected(removal, nodes):
    async def scenario(world):
        api, context = await counter_in_bucket(world)
        if removal == "delete":
            await api.objects.delete(KEY, context, NO_OPTIONS, RequestScope(5.0))
        elif removal == "expiry":
            await api.objects.touch(KEY, RequestOptions(ttl_s=1), RequestScope(5.0))
        else:
            await api.buckets.flush(Bucket(*KEY[:2]))
        await until(lambda: not holders(world, KEY), within_s=300, every_s=1.0)
        for name in world.names:
            await Api(world.node(name)).objects.delete(KEY, context, NO_OPTIONS, RequestScope(5.0))
        await update(world, "n3", KEY, *TWO, PLUS_ONE)
        await api.objects.delete(KEY, context, NO_OPTIONS, RequestScope(5.0))
        return await value(world)

    assert in_world(1, replace(THREE, nodes=nodes), scenario) == 1


def test_delete_with_a_partly_lost_context_removes_the_remaining_increments():
    async def scenario(world):
        api, context = await counter_in_bucket(world)
        lost = CounterContext({**context, Actor(bytes(ACTOR_BYTES)): 1}, context.key_hash)
        await update(world, "n3", KEY, *TWO, PLUS_ONE)
        await api.objects.delete(KEY, lost, NO_OPTIONS, RequestScope(5.0))
        return await value(world)

    assert in_world(1, THREE, scenario) == 1


def test_delete_is_refused_while_its_context_is_only_in_a_hint():
    async def scenario(world):
        await world.start_all()
        await Api(world.node("n1")).buckets.change_properties(
            Bucket(*KEY[:2]), {"allow_mult": True}
        )
        await asyncio.sleep(3.0)
        outsiders = sorted(set(world.names) - set(primaries(world.node("n1"), KEY)))
        await split(world, outsiders)
        await update(world, outsiders[0], KEY, *ONE, PLUS_ONE)
        api = Api(world.node(outsiders[0]))
        view = await api.objects.get(KEY, RequestOptions(r=1), RequestScope(5.0))
        with (
            replaced(Handoff, "_begin", lambda _: lambda *_: None),
            replaced(EarlyHandoff, "_find_rows", lambda _: lambda *_: []),
        ):
            await world.heal_all()
            await asyncio.sleep(5.0)
            with pytest.raises(RequestError, match="no reachable replica"):
                await api.objects.delete(
                    KEY, decode_context(view.context), NO_OPTIONS, RequestScope(5.0)
                )

    in_world(1, replace(THREE, nodes=5), scenario)


@pytest.mark.parametrize("has_context", [False, True])
def test_counter_can_be_deleted_when_all_disks_are_full(has_context):
    async def scenario(world):
        api, context = await counter_in_bucket(world)
        for machine in world.machines.values():
            machine.disk.full, machine.disk.reserve_bytes = True, 2**20
        spaces = [node.stores.objects.space for node in world.running_nodes()]
        await until(lambda: all(space.has_given_up_freeing for space in spaces), within_s=30)
        sent = context if has_context else None
        await api.objects.delete(KEY, sent, NO_OPTIONS, RequestScope(5.0))
        return await value(world)

    assert in_world(1, THREE, scenario, excused=["failed to store a write"]) is None


def test_delete_on_a_node_that_is_short_of_space_keeps_later_increments():
    numbers = iter(range(200))

    async def scenario(world):
        await world.start_all()
        await update(world, "n1", KEY, *ONE, AddInteger(Kind.COUNTER, 5))
        await asyncio.sleep(1.0)
        await split(world, ["n1"])
        world.machines["n2"].disk.bytes_max = 2**23
        space = world.node("n2").stores.objects.space
        while not (space.is_near and space.is_below_target):
            await put(world, "n2", key_of(f"{next(numbers)}"), "x", TWO[1], bytes_min=2**16)
            space.refresh()
        await update(world, "n2", KEY, *ONE, Delete())
        await update(world, "n1", KEY, *ONE, PLUS_ONE)
        await world.heal_all()
        return await value(world)

    assert in_world(1, THREE, scenario) == 1


@pytest.mark.parametrize(("bug", "left"), [(nullcontext, 1), (bugs.updates_skip_the_read, None)])
def test_increment_is_preserved_if_its_replica_missed_an_earlier_delete(bug, left):
    async def scenario(world):
        await world.start_all()
        await update(world, "n3", KEY, *ALL, PLUS_ONE)
        await split(world, ["n3"])
        with without_hints():
            await update(world, "n1", KEY, *TWO, Delete())
        await world.heal_all()
        with bug():
            await update(world, "n3", KEY, *TWO, PLUS_ONE)
        return await value(world)

    assert in_world(1, NO_REPAIR, scenario) == left


def test_ordered_increments_return_unique_values_across_nodes():
    async def scenario(world):
        await world.start_all()
        work = [
            update(world, at, KEY, *TWO, PLUS_ONE, needs_first_primary=True)
            for at in world.names * 4
        ]
        return sorted(result.number for [result] in await asyncio.gather(*work))

    assert in_world(1, THREE, scenario) == list(range(1, 13))


@pytest.mark.parametrize("claim", [SetText(b"mine", only_if="missing"), GetAndDelete()])
@pytest.mark.parametrize(
    ("bug", "winners_max"), [(nullcontext, 1), (bugs.winner_is_not_confirmed, 2)]
)
def test_conditional_updates_through_two_coordinators_have_at_most_one_winner(
    claim, bug, winners_max
):
    async def scenario(world):
        async def wins(at, key, after_s):
            await asyncio.sleep(after_s)
            try:
                [result] = await update(world, at, key, *ONE, claim)
            except RequestError as error:
                is_definite = error.definite
            else:
                return result.number
            assert not is_definite
            return 0

        await world.start_all()
        winners = []
        for number in range(12):
            key = key_of(f"k{number}")
            if claim == GetAndDelete():
                await update(world, "n3", key, *ALL, SetText(b"prize"))
            both = wins("n1", key, 0.0), wins("n2", key, number**2 * 0.0002)
            winners.append(sum(await asyncio.gather(*both)))
        return max(winners)

    with bug():
        assert max(in_world(seed, THREE, scenario) for seed in (1, 2, 3)) == winners_max


def test_conditional_update_requires_majority_regardless_of_requested_quorum():
    async def scenario(world):
        await world.start_all()
        await split(world, ["n1"])
        with pytest.raises(QuorumError) as refused:
            await update(world, "n1", KEY, *ONE, SetText(b"mine", only_if="missing"))
        assert refused.value.definite
        assert not holders(world, KEY)

    in_world(1, THREE, scenario)


def test_no_op_update_creates_no_key_but_replicates_existing_state():
    async def scenario(world):
        await world.start_all()
        await update(world, "n1", KEY, *TWO, Delete())
        assert not holders(world, KEY)
        await update(world, "n1", KEY, *ALL, PLUS_ONE)
        await split(world, ["n1"])
        with without_hints():
            await update(world, "n1", KEY, *ONE, Delete())
        await world.heal_all()
        [result] = await update(world, "n1", KEY, *ALL, Delete())
        assert result.number == 0
        assert {
            value_in(decode_siblings(copy)) for copy, _ in copies_by_node(world, KEY).values()
        } == {None}

    in_world(1, NO_REPAIR, scenario)


def test_remove_requires_replica_that_has_seen_its_context():
    async def scenario(world):
        await world.start_all()
        await split(world, ["n1"])
        with without_hints():
            await update(world, "n1", KEY, *ONE, Add(Kind.SET, (b"a", b"b")))
        context = (await get(world, "n1", KEY, ONE[0])).version_vector()
        with pytest.raises(DynamoError, match="context") as refused:
            await update(world, "n2", KEY, *ONE, Remove(Kind.SET, (b"a",)), context=context)
        assert refused.value.definite
        await world.heal_all()
        await update(world, "n2", KEY, *ONE, Remove(Kind.SET, (b"a",)), context=context)
        await asyncio.sleep(0.1)
        return await value(world)

    assert in_world(1, NO_REPAIR, scenario) == [b"b"]


def test_update_times_out_if_its_read_is_too_old():
    """Its values may have been deleted and collected since."""

    def slow(right):
        def were_read(requests):
            asyncio.get_running_loop().call_later(1.5, right, requests)

        return were_read

    async def scenario(world):
        await world.start_all()
        reads = world.node("n1").coordinator.batcher._reads
        with replaced(reads, "_on_reads_done", slow), pytest.raises(DeadlineExceeded):
            await update(world, "n1", KEY, *TWO, PLUS_ONE)
        assert not holders(world, KEY)

    settings = replace(THREE.settings, replica_timeout_s=1.0)
    cluster = replace(THREE.cluster, stragglers_s_max=1.0)
    in_world(1, replace(THREE, cluster=cluster, settings=settings), scenario)


def test_fully_deleted_counter_is_not_read_or_listed():
    async def scenario(world):
        await world.start_all()
        await update(world, "n1", KEY, *ALL, PLUS_ONE)
        await split(world, ["n1"])
        await update(world, "n1", KEY, *ONE, PLUS_ONE)
        await delete(world, "n2", KEY, *TWO)
        await world.heal_all()
        await until(lambda: not convergence_problems(world, [KEY]), within_s=30.0)

        async def look(node):
            api = Api(node)
            await api.buckets.change_properties(Bucket(*KEY[:2]), {"allow_mult": True})
            view = await api.objects.get(KEY, NO_OPTIONS, RequestScope(1.0))
            listed = [
                key async for page in api.buckets.list_keys(Bucket(*KEY[:2]), 1.0) for key in page
            ]
            return len(view.state), view.exists, listed

        return await world.call("n1", look)

    assert in_world(1, THREE, scenario) == (2, False, [])
