"""Consistent buckets: one scenario for each way in which linearizability could be violated."""

import asyncio
from dataclasses import replace
from functools import partial
from unittest.mock import AsyncMock

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.api.bulk import ObjectDelete, ObjectPut
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, Update
from dynamo.core.encoding.codec import encode_siblings, encode_value, stamps_in
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.core.regions.changes import ShareRequest
from dynamo.core.values import Value
from dynamo.core.versioning.conditions import ANY_TAG, ONLY_CREATES, Condition
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest, ConditionFailed, OutOfSpace, RequestError
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import RestorePageRequest
from dynamo.node.calls import await_commit
from dynamo.node.requests.scope import RequestScope
from dynamo.node.stranded_keys import StrandedKeyCheck
from dynamo.settings.schema import ClusterConfig
from tests.simulation.regions.globe import on_globe
from tests.simulation.support.copies import copies_by_node, holders, primaries
from tests.simulation.support.one_object import (
    bodies,
    context_in,
    if_match,
    read,
    remove,
    split,
    write,
)
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.restoring import restore_dump, take_dump
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

CLUSTER = ClusterConfig(stragglers_s_max=1.0, bucket_types={"one": {"consistent": True}})
THREE = WorldOptions(nodes=3, partitions=8, weather=LatencyProfile(spike_share=0), cluster=CLUSTER)
FIVE = replace(THREE, nodes=5)
BUCKET = Bucket(b"one", b"b")
KEY = Key(*BUCKET, b"k")


def story(options=THREE):
    """Runs a story in a started world. It gets the primaries of `KEY`, then the other nodes."""

    def run(steps):
        async def scenario(world):
            await world.start_all()
            first = primaries(world.node("n1"), KEY)
            return await steps(world, *first, *sorted({*world.names} - {*first}))

        return in_world(1, options, scenario)

    return run


async def created(world, node, body=b"old", **asked):
    assert await write(world, node, KEY, body, **asked)
    return await read(world, node, KEY)


async def is_stale(world, node, view):
    """Whether neither the ETag nor the context of a view lets a put or a delete through."""
    results = [
        await write(world, node, KEY, b"stale", if_match(view)),
        await write(world, node, KEY, b"stale", context=context_in(view)),
        await remove(world, node, KEY, if_match(view)),
        await remove(world, node, KEY, context=context_in(view)),
    ]
    return not any(results)


async def cut_off(world, node, cut=Cut.REFUSE):
    split(world, [node], cut)
    others = [one for one in world.running_nodes() if one is not world.node(node)]
    await until(lambda: all(node not in one.view.reachable for one in others), within_s=10)


async def stranded(world, first, write_it):
    """Let a write reach only the copy of its coordinator, which is then cut off."""
    copies = world.node(first).stores.objects
    before, writing = copies.newest_state(encode_key(KEY)), asyncio.create_task(write_it)
    await until(lambda: copies.newest_state(encode_key(KEY)) != before, within_s=1, every_s=0.00001)
    await cut_off(world, first, Cut.DROP)
    with pytest.raises(RequestError) as unknown:
        await writing
    assert not unknown.value.definite


async def increment(world, node, times):
    """Add 1 to the key so often, with a backoff. An unknown outcome is an error."""
    rng, failures = world.rng(f"backoff/{node}/{world.loop.time()}"), 0
    while times:
        try:
            seen = await read(world, node, KEY)
            body = b"%d" % (int(bodies(seen)[0]) + 1)
            has_won = await write(world, node, KEY, body, context=context_in(seen))
        except RequestError as error:
            assert error.definite  # noqa: PT017
            has_won = False
        times, failures = times - has_won, 0 if has_won else min(failures + 1, 7)
        await asyncio.sleep(rng.uniform(0, 0.002 * 2**failures))


# -- what a write needs --------------------------------------------------------------------------


def test_write_without_current_version_can_only_create():
    @story()
    async def _(world, first, second, third):
        old = await created(world, second)
        assert not await write(world, third, KEY, b"blind")
        assert not await write(world, third, KEY, b"blind", Condition(if_unmodified_since_s=2**40))
        assert await write(world, third, KEY, b"new", context=context_in(old))
        assert await is_stale(world, first, old)
        assert await write(world, first, KEY, b"any", Condition(if_match=(ANY_TAG,)))
        assert await remove(world, second, KEY)
        assert (await read(world, third, KEY)).values == []
        assert await write(world, first, KEY, b"again")


