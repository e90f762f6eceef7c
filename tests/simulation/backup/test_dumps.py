"""Dumps miss no acknowledged write, and restores lose none, also during failures and moves."""

import asyncio
import itertools
from contextlib import suppress
from dataclasses import replace

import msgspec
import pytest

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.buckets.property_rules import DEFAULTS
from dynamo.core.cluster.levels import LEVEL_MIN
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, AddInteger, Update
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.core.values import Value
from dynamo.errors import LevelTooLow, NotReady, QuorumError, RequestError
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.node import dump_reader
from dynamo.features.dumps.rules.contents import (
    BucketEntry,
    DumpGaps,
    DumpOrigin,
    KeySelection,
    RestorePreparation,
)
from dynamo.node.coverage import scans
from dynamo.node.requests.scope import RequestScope
from dynamo.settings.schema import ClusterConfig
from dynamo.storage.records import partition_prefix, storage_key_of
from dynamo.storage.tables import Table
from tests.search import sized
from tests.simulation.support.asking import content, delete, get, key_of, put, seen_in
from tests.simulation.support.copies import convergence_problems, holders, primaries
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.restoring import prepared, restore_dump, states_in, take_dump
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

SIBLINGS = ClusterConfig(bucket_defaults={"allow_mult": True}, stragglers_s_max=1.0)
THREE = WorldOptions(nodes=3, partitions=8, cluster=SIBLINGS)
FIVE = replace(THREE, nodes=5)
OTHER = replace(THREE, partitions=16, cluster=replace(SIBLINGS, name="other"))

R2, W2 = ReadQuorum(n=3, r=2), WriteQuorum(n=3, w=2)
R3, W3 = ReadQuorum(n=3, r=3), WriteQuorum(n=3, w=3)
KEY = key_of("k")
NOTICED_S = 3.0


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(scans, "PAGE_KEYS", 4)
    monkeypatch.setattr(dump_reader, "HINTS_S_MAX", 5.0)


def dump_of(fill, options=THREE):
    async def scenario(world):
        await world.start_all()
        await fill(world)
        return await take_dump(world)

    return in_world(0, options, scenario)


async def unsteady(world, rng):
    """Now and then, kill a node other than n1, or start one again."""
    name = rng.choice(world.names[1:])
    if world.machines[name].node is None:
        await world.start(name)
    elif rng.random() < 0.1:
        world.crash(name)


async def values(world, key=KEY):
    return seen_in(await get(world, "n1", key, R3)).values


async def collected(world, key=KEY):
    await until(lambda: not holders(world, key), within_s=200, every_s=1)


@pytest.mark.parametrize("seed", range(sized(1, thorough=40)))
def test_dump_during_rebalance_restores_into_smaller_cluster(seed):
    acknowledged = {key_of(f"k{number}"): set() for number in range(30)}

    async def source(world):
        await world.start_all()
        rng, numbers = world.rng("test"), itertools.count()

        async def write():
            key, text = rng.choice(list(acknowledged)), f"v{next(numbers)}"
            with suppress(RequestError, ProcessDied):
                await put(world, rng.choice(world.names[:5]), key, text, W2)
                acknowledged[key].add(text)

        async def between():
            await asyncio.gather(write(), write(), asyncio.sleep(rng.uniform(0, 0.05)))
            await unsteady(world, rng)

        world.crash(down := rng.choice(world.names[1:]))
        for _ in range(90):
            await write()
        await world.start(down)
        await world.start(world.add_machine())
        await until(
            lambda: world.node("n1").ring.placement.joint_replicas, within_s=60, every_s=0.002
        )
        before = {key: set(texts) for key, texts in acknowledged.items()}
        epoch, dump = world.node("n1").ring.epoch, await take_dump(world, between=between)
        await world.heal_all()
        assert world.node("n1").ring.epoch > epoch
        return before, dump

    async def target(world):
        await world.start_all()
        assert await restore_dump(world, dump) == {"restored": len(states)}
        assert await restore_dump(world, dump, "n2") == {"kept": len(states)}
        assert not convergence_problems(world, states)
        assert {key: await get(world, "n3", key, R2) for key in states} == states

    before, dump = in_world(seed, FIVE, source)
    states = states_in(dump)
    assert all(texts <= seen_in(states[key]).values for key, texts in before.items() if texts)
    in_world(seed, OTHER, target)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(20))
