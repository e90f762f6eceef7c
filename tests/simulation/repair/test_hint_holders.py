"""The holder of a hint is awaited by the same rules as a primary."""

import asyncio
from itertools import permutations

import pytest

from dynamo.node.repair.handoff import Handoff
from tests.simulation.support.key_under_test import GRACE_S, OPTIONS, KeyUnderTest
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation]

SLA_S = 0.3
STALL_S = 0.6


@pytest.fixture(autouse=True)
def endless_backlog(monkeypatch):
    """Ordinary handoff never reaches the key."""
    monkeypatch.setattr(Handoff, "_begin", lambda _handoff, _target: None)


def after_partition(scenario, bucket_type=b"default", *, far_s=None):
    """Run a scenario two seconds after a partition in which only stand-ins stored a write."""

    async def run(world):
        world.switch_repairs({"anti_entropy": False})
        if far_s is not None:
            for source, target in permutations(world.names, 2):
                world.network.link(source, target).base_s = far_s
        await world.start_all()
        await asyncio.sleep(3)
        key = KeyUnderTest(world, bucket_type)
        key.isolate(key.others, for_s=6)
        await asyncio.sleep(5)
        assert (await key.ask(key.others[0], "PUT", b"new")).status == 204
        await asyncio.sleep(3)
        await scenario(key)

    in_world(1, OPTIONS, run)


def stall_holders(key, for_s):
    for holder in key.others:
        key.world.pause(holder)
        key.world.loop.call_later(for_s, key.world.resume, holder)


def slow_down(key, diallers, listeners, delay_s=0.3):
    """Delay only the connections that these nodes have opened."""
    for dialler in diallers:
        for listener in set(listeners) - {dialler}:
            for stream in key.world.network.streams(dialler, listener):
                stream.delay_s = lambda: delay_s


@pytest.mark.parametrize("bucket_type", [b"default", b"siblings"])
def test_read_with_a_quorum_does_not_wait_for_the_hints_of_its_own_node(bucket_type):
    async def scenario(key):
        slow_down(key, key.others, key.primaries[:1])
        assert (await key.ask(key.primaries[0], "GET")).body == b"new"
        assert key.took_s < 0.15

    after_partition(scenario, bucket_type)


@pytest.mark.parametrize("entry", ["primaries", "others"])
def test_read_gives_up_on_holders_whose_own_connections_are_slow(entry):
    async def scenario(key):
        slow_down(key, key.others[1:], key.primaries)
        slow_down(key, key.others[:1], key.primaries if entry == "primaries" else [])
        assert (await key.ask(getattr(key, entry)[0], "GET", query="?r=3")).status in (200, 404)
        assert key.took_s < SLA_S
        assert key.world.sum_counters()["hint_waits_failed"] > 0

    after_partition(scenario, b"siblings")


def test_later_reads_do_not_wait_again_for_a_holder_that_is_overdue():
    async def scenario(key):
        slow_down(key, key.others, key.primaries, delay_s=0.5)
        await key.ask(key.primaries[0], "GET")
        assert (await key.ask(key.primaries[0], "GET")).status == 404
        assert key.took_s < 0.02

    after_partition(scenario, b"siblings")


@pytest.mark.parametrize(("bucket_type", "limit_s"), [(b"siblings", 0), (b"default", GRACE_S)])
def test_isolated_node_gives_up_on_its_holders(bucket_type, limit_s):
    async def scenario(key):
        key.isolate(key.primaries[:1])
        assert (await key.ask(key.primaries[0], "GET", query="?r=1")).status == 404
        assert limit_s - 0.1 < key.took_s < limit_s + SLA_S

    after_partition(scenario, bucket_type)


def test_traced_read_is_not_delayed_by_a_replica_whose_own_connections_are_slow():
    async def scenario(key):
        slow_down(key, key.primaries[2:], key.world.names)
        await asyncio.sleep(3)
        assert (await key.ask(key.primaries[0], "GET", query="?trace=true")).body == b"new"
        assert key.took_s < SLA_S

    after_partition(scenario, b"siblings")


