"""How expiry and clock skew interact with data types and claims in the Redis front end."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import until
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, AddInteger, Update
from dynamo.core.encoding.codec import stamps_in
from dynamo.core.ids import Key, encode_key
from dynamo.core.values import Value
from dynamo.core.versioning.stamps import latest_timestamp_us
from dynamo.errors import NotReady
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import DumpCursor, DumpPageRequest, KeySelection
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.requests.scope import RequestScope
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.copies import copies_by_node, holders, primaries
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.redis_scenarios import (
    KEY,
    THREE,
    cut_off,
    paused_in_its_read,
    run_command,
    story,
)
from tests.simulation.support.sockets import RedisSocket

pytestmark = pytest.mark.simulation

HASTY = replace(
    THREE,
    cluster=ClusterConfig(stragglers_s_max=1.0, bucket_types={"sliding": {"ttl_s": 3}}),
    settings=replace(THREE.settings, replica_timeout_s=1.0),
)
SLIDING = Key(b"sliding", b"b", b"k")
HOUR_MS = 3_600_000


in_both_modes = pytest.mark.parametrize("merges", [True, False], ids=["merged", "ordered"])


def size_bytes(world, key=KEY):
    return max(len(copy or b"") for copy, _ in copies_by_node(world, key).values())


# -- time may hide; only a client may remove -----------------------------------------------------


@pytest.mark.parametrize(
    ("operation", "count"),
    [(lambda _: AddInteger(Kind.COUNTER, 1), int), (lambda n: Add(Kind.SET, (b"%d" % n,)), len)],
    ids=["counter", "set"],
)
def test_replica_that_missed_ttl_extension_loses_no_updates(operation, count):
    @story(replace(HASTY, nodes=5))
    async def _(world, *_):
        first, second, third = primaries(world.node("n1"), SLIDING)

        def update(node, number):
            asked = Update((operation(number),))
            return world.ask(
                node,
                lambda api: api.datatypes.apply_operations(
                    SLIDING, asked, NO_OPTIONS, RequestScope(5)
                ),
            )

        await update(first, 0)
        await asyncio.sleep(0.1)
        cut_off(world, [third, min(set(world.names) - {first, second, third})])
        for number in range(1, 4):
            await asyncio.sleep(1.5)
            await update(first, number)
        await update(third, 4)
        world.network.heal_all()
        await until(lambda: not world.describe_disagreements(), within_s=2.5)
        everywhere = RequestOptions(r=3)
        found = await world.ask(
            first, lambda api: api.datatypes.read(SLIDING, everywhere, RequestScope(5))
        )
        assert count(found.content.value) == 5


@pytest.mark.parametrize(("split_s", "count"), [(0, 111), (4, 101)])
def test_recreated_key_is_extended_only_if_partition_heals_in_time(split_s, count):
    @story(HASTY)
    async def _(world, near, _second, far):
        async def add(node, number, w=1):
            update, asked = Update((AddInteger(Kind.COUNTER, number),)), RequestOptions(w=w, dw=w)
            await world.ask(
                node,
                lambda api: api.datatypes.apply_operations(SLIDING, update, asked, RequestScope(5)),
            )

        async def extend(for_s):
            for _ in range(2 * for_s):
                await asyncio.sleep(0.5)
                await add(near, 0)

        async def read():
            asked = RequestOptions(r=3)
            found = await world.ask(
                near, lambda api: api.datatypes.read(SLIDING, asked, RequestScope(5))
            )
            return found.content.value

        await add(near, 1, w=3)
        cut_off(world, [far])
        await extend(4)
        await add(far, 10)
        await add(near, 100)
        await extend(split_s)
        world.network.heal_all()
        await extend(2)
        assert await read() == count
        await extend(4)
        assert await read() == count


@in_both_modes
def test_paused_incr_does_not_undo_persist(merges):
    @story(merges=merges)
    async def _(world, first, second, third):
        await run_command(world, first, "SET k 1000 PX 3000")
        until_s = world.loop.time() + 3.1
        paused = await paused_in_its_read(world, first, "INCR k")
        assert await run_command(world, second, "PERSIST k") == 1
        await asyncio.sleep(until_s - world.loop.time())
        world.resume(first)
        await paused
        assert await run_command(world, third, "GET k") in ("1000", "1001")


@in_both_modes
def test_one_fast_clock_does_not_expire_hash(merges):
    @story(merges=merges)
    async def _(world, first, second, third):
        await redis(world, second, "HSET k user alice", "EXPIRE k 1800")
        world.crash(third)
        world.crash(first)
        world.set_clock(first, HOUR_MS)
        await world.start(first)
        await asyncio.sleep(3)
        assert await run_command(world, second, "HSET k seen 1") == 1
        assert (await run_command(world, first, "HGETALL k")).startswith("TRYAGAIN")
        assert await run_command(world, first, "SET without-ttl v") == "OK"
        assert await run_command(world, second, "HGETALL k") == ["seen", "1", "user", "alice"]


def test_isolated_fast_clock_does_not_destroy_members():
    @story(HASTY)
    async def _(world, *_):
        def add(member, **options):
            update, asked = Update((Add(Kind.SET, (member,)),)), RequestOptions(**options)
            return world.ask(
                "n1",
                lambda api: api.datatypes.apply_operations(SLIDING, update, asked, RequestScope(5)),
            )

        await add(b"old", ttl_s=1800, w=3)
        for name in world.names:
            world.crash(name)
        world.set_clock("n1", HOUR_MS)
        await world.start("n1")
        await until(lambda: world.machines["n1"].is_serving, within_s=30)
        await add(b"new", ttl_s=1800, w=1, dw=1)
        await world.heal_all()
        everywhere = RequestOptions(r=3)
        found = await world.ask(
            "n2", lambda api: api.datatypes.read(SLIDING, everywhere, RequestScope(5))
        )
        assert found.content.value == [b"new", b"old"]


@in_both_modes
def test_late_ttl_extension_is_not_acknowledged(merges):
    @story(merges=merges)
    async def _(world, first, second, _third):
        await run_command(world, first, "SET k v PX 200")
        extending = asyncio.create_task(run_command(world, first, "PERSIST k"))
        await asyncio.sleep(0.0001)
        world.pause(first)
        await asyncio.sleep(1.0)
        world.resume(first)
        reply = await extending
        assert reply.startswith("ERR outcome unknown") if merges else reply == 0


# -- expiry belongs to the key -------------------------------------------------------------------


@in_both_modes
def test_incr_concurrent_with_set_preserves_ttl(merges):
    @story(HASTY, merges=merges)
    async def _(world, first, second, third):
        await asyncio.gather(
            run_command(world, second, "SET k 10 EX 2"), run_command(world, first, "INCR k")
        )
        assert await run_command(world, third, "TTL k") == 2
        await until(lambda: not holders(world, KEY), within_s=40, every_s=0.5)


def test_expired_hash_is_not_resurrected_by_restarted_node():
    @story(excused=["failed to store a write"])
    async def _(world, first, *others):
        await run_command(world, first, "HSET k user alice role admin")
        await asyncio.sleep(0.1)
        for name in others:
            world.machines[name].disk.full = True
        assert (await run_command(world, first, "HSET k seen 1")).startswith("ERR outcome unknown")
        await asyncio.sleep(0.1)
        world.crash(first)
        for name in others:
            world.machines[name].disk.full = False
        assert await redis(world, others[0], "HLEN k", "EXPIRE k 1") == [2, 1]
        await asyncio.sleep(1.1)
        await world.heal_all()
        assert [await run_command(world, node, "EXISTS k") for node in world.names] == [0] * 3


# -- claims --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("claim", "read"), [("SET k {} NX PX 30000", "GET k"), ("HSETNX k f {}", "HGET k f")]
)
def test_losing_conditional_write_does_not_change_value_or_expiry(claim, read):
    @story()
    async def _(world, first, second, third):
        answers = []
        while "ERR" not in answers:  # it depends on the heartbeats whether the loser stores
            assert len(answers) < 10
            await asyncio.sleep(1 + 0.08 * len(answers))
            await run_command(world, first, "DEL k")
            loser = await paused_in_its_read(world, first, claim.format("A"))
            assert await run_command(world, second, claim.format("B")) in ("OK", 1)
            expiry = await run_command(world, second, "PEXPIRETIME k")
            world.resume(first)
            answers.append(str(await loser).split()[0])
            await world.wait_until_healthy()
            for node in (first, second, third):
                assert await redis(world, node, read, "PEXPIRETIME k") == ["B", expiry]
        assert not {"OK", "1"} & set(answers)


@in_both_modes
@pytest.mark.usefixtures("without_hedging")
def test_only_one_set_nx_succeeds_when_delayed_beyond_its_ttl(merges):
    @story(merges=merges)
    async def _(world, first, *others):
        world.pause(first)
        replies = asyncio.gather(
            *(run_command(world, node, "SET k v NX EX 1") for node in others * 5)
        )
        await asyncio.sleep(1.1)
        world.resume(first)
        assert (await replies).count("OK") == 1
        assert await run_command(world, first, "PTTL k") > 900


@pytest.mark.parametrize(("merges", "reply"), [(True, None), (False, "OK")])
def test_set_nx_with_past_expiry_succeeds_only_if_commands_are_ordered(merges, reply):
    @story(merges=merges)
    async def _(world, first, *_):
        assert await run_command(world, first, "SET k v NX PXAT 1") == reply


def test_time_is_frozen_during_exec():
    @story()
    async def _(world, _first, second, _third):
        replies = await redis(world, second, "MULTI", "SET k v PX 1", "GET k", "PTTL k", "EXEC")
        assert replies[-1] == ["OK", "v", 1]


# -- the cluster's time --------------------------------------------------------------------------


@pytest.mark.slow
def test_cluster_time_ignores_gateways_and_counts_each_machine_once():
    @story()
    async def _(world, *_):
        gateways = [world.add_machine(weight=0) for _ in range(2)]
        sharing = [world.add_machine(machine="large") for _ in range(3)]
        await world.start_all()
        assert await run_command(world, "n1", "SET k alice EX 1800") == "OK"
        for name in gateways + sharing:
            world.set_clock(name, HOUR_MS)
        await asyncio.sleep(7)
        assert {await run_command(world, name, "GET k") for name in world.names} == {"alice"}


@pytest.mark.parametrize("is_alone", [False, True], ids=["all machines", "one machine"])
@pytest.mark.slow
def test_ttls_do_not_use_stale_time_after_suspend(is_alone):
    @story()
    async def _(world, *_):
        await run_command(world, "n1", "SET old v EX 1800")
        world.suspend_all(8 * 3600)
        for name in world.names[1:] if is_alone else ():  # their monotonic clocks went on
            world.machines[name].slept_s -= 8 * 3600
        answers = []
        for number in range(10):
            answers.append(await redis(world, "n1", "GET old", f"SET new{number} v EX 1800"))
            await asyncio.sleep(0.002)
        await asyncio.sleep(1.1)
        assert answers[-1] == [None, "OK"]
        for number, (old, new) in enumerate(answers):
            assert old != "v"
            assert await run_command(world, "n2", f"TTL new{number}") == (
                1799 if new == "OK" else -2
            )


def test_restarted_node_with_slow_clock_sets_ttl_by_cluster_time():
    @story()
    async def _(world, *_):
        await world.stop("n1")
        world.set_clock("n1", -HOUR_MS)
        await world.start_all()
        assert await run_command(world, "n1", "SET k v EX 1800") == "OK"
        assert await run_command(world, "n2", "TTL k") == 1800


def test_clock_disagreement_between_two_nodes_rejects_only_ttl_writes():
    @story(replace(THREE, nodes=2))
    async def _(world, *_):
        def put(**options):
            value, asked = Value(body=b"v"), RequestOptions(as_object=True, **options)
            return world.ask(
                "n1", lambda api: api.objects.put(KEY, value, None, asked, RequestScope(5))
            )

        world.set_clock("n2", 60_000)
        await asyncio.sleep(7)
        await put()
        with pytest.raises(NotReady, match="60 s ahead"):
            await put(ttl_s=10)


def test_dump_does_not_expire_keys_using_unsynchronized_clock():
    @story(replace(THREE, nodes=2))
    async def _(world, *_):
        await run_command(world, "n1", "SET k v EX 1800")
        world.set_clock("n1", HOUR_MS)
        await asyncio.sleep(2)
        begun = await world.ask(
            "n1", lambda api: api.installed[DumpService].begin_dump(KeySelection())
        )
        types = [entry.bucket_type for entry in begun.header.buckets]
        wanted = DumpPageRequest(
            origin=begun.header.origin,
            selection=KeySelection(),
            bucket_types=types,
            behind=begun.behind,
            cursor=DumpCursor(),
            best_effort=False,
        )
        page = await world.ask("n1", lambda api: api.installed[DumpService].read_page(wanted))
        assert (len(page.keys), page.cursor.partition) == (1, 8)


# -- metadata grows with losses, never with requests ---------------------------------------------


def test_rate_limit_key_does_not_grow_with_one_full_disk():
    @story(excused=["failed to store a write"])
    async def _(world, first, second, _third):
        world.machines[first].disk.full = True
        for _ in range(40):
            await run_command(world, second, "INCR k")
            await run_command(world, second, "EXPIRE k 3600 NX")
        assert (await run_command(world, second, "GET k"), size_bytes(world) < 400) == ("40", True)


@pytest.mark.parametrize(("ttl_ms", "bytes_max"), [(10, 700), (1000, 250)])
def test_repeatedly_recreated_key_does_not_grow(ttl_ms, bytes_max):
    @story()
    async def _(world, first, *_):
        for _ in range(12):
            assert await redis(world, first, "INCR k", f"PEXPIRE k {ttl_ms} NX") == [1, 1]
            await asyncio.sleep(ttl_ms / 1000 + 0.01)
        assert size_bytes(world) < bytes_max


def test_expired_value_in_sloppy_bucket_is_pruned_once_all_primaries_reply():
    @story(HASTY)
    async def _(world, *_):
        def add(member):
            update = Update((Add(Kind.SET, (member,)),))
            return world.ask(
                "n1",
                lambda api: api.datatypes.apply_operations(
                    SLIDING, update, NO_OPTIONS, RequestScope(5)
                ),
            )

        await add(bytes(1000))
        world.crash("n3")
        await asyncio.sleep(5)
        await add(b"new")
        assert size_bytes(world, SLIDING) > 1000
        await world.start_all()
        await add(b"newer")
        await asyncio.sleep(0.1)
        assert size_bytes(world, SLIDING) < 300


@pytest.mark.parametrize(("is_planned", "growth_bytes"), [(False, 46), (True, 0)])
def test_counter_grows_only_after_a_crash(is_planned, growth_bytes):
    @story()
    async def _(world, first, *_):
        sizes = []
        for _ in range(3):
            await run_command(world, first, "INCR k")
            await asyncio.sleep(0.1)
            sizes.append(size_bytes(world))
            if is_planned:
                await world.stop(first)
            else:
                world.crash(first)
            await world.start_all()
        assert sizes[2] - sizes[0] == 2 * growth_bytes


@pytest.mark.parametrize(("add", "pop"), [("ZADD k 1 m", "ZPOPMIN k"), ("SADD k m", "SPOP k 1")])
@in_both_modes
def test_two_coordinators_do_not_pop_same_member(add, pop, merges):
    @story(merges=merges)
    async def _(world, first, second, third):
        await run_command(world, first, add)
        await asyncio.sleep(0.1)
        world.network.cut(first, second, Cut.REFUSE)
        world.network.cut(second, first, Cut.REFUSE)
        world.pause(third)  # both reads end at the same moment
        await asyncio.sleep(0.01)
        pops = asyncio.gather(*(run_command(world, node, pop) for node in (first, second)))
        await asyncio.sleep(0.1)
        world.resume(third)
        replies = await pops
        assert sum(reply[:1] == ["m"] for reply in replies) <= 1
        assert not any("outcome unknown" in reply for reply in replies)  # pops need a Paxos term


# -- who coordinates -----------------------------------------------------------------------------


def test_concurrent_getsets_return_different_old_values():
    @story()
    async def _(world, *nodes):
        commands = (run_command(world, node, f"GETSET k {n}") for n, node in enumerate(nodes * 3))
        assert len(set(await asyncio.gather(*commands))) == 9


@pytest.mark.parametrize(("r", "forwarded"), [(1, 1), (2, 0)])
def test_set_is_forwarded_to_first_primary_unless_quorums_overlap(r, forwarded):
    @story()
    async def _(world, _first, second, _third):
        await world.ask(second, lambda api: api.buckets.change_properties(DATABASES[0], {"r": r}))
        assert await run_command(world, second, "SET k v") == "OK"
        assert world.sum_counters()["coord_redirs"] == forwarded


def test_exec_aborts_after_watched_key_expires():
    @story()
    async def _(world, first, *_):
        client = RedisSocket(world, first)
        await client.pipeline(("SET", "k", "mine", "PX", 500), ("WATCH", "k"))
        await asyncio.sleep(1)
        assert (await client.pipeline(("MULTI",), ("SET", "k", "again"), ("EXEC",)))[-1] is None


def test_plain_put_over_ordered_write_raises_paxos_promise_floor():
    @story()
    async def _(world, first, *_):
        await run_command(world, first, "SET k stamped")
        await asyncio.sleep(0.1)
        stamped_us = latest_timestamp_us(stamps_in(copies_by_node(world, KEY)[first][0]))
        view = await world.ask(first, lambda api: api.objects.get(KEY, NO_OPTIONS, RequestScope(5)))
        options = RequestOptions(as_object=True)
        put = KEY, Value(body=b"plain"), view.state.context(), options, RequestScope(5)
        await world.ask(first, lambda api: api.objects.put(*put))
        assert world.node(first).stores.promises.floor_us >= stamped_us > 0


def test_set_reports_unknown_outcome_after_clock_jump():
    @story()
    async def _(world, first, second, third):
        await run_command(world, third, "SET k old")
        await asyncio.sleep(1)
        stored = world.node(third).stores.objects
        old = stored.newest_state(encode_key(KEY))
        setting = asyncio.create_task(run_command(world, third, "SET k new"))
        await until(lambda: stored.newest_state(encode_key(KEY)) != old, within_s=1, every_s=1e-5)
        for node in (first, second):
            world.network.cut(third, node, Cut.STALL)
        for node in world.names:
            world.set_clock(node, HOUR_MS)
        await asyncio.sleep(1)
        assert await run_command(world, first, "DEL k") == 1
        world.network.heal_all()
        assert "outcome unknown: the write was delayed by several seconds" in await setting
        assert await run_command(world, third, "GET k") is None