def test_context_of_different_key_is_rejected():
    @story()
    async def _(world, first, *_):
        foreign, other = context_in(await created(world, first)), Key(*BUCKET, b"other")
        with pytest.raises(BadRequest, match="different key"):
            await write(world, first, other, b"copy", context=foreign)
        assert await write(world, first, other, b"copy")
        with pytest.raises(BadRequest, match="different key"):
            await remove(world, first, other, context=foreign)


def test_context_from_key_report_can_be_used_in_conditional_writes():
    @story()
    async def _(world, first, second, _):
        async def reported():
            await asyncio.sleep(0.1)
            return context_in(await world.ask(second, lambda api: api.admin.key_copies_report(KEY)))

        await created(world, first)
        await cut_off(world, first)
        await read(world, second, KEY)
        assert await remove(world, second, KEY, context=(old := await reported()))
        assert not await write(world, second, KEY, b"new", context=old)
        assert await write(world, second, KEY, b"new", ONLY_CREATES, await reported())


def test_sixteen_contending_clients_all_finish():
    @story(FIVE)
    async def _(world, *nodes):
        await created(world, "n1", b"0")
        await asyncio.gather(*(increment(world, nodes[at % 5], 4) for at in range(16)))
        assert bodies(await read(world, "n1", KEY)) == [b"64"]


@pytest.mark.parametrize(
    "asked", [{"r": 1}, {"w": "one"}, {"rw": 1}, {"n_val": 1}, {"sloppy_quorum": True}], ids=str
)
def test_request_cannot_weaken_quorum(asked):
    @story()
    async def _(world, first, *_):
        [name] = asked
        with pytest.raises(BadRequest, match=f"leave out {name}"):
            await write(world, first, KEY, b"x", **asked)
        with pytest.raises(BadRequest, match=f"leave out {name}"):
            await read(world, first, KEY, **asked)


def test_network_partition_leaves_key_available_only_with_majority_of_primaries():
    @story(FIVE)
    async def _(world, first, second, third, fourth, fifth):
        old = await created(world, first)
        split(world, [first, fourth, fifth], Cut.REFUSE)
        await asyncio.sleep(5)
        assert await write(world, third, KEY, b"new", if_match(old))
        for node in (first, fourth):
            for request in (read(world, node, KEY), write(world, node, KEY, b"x", if_match(old))):
                with pytest.raises(RequestError) as refusal:
                    await request
                assert refusal.value.definite
        await world.heal_all()
        assert bodies(await read(world, first, KEY)) == [b"new"]


# -- versions ------------------------------------------------------------------------------------


def test_etag_and_context_are_preserved_when_coordinator_changes():
    @story()
    async def _(world, first, second, _):
        old = await created(world, first)
        await cut_off(world, first)
        stamps = stamps_in(copies_by_node(world, KEY)[second][0])
        again = await read(world, second, KEY)
        assert stamps_in(copies_by_node(world, KEY)[second][0]) > stamps
        assert (
            await world.ask(second, lambda api: api.admin.locate_key(KEY))
        ).coordinator == second
        assert (again.context, if_match(again)) == (old.context, if_match(old))
        assert await write(world, second, KEY, b"new", if_match(old), context_in(old))


async def collect(world, node):
    await remove(world, node, KEY)
    await until(lambda: not holders(world, KEY), within_s=200, every_s=1)


async def flush(world, node):
    await world.ask(node, lambda api: api.buckets.flush(BUCKET))


@pytest.mark.parametrize("end", [collect, flush])
@pytest.mark.parametrize("by_restore", [False, True])
def test_old_version_stays_stale_after_value_is_recreated(end, by_restore):
    @story()
    async def _(world, first, *_):
        old, dump = await created(world, first), await take_dump(world)
        await end(world, first)
        assert await is_stale(world, first, old)
        if by_restore:
            assert await restore_dump(world, dump, undelete=True) == {"restored": 1}
            assert await restore_dump(world, dump, undelete=True) == {"kept": 1}
        else:
            await created(world, first)
        assert await is_stale(world, first, old)
        assert bodies(await read(world, first, KEY)) == [b"old"]


# -- unknown outcomes ----------------------------------------------------------------------------


