"""Requests that could lose data wait for most of their primaries during the grace period."""

import asyncio
import json

import pytest

from chaos.simulation.links import BandwidthLimit, Cut
from dynamo.core.ids import Bucket, Key
from dynamo.node.peers.straggler_detector import StragglerDetector
from tests.planted import transfer_bugs
from tests.simulation.support.copies import convergence_problems, copies_by_node
from tests.simulation.support.key_under_test import GRACE_S, OPTIONS, with_key
from tests.simulation.support.scenario import in_world
from tests.simulation.support.streams import hold
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of
from tests.support.http_client import PLAIN
from tests.unit.storage.samples import A, state

pytestmark = [pytest.mark.simulation]

SLA_S, STALL_S = 0.3, 0.6
SLOW_BYTES_PER_S = 80_000


@pytest.mark.parametrize(
    ("bucket_type", "grace_s", "waiting"),
    [
        (b"default", GRACE_S, ["PUT", "GET", "DELETE"]),
        (b"siblings", GRACE_S, ["DELETE"]),
        (b"default", 0, []),
    ],
)
def test_only_requests_that_could_lose_data_wait_out_a_stall(bucket_type, grace_s, waiting):
    async def scenario(key):
        for method, body, status in [("PUT", b"v", 204), ("GET", b"", 200), ("DELETE", b"", 204)]:
            key.isolate(key.primaries[1:], STALL_S)
            assert (await key.ask(key.others[0], method, body)).status == status
            assert key.took_s >= STALL_S if method in waiting else key.took_s < SLA_S
            await asyncio.sleep(1)

    with_key(scenario, bucket_type, primary_grace_s=grace_s)


def test_stand_in_for_a_dead_primary_does_not_replace_a_stalled_one():
    async def scenario(key):
        first, second, third = key.primaries
        key.world.crash(third)
        await asyncio.sleep(4)
        for method, body in [("PUT", b"v"), ("GET", b"")]:
            key.isolate([second], STALL_S)
            assert (await key.ask(first, method, body)).status in (200, 204)
            assert STALL_S <= key.took_s < GRACE_S

    with_key(scenario)


def test_write_is_relayed_if_only_its_coordinator_cannot_reach_the_primaries():
    async def scenario(key):
        first, *others = key.primaries
        context = (await key.ask(first, "GET")).headers["x-dynamo-context"]
        for name in others:
            key.world.network.cut(first, name, Cut.STALL)
        stored = await key.ask(first, "PUT", b"v", headers={**PLAIN, "X-Riak-Vclock": context})
        assert stored.status == 204
        assert key.took_s < SLA_S
        assert (await key.ask(others[0], "GET")).body == b"v"

    with_key(scenario)


def test_overwrite_waits_one_grace_period_if_only_its_coordinator_cannot_reach_the_primaries():
    """Its read cannot be relayed."""

    async def scenario(key):
        first, *others = key.primaries
        assert (await key.ask(others[0], "PUT", b"old", "?w=3")).status == 204
        for name in others:
            key.world.network.cut(first, name, Cut.STALL)
        assert (await key.ask(first, "PUT", b"new")).status == 204
        assert key.took_s < GRACE_S + SLA_S
        await asyncio.sleep(SLA_S)
        assert (await key.ask(others[0], "GET")).body == b"new"

    with_key(scenario)


def test_write_waits_for_a_primary_to_coordinate_it():
    async def scenario(key):
        key.isolate(key.primaries, STALL_S)
        assert (await key.ask(key.others[0], "PUT", b"v")).status == 204
        assert key.world.sum_counters()["coord_redirs"] == 1

    with_key(scenario)


def test_only_the_first_second_of_a_partition_is_slow():
    async def scenario(key):
        key.isolate(key.primaries[1:])
        assert (await key.ask(key.primaries[0], "PUT", b"v")).status == 204
        assert GRACE_S - 0.01 <= key.took_s < GRACE_S + 0.1
        assert (await key.ask(key.primaries[0], "GET")).body == b"v"
        assert key.took_s < 0.1

    with_key(scenario)