def test_retried_restore_survives_crashes_and_rebalance(seed):
    keys = [key_of(f"k{number}") for number in range(60)]

    async def target(world):
        await world.start_all()
        await world.start(world.add_machine())
        await until(
            lambda: world.node("n1").ring.placement.joint_replicas, within_s=60, every_s=0.002
        )
        rng, pages = world.rng("test"), list(dump[1])
        while pages:
            with suppress(RequestError):
                await restore_dump(world, (dump[0], pages[:1]))
                del pages[0]
            await unsteady(world, rng)
            await asyncio.sleep(rng.uniform(0, 0.05))
        await world.heal_all()
        assert {key: await get(world, "n2", key, R2) for key in keys} == states_in(dump)

    dump = dump_of(lambda world: asyncio.gather(*(put(world, "n1", k, "v", W2) for k in keys)))
    in_world(seed, replace(OTHER, settings=replace(OTHER.settings, anti_entropy=False)), target)


@pytest.mark.slow
def test_dump_waits_for_write_held_only_by_stand_ins():
    async def scenario(world):
        await world.start_all()
        owners = primaries(world.node("n1"), KEY)
        at = next(name for name in world.names if name not in owners)
        for name in owners:
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        await put(world, at, KEY, "sloppy", W2)
        with pytest.raises(NotReady, match=owners[0]):
            await take_dump(world, at)
        _, (*pages, last) = await take_dump(world, at, best_effort=True)
        assert {page.may_lack for page in pages} == {last.gaps.may_split_transactions} == {True}
        await asyncio.gather(*map(world.start, owners))
        await until(lambda: world.node(at).view.reachable.issuperset(owners), within_s=30)
        if world.options.settings.hinted_handoff:
            assert KEY in states_in(await take_dump(world, at))
        else:
            with pytest.raises(NotReady, match="out of date"):
                await take_dump(world, at)

    in_world(0, FIVE, scenario)
    in_world(0, replace(FIVE, settings=replace(FIVE.settings, hinted_handoff=False)), scenario)


def test_strict_dump_tolerates_one_down_node_unless_a_write_quorum_is_one():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "v", W2)
        quick = Bucket(b"default", b"quick")
        await world.ask("n1", lambda api: api.buckets.change_properties(quick, {"w": 1, "dw": 1}))
        world.crash("n3")
        assert KEY in states_in(
            await take_dump(world, selection=KeySelection(b"default", KEY.bucket))
        )
        with pytest.raises(NotReady, match="n3"):
            await take_dump(world)

    in_world(0, THREE, scenario)


@pytest.mark.parametrize("changes", [{"w": 2}, {"w": 1}, {"w": 1, "dw": 1}])
def test_dump_names_one_absent_node_and_the_buckets_at_risk(changes):
    bucket = Bucket(b"default", b"quick")
    at_risk = (bucket,) if changes["w"] == 1 else ()

    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "v", W2)
        await world.ask("n1", lambda api: api.buckets.change_properties(bucket, changes))
        _, pages = await take_dump(world, strict=False)
        assert not any(page.gaps or page.may_lack for page in pages)
        world.crash("n3")
        dump = await take_dump(world, strict=False)
        assert KEY in states_in(dump)
        for page in dump[1]:
            assert (page.gaps, page.may_lack) == (DumpGaps(("n3",), at_risk), bool(at_risk))
        if at_risk:
            with pytest.raises(NotReady, match='set dw = "quorum" on'):
                await world.ask("n1", lambda api: api.buckets.flush(bucket))
        world.crash("n2")
        with pytest.raises(NotReady, match="n2 and n3"):
            await take_dump(world, strict=False)

    in_world(0, THREE, scenario)


def test_dump_of_a_single_replica_requires_every_node():
    async def scenario(world):
        await world.start_all()
        world.crash("n3")
        with pytest.raises(NotReady, match="n3"):
            await take_dump(world, strict=False)

    cluster = replace(SIBLINGS, bucket_types={"single": {"n_val": 1, "dw": 1}})
    in_world(0, replace(THREE, cluster=cluster), scenario)