@pytest.mark.parametrize("cut", [Cut.REFUSE, Cut.DROP])
def test_lost_forwarding_reply_is_reported_as_unknown_outcome(cut):
    @story()
    async def _(world, first, second, third):
        old = await created(world, first)
        copies = world.node(third).stores.objects
        writing = asyncio.create_task(write(world, second, KEY, b"new", if_match(old)))
        await until(
            lambda: b"new" in copies.newest_state(encode_key(KEY)), within_s=1, every_s=0.00001
        )
        split(world, [first], cut)
        with pytest.raises(RequestError) as unknown:
            await writing
        assert not unknown.value.definite
        await asyncio.sleep(5)
        assert bodies(await read(world, second, KEY)) == [b"new"]


@pytest.mark.parametrize("answer", ["read", "refusal", "repeat"])
def test_unacknowledged_write_cannot_override_observed_state(answer):
    @story()
    async def _(world, first, second, _):
        old = await created(world, first)
        await stranded(world, first, write(world, first, KEY, b"stranded", if_match(old)))
        if answer == "read":
            assert bodies(await read(world, second, KEY)) == [b"old"]
        elif answer == "refusal":
            assert not await write(world, second, KEY, b"x", ONLY_CREATES)
        else:
            assert await write(world, second, KEY, b"repeat", if_match(old))
        await world.heal_all()
        expected = b"repeat" if answer == "repeat" else b"old"
        assert bodies(await read(world, first, KEY, r=3)) == [expected]


def test_unacknowledged_write_is_committed_once_it_causes_a_condition_to_fail():
    @story()
    async def _(world, first, second, third):
        old = await created(world, first)
        await stranded(world, first, write(world, first, KEY, b"stranded", if_match(old)))
        with pytest.raises(RequestError) as refusal:  # its own copy would say 412
            await write(world, first, KEY, b"x", if_match(old))
        assert not isinstance(refusal.value, ConditionFailed)
        world.network.heal_all()
        split(world, [third], Cut.REFUSE)
        await until(lambda: second in world.node(first).view.reachable, within_s=10, every_s=0.001)
        assert not await write(world, first, KEY, b"x", if_match(old))
        world.crash(first)
        world.network.heal_all()
        await asyncio.sleep(5)
        assert bodies(await read(world, third, KEY)) == [b"stranded"]


def test_condition_of_write_concurrent_with_flush_is_evaluated_once():
    @story(replace(THREE, commit_s=(0.02, 0.02)))
    async def _(world, first, second, third):
        copies, overtaken = world.node(first).stores.objects, 0
        for delay_ms in range(0, 100, 10):
            old, generations = await created(world, first), world.node(second).view.generations
            encoded, flushing = (
                generations.encode_key(KEY),
                asyncio.create_task(flush(world, third)),
            )
            await asyncio.sleep(delay_ms / 1000)
            writing = asyncio.create_task(write(world, second, KEY, b"new", if_match(old)))
            was_stored = False
            while not writing.done():
                was_stored |= b"new" in (copies.newest_state(encoded) or b"")
                await asyncio.sleep(0.001)
            assert writing.exception() or writing.result() == was_stored
            overtaken += was_stored and not generations.is_in_current_generation(encoded)
            await flushing
        assert overtaken


# -- the other ways to write ---------------------------------------------------------------------


def test_touch_preserves_version_and_expiry_invalidates_it():
    @story()
    async def _(world, first, second, _):
        def touch(ttl_s):
            asked = RequestOptions(ttl_s=ttl_s)
            return world.ask(second, lambda api: api.objects.touch(KEY, asked, RequestScope(5)))

        old = await created(world, first, ttl_s=2)
        assert await touch(4)
        await asyncio.sleep(3)
        assert (await read(world, second, KEY)).context == old.context
        await asyncio.sleep(1.1)
        assert not await touch(60)
        assert await is_stale(world, first, old)
        assert await write(world, first, KEY, b"new")


def test_expired_value_stays_expired_when_clocks_go_back():
    @story()
    async def _(world, *nodes):
        await created(world, nodes[0], ttl_s=1)
        await asyncio.sleep(1.1)
        assert not (await read(world, nodes[1], KEY)).exists
        for node in nodes:
            world.set_clock(node, -3_600_000)
        await asyncio.sleep(4)
        assert not (await read(world, nodes[2], KEY)).exists