@pytest.mark.parametrize("reachable_primaries", [0, 1])
def test_wait_ends_before_the_request_times_out(reachable_primaries):
    async def scenario(key):
        for method, body, status in [("PUT", b"v", 204), ("GET", b"", 200), ("DELETE", b"", 204)]:
            key.isolate(key.primaries[reachable_primaries:], STALL_S)
            reply = await key.ask(key.others[0], method, body, "?timeout=500")
            if method == "DELETE" and not reachable_primaries:
                assert (reply.status, reply.headers["x-dynamo-error"]) == (503, "quorum-not-met")
            else:
                assert reply.status in (status, 404)
            await asyncio.sleep(1)

    with_key(scenario)


def test_write_is_acknowledged_once_primaries_with_stalled_disks_serve_it():
    async def scenario(key):
        first, *stalled = key.primaries
        for name in stalled:
            key.world.machines[name].stall_s = lambda: 5
        assert (await key.ask(first, "PUT", b"v")).status == 204
        assert key.took_s < SLA_S
        key.world.pause(first)
        assert (await key.ask(stalled[0], "GET")).body == b"v"

    with_key(scenario)


def count_copies_of_write_over_slow_links():
    """How many primaries have a write when it is acknowledged within the grace period."""
    copy_counts = []

    async def scenario(key):
        world = key.world
        first, *distant = key.primaries
        await hold(world, [first], [key.key], state(A, bytes(5 * SLOW_BYTES_PER_S)))
        for name in distant:
            limit = BandwidthLimit(world.loop, SLOW_BYTES_PER_S)
            world.network.link(first, name).bottleneck = limit
            for stand_in in key.others:  # these would relay the write
                world.network.cut(stand_in, name, Cut.REFUSE)
        async with asyncio.timeout(60):
            while convergence_problems(world, [key.key]):  # read repair reveals the slow links
                await key.ask(first, "GET", query="?r=3")
                await asyncio.sleep(8)
        assert all(map(world.node(first).ctx.slow_links.is_slow, distant))

        value = world.rng("value").randbytes(SLOW_BYTES_PER_S * 7 // 10)
        assert (await key.ask(first, "PUT", value)).status == 204
        assert key.took_s < GRACE_S
        copies = copies_by_node(world, key.key)
        copy_counts.append(sum(value in copies[name][0] for name in key.primaries))

    with_key(scenario, anti_entropy=False)
    return copy_counts[0]


@pytest.mark.slow
def test_probe_that_overtakes_the_pieces_of_a_write_does_not_prove_its_arrival():
    assert count_copies_of_write_over_slow_links() >= 2
    with transfer_bugs.counts_writes_whose_pieces_are_outstanding():
        assert count_copies_of_write_over_slow_links() == 1


@pytest.mark.parametrize(("properties", "status"), [({"allow_mult": False}, 404), ({}, 300)])
def test_delete_that_misses_most_primaries_beats_or_conflicts_with_the_unread_value(
    properties, status
):
    async def scenario(key):
        bucket = Bucket(*key.key[:2])
        await key.world.call("n1", lambda node: node.bucket_properties.change(bucket, properties))
        await asyncio.sleep(2)
        key.isolate([key.primaries[0], key.others[0]], 3)
        assert (await key.ask(key.primaries[1], "PUT", b"v")).status == 204
        assert (await key.ask(key.primaries[0], "DELETE")).status == 404
        assert key.took_s < GRACE_S + SLA_S
        await asyncio.sleep(6)
        assert (await key.ask(key.others[1], "GET", query="?r=3&pr=3")).status == status

    with_key(scenario)


def test_forwarded_delete_waits_for_a_slow_primary_only_once():
    async def scenario(key):
        _, slow, dead = key.primaries
        assert (await key.ask(key.others[0], "PUT", b"v", "?w=3")).status == 204
        key.world.crash(dead)
        await asyncio.sleep(4)
        for name in {*key.world.names} - {slow}:
            key.world.network.link(name, slow).base_s = 0.8
        assert (await key.ask(key.others[0], "DELETE")).status == 204
        assert 0.8 < key.took_s < GRACE_S + SLA_S

    with_key(scenario)


@pytest.mark.parametrize(("action", "item"), [("put", {"key": "k", "value": "v"}), ("delete", "k")])
def test_repeated_waits_do_not_use_up_the_timeout_of_a_bulk_request(action, item):
    async def scenario(key):
        for slow in key.primaries[1:]:
            for name in {*key.world.names} - {slow}:
                key.world.network.link(name, slow).base_s = STALL_S
        path, body = f"/buckets/b/bulk/{action}?timeout=4000", json.dumps({"keys": [item] * 12})
        reply = await HttpPorts(key.world).ask(key.others[0], "POST", path, body=body.encode())
        assert json.loads(reply.body)["failed"] == 0

    with_key(scenario)


@pytest.mark.parametrize(("method", "body", "checks_max"), [("GET", b"", 70), ("PUT", b"v", 15)])
def test_waiting_request_is_not_checked_after_every_probe(monkeypatch, method, body, checks_max):
    checks, find = [], StragglerDetector.find

    def counting_find(*arguments, **options):
        checks.append(arguments)
        return find(*arguments, **options)

    async def scenario(key):
        key.isolate(key.primaries[1:])
        await key.ask(key.primaries[0], method, body)
        assert key.took_s > STALL_S

    monkeypatch.setattr(StragglerDetector, "find", counting_find)
    with_key(scenario)
    assert len(checks) <= checks_max


def test_delete_of_a_missing_key_stores_no_tombstone_without_hedging():
    async def scenario(key):
        key.world.crash(key.primaries[2])
        await asyncio.sleep(4)
        key.isolate([key.primaries[1]], STALL_S)
        query = "?notfound_ok=false&basic_quorum=true"
        assert (await key.ask(key.primaries[0], "DELETE", query=query)).status == 404

    with_key(scenario, hedge_delay_s=0)


def test_distant_primaries_are_not_stragglers():
    async def scenario(world):
        for near in world.names[:2]:
            for far in world.names[2:]:
                world.network.link(near, far).base_s = world.network.link(far, near).base_s = 0.06
        await world.start_all()
        await asyncio.sleep(2)
        paths = [path_of(Key(b"siblings", b"b", b"k%d" % number)) for number in range(16)]
        for path in paths:
            assert (await HttpPorts(world).ask("n1", "PUT", path, PLAIN, b"v")).status == 204
        assert world.sum_counters()["writes_hedged"] == 0

    in_world(1, OPTIONS, scenario)


def test_batch_does_not_use_a_local_copy_that_lacks_a_stalled_write():
    async def scenario(key):
        world = key.world
        coordinator, frozen, stalled = key.primaries
        for machine in world.machines.values():
            machine.stall_s = lambda: 0.015
        for link in world.network.links_among(world.names):
            link.base_s = 0.001
        world.network.link(stalled, coordinator).base_s = 0.006  # so its reads ask the frozen node
        await key.ask(coordinator, "PUT", b"old")
        await asyncio.sleep(1)
        for _ in range(20):
            await key.ask(stalled, "GET")
        until_s = world.loop.time() + STALL_S
        world.machines[stalled].stall_s = lambda: max(0, until_s - world.loop.time())
        world.pause(frozen)
        assert (await key.ask(coordinator, "PUT", b"new")).status == 204
        world.resume(frozen)
        assert (await key.ask(stalled, "GET")).body == b"new"

    with_key(scenario, hints_before_reads=False)