def test_node_with_only_slow_peers_serves_its_own_copy_in_time():
    async def scenario(key):
        node = key.primaries[0]
        slow_down(key, [node], key.world.names)
        slow_down(key, key.world.names, [node])
        await asyncio.sleep(3)
        assert (await key.ask(node, "GET", query="?r=1")).status == 404
        assert key.took_s < SLA_S

    after_partition(scenario, b"siblings")


@pytest.mark.parametrize(
    ("bucket_type", "method", "query", "status"),
    [
        (b"default", "GET", "", 200),
        (b"default", "GET", "?trace=true", 200),
        (b"default", "GET", "?sloppy_quorum=false", 200),
        (b"siblings", "DELETE", "", 204),
    ],
)
def test_request_that_could_lose_data_waits_out_a_stall(bucket_type, method, query, status):
    async def scenario(key):
        stall_holders(key, STALL_S)
        assert (await key.ask(key.primaries[0], method, query=query)).status == status
        assert STALL_S <= key.took_s < STALL_S + 0.1

    after_partition(scenario, bucket_type)


def test_read_with_a_short_timeout_waits_out_a_stall():
    async def scenario(key):
        stall_holders(key, STALL_S)
        assert (await key.ask(key.primaries[0], "GET", query="?timeout=1000")).body == b"new"

    after_partition(scenario)


@pytest.mark.parametrize("query", ["", "?sloppy_quorum=false"])
def test_other_reads_give_a_holder_no_grace_period(query):
    async def scenario(key):
        stall_holders(key, STALL_S)
        assert (await key.ask(key.primaries[0], "GET", query=query)).status == 404
        assert key.took_s < SLA_S

    after_partition(scenario, b"siblings")


def test_grace_period_belongs_to_the_holder():
    async def scenario(key):
        stall_holders(key, 5)
        assert (await key.ask(key.primaries[0], "GET")).status == 404
        assert GRACE_S - 0.1 < key.took_s < GRACE_S + SLA_S
        await asyncio.sleep(0.2)
        assert (await key.ask(key.primaries[0], "GET")).status == 404
        assert key.took_s < SLA_S

    after_partition(scenario)


def test_grace_period_never_makes_a_read_time_out():
    async def scenario(key):
        stall_holders(key, 5)
        assert (await key.ask(key.primaries[0], "GET", query="?timeout=600")).status == 404

    after_partition(scenario)


@pytest.mark.parametrize("stall_s", [0, STALL_S])
def test_stalled_disks_neither_shorten_nor_use_up_the_grace_period(stall_s):
    async def scenario(key):
        for name in key.primaries[:2]:
            key.world.machines[name].stall_s = lambda: 5.0
        stall_holders(key, stall_s)
        assert (await key.ask(key.primaries[0], "GET")).body == b"new"
        assert key.took_s < stall_s + SLA_S

    after_partition(scenario)


@pytest.mark.parametrize("query", ["", "&trace=true"])
def test_touch_waits_for_the_hints_of_its_coordinator(query):
    async def scenario(key):
        slow_down(key, key.others, key.primaries[:1], delay_s=0.8)
        reply = await key.ask(key.primaries[0], "POST", query=f"/touch?ttl_s=60{query}")
        assert reply.status in (200, 204)

    after_partition(scenario)


@pytest.mark.parametrize("query", ["", "&trace=true"])
def test_put_returns_the_siblings_that_are_still_hints(query):
    async def scenario(key):
        reply = await key.ask(key.primaries[0], "PUT", b"other", query=f"?returnbody=true{query}")
        assert reply.status == 300

    after_partition(scenario, b"siblings")


@pytest.mark.parametrize("query", ["", "?trace=true"])
def test_distant_holders_are_not_overdue(query):
    async def scenario(key):
        # Nearby peers keep the hedge delay from growing.
        for link in key.world.network.links_among(key.primaries):
            link.base_s = 0.001
        await asyncio.sleep(3)
        assert (await key.ask(key.primaries[0], "GET", query=query)).body == b"new"
        assert key.took_s > 0.24

    after_partition(scenario, b"siblings", far_s=0.06)