def test_bulk_request_checks_version_of_each_key():
    @story()
    async def _(world, first, second, _):
        def bulk(name, items):
            return world.ask(
                second, lambda api: getattr(api.bulk, name)(BUCKET, items, NO_OPTIONS, 5)
            )

        def failed(results):
            return [isinstance(one, ConditionFailed) for one in results]

        old, value = context_in(await created(world, first)), Value(body=b"new")
        puts = [ObjectPut(b"k", value), *[ObjectPut(b"k", value, old)] * 2, ObjectPut(b"j", value)]
        assert failed(await bulk("put_many", puts)) == [True, False, True, False]
        deletes = [ObjectDelete(b"k", old), ObjectDelete(b"j")]
        assert failed(await bulk("delete_many", deletes)) == [True, False]
        assert [*map(bodies, await bulk("get_many", [b"k", b"j"]))] == [[b"new"], []]


@pytest.mark.parametrize("size_bytes", [1000, 3 * 2**20])
def test_consistent_bucket_supports_ordinary_object_features(size_bytes):
    @story()
    async def _(world, first, second, _):
        value = Value(body=b"x" * size_bytes, meta=(("a", "b"),), indexes=(("user_bin", "ann"),))
        await created(world, second, value)
        await cut_off(world, first)
        assert [one for _, one in (await read(world, second, KEY)).values] == [value]
        assert (len(copies_by_node(world, KEY)[second][0]) < 500) == (size_bytes == 1000)
        assert await world.ask(second, lambda api: api.buckets.count_keys(BUCKET, 5)) == 1


def test_data_type_update_is_rejected():
    @story()
    async def _(world, first, *_):
        update = Update((Add(Kind.SET, (b"a",)),))
        with pytest.raises(BadRequest, match="cannot merge updates"):
            await world.ask(
                first,
                lambda api: api.datatypes.apply_operations(
                    KEY, update, NO_OPTIONS, RequestScope(5)
                ),
            )


def test_restore_into_other_cluster_does_not_undo_later_writes():
    async def source(world, first, *_):
        return await created(world, first), await take_dump(world)

    old, dump = story()(source)

    @story(replace(THREE, cluster=ClusterConfig(name="other")))
    async def _(world, *_):
        assert await restore_dump(world, dump) == {"restored": 1}
        assert await is_stale(world, "n2", old)
        assert await write(world, "n2", KEY, b"new", if_match(await read(world, "n3", KEY)))
        assert await restore_dump(world, dump) == {"kept": 1}
        await remove(world, "n2", KEY)
        assert await restore_dump(world, dump) == {"deleted": 1}
        assert not (await read(world, "n3", KEY)).exists


def test_siblings_survive_type_being_temporarily_consistent(monkeypatch):
    # The check at startup misses concurrent values that no node has merged yet.
    monkeypatch.setattr(StrandedKeyCheck, "run", AsyncMock())
    ordinary = replace(CLUSTER, bucket_types={"one": {}})

    async def restart(world, cluster):
        for name in world.names:
            await world.stop(name)
        world.cluster = replace(world.cluster, bucket_types=cluster.bucket_types)
        await world.start_all()

    @story(replace(THREE, cluster=ordinary))
    async def _(world, *_):
        for body in (b"a", b"b"):
            await write(world, "n1", KEY, body, w=3)
        await restart(world, CLUSTER)
        for node in world.names:
            for request in (read, partial(write, body=b"c"), remove):
                with pytest.raises(BadRequest, match="siblings") as refusal:
                    await request(world, node, KEY)
                assert refusal.value.definite
        await restart(world, ordinary)
        assert bodies(await read(world, "n2", KEY, r=3)) == [b"a", b"b"]


def test_restore_rejects_key_with_siblings():
    async def source(world, *_):
        for body in (b"a", b"b"):
            await write(world, "n1", KEY, body)
        return await take_dump(world)

    header, pages = story(replace(THREE, cluster=ClusterConfig(bucket_types={"one": {}})))(source)
    [page] = [one for one in pages if one.keys]

    @story()
    async def _(world, *_):
        given = RestorePageRequest(header.origin, page.keys, page.states, True, page.pieces)
        with pytest.raises(BadRequest, match="siblings"):
            await world.ask("n1", lambda api: api.installed[DumpService].restore_page(given))