def test_dump_counts_down_gateway_as_unavailable_until_declared_dead():
    async def scenario(world):
        world.machines["n4"].settings = {"weight": 0}
        await world.start_all()
        await put(world, "n4", KEY, "v", W2)
        world.crash("n4")
        assert KEY in states_in(await take_dump(world))
        world.crash("n3")
        with pytest.raises(NotReady, match="n3 and n4"):
            await take_dump(world)
        await world.start("n3")
        await until(lambda: "n3" in world.node("n1").view.reachable, within_s=10)
        await change_membership(world, MembershipChanges(dead=["n4"]))
        world.crash("n3")
        assert KEY in states_in(await take_dump(world))

    in_world(0, replace(THREE, nodes=4), scenario)


def test_dump_counts_damaged_records_as_unavailable_replicas():
    def rot(world, name):
        encoded = encode_key(KEY)
        storage_key = storage_key_of(
            partition_prefix(world.node(name).ring.partition_of(encoded)), encoded
        )
        world.corrupt(name, Table.OBJECTS, storage_key, world.rng("rot"))

    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "v", W3)
        rot(world, "n1")
        assert KEY in states_in(await take_dump(world))
        rot(world, "n2")
        rot(world, "n3")
        with pytest.raises(NotReady, match="damaged"):
            await take_dump(world)

    quiet = replace(THREE, settings=replace(THREE.settings, anti_entropy=False))
    in_world(0, quiet, scenario, excused=["a stored record is damaged"])


@pytest.mark.slow
def test_selective_dump_handles_long_keys_and_large_values():
    long = b"x" * 600
    names = [b"a", b"ab", b"abc", b"b", long, *(long + b"%d" % number for number in range(40))]

    async def scenario(world):
        await world.start_all()
        for name in names:
            await put(world, "n2", KEY._replace(key=name), "v", W2, bytes_min=len(name) * 9)
        for at in world.names:
            await put(world, at, KEY._replace(bucket=b"large"), at, W3, bytes_min=400_000)
        for prefix in (b"", b"ab", long, long + b"1"):
            dump = await take_dump(world, selection=KeySelection(b"default", KEY.bucket, prefix))
            assert {key.key for key in states_in(dump)} == {
                n for n in names if n.startswith(prefix)
            }
        return await take_dump(world)

    async def target(world):
        await world.start_all()
        assert await restore_dump(world, dump) == {"restored": len(names) + 1}
        assert await values(world, KEY._replace(bucket=b"large")) == {"n1", "n2", "n3"}

    dump = in_world(0, THREE, scenario)
    in_world(0, OTHER, target)


@pytest.mark.slow
def test_dump_omits_deleted_and_expired_keys_and_preserves_expiry():
    async def fill(world):
        await put(world, "n1", KEY, "v", W3)
        await delete(world, "n1", KEY, R2, W2)
        for name, ttl_s in (("gone", 1), ("soon", 4), ("touched", 4)):
            asked = (
                key_of(name),
                Value(body=b"v"),
                None,
                RequestOptions(ttl_s=ttl_s),
                RequestScope(5),
            )
            await world.ask("n1", lambda api, asked=asked: api.objects.put(*asked))
        longer = RequestOptions(ttl_s=12)
        await world.ask(
            "n1", lambda api: api.objects.touch(key_of("touched"), longer, RequestScope(5))
        )
        await asyncio.sleep(2)

    async def target(world):
        await world.start_all()
        await asyncio.sleep(6)
        assert await restore_dump(world, dump) == {"restored": 1, "expired": 1}
        for wait_s, exists in ((2, True), (8, False)):
            await asyncio.sleep(wait_s)
            view = await world.ask(
                "n2", lambda api: api.objects.get(key_of("touched"), NO_OPTIONS, RequestScope(5))
            )
            assert view.exists == exists

    dump = dump_of(fill)
    assert {key.key for key in states_in(dump)} == {b"soon", b"touched"}
    in_world(0, OTHER, target)


