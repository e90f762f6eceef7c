"""Full disks: reclaiming expired keys, eviction, and out-of-space errors."""

import asyncio
from dataclasses import replace
from itertools import product
from unittest.mock import patch

import pytest

from chaos.checkers.recordings.values import make_incompressible_text
from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, Update
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.values import Value
from dynamo.errors import OutOfSpace
from dynamo.http.failures import reply_for_error
from dynamo.node.requests.scope import RequestScope
from dynamo.node.space.evictor import Evictor
from dynamo.node.space.replica_survey import EvictionReplicaReader
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.copies import hint_accounting_errors, holders, primaries
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

TYPES = {
    "plain": {"allow_mult": False},
    "carts": {},
    "nearest": {"eviction": "volatile-ttl"},
    "drawn": {"eviction": "allkeys-random", "allow_mult": False},
    "pairs": {"n_val": 2, "w": 1, "dw": 1, "eviction": "volatile-ttl"},
    "single": {"allow_mult": False, "r": 1, "w": 1, "dw": 1},
    "strict": {"allow_mult": False, "sloppy_quorum": False},
}
THREE = WorldOptions(
    partitions=8,
    weather=LatencyProfile(spike_share=0),
    cluster=ClusterConfig(stragglers_s_max=1.0, bucket_types=TYPES),
    settings=replace(WorldOptions().settings, replica_timeout_s=1.0),
)
NO_REPAIR = replace(
    THREE,
    settings=replace(THREE.settings, hinted_handoff=False, anti_entropy=False, read_repair=False),
)
DISK_BYTES = 400_000
TEXT = make_incompressible_text(10_000)
BODY = TEXT.encode()


def story(options=THREE):
    def run(steps):
        async def scenario(world):
            for machine in world.machines.values():
                machine.disk.bytes_max = DISK_BYTES
            await world.start_all()
            await steps(world)
            assert not hint_accounting_errors(world)

        in_world(1, options, scenario, excused=["failed to store a write"])

    return run


def key(bucket_type, name="k"):
    return Key(bucket_type.encode(), b"b", str(name).encode())


async def put(world, at, key, body=BODY, **options):
    asked = RequestOptions(**options)
    value = Value(body=body, modified_at_ms=world.node(at).wall_ms())
    await world.ask(at, lambda api: api.objects.put(key, value, None, asked, RequestScope(5.0)))


async def touch(world, at, key, **options):
    return await world.ask(
        at, lambda api: api.objects.touch(key, RequestOptions(**options), RequestScope(5.0))
    )


async def shown(world, at, key, r=2):
    view = await world.ask(
        at, lambda api: api.objects.get(key, RequestOptions(r=r), RequestScope(5.0))
    )
    return [value.body for _, value in view.values if value.is_alive(view.now_ms)]


async def say(world, node, command):
    [reply] = await redis(world, node, command)
    return reply


async def only(world, *running):
    """Let just these nodes run, and know it."""
    for name in world.names:
        if name not in running and world.machines[name].is_serving:
            world.crash(name)
    for name in running:
        if not world.machines[name].is_serving:
            await world.start(name)
    await until(
        lambda: all(
            world.machines[name].is_serving
            and world.node(name).view.reachable | {name} == {*running}
            and not world.node(name).time.why_unsynchronised
            for name in running
        ),
        within_s=30,
    )


def fill(world, *names):
    """Another program takes the rest of these disks."""
    for name in names:
        world.machines[name].disk.bytes_max = world.machines[name].disk.held_bytes


def split(world, side, other_side):
    for one, other in product(side, other_side):
        world.network.cut(one, other, Cut.REFUSE)
        world.network.cut(other, one, Cut.REFUSE)


async def replaced(world, count=1):
    await until(lambda: world.sum_counters()["expired_keys_replaced"] >= count, within_s=20)


# -- expired keys --------------------------------------------------------------------------------