@pytest.mark.parametrize("change", ["join", "leave", 5, 1])
def test_no_increment_is_lost_while_replicas_change(change):
    @story(FIVE)
    async def _(world, first, *others):
        await created(world, first, b"0")
        epoch = world.node(others[0]).ring.epoch
        if change == "join":
            await world.start(world.add_machine())
        elif change == "leave":
            await change_membership(world, MembershipChanges(leave=[first]))
        else:
            await world.ask(
                first, lambda api: api.buckets.change_properties(BUCKET, {"n_val": change})
            )
        count, ring = 0, lambda: world.node(others[0]).ring
        while ring().epoch == epoch or ring().placement.joint_replicas or count < 20:
            await asyncio.gather(*(increment(world, node, 1) for node in others[:2]))
            await asyncio.sleep(0.1)
            count += 2
        assert bodies(await read(world, others[0], KEY)) == [b"%d" % count]


def test_consistent_bucket_cannot_be_replicated_across_regions():
    async def sharing(globe):
        await globe.link("eu", "us")
        types = globe.worlds["eu"].node("eu1").bucket_types
        await globe.worlds["eu"].call("eu1", lambda _: types.create(b"one", {"consistent": True}))
        await globe.worlds["eu"].call("eu1", lambda _: types.activate(b"one"))
        asked = ShareRequest(bucket_type="one", bucket="b", among=["eu", "us"])
        with pytest.raises(BadRequest, match="consistent bucket cannot be shared"):
            await globe.operate("eu", lambda it: it.share(asked))

    on_globe(sharing)


# -- full disks ----------------------------------------------------------------------------------


async def restart_with_full_disks(world, coordinator, reserve_bytes=0):
    """Fill all disks, and restart a node so that it has a new term and a new actor."""
    await asyncio.sleep(1)
    for machine in world.machines.values():
        machine.disk.full, machine.disk.reserve_bytes = True, reserve_bytes
    world.crash(coordinator)
    await world.start(coordinator)
    await asyncio.sleep(5)


@pytest.mark.parametrize("options", [THREE, FIVE], ids=["three nodes", "five nodes"])
def test_read_needs_no_disk_space_when_replicas_agree(options):
    @story(options)
    async def _(world, first, second, *_others):
        await created(world, first)
        await restart_with_full_disks(world, first)
        assert bodies(await read(world, second, KEY)) == [b"old"]


def test_read_that_must_rewrite_key_does_not_use_space_reserved_for_deletes():
    @story()
    async def _(world, first, _second, third):
        old = await created(world, first)
        world.crash(third)
        await restart_with_full_disks(world, first, reserve_bytes=2**14)
        with pytest.raises(OutOfSpace):
            await read(world, first, KEY)
        assert await remove(world, first, KEY, if_match(old))


@pytest.mark.parametrize("is_hint", [False, True], ids=["copy", "hint"])
def test_read_fails_on_full_disks_if_former_primary_holds_an_unseen_write(is_hint):
    @story(replace(FIVE, settings=replace(FIVE.settings, hinted_handoff=False)))
    async def _(world, first, second, _third, other, _last):
        await created(world, first)
        await restart_with_full_disks(world, first)
        world.machines[other].disk.full = False
        stores, key = world.node(other).stores, encode_key(KEY)
        unseen = encode_siblings(EMPTY.write(b"stranded", encode_value(Value(body=b"new")), {}, 0))
        if is_hint:
            now_ms = world.node(other).wall_ms()
            await await_commit(partial(stores.hints.merge, second, key, unseen, now_ms))
        else:
            await await_commit(partial(stores.objects.merge, key, unseen))
        with pytest.raises(OutOfSpace):
            await read(world, first, KEY)


@pytest.mark.parametrize("entry", ["last primary", "other node"])
def test_read_in_flight_at_a_failed_coordinator_waits_for_its_silence_only_once(entry):
    @story(FIVE)
    async def _(world, first, _second, third, other, _last):
        node = third if entry == "last primary" else other
        await write(world, node, KEY, b"v")
        await asyncio.sleep(0.1)
        forwards = world.sum_counters()["coord_redirs"]
        began_s = world.loop.time()
        reading = asyncio.create_task(read(world, node, KEY))
        await until(
            lambda: world.sum_counters()["coord_redirs"] > forwards, within_s=1, every_s=0.0001
        )
        world.crash(first, silent=True)
        assert bodies(await reading) == [b"v"]
        assert world.loop.time() - began_s < 0.45
