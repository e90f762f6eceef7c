"""A node with a slow or hung disk or network is no worse than a dead node."""

import asyncio
from dataclasses import replace
from functools import cache, partial

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import QuorumError
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import RestorePageRequest
from dynamo.features.redis.api.databases import DATABASES
from dynamo.storage.engine import DeleteRow
from dynamo.storage.tables import Table
from tests.simulation.support.asking import get, put, seen_in, shown_in
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.redis_clients import Error, send
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.restoring import take_dump
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sickness import slow_network
from tests.simulation.support.sockets import HttpSocket, RedisSocket

pytestmark = [pytest.mark.simulation]

OPTIONS = WorldOptions(partitions=8, weather=LatencyProfile(spike_share=0))
COLD = replace(OPTIONS, nodes=5, read_s=(0.001, 0.005))
KEY = Key(b"default", b"b", b"k")


def hung_disk(world, name, delay_s=3000.0):
    world.machines[name].stall_s = lambda: delay_s


def hung_reads(world, name):
    engine = world.machines[name].engine
    engine.cache.evict_all()
    engine.read_s = lambda: 3000.0


def hung_read_under_way(world, name):
    hung_reads(world, name)
    world.machines[name].engine.prefetch({}, 0, lambda: None)


def slow_disk(world, name, delay_s=0.9):
    hung_disk(world, name, delay_s)


def death(world, name):
    world.crash(name)


def lagging(world):
    return [node.view.lagging for node in world.running_nodes()]


def key_of(world, first):
    primaries = world.node(first).view.primaries
    keys = (Key(*DATABASES[0], b"k%d" % n) for n in range(99))
    return next(key.key.decode() for key in keys if primaries(encode_key(key))[0] == first)


async def fall_sick(world, sickness, *names):
    await world.start_all()
    await asyncio.sleep(2)
    for name in names:
        sickness(world, name)
    await send(world, "n2", "SET other 1")