@pytest.mark.slow
def test_expired_keys_free_space_while_node_is_down():
    @story()
    async def _(world):
        await only(world, "n1", "n2")
        for number in range(3 * DISK_BYTES // len(BODY)):
            assert await say(world, "n1", f"SET k{number} {TEXT} PX 500") == "OK"
            await asyncio.sleep(0.15)
        await only(world, *world.names)
        await until(
            lambda: not any(node.stores.trees.key_count() for node in world.running_nodes()),
            within_s=90,
            every_s=0.5,
        )


def test_expired_keys_are_not_reclaimed_early_while_space_is_available():
    @story()
    async def _(world):
        await only(world, "n1", "n2")
        await put(world, "n1", key("plain"), ttl_s=1)
        await asyncio.sleep(20)
        assert not world.sum_counters()["expired_keys_replaced"]


@pytest.mark.parametrize("is_for_hints", [False, True])
def test_undelivered_hint_drops_its_expired_value(is_for_hints):
    settings = replace(THREE.settings, hints_bytes_max=12_000 if is_for_hints else 2**30)

    @story(replace(THREE, settings=settings))
    async def _(world):
        first, second = primaries(world.node("n1"), key("pairs"), 2)
        [stand_in] = {*world.names} - {first, second}
        await put(world, first, key("pairs"), b"old", w=2)
        await only(world, first, stand_in)
        context = world.node(first).stores.merged_copy_and_hints(encode_key(key("pairs"))).context()
        asked = RequestOptions(w=2, ttl_s=1)
        await world.ask(
            first,
            lambda api: api.objects.put(
                key("pairs"), Value(body=BODY), context, asked, RequestScope(5.0)
            ),
        )
        if not is_for_hints:
            fill(world, stand_in)
        hints = world.node(stand_in).stores.hints
        await until(lambda: hints.total_bytes < 200, within_s=10)
        assert hints.hint_count == 1
        await only(world, stand_in, second)
        await until(lambda: not hints.hint_count, within_s=20)
        assert await shown(world, second, key("pairs"), r=1) == []


@pytest.mark.parametrize(("absent_is_newer", "left"), [(False, []), (True, [b"absent"])])
def test_tombstone_of_expired_value_supersedes_only_older_values(absent_is_newer, left):
    @story(NO_REPAIR)
    async def _(world):
        for is_absent in (not absent_is_newer, absent_is_newer):
            await only(world, *(["n3"] if is_absent else ["n1", "n2"]))
            if is_absent:
                await put(world, "n3", key("plain"), b"absent", w=1, dw=1)
            else:
                await put(world, "n1", key("plain"), ttl_s=1)
        await only(world, "n1", "n2")
        fill(world, "n1", "n2")
        await replaced(world)
        await only(world, *world.names)
        assert await shown(world, "n3", key("plain"), r=3) == left


def test_concurrent_value_on_offline_node_survives_reclaim():
    @story(NO_REPAIR)
    async def _(world):
        await only(world, "n3")
        await put(world, "n3", key("carts"), b"absent", w=1, dw=1)
        await only(world, "n1", "n2")
        await put(world, "n1", key("carts"), ttl_s=1)
        fill(world, "n1", "n2")
        await replaced(world)
        await only(world, *world.names)
        assert await shown(world, "n1", key("carts"), r=3) == [b"absent"]


@pytest.mark.parametrize("is_typed", [False, True])
def test_ttl_extension_on_other_replica_prevents_reclaim(is_typed):
    @story(NO_REPAIR)
    async def _(world):
        await put(world, "n1", key("plain"), ttl_s=15, w=3)
        await say(world, "n1", f"SET k {TEXT} EX 15")
        await asyncio.sleep(0.5)
        await only(world, "n2", "n3")
        if is_typed:
            assert await say(world, "n2", "EXPIRE k 1000") == 1
        else:
            assert await touch(world, "n2", key("plain"), ttl_s=1000)
        await only(world, "n1", "n2")
        world.machines["n1"].disk.full = True
        await asyncio.sleep(20)
        assert world.sum_counters()["expired_keys_replaced"] == 1  # the other key
        assert await say(world, "n1", "GET k") == (TEXT if is_typed else None)
        assert await shown(world, "n1", key("plain")) == ([] if is_typed else [BODY])


@pytest.mark.parametrize("is_frozen", [False, True])
def test_ttl_extension_on_slow_majority_prevents_reclaim(is_frozen):
    @story(NO_REPAIR)
    async def _(world):
        for name in ("k", "expires"):
            await put(world, "n1", key("plain", name), ttl_s=15, w=3)
        await only(world, "n2", "n3")
        assert await touch(world, "n2", key("plain"), ttl_s=1000)
        await only(world, *world.names)
        await asyncio.sleep(15)
        world.machines["n1"].disk.full = True
        if is_frozen:
            world.pause("n2")
            world.pause("n3")
            await asyncio.sleep(1.6)
            world.resume("n2")
            world.resume("n3")
        else:
            for name in ("n2", "n3"):
                world.network.link(name, "n1").base_s = 0.6
        await replaced(world)
        await asyncio.sleep(3)
        assert await shown(world, "n2", key("plain")) == [BODY]


@pytest.mark.parametrize("short", ["n1", "n2"])
def test_unverified_replica_does_not_count_toward_reclaim_majority(short):
    @story(NO_REPAIR)
    async def _(world):
        await put(world, "n1", key("plain"), ttl_s=15, w=3)
        await only(world, "n3")
        assert await touch(world, "n3", key("plain"), ttl_s=1000, r=1, w=1, dw=1)
        await only(world, *world.names)
        # As if n2 had acknowledged it too, and its damaged record was then replaced by n1's.
        world.node("n2").stores.objects.unverified.keys[encode_key(key("plain"))] = 1
        await asyncio.sleep(15)
        world.machines[short].disk.full = True
        world.network.link("n3", short).base_s = 0.6
        await asyncio.sleep(5)
        assert await shown(world, "n3", key("plain")) == [BODY]


@pytest.mark.parametrize(
    ("bucket_type", "short"),
    [("strict", ["n1"]), ("plain", ["n1"]), ("single", ["n1", "n2"])],
    ids=["by a strict majority", "by a sloppy majority", "by one node where W=1"],
)
def test_ttl_extension_acknowledged_across_partition_prevents_reclaim(bucket_type, short):
    @story(NO_REPAIR)
    async def _(world):
        others = [name for name in world.names if name not in short]
        await put(world, "n1", key(bucket_type), ttl_s=8, w=3)
        split(world, short, others)
        assert await touch(world, "n3", key(bucket_type), ttl_s=1000)
        fill(world, *short)
        await asyncio.sleep(15)
        await world.heal_all()
        assert await shown(world, "n3", key(bucket_type), r=3) == [BODY]


@pytest.mark.parametrize(("nodes", "is_stand_in_absent"), [(4, True), (4, False), (8, False)])
def test_ttl_extension_on_one_primary_and_stand_in_prevents_reclaim(nodes, is_stand_in_absent):
    @story(replace(NO_REPAIR, nodes=nodes))
    async def _(world):
        preference = world.node("n1").view.preference_list(encode_key(key("plain")), 3)
        (absent, *short), (*others, stand_in) = preference.primaries, preference.stand_ins
        await put(world, absent, key("plain"), ttl_s=8, w=3)
        split(world, short + others, [absent, stand_in] if is_stand_in_absent else [absent])
        await asyncio.sleep(1)
        assert await touch(world, absent, key("plain"), ttl_s=1000)
        fill(world, *short)
        await asyncio.sleep(15)
        await world.heal_all()
        assert await shown(world, absent, key("plain"), r=3) == [BODY]


def test_ttl_extension_only_on_stand_ins_prevents_reclaim():
    @story(replace(THREE, nodes=5))
    async def _(world):
        async def add(item, ttl_s, w):
            update, asked = Update((Add(Kind.SET, (item,)),)), RequestOptions(ttl_s=ttl_s, w=w)
            await world.ask(
                "n1",
                lambda api: api.datatypes.apply_operations(
                    key("carts"), update, asked, RequestScope(5.0)
                ),
            )

        await add(BODY, 5, w=3)
        fill(world, *primaries(world.node("n1"), key("carts")))
        await add(TEXT[::-1].encode(), 1000, w=2)
        await asyncio.sleep(15)
        assert not world.sum_counters()["expired_keys_replaced"]


def test_sloppy_bucket_reclaims_expired_keys_with_one_of_five_nodes_down():
    @story(replace(NO_REPAIR, nodes=5))
    async def _(world):
        dead, short, _ = primaries(world.node("n1"), key("plain"))
        await put(world, short, key("plain"), ttl_s=2, w=3)
        world.crash(dead)
        fill(world, short)
        await replaced(world)


def test_ttl_extension_below_bucket_quorum_is_lost_on_all_replicas():
    @story(NO_REPAIR)
    async def _(world):
        await put(world, "n1", key("plain"), ttl_s=15, w=3)
        await only(world, "n3")
        assert await touch(world, "n3", key("plain"), ttl_s=1000, r=1, w=1, dw=1)
        await only(world, "n1", "n2")
        fill(world, "n1", "n2")
        await replaced(world)
        await only(world, *world.names)
        assert [await shown(world, at, key("plain"), r=3) for at in world.names] == [[]] * 3


def test_full_replica_missing_tombstone_does_not_block_collection():
    @story()
    async def _(world):
        await world.wait_until_healthy()
        first, second, full = primaries(world.node("n1"), key("plain"))
        fill(world, full)
        await put(world, first, key("plain"), b"v", ttl_s=1)
        await until(lambda: world.node(first).stores.hints.hint_count == 1, within_s=5)
        for name in (first, second):
            world.machines[name].disk.full = True
        await until(lambda: not holders(world, key("plain")), within_s=60, every_s=0.5)


# -- refused writes ------------------------------------------------------------------------------


@pytest.mark.parametrize("nodes", [3, 5])
def test_out_of_space_error_is_returned_by_every_node(nodes):
    @story(replace(THREE, nodes=nodes))
    async def _(world):
        fill(world, *world.names)
        await asyncio.sleep(1.5)  # the nodes find that they can free nothing
        for at in world.names:
            reply = await say(world, at, "SET k v")
            assert reply.startswith("OOM no free space on n")
            assert "no effect" not in reply
            assert "outcome unknown" not in reply
            with pytest.raises(OutOfSpace) as raised:
                await put(world, at, key("plain"))
            answer = reply_for_error(raised.value, "PUT")
            assert (answer.status, "Retry-After" in answer.head) == (507, False)
            assert b"no free space on n" in answer.body


def test_partly_stored_write_has_unknown_outcome_and_names_full_node():
    @story()
    async def _(world):
        await only(world, "n1", "n2")
        fill(world, "n2")
        reply = await say(world, "n1", "SET k v")
        assert reply.startswith("ERR outcome unknown: no free space on n2:")
        await asyncio.sleep(1.5)
        assert (await say(world, "n1", "SET other v")).startswith("OOM no free space on n2:")
        assert await say(world, "n1", "GET other") is None


# -- eviction ------------------------------------------------------------------------------------


@pytest.mark.parametrize("running", [("n1", "n2", "n3"), ("n1", "n2")])
@pytest.mark.parametrize(
    ("bucket_type", "ttl_s"), [("nearest", 3600), ("drawn", 3600), ("drawn", 0)]
)
def test_bucket_with_eviction_accepts_all_writes_without_affecting_other_buckets(
    bucket_type, ttl_s, running
):
    @story()
    async def _(world):
        kept = [key("plain"), key("carts"), key("nearest", "without a TTL")]
        for one in kept:
            await put(world, "n1", one, ttl_s=60 * (one is kept[0]))
        await only(world, *running)
        names = range(3 * DISK_BYTES // len(BODY))
        for start in names[::8]:
            writes = (
                put(world, running[n % 2], key(bucket_type, n), ttl_s=ttl_s)
                for n in names[start : start + 8]
            )
            await asyncio.gather(*writes)
        left = [n for n in names if await shown(world, "n1", key(bucket_type, n))]
        assert len(left) * len(BODY) > DISK_BYTES / 5
        assert len(left) + world.sum_counters()["evicted_keys"] in range(len(names), 2 * len(names))
        assert [await shown(world, "n2", one) for one in kept] == [[BODY]] * 3
        assert not world.sum_counters()["commits_failed"]


def test_replica_keeps_evicting_when_peer_evicts_same_keys_first(monkeypatch):
    @story()
    async def _(world):
        await only(world, "n1", "n2")
        for number in range(25):
            await put(world, "n1", key("nearest", number), ttl_s=3600)
        space, replace_victims = (
            world.node("n1").stores.objects.space,
            Evictor.replace_with_tombstones,
        )
        gave_up = []

        async def as_if_by_another(*args, **options):
            await replace_victims(*args, **options)
            return False

        monkeypatch.setattr(Evictor, "replace_with_tombstones", as_if_by_another)
        monkeypatch.setattr(space, "give_up_freeing_space", lambda: gave_up.append(True))
        world.machines["n1"].disk.bytes_max = DISK_BYTES // 4
        await until(lambda: space.is_below_target, within_s=5)
        await until(lambda: not space.is_below_target, within_s=20)
        assert not gave_up


def test_keys_closest_to_expiry_are_evicted_first():
    @story()
    async def _(world):
        for number in range(60):
            await put(world, "n1", key("nearest", number), ttl_s=100 if number % 6 else 1000)
        for number in range(0, 60, 6):
            assert await shown(world, "n1", key("nearest", number)) == [BODY]
        assert world.sum_counters()["evicted_keys"] > 20


def test_evicted_redis_key_does_not_expose_older_value():
    @story(NO_REPAIR)
    async def _(world):
        await say(world, "n1", "SET k old")
        changes = {"eviction": "allkeys-random"}
        await world.call(
            "n1", lambda node: node.bucket_properties.change(Bucket(b"redis", b"0"), changes)
        )
        await only(world, "n1", "n2")
        await say(world, "n1", f"SET k {TEXT}")
        hints = world.node("n1").stores.hints
        await until(lambda: hints.hint_count, within_s=5)
        fill(world, "n1")  # n1 first frees space by dropping its hint for n3
        await until(lambda: not hints.hint_count, within_s=5)
        fill(world, "n1")
        await until(lambda: world.sum_counters()["evicted_keys"] == 1, within_s=5)
        await only(world, "n2", "n3")
        assert await say(world, "n3", "GET k") is None


@pytest.mark.slow
def test_small_keys_are_not_over_evicted_while_awaiting_collection():
    @story()
    async def _(world):
        for number in range(200):
            await put(world, "n1", key("drawn", number), b"v" * 20)
        for machine in world.machines.values():
            machine.disk.bytes_max = machine.disk.held_bytes * 5 // 4
        space = world.node("n1").stores.objects.space
        await until(lambda: space.is_below_target, within_s=5)
        await until(lambda: not space.is_below_target, within_s=60, every_s=0.5)
        assert 0 < world.sum_counters()["evicted_keys"] < 100


@pytest.mark.parametrize("failing", ["n1", "n2"])
def test_write_blocked_by_fragmentation_succeeds_after_more_eviction(failing):
    @story()
    async def _(world):
        await only(world, "n1", "n2")
        for number in range(40):
            await put(world, "n1", key("drawn", number))
        await asyncio.sleep(3)
        disk = world.machines[failing].disk
        store, held_bytes = disk.store, disk.held_bytes

        def store_in_one_piece(batch):
            is_large = any(len(one.value or b"") > len(BODY) for one in batch)
            return not (is_large and disk.held_bytes > held_bytes * 3 / 4) and store(batch)

        disk.store = store_in_one_piece
        await put(world, "n1", key("drawn", "large"))
        assert world.sum_counters()["commits_failed"]


@pytest.mark.parametrize("has_term", [False, True])
@pytest.mark.parametrize("full", ["n1", "n2", "n3"])
def test_next_primary_coordinates_if_first_cannot_store_paxos_promise(full, has_term):
    @story()
    async def _(world):
        await say(world, "n1", "INCRBY k 0" if has_term else "SET k 0")
        disk = world.machines[full].disk
        disk.full = disk.exhausted = True
        assert [await say(world, at, "INCR k") for at in [*world.names] * 2] == [*range(1, 7)]
        disk.full = disk.exhausted = False
        assert [await say(world, at, "INCR k") for at in world.names] == [7, 8, 9]


def test_eviction_spares_key_whose_ttl_was_removed_on_other_replica():
    @story(NO_REPAIR)
    async def _(world):
        kept = key("nearest")
        await put(world, "n1", kept, ttl_s=1000, w=3)
        await only(world, "n2", "n3")
        assert await touch(world, "n2", kept, ttl_s=0)
        await only(world, "n1", "n2")
        fill(world, "n1")
        await asyncio.sleep(5)
        assert await shown(world, "n1", kept) == [BODY]


def test_expired_key_is_kept_while_reachable_majority_does_not_reply(monkeypatch):
    unanswered = []

    async def ask_in_vain(_send, requests, _timeout_s):
        unanswered.append(requests)
        return {}

    @story(NO_REPAIR)
    async def _(world):
        await put(world, "n1", key("plain"), ttl_s=1, w=3)
        with monkeypatch.context() as patch:
            patch.setattr("dynamo.node.space.replica_survey.call_all", ask_in_vain)
            world.machines["n1"].disk.full = True
            await until(lambda: len(unanswered) >= 2, within_s=20)
            assert not world.sum_counters()["expired_keys_replaced"]
        await replaced(world)


def test_half_of_primaries_is_not_enough_for_eviction():
    async def time_out(*_args):
        return {}

    @story()
    async def _(world):
        pair = key("pairs")
        node = world.node(next(iter(primaries(world.node("n1"), pair))))
        await put(world, "n1", pair)
        await until(lambda: not node.stores.may_have_lost(encode_key(pair)), within_s=20)
        reader = EvictionReplicaReader(node.ctx, node.view, node.stores, None, None)
        with patch("dynamo.node.space.replica_survey.call_all", time_out):
            assert await reader.ask_clocks([encode_key(pair)]) == [None]