def test_restore_into_other_cluster_preserves_contexts_and_siblings():
    async def target(world):
        await world.start_all()
        await put(world, "n2", KEY, "theirs", W2)
        await restore_dump(world, dump)
        assert await values(world) == {"dumped", "theirs"}
        await put(world, "n2", KEY, "newer", W2, context=states_in(dump)[KEY].context())
        assert await restore_dump(world, dump) == {"kept": 1}
        assert await values(world) == {"newer", "theirs"}

    dump = dump_of(lambda world: put(world, "n1", KEY, "dumped", W2))
    in_world(0, OTHER, target)


def test_restore_skips_deleted_key_unless_undelete_is_set():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "one", W3)
        await put(world, "n2", KEY, "two", W3)
        dump = await take_dump(world)
        await delete(world, "n1", KEY, R2, W2)
        assert await restore_dump(world, dump) == {"deleted": 1}
        assert not await values(world)
        await asyncio.gather(*(restore_dump(world, dump, at, undelete=True) for at in world.names))
        assert await restore_dump(world, dump, undelete=True) == {"kept": 1}
        await asyncio.sleep(30)  # longer than it takes to collect a tombstone
        state = await get(world, "n2", KEY, R3)
        assert (len(state), seen_in(state).values) == (2, {"one", "two"})

    in_world(0, THREE, scenario)


def test_dots_are_not_reused_after_restoring_collected_key():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "dumped", W3)
        dump = await take_dump(world)
        await put(world, "n1", KEY, "deleted", W3)
        old_context = (await get(world, "n1", KEY, R3)).context()
        await delete(world, "n1", KEY, R2, W3)
        await collected(world)
        assert await restore_dump(world, dump) == {"deleted": 1}
        assert await restore_dump(world, dump, undelete=True) == {"restored": 1}
        await put(world, "n1", KEY, "new", W3)
        await put(world, "n2", KEY, "late", W3, context=old_context)
        assert await values(world) == {"dumped", "new", "late"}

    in_world(0, THREE, scenario)


@pytest.mark.parametrize(("writer", "outcome"), [("n1", "kept"), ("n2", "conflict")])
def test_restore_does_not_overwrite_recreated_key(writer, outcome):
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "dumped", W3)
        dump = await take_dump(world)
        await delete(world, "n1", KEY, R2, W3)
        await collected(world)
        await put(world, writer, KEY, "new", W2)
        assert await restore_dump(world, dump, undelete=True) == {outcome: 1}
        assert await values(world) == {"new"}

    in_world(0, THREE, scenario)


def test_restoring_data_types_is_complete_and_idempotent():
    counter, members = Key(b"redis", b"0", b"counter"), Key(b"redis", b"0", b"set")

    async def update(world, at, key, operation):
        change = Update((operation,))
        await world.call(
            at, lambda node: node.coordinator.update(key, change, R2, W3, RequestScope(5))
        )

    async def shown(world):
        contents = [
            await world.ask("n3", lambda api, key=key: content(api, key))
            for key in (counter, members)
        ]
        return [content and content.value for content in contents]

    async def scenario(world):
        await world.start_all()
        for at in world.names:
            await update(world, at, counter, AddInteger(Kind.COUNTER, 5))
            await update(world, at, members, Add(Kind.SET, (at.encode(),)))
        dump = await take_dump(world)
        for key in (counter, members):
            await delete(world, "n2", key, R2, W3)
        assert await restore_dump(world, dump, undelete=True) == {"restored": 2}
        await update(world, "n1", counter, AddInteger(Kind.COUNTER, 1))
        assert await restore_dump(world, dump, undelete=True) == {"kept": 2}
        assert await shown(world) == [16, [b"n1", b"n2", b"n3"]]
        return dump

    async def target(world):
        await world.start_all()
        await restore_dump(world, dump)
        await update(world, "n1", counter, AddInteger(Kind.COUNTER, 1))
        await restore_dump(world, dump)
        assert await shown(world) == [16, [b"n1", b"n2", b"n3"]]

    dump = in_world(0, THREE, scenario)
    in_world(0, OTHER, target)