@cache
def p99_s_beside(fault):
    async def scenario(world):
        await fall_sick(world, fault, "n1")
        from_s, took_s = world.loop.time() + 5, []

        async def client(name):
            redis, http, rng = RedisSocket(world, name), HttpSocket(world, name), world.rng(name)
            while (began_s := world.loop.time()) < from_s + 12:  # the floor of stamps rises once
                key = f"k{rng.randrange(20)}"
                commands = [("INCR", key), ("GET", key), ("SET", key, "1"), ("/PUT", key, "x")]
                words = rng.choice(commands)
                reply = await (http if words[0] == "/PUT" else redis).ask(*words)
                if began_s >= from_s:
                    assert not isinstance(reply, Error), words
                    took_s.append(world.loop.time() - began_s)
                await asyncio.sleep(0.1)

        await asyncio.gather(*map(client, world.names[1:]))
        return sorted(took_s)[len(took_s) * 99 // 100]

    return in_world(1, replace(OPTIONS, nodes=5), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("sickness", [hung_disk, slow_disk, slow_network])
def test_p99_latency_with_slow_node_is_at_most_twice_that_with_dead_node(sickness):
    assert p99_s_beside(sickness) <= 2 * p99_s_beside(death)


async def crawl_without_a_silence(world, *names):
    """Round trips grow to 3 s, and a more patient failure detector keeps the connections."""
    await world.start_all()
    await asyncio.sleep(2)
    for node in world.running_nodes():
        node.links.detector.pause_s += 2  # under load, replies in transit have this effect
    for name in names:
        slow_network(world, name, 1.5)


@pytest.mark.parametrize("seed", range(3))
def test_peers_bypass_node_too_slow_to_report_its_own_lag(seed):
    async def scenario(world):
        await crawl_without_a_silence(world, "n1")
        await asyncio.sleep(4)
        assert world.peer_status("n2", "n1") == "up"
        for count in range(1, 10):
            began_s = world.loop.time()
            assert await send(world, "n2", f"INCR {key_of(world, 'n1')}") == [count]
            assert world.loop.time() - began_s < 1
            await asyncio.sleep(0.5)
        assert lagging(world) == [{"n1"}] * 3

    in_world(seed, OPTIONS, scenario)


def test_no_node_is_bypassed_when_all_links_are_slow():
    async def scenario(world):
        await crawl_without_a_silence(world, *world.names)
        for _ in range(40):
            await asyncio.sleep(0.25)
            assert not any(lagging(world))
        assert world.peer_status("n2", "n1") == "up"

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("lost", [["n2"], ["n2", "n3"]])
def test_node_too_slow_to_reconnect_does_not_delay_peer_requests(lost):
    async def scenario(world):
        await fall_sick(world, slow_network, "n1")
        for name in lost:
            world.node("n1").links.peers.reset_connection(name)
        await asyncio.sleep(8)
        began_s = world.loop.time()
        assert await send(world, "n2", f"INCR {key_of(world, 'n1')}") == [1]
        assert world.loop.time() - began_s < 0.5

    in_world(1, OPTIONS, scenario)


def test_node_too_slow_to_reconnect_still_counts_toward_quorum():
    async def scenario(world):
        await fall_sick(world, slow_network, "n1")
        world.node("n1").links.peers.reset_connection("n2")
        await asyncio.sleep(8)
        world.crash("n3")
        await asyncio.sleep(5)
        assert await HttpSocket(world, "n2").ask("/PUT", "k", "x") == "OK"

    in_world(1, OPTIONS, scenario)


def test_slow_node_is_not_marked_lagging_if_it_keeps_reporting_healthy():
    async def scenario(world):
        await crawl_without_a_silence(world, "n1")
        for ends in (("n3", "n4"), ("n4", "n3")):  # so most nodes are slow, but n2 is not
            world.network.link(*ends).base_s = 1.5
        await asyncio.sleep(10)
        assert not any(lagging(world))

    in_world(1, replace(OPTIONS, nodes=4), scenario)


def test_node_unable_to_reconnect_is_not_bypassed_when_all_nodes_are_slow():
    async def scenario(world):
        await fall_sick(world, slow_network, *world.names)
        world.node("n1").links.peers.reset_connection("n2")
        await asyncio.sleep(8)
        assert world.peer_status("n2", "n1") == "up"
        assert not any(lagging(world))

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("asked", ["n1", "n2"])
def test_command_blocked_on_hung_disk_is_forwarded(asked):
    async def scenario(world):
        await fall_sick(world, hung_disk, "n1")
        assert await send(world, asked, f"INCR {key_of(world, 'n1')}") == [1]
        await until(lambda: all(lagging(world)), within_s=5)
        before = world.sum_counters()["coord_redirs"]
        assert await HttpSocket(world, "n1").ask("/PUT", "k", "x") == "OK"
        assert world.sum_counters()["coord_redirs"] == before + 1

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("sickness", [slow_disk, slow_network])
def test_idle_node_fails_readiness_while_degraded(sickness):
    async def scenario(world):
        await fall_sick(world, sickness, "n1")
        sick, well = (world.machines[name].api.readiness for name in ("n1", "n2"))
        await asyncio.sleep(5)
        for _ in range(20):
            assert lagging(world) == [{"n1"}] * 3
            await asyncio.sleep(0.5)
        assert (bool(sick.why_not_ready()), well.why_not_ready()) == (True, "")
        assert (sick.databases_to_redirect(), well.databases_to_redirect()) == ({*DATABASES}, set())
        assert {*sick.redis_nodes()} == {*well.redis_nodes()} == {"n2", "n3"}
        health = await world.ask("n2", lambda api: api.admin.health_if_known())
        assert health.verdict.troubles == {"n1": "lagging"}
        assert health.verdict.condition == ("slow_disk" if sickness is slow_disk else "slow_link")
        sickness(world, "n1", 0.001)
        await until(lambda: not any(lagging(world)), within_s=8)
        assert not sick.why_not_ready()

    in_world(1, replace(OPTIONS, settings=replace(OPTIONS.settings, redis_port=6379)), scenario)


@pytest.mark.parametrize("sickness", [hung_disk, slow_disk, slow_network])
def test_no_node_is_marked_lagging_if_all_are_slow(sickness):
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        for name in world.names:
            sickness(world, name)
        write = asyncio.create_task(send(world, "n1", "INCR k"))
        for _ in range(20):
            await asyncio.sleep(0.5)
            assert not any(lagging(world))
        await write

    in_world(1, OPTIONS, scenario)


def test_gateways_are_ignored_when_comparing_disk_latency():
    async def scenario(world):
        await world.start_all()
        storing = world.names
        for _ in storing:
            await world.start(world.add_machine(weight=0))
        await world.wait_until_healthy()
        for name in storing:
            slow_disk(world, name, 0.6)
        for _ in range(5):
            await put(world, "n4", Key(b"default", b"b", b"k"), "x", WriteQuorum(n=3, w=3))
            assert not any(lagging(world))

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize(("lag", "avoided"), [("1", "1"), ("12", ""), ("123", "")])
def test_lagging_nodes_are_avoided_only_while_half_the_cluster_is_healthy(lag, avoided):
    async def scenario(world):
        await world.start_all()
        view = world.node("n1").view
        view.lagging |= {f"n{digit}" for digit in lag}
        assert view.lagging_nodes_to_avoid() == {f"n{digit}" for digit in avoided}
        assert bool(world.machines["n1"].api.readiness.why_not_ready()) == bool(avoided)

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("is_queue_full", [False, True])
def test_sloppy_write_succeeds_when_all_primary_disks_hang(is_queue_full):
    async def scenario(world):
        await world.start_all()
        key, quorum = KEY, WriteQuorum(n=3, w=3)
        hung = world.node("n1").view.primaries(encode_key(key))
        for name in hung:
            hung_disk(world, name)
        for _ in range(4 if is_queue_full else 1):
            await put(world, hung[0], key, "x", quorum, conflicts=Conflicts.LATEST, bytes_min=9000)

    settings = replace(OPTIONS.settings, queued_bytes_max=24_000, object_bytes_max=24_000)
    in_world(1, replace(OPTIONS, nodes=6, settings=settings), scenario)


@pytest.mark.parametrize("nodes", [4, 5])
def test_write_with_late_coordinator_commit_requires_two_durable_copies(nodes):
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        first, *others = primaries(world.node("n1"), KEY)
        until_s = world.loop.time() + 3
        world.machines[first].stall_s = lambda: max(until_s - world.loop.time(), 0)
        for name in others:
            hung_disk(world, name)
        try:
            await put(world, first, KEY, "x", WriteQuorum(n=3, w=2), bytes_min=20_000)
        except QuorumError:
            return None
        await asyncio.sleep(30)  # for handoff
        return len(holders(world, KEY))

    assert in_world(1, replace(OPTIONS, nodes=nodes), scenario) in {4: (None, 2), 5: (2,)}[nodes]


def full_disk(world, name):
    world.machines[name].disk.full = True


@pytest.mark.parametrize("fault", [hung_disk, full_disk])
def test_sloppy_writes_succeed_with_degraded_node_during_rebalance(fault):
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        leave = asyncio.create_task(change_membership(world, MembershipChanges(leave=["n5"])))
        await until(
            lambda: all(node.ring.placement.targets for node in world.running_nodes()),
            within_s=60,
            every_s=0.001,
        )
        for name in ("n1", "n5"):
            world.crash(name)
        fault(world, "n4")
        await asyncio.sleep(10)
        keys = [Key(b"default", b"b", b"k%d" % number) for number in range(32)]
        await asyncio.gather(*(put(world, "n2", key, "x", WriteQuorum(n=3, w=2)) for key in keys))
        leave.cancel()
        await asyncio.gather(leave, return_exceptions=True)

    options = replace(OPTIONS, nodes=5, partitions=16)
    in_world(
        1, options, scenario, excused=["failed to store a write", "a hint could not be stored"]
    )


def exhausted_disk(world, name):
    world.machines[name].disk.exhausted = True


@pytest.mark.parametrize("fault", [hung_disk, exhausted_disk])
def test_stand_ins_replace_primaries_that_cannot_store_placement(fault):
    async def scenario(world):
        await fall_sick(world, fault, "n4", "n5")
        keys = [Key(b"default", b"b", b"k%d" % number) for number in range(32)]

        async def write_and_read(key):
            await put(world, "n2", key, "x", WriteQuorum(n=3, w=2))
            await get(world, "n2", key, ReadQuorum(n=3, r=2))

        await asyncio.gather(*map(write_and_read, keys))
        await asyncio.sleep(5)
        await world.start(world.add_machine())
        await until(lambda: world.node("n2").ring.epoch > world.node("n4").ring.epoch, within_s=60)
        await asyncio.gather(*map(write_and_read, keys))

    in_world(
        1,
        replace(OPTIONS, nodes=5, partitions=16),
        scenario,
        excused=["failed to store a write"],
    )


def test_node_is_marked_lagging_while_it_cannot_store_placement():
    async def scenario(world):
        await fall_sick(world, exhausted_disk, "n1")
        await world.start(world.add_machine())
        await until(lambda: world.node("n2").ring.epoch > world.node("n1").ring.epoch, within_s=60)
        await asyncio.sleep(5)
        for count, asked in enumerate(("n2", "n3", "n4"), start=1):
            assert await send(world, asked, f"INCR {key_of(world, 'n1')}") == [count]
        assert lagging(world) == [{"n1"}] * 4
        assert world.machines["n1"].api.readiness.why_not_ready()
        world.machines["n1"].disk.exhausted = False
        await until(lambda: not any(lagging(world)), within_s=10)

    in_world(1, OPTIONS, scenario, excused=["failed to store a write"])


async def exhaust_disks_as_a_placement_arrives(world, names):
    known = world.node("n1").view.placement
    for name in names:
        exhausted_disk(world, name)
    for node in world.running_nodes():
        node.view.merge_gossip_record(replace(known, epoch=known.epoch + 1).to_gossip_record())
    await asyncio.sleep(1)
    await asyncio.gather(*(send(world, "n2", f"GET k{number}") for number in range(16)))
    await asyncio.sleep(5)


def ready_nodes(world):
    return {name for name, one in world.machines.items() if not one.api.readiness.why_not_ready()}


def test_hung_node_is_detected_while_others_cannot_store_placement():
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        await exhaust_disks_as_a_placement_arrives(world, ["n3", "n4"])
        hung_disk(world, "n1")
        await asyncio.sleep(5)
        assert lagging(world) == [{"n1", "n3", "n4"}] * 5
        assert ready_nodes(world) == {"n2", "n5"}
        assert {*world.machines["n2"].api.readiness.redis_nodes()} == {"n2", "n5"}

    settings = replace(OPTIONS.settings, redis_port=6379)
    in_world(1, replace(OPTIONS, nodes=5, settings=settings), scenario)


@pytest.mark.parametrize("slow", [[], ["n1"]])
def test_fast_nodes_stay_ready_when_no_node_can_store_placement(slow):
    async def scenario(world):
        await fall_sick(world, slow_network, *slow)
        await asyncio.sleep(5)
        await exhaust_disks_as_a_placement_arrives(world, world.names)
        assert ready_nodes(world) == {*world.names} - {*slow}
        assert lagging(world) == [{*slow}] * 3
        for name in world.names:
            assert await send(world, name, "GET k") == [None]

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("full", [[], ["n1"]])
def test_cpu_starved_node_is_marked_lagging_only_if_it_cannot_store_placement(full):
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        arrival = asyncio.create_task(exhaust_disks_as_a_placement_arrives(world, full))
        while not arrival.done():
            world.pause("n1")
            await asyncio.sleep(0.21)
            world.resume("n1")
            await asyncio.sleep(0.005)
        await arrival
        assert lagging(world) == [{*full}] * 3

    in_world(1, OPTIONS, scenario)


async def hang_reads_of_primaries(world, count):
    """Store `KEY`, and let a read find its first primaries hung. Returns a node that is none."""
    await world.start_all()
    await put(world, "n1", KEY, "x", WriteQuorum(n=3, w=3))
    owners = primaries(world.node("n1"), KEY)
    for name in owners[:count]:
        hung_reads(world, name)
    asked = next(name for name in world.names if name not in owners)
    with pytest.raises(QuorumError):
        await get(world, asked, KEY, ReadQuorum(n=3, r=3, sloppy=False))
    await until(lambda: lagging(world) == [{*owners[:count]}] * 5, within_s=3)
    return asked


@pytest.mark.parametrize("dead_count", [0, 2])
def test_node_with_hung_reads_stops_coordinating(dead_count):
    async def scenario(world):
        asked = await hang_reads_of_primaries(world, 1)
        for name in primaries(world.node(asked), KEY)[1 : 1 + dead_count]:
            world.crash(name)
        await asyncio.sleep(5)
        await put(world, asked, KEY, "y", WriteQuorum(n=3, w=2))

    in_world(1, COLD, scenario)


def test_new_replica_and_stand_in_accept_write_when_last_old_primary_hangs():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "x", WriteQuorum(n=3, w=3))
        await asyncio.sleep(2)
        old = primaries(world.node("n1"), KEY)
        await change_membership(world, MembershipChanges(leave=[old[0]]))
        await until(
            lambda: all(len(primaries(node, KEY)) == 4 for node in world.running_nodes()),
            within_s=60,
            every_s=0.001,
        )
        joining_replica = primaries(world.node("n1"), KEY)[-1]
        for name in old[:2]:
            world.crash(name)
        hung_read_under_way(world, old[2])
        await asyncio.sleep(10)
        await put(world, joining_replica, KEY, "y", WriteQuorum(n=3, w=2))

    in_world(1, COLD, scenario)


@pytest.mark.parametrize("asked", ["n1", "n2"])
def test_redis_commands_succeed_when_disk_reads_hang_on_coordinator(asked):
    async def scenario(world):
        await world.start_all()
        key = key_of(world, "n1")
        assert await send(world, asked, f"INCR {key}") == [1]
        hung_read_under_way(world, "n1")
        await asyncio.sleep(5)
        assert await send(world, asked, f"INCR {key}", f"GET {key}") == [2, "2"]

    in_world(1, COLD, scenario)


def test_slow_primaries_still_order_writes_despite_clock_skew():
    async def scenario(world):
        await world.start_all()
        owners = primaries(world.node("n1"), KEY)
        ahead, right, *_ = (name for name in world.names if name not in owners)
        world.set_clock(ahead, 1900)
        for name in owners:
            slow_disk(world, name, 0.7)
        write = partial(put, quorum=WriteQuorum(n=3, w=2), conflicts=Conflicts.LATEST)
        await write(world, right, KEY, "zeroth")
        await until(lambda: lagging(world) == [{*owners}] * 7, within_s=10)
        await write(world, ahead, KEY, "first")
        await write(world, right, KEY, "second")
        await asyncio.sleep(10)
        return shown_in(await get(world, right, KEY, ReadQuorum(n=3, r=3)), Conflicts.LATEST)

    assert in_world(1, replace(OPTIONS, nodes=7), scenario) == {"second"}


@pytest.mark.slow
def test_large_cluster_detects_lag_when_first_polled_peers_also_hang():
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        hung = sorted(world.names)[:13:2]
        for name in hung:
            hung_disk(world, name)
            world.machines[name].engine.commit([DeleteRow(Table.META, b"k")], lambda _: None)
        await until(lambda: lagging(world) == [{*hung}] * 18, within_s=12, every_s=0.5)
        for _ in range(20):
            await asyncio.sleep(0.5)
            assert lagging(world) == [{*hung}] * 18

    in_world(1, replace(OPTIONS, nodes=18, partitions=32), scenario)


def test_node_is_marked_lagging_while_its_disk_reads_are_slow():
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        engine, seen = world.machines["n1"].engine, []
        engine.read_s = lambda: 3.0
        for _ in range(60):
            engine.prefetch({}, 0, lambda: None)
            await asyncio.sleep(0.2)
            seen.append(lagging(world))
        assert seen[25:] == [[{"n1"}] * 3] * 35
        await until(lambda: not any(lagging(world)), within_s=10)

    in_world(1, replace(COLD, nodes=3), scenario)


def test_stand_ins_replace_hung_primaries_only_for_sloppy_reads():
    async def scenario(world):
        asked = await hang_reads_of_primaries(world, 2)
        assert seen_in(await get(world, asked, KEY, ReadQuorum(n=3, r=2))).values == {"x"}
        for strict in (ReadQuorum(n=3, r=2, sloppy=False), ReadQuorum(n=3, r=2, pr=2)):
            with pytest.raises(QuorumError):
                await get(world, asked, KEY, strict)

    in_world(1, COLD, scenario)


def test_no_node_is_marked_lagging_when_disk_reads_hang_on_all_nodes():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "x", WriteQuorum(n=3, w=3))
        for name in world.names:
            hung_reads(world, name)
        for _ in range(3):
            with pytest.raises(QuorumError):
                await get(world, "n1", KEY, ReadQuorum(n=3, r=2))
            assert not any(lagging(world))

    in_world(1, replace(COLD, nodes=3), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("is_needed", [False, True])
def test_restore_waits_for_lagging_primary_only_if_needed_for_quorum(is_needed):
    async def scenario(world):
        await world.start_all()
        await send(world, "n2", *[f"RPUSH k{at} {'x' * 5000}" for at in range(2)])
        await put(world, "n2", plain := Key(b"default", b"b", b"k"), "x", WriteQuorum(n=3, w=3))
        dump = await take_dump(world, "n2")
        await send(world, "n2", "FLUSHDB")
        await world.ask("n2", lambda api: api.buckets.flush(Bucket(*plain[:2])))
        slow_disk(world, "n1", 0.6)
        await send(world, "n2", "SET other 1")
        await until(lambda: all(lagging(world)), within_s=10)
        if is_needed:
            world.crash("n3")
            await until(lambda: "n3" not in world.node("n2").view.reachable, within_s=10)
        began_s = world.loop.time()
        for page in dump[1]:
            given = RestorePageRequest(dump[0].origin, page.keys, page.states, True, page.pieces)
            await world.ask(
                "n2", lambda api, given=given: api.installed[DumpService].restore_page(given)
            )
        assert (world.loop.time() - began_s > 0.5) == is_needed
        assert await send(world, "n2", "LLEN k0", "LLEN k1") == [1, 1]

    in_world(1, OPTIONS, scenario)


def test_health_reports_when_all_disks_stall():
    async def scenario(world):
        await fall_sick(world, hung_disk, *world.names)
        health = await world.ask("n1", lambda api: api.admin.health_if_known())
        assert health.verdict.troubles == dict.fromkeys(world.names, "stalled")

    in_world(1, OPTIONS, scenario)
