"""A flush hides all earlier keys, preserves later writes and frees disk space."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from itertools import combinations

import pytest

from chaos.checkers.recordings.values import make_incompressible_text
from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import KEY_BYTES_MAX, Bucket, Key, encode_bucket
from dynamo.core.queries.query import term_query
from dynamo.core.queries.rows import key_name_in_row
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum
from dynamo.core.values import Value
from dynamo.errors import BadRequest, NotReady, QuorumError
from dynamo.features.dumps.rules.contents import KeySelection
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.coverage import key_counter, scans
from dynamo.node.membership.gossip import Gossip
from dynamo.node.requests.scope import RequestScope
from dynamo.node.streaming.partition_copier import CopyCursor
from dynamo.storage.tables import Table
from tests.planted import flush_bugs
from tests.planted.replacing import replaced
from tests.simulation.regions.globe import on_globe
from tests.simulation.support.copies import unswept
from tests.simulation.support.full_disks import BAD_DISK_ERRORS
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.restoring import restore_dump, states_in, take_dump
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import remove
from tests.simulation.swarm.cluster.nemesis import LINKS, Troubles
from tests.simulation.swarm.cluster.plans import draw_for
from tests.simulation.swarm.cluster.profile import run_plan
from tests.simulation.swarm.keys.clients import KeyClients
from tests.simulation.swarm.keys.plans import KeyPlan

pytestmark = pytest.mark.simulation

THREE = WorldOptions(nodes=3, partitions=8)
FRUIT = Bucket(b"default", b"fruit")
R2 = ReadQuorum(n=3, r=2)


def run(scenario, options=THREE, **more):
    async def started(world):
        await world.start_all()
        await scenario(world)

    in_world(1, options, started, **more)


def without_gossip():
    return replaced(Gossip, "run_round", lambda _: lambda *_: asyncio.sleep(0))


async def isolate(world, *side):
    for name in side:
        for other in sorted({*world.names} - {*side}):
            world.network.cut(name, other, Cut.REFUSE)
            world.network.cut(other, name, Cut.REFUSE)
    await asyncio.sleep(3)


async def heal(world):
    world.network.heal_all()
    nodes = [*world.running_nodes()]
    await until(lambda: all(len(one.view.reachable) == len(nodes) for one in nodes), within_s=30)


async def put(world, name, bucket=FRUIT, session=None):
    key, value = Key(*bucket, name), Value(body=b"v", indexes=(("colour_bin", "red"),))
    await world.ask(
        "n1",
        lambda api: api.objects.put(key, value, None, NO_OPTIONS, RequestScope(5, session=session)),
    )


async def flush(world, at="n1", bucket=FRUIT):
    await world.ask(at, lambda api: api.buckets.flush(bucket))


async def all_of(pages):
    return sorted([name async for page in pages for name in page])


def rows_on_disks(world):
    tables = {*Table} - {Table.META}
    return sum(
        node.stores.engine.count(table) for node in world.running_nodes() for table in tables
    )


def through_a_node_that_was_away(ask):
    """n3 has missed a flush and a later write, and `ask` sends it its first request."""

    async def scenario(world):
        await redis(world, "n1", "SET old 1", "SET n 7", "SELECT 1", "SET other 1")
        with without_gossip():
            await isolate(world, "n3")
            assert await redis(world, "n1", "FLUSHALL", "SET new 2") == ["OK", "OK"]
            await heal(world)
            assert not world.node("n3").view.generations.known
            await ask(world)

    run(scenario)


@pytest.mark.parametrize(
    ("line", "reply", "left"),
    [
        ("MGET old new", [None, "2"], ["new"]),
        ("SET old 3", "OK", ["new", "old"]),
        ("INCR n", 1, ["n", "new"]),
        ("DEL new", 1, []),
        ("KEYS *", ["new"], ["new"]),
        ("KEYS n*", ["new"], ["new"]),
        ("DBSIZE", 1, ["new"]),
        ("FLUSHDB", "OK", []),
    ],
)
def test_node_that_missed_flush_hides_flushed_keys(line, reply, left):
    async def ask(world):
        assert await redis(world, "n3", line) == [reply]
        assert sorted(*await redis(world, "n2", "KEYS *")) == left

    through_a_node_that_was_away(ask)


@pytest.mark.parametrize(
    "selection", [KeySelection(), KeySelection(bucket_type=b"redis", bucket=b"0", prefix=b"n")]
)
def test_node_that_missed_flush_does_not_dump_flushed_keys(selection):
    async def ask(world):
        assert [key.key for key in states_in(await take_dump(world, "n3", selection))] == [b"new"]

    through_a_node_that_was_away(ask)


def test_node_that_missed_flush_does_not_list_flushed_buckets():
    async def ask(world):
        assert await world.ask("n3", lambda api: all_of(api.buckets.list_buckets(b"redis", 5))) == [
            b"0"
        ]

    through_a_node_that_was_away(ask)


async def write(world, at, name):
    key, scope = Key(*FRUIT, name), RequestScope(5)
    await world.ask(at, lambda api: api.objects.put(key, Value(body=b"v"), None, NO_OPTIONS, scope))


async def start_wiped(world, name):
    world.wipe(name)
    await world.start(name)
    await until(lambda: world.machines[name].is_serving, within_s=10)
    await asyncio.sleep(2)


def write_after_flush_was_wiped(at, *, with_new_node=False):
    """n1 has missed a flush, n2 has lost its record of it, and n3 is out of their reach."""

    async def scenario(world):
        await isolate(world, "n1")
        await flush(world, "n3")
        world.crash("n2")
        world.network.heal_all()
        new = world.add_machine() if with_new_node else None
        await isolate(world, "n3")
        if new:
            await world.start(new)
        await start_wiped(world, "n2")
        acknowledged = []
        with suppress(QuorumError):
            await write(world, at, b"early")
            acknowledged.append(b"early")
        await heal(world)
        await asyncio.sleep(5)
        await write(world, at, b"late")
        await asyncio.sleep(1)
        for name in [*acknowledged, b"late"]:
            key = world.node("n3").view.generations.encode_key(Key(*FRUIT, name))
            assert world.node("n3").stores.objects.get(key), f"{name} was lost"

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("at", "with_new_node"), [("n1", False), ("n2", False), ("n1", True), ("n4", True)]
)
def test_empty_node_acknowledges_no_write_that_an_earlier_flush_removes(at, with_new_node):
    write_after_flush_was_wiped(at, with_new_node=with_new_node)


@pytest.mark.slow
def test_wiped_node_accepts_writes_once_its_missing_peer_is_removed():
    async def scenario(world):
        world.crash("n3")
        world.crash("n2")
        await start_wiped(world, "n2")
        with pytest.raises(QuorumError) as refused:
            await write(world, "n1", b"k")
        assert refused.value.reason.startswith("n2 lost its disk")
        assert "has not reached n3;" in refused.value.reason
        await remove(world, "n1", ["n3"])
        await asyncio.sleep(2)
        for name in ("n1", "n2"):
            await write(world, name, b"k")

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "down"), [(2, []), (5, ["n4", "n5"])])
def test_wiped_node_accepts_writes_after_reaching_two_peers_or_all(nodes, down):
    async def scenario(world):
        for name in ("n2", *down):
            world.crash(name)
        await start_wiped(world, "n2")
        if down:
            await isolate(world, "n3")
        for name in ("n1", "n2"):
            await write(world, name, b"k")

    run(scenario, replace(THREE, nodes=nodes))


def test_partition_copy_transfers_flush_generations():
    async def ask(world):
        def copy(node):
            return node.rebalancing.incoming_moves._copier.copy(
                0, "n1", CopyCursor(), lambda: True, int
            )

        await world.call("n3", copy)
        assert world.node("n3").view.generations.known

    through_a_node_that_was_away(ask)


def test_flush_frees_all_space_despite_hints_and_down_node():
    async def scenario(world):
        for number in range(20):  # one at a time, since a run of SETs leaves a transaction slot
            await redis(world, "n1", f"SET k{number} v EX 1000")
        await redis(world, "n1", "DEL k0")
        for name in (b"\0", b"\xff", b"x" * KEY_BYTES_MAX):
            await put(world, name)
        world.crash("n3")
        await redis(world, "n1", *(f"SET hinted{n} v" for n in range(5)))
        assert await redis(world, "n2", "FLUSHDB", "DBSIZE") == ["OK", 0]
        await flush(world)
        world.crash("n1")
        world.crash("n2")
        await world.start_all()
        assert await redis(world, "n3", "GET k1", "GET hinted1", "DBSIZE") == [None, None, 0]
        await until(lambda: not rows_on_disks(world), within_s=20, every_s=0.5)

    run(scenario)


@pytest.mark.slow
def test_flush_frees_chunks_of_large_collection():
    async def scenario(world):
        fields = [word for number in range(300) for word in (f"f{number}", "x" * 300)]
        for _ in range(2):
            assert await redis(world, "n1", ("HSET", "h", *fields)) == [300]
            assert world.node("n1").stores.engine.count(Table.CHUNKS)
            assert await redis(world, "n2", "DBSIZE", "FLUSHDB", "HLEN h") == [1, "OK", 0]
        await until(lambda: not rows_on_disks(world), within_s=300, every_s=1)

    run(scenario)


@pytest.mark.parametrize("name", [b"short", b"x" * KEY_BYTES_MAX], ids=len)
def test_flush_removes_damaged_record(name):
    async def scenario(world):
        await put(world, name)
        await asyncio.sleep(1)
        stores = world.node("n1").stores
        [place] = stores.engine.keys(Table.OBJECTS, b"", None, 2)
        key = stores.objects.key_at_storage_key(place)
        await flush(world)
        world.corrupt("n1", Table.OBJECTS, place, world.rng("test"))
        assert stores.objects.get(key) is None
        await until(lambda: not rows_on_disks(world), within_s=10, every_s=0.5)
        await until(lambda: stores.trees.key_count() == 0, within_s=10, every_s=0.5)
        assert not stores.objects.has_lost_records

    run(scenario, excused=BAD_DISK_ERRORS)


def test_flush_succeeds_on_full_disks_and_frees_space():
    async def scenario(world):
        for machine in world.machines.values():
            machine.disk.bytes_max = 2**20
        for number in range(100):
            [reply] = await redis(
                world, "n1", ("SET", f"k{number}", make_incompressible_text(50_000))
            )
            if reply != "OK":
                break
        assert "no free space" in reply
        assert await redis(world, "n1", "FLUSHDB") == ["OK"]
        await until(lambda: not unswept(world), within_s=5, every_s=0.1)
        assert await redis(world, "n1", ("SET", "k", make_incompressible_text(50_000))) == ["OK"]

    run(scenario, excused=BAD_DISK_ERRORS)


def test_flush_in_minority_fails_without_effect():
    async def scenario(world):
        await redis(world, "n1", "SET k v")
        await isolate(world, "n3")
        assert (await redis(world, "n3", "FLUSHDB"))[0].startswith("TRYAGAIN")
        await world.heal_all()
        assert await redis(world, "n3", "GET k") == ["v"]

    run(scenario)


def test_flush_fails_if_unreachable_nodes_could_form_sloppy_quorum():
    async def scenario(world):
        # Two that share no partition, so that they make a quorum only with a stand-in.
        ring = world.node("n1").view.ring
        sets = [{*ring.preference_list(one, 3).primaries} for one in range(ring.partitions)]
        pairs = combinations(world.names[1:], 2)
        first, second = next(two for two in pairs if not any({*two} <= one for one in sets))
        await isolate(world, second)
        await flush(world)
        await isolate(world, first, second)
        with pytest.raises(NotReady, match=f"{first} and {second}"):
            await flush(world)

    run(scenario, replace(THREE, nodes=7))


def test_flush_of_merging_database_fails_without_effect_during_partition():
    async def scenario(world):
        loose = {"sloppy_quorum": True, "r": 1, "w": 1, "dw": 1}
        await world.ask("n1", lambda api: api.buckets.change_properties(DATABASES[0], loose))
        await redis(world, "n1", "SET old 1")
        await isolate(world, "n3")
        assert (await redis(world, "n1", "FLUSHDB"))[0].startswith("TRYAGAIN")
        await redis(world, "n3", "SET later 2")
        await world.heal_all()
        await asyncio.sleep(10)
        assert await redis(world, "n1", "MGET old later") == [["1", "2"]]

    run(scenario)


def test_paused_node_delays_flush_by_less_than_a_second():
    async def scenario(world):
        world.pause("n3")
        began_s = world.loop.time()
        assert await redis(world, "n1", "FLUSHALL") == ["OK"]
        assert world.loop.time() - began_s < 1

    run(scenario)


def test_flush_applies_to_indexes_and_sessions_but_not_other_buckets():
    async def scenario(world):
        async def red(bucket):
            query = term_query(bucket, b"colour_bin", b"red", b"red")
            rows = await world.call(
                "n2",
                lambda it: all_of(
                    it.key_lister.find_rows(query, R2, Conflicts.LATEST, timeout_s=5)
                ),
            )
            return [key_name_in_row(query.field, row) for row in rows]

        session, other, long = SessionState(), Bucket(b"default", b"fruits"), b"x" * KEY_BYTES_MAX
        await put(world, b"apple", session=session)
        await put(world, b"apple", other)
        await flush(world)
        await put(world, b"cherry")
        await put(world, long)
        assert (await red(FRUIT), await red(other)) == ([b"cherry", long], [b"apple"])
        assert await world.ask(
            "n2", lambda api: all_of(api.buckets.list_keys(FRUIT, 5))
        ) == await red(FRUIT)
        key = Key(*FRUIT, b"apple")
        state = await world.call(
            "n2", lambda it: it.coordinator.get(key, R2, RequestScope(5, session=session))
        )
        assert state.is_empty

    run(scenario)


def test_dump_can_be_restored_after_flush():
    async def scenario(world):
        await redis(world, "n1", "SET k v")
        for _ in range(2):
            dump = await take_dump(world)
            assert await redis(world, "n1", "FLUSHDB", "GET k") == ["OK", None]
            assert await restore_dump(world, dump) == {"deleted": 1}
            assert await restore_dump(world, dump, undelete=True) == {"restored": 1}
            assert await redis(world, "n2", "GET k") == ["v"]

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("flushes_before", [0, 1])
@pytest.mark.parametrize(
    "selection", [KeySelection(), KeySelection(bucket_type=b"redis", bucket=b"0")]
)
def test_dump_does_not_mix_key_states_across_flush(monkeypatch, selection, flushes_before):
    async def scenario(world):
        def add(member):
            return [f"SADD k{number} {member}" for number in range(12)]

        async def between():
            if lines:
                for node in world.running_nodes():
                    node.stores.objects.dot_generator.renew_actor()
                await redis(world, "n2", *lines)
                lines.clear()

        await redis(world, "n1", *[*add("oldest"), "FLUSHDB"] * flushes_before, *add("old"))
        assert len(states_in(await take_dump(world, "n1", selection))) == 12
        lines = ["FLUSHDB", *add("new")]
        dump = await take_dump(world, "n1", selection, between=between)
        await redis(world, "n1", "FLUSHDB")
        await restore_dump(world, dump, undelete=True)
        for members in await redis(world, "n1", *(f"SMEMBERS k{number}" for number in range(12))):
            assert members in ([], ["old"], ["new"])
        assert states_in(dump)

    monkeypatch.setattr(scans, "PAGE_KEYS", 2)
    run(scenario, replace(THREE, partitions=2))


@pytest.mark.slow
def test_repeated_flushes_leak_nothing_despite_clock_skew():
    async def scenario(world):
        actors = [node.stores.objects.dot_generator.actor for node in world.running_nodes()]
        for number in range(200):
            world.set_clock(at := world.names[number % 3], -3 * number)
            assert await redis(world, at, "INCR n", "SET lock 1 NX") == [1, "OK"]
            both = [redis(world, name, "FLUSHDB") for name in ("n1", "n2")]
            assert await asyncio.gather(*both) == [["OK"], ["OK"]]
        await until(lambda: not rows_on_disks(world), within_s=5, every_s=0.5)
        assert actors == [node.stores.objects.dot_generator.actor for node in world.running_nodes()]

    run(scenario)


def test_flushed_bucket_limit_does_not_apply_to_redis_databases(monkeypatch):
    async def scenario(world):
        await flush(world)
        with pytest.raises(BadRequest, match="lifetime limit"):
            await flush(world, bucket=Bucket(b"default", b"another"))
        await flush(world)
        await flush(world, bucket=DATABASES[3])

    monkeypatch.setattr("dynamo.core.objects.generations.FLUSHED_BUCKETS_MAX", 1)
    run(scenario)


def test_dbsize_is_exact_even_when_replicas_differ(monkeypatch):
    async def scenario(world):
        await redis(world, "n1", *(f"SET k{n} v" for n in range(60)), "DEL k0", "PEXPIRE k1 500")
        await asyncio.sleep(1)
        with replaced(world.node("n1").key_lister, "list_keys", lambda _: None):
            assert await redis(world, "n1", "DBSIZE") == [58]
        await isolate(world, "n3")
        await redis(world, "n1", *(f"DEL k{n}" for n in range(20)))
        await redis(world, "n1", *(f"SET new{n} v" for n in range(15)))
        world.crash("n1")
        await heal(world)
        assert await redis(world, "n3", "DBSIZE") == [55]

    monkeypatch.setattr(key_counter, "PAGE_KEYS", 3)
    settings = replace(THREE.settings, anti_entropy=False, hinted_handoff=False)
    run(scenario, replace(THREE, settings=settings))


@pytest.mark.slow
@pytest.mark.parametrize(("deleted", "page_keys"), [(4, 1), (150, 500)])
def test_dbsize_timeout_applies_per_page_and_not_per_ring_partition(
    monkeypatch, deleted, page_keys
):
    async def scenario(world):
        await redis(world, "n1", *(f"SET k{n} v" for n in range(160)))
        await isolate(world, "n3")
        await redis(world, "n1", *(f"DEL k{n}" for n in range(deleted)))
        world.crash("n1")
        await heal(world)
        count = await world.ask("n3", lambda api: api.buckets.count_keys(DATABASES[0], 0.03))
        assert count == 160 - deleted

    monkeypatch.setattr(scans, "PAGE_KEYS", page_keys)
    settings = replace(THREE.settings, anti_entropy=False, hinted_handoff=False)
    steady = LatencyProfile(spike_share=0)  # a spike would outlast the timeout of a single page
    run(scenario, replace(THREE, partitions=2, settings=settings, weather=steady))


# -- regions -------------------------------------------------------------------------------------


async def shared(globe):
    await globe.share("eu", "us", bucket_type="redis", bucket="0", claims="each")


@pytest.mark.slow
def test_acknowledged_flush_applies_in_all_regions():
    async def story(globe):
        await globe.link("eu", "us")
        await shared(globe)
        eu, us = globe.worlds["eu"], globe.worlds["us"]
        await redis(us, "us1", "SET old 1")
        assert await redis(eu, "eu1", "FLUSHALL") == ["OK"]
        assert await redis(us, "us2", "GET old", "SET new 2") == [None, "OK"]
        await globe.wait("us", "eu")
        assert await redis(eu, "eu2", "KEYS *") == [["new"]]
        assert len(us.node("us1").view.generations.known) == 1

        globe.cut("eu", "us")
        with pytest.raises(NotReady, match="region us"):
            await flush(eu, "eu1", DATABASES[0])
        assert (await redis(eu, "eu1", "FLUSHDB"))[0].startswith("TRYAGAIN")
        await redis(us, "us1", "SET later 3")
        globe.heal("eu", "us")
        await globe.wait("eu", "us")
        assert await redis(us, "us1", "MGET new later") == [["2", "3"]]

    on_globe(story)


@pytest.mark.slow
@pytest.mark.parametrize(("of_first", "of_joiner"), [(0, 3), (1, 3), (2, 0)])
def test_joining_region_adopts_flush_generation_of_replicated_bucket(of_first, of_joiner):
    async def story(globe):
        await globe.link("eu", "us")
        eu, us = globe.worlds["eu"], globe.worlds["us"]
        await redis(eu, "eu1", *["FLUSHDB"] * of_first, "SET k v")
        await redis(us, "us1", *["SET own 1", "FLUSHDB"] * of_joiner)
        await until(lambda: not unswept(us), within_s=5)
        await shared(globe)
        assert await redis(us, "us2", "KEYS *") == [["k"]]
        for name in us.names:
            us.crash(name)
        await us.start_all()
        await globe.wait("us", "eu")
        assert await redis(us, "us2", "GET k") == await redis(eu, "eu2", "GET k") == ["v"]
        assert await redis(us, "us1", "FLUSHDB") == ["OK"]
        assert await redis(eu, "eu1", "GET k") == [None]

    on_globe(story)


@pytest.mark.slow
def test_region_catches_up_after_flush_with_one_node_down():
    async def story(globe):
        await globe.link("eu", "us")
        eu, us = globe.worlds["eu"], globe.worlds["us"]
        loose = {"sloppy_quorum": True, "r": 1, "w": 1, "dw": 1}
        await us.call("us1", lambda node: node.bucket_properties.change(DATABASES[0], loose))
        await shared(globe)
        await flush(eu, "eu1", DATABASES[0])
        globe.cut("eu", "us")
        us.crash(us.names[-1])
        await redis(eu, "eu1", "SET k v")
        for name in eu.names:  # their queues are lost
            eu.crash(name)
        await eu.start_all()
        globe.heal("eu", "us")
        await globe.wait("eu", "us")
        assert await redis(us, "us1", "GET k") == ["v"]

    on_globe(story)


@pytest.mark.slow
def test_rejoining_region_adopts_flush_generation_again():
    async def story(globe):
        await globe.link("eu", "us")
        eu, us = globe.worlds["eu"], globe.worlds["us"]
        await redis(eu, "eu1", "FLUSHDB", "SET k v")
        await shared(globe)
        await globe.share(at=["us"], bucket_type="redis", bucket="0")
        assert await redis(us, "us1", "FLUSHDB") == ["OK"]
        await until(lambda: not unswept(us), within_s=5)
        await shared(globe)
        assert await redis(us, "us2", "SET later 1") == ["OK"]
        await globe.wait("us", "eu")
        assert await redis(eu, "eu2", "GET later") == ["1"]
        assert await redis(us, "us2", "GET k") == ["v"]

    on_globe(story)


@pytest.mark.slow
def test_failed_cross_region_flush_has_no_effect_after_later_local_flush():
    async def story(globe):
        await globe.link("eu", "us")
        await shared(globe)
        eu = globe.worlds["eu"]
        generations = eu.node("eu3").view.generations
        failed = generations.next_generation(
            generations.current_generation(encode_bucket(DATABASES[0]))
        )
        await globe.share(at=["eu"], bucket_type="redis", bucket="0")
        assert await redis(eu, "eu1", "FLUSHDB", "SET later 1") == ["OK", "OK"]
        await eu.call("eu3", lambda node: node.flusher._quorum.store([failed]))
        assert await redis(eu, "eu1", "GET later") == ["1"]

    on_globe(story)


# -- planted bugs --------------------------------------------------------------------------------

_missed = test_node_that_missed_flush_hides_flushed_keys
_joins = test_joining_region_adopts_flush_generation_of_replicated_bucket

STORIES = {
    flush_bugs.any_nodes_will_do: test_flush_in_minority_fails_without_effect,
    flush_bugs.gossip_will_tell: lambda: _missed("SET old 3", "OK", ["new", "old"]),
    flush_bugs.wiped_node_trusts_one_peer: lambda: write_after_flush_was_wiped("n1"),
    flush_bugs.no_second_attempt: lambda: _missed("SET old 3", "OK", ["new", "old"]),
    flush_bugs.counts_from_its_own: lambda: _missed("FLUSHDB", "OK", []),
    flush_bugs.regions_hear_later: test_acknowledged_flush_applies_in_all_regions,
    flush_bugs.new_regions_miss_generations: lambda: _joins(2, 0),
    flush_bugs.joins_with_its_flushes: lambda: _joins(1, 3),
}


@pytest.mark.sample_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("bug", STORIES, ids=lambda bug: bug.__name__)
def test_planted_bug_fails_its_scenario(bug):
    with bug(), pytest.raises(AssertionError):
        STORIES[bug]()


def amid_faults(seed):
    plan = draw_for(seed, KeyClients)
    keys = KeyPlan(mixes=["sadd smembers"] * 3, events=["flush", "listing"], event_pause_s=1.0)
    troubles = Troubles(kinds=[*LINKS, "kill", "power", "freeze"], loser=plan.troubles.loser)
    return run_plan(seed, replace(plan, keys=keys, troubles=troubles))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_invariants_hold_in_swarm(seed):
    result = amid_faults(seed)
    assert not result.violations, f"{result.trace}\n{result}"
    assert result.seen["ordering flush"]


@pytest.mark.thorough
@pytest.mark.parametrize("bug", [flush_bugs.any_nodes_will_do, flush_bugs.no_second_attempt])
def test_swarm_detects_planted_bug(bug):
    with bug():
        assert any(amid_faults(seed).broken_rules & {"fresh", "linearizable"} for seed in range(40))


def test_rename_that_races_with_a_flush_takes_effect_before_or_after_it():
    async def scenario(world):
        replies = set()
        for delay_ms in range(-10, 60, 2):
            await redis(world, "n1", "SET old v")
            flush = asyncio.create_task(after(world, max(delay_ms, 0), "n2", "FLUSHDB"))
            replies.update(await after(world, max(-delay_ms, 0), "n1", "RENAME old new"))
            assert await flush == ["OK"]
            assert await redis(world, "n3", "EXISTS old", "EXISTS new") == [0, 0]
        assert replies == {"OK", "ERR no such key"}

    async def after(world, delay_ms, node, command):
        await asyncio.sleep(delay_ms / 1000)
        return await redis(world, node, command)

    run(scenario, replace(THREE, weather=LatencyProfile(spike_share=0)))