def test_restore_succeeds_only_with_write_quorum_of_primaries():
    async def target(world):
        await world.start_all()
        world.crash("n3")
        world.machines["n2"].disk.full = True
        with pytest.raises(QuorumError) as raised:
            await restore_dump(world, dump)
        assert "n2" in raised.value.reason
        world.machines["n2"].disk.full = False
        await restore_dump(world, dump)
        assert holders(world, KEY) == {"n1", "n2"}
        await world.start("n3")
        await until(lambda: "n3" in holders(world, KEY), within_s=120, every_s=1)

    dump = dump_of(lambda world: put(world, "n1", KEY, "v", W2))
    in_world(0, OTHER, target, excused=["failed to store a write"])


def test_restore_adapts_bucket_properties_to_smaller_cluster():
    wide, own = Key(b"wide", b"b", b"k"), Key(b"default", b"own", b"k")

    async def fill(world):
        await world.ask("n1", lambda api: api.buckets.types.create(b"wide", {"n_val": 5, "w": 4}))
        await world.ask("n1", lambda api: api.buckets.types.activate(b"wide"))
        await world.ask(
            "n1", lambda api: api.buckets.change_properties(Bucket(*own[:2]), {"n_val": 2})
        )
        for key in (wide, own):
            asked = key, Value(body=b"v"), None, NO_OPTIONS, RequestScope(5)
            await world.ask("n1", lambda api, asked=asked: api.objects.put(*asked))
        await world.wait_until_healthy()

    async def target(world):
        await world.start_all()
        assert await restore_dump(world, dump) == {"restored": 2}
        await world.wait_until_healthy()
        for key, n_val in ((wide, 3), (own, 2)):
            assert world.node("n2").properties.properties_of(key[:2]).n_val == n_val
            view = await world.ask(
                "n2", lambda api, key=key: api.objects.get(key, NO_OPTIONS, RequestScope(5))
            )
            assert view.exists

    dump = dump_of(fill, FIVE)
    in_world(0, OTHER, target)


DELETING = {"ttl_s": 60, "ttl_jitter": 0.5, "eviction": "allkeys-random"}


@pytest.mark.parametrize("apply_properties", [False, True])
@pytest.mark.parametrize(
    ("level", "effective"),
    [(1, []), (2, ["ttl_s", "ttl_jitter"]), (3, ["ttl_s", "ttl_jitter"]), (4, list(DELETING))],
)
def test_restore_omits_properties_that_were_dormant_in_the_dump(level, effective, apply_properties):
    def entry(bucket_type, bucket, **properties):
        return BucketEntry(bucket_type, bucket, msgspec.json.encode(DELETING | properties))

    async def target(world):
        await world.start_all()
        header, _ = await take_dump(world)
        entries = [
            entry(b"default", b"", **DEFAULTS | {"allow_mult": True}),
            entry(b"default", b"only"),
            entry(b"new", b"", **DEFAULTS),
            entry(b"new", b"own", r=1),
        ]
        origin = DumpOrigin("elsewhere", 1)
        header = msgspec.structs.replace(header, origin=origin, level=level, buckets=entries)
        request = RestorePreparation(header, apply_properties=apply_properties)
        answer = await world.ask(
            "n1", lambda api: api.installed[DumpService].prepare_restore(request)
        )
        assert answer.conflicts == []
        warnings = [note for note in answer.notes if "were not restored" in note]
        assert len(warnings) == (len(entries) if level < 4 else 0)
        registry = world.machines["n1"].node.view.properties
        for name in (dumped.name for dumped in entries):
            restored = registry.properties_of(name).everything
            assert [setting for setting in DELETING if restored.get(setting)] == effective
        assert registry.properties_of(Bucket(b"new", b"own")).everything["r"] == 1

    in_world(0, OTHER, target)


def test_cluster_at_the_previous_level_restores_only_dumps_up_to_that_level():
    async def fill(world):
        await put(world, "n1", KEY, "v", W3)

    async def target(world):
        for machine in world.machines.values():
            machine.level_max = LEVEL_MIN
        await world.start_all()
        with pytest.raises(LevelTooLow):
            await prepared(world, dump)
        await put(world, "n1", KEY, "v", W3)
        own = await take_dump(world)
        await delete(world, "n1", KEY, R2, W2)
        assert await restore_dump(world, own, undelete=True) == {"restored": 1}

    dump = dump_of(fill)
    in_world(0, OTHER, target)
