"""Every sender makes progress over a slow link, and other faults are not mistaken for one.

`swarm/bottlenecks/` covers the main repair mechanisms with plain values and further faults.
"""

import asyncio
import itertools
import random
from contextlib import suppress
from dataclasses import replace

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, Key, encode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import RequestError
from dynamo.node.peers.slow_links.handler import SlowLinkRequestHandler
from dynamo.node.repair.handoff import Handoff
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages import transfers
from dynamo.rpc.messages.anti_entropy import ListPartition
from dynamo.rpc.messages.replicas import ReplicaPut
from dynamo.storage.tables import Table
from tests.simulation.support.asking import BUCKET, get, key_of, put
from tests.simulation.support.bottleneck import Bottleneck, delay_links, repair_s_max
from tests.simulation.support.chunks import wrong_chunks
from tests.simulation.support.copies import hints, holders, primaries
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.restoring import restore_dump, states_in, take_dump
from tests.simulation.support.scenario import in_world
from tests.simulation.support.streams import count_requests, hold
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.unit.storage.samples import A, state

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

THREE = WorldOptions(nodes=3, seeds=3, partitions=8, weather=LatencyProfile(spike_share=0))
FOUR = replace(THREE, nodes=4)
R2, W2 = ReadQuorum(n=3, r=2), WriteQuorum(n=3, w=2)
KEY = key_of("k")

VALUE_BYTES = 400_000
"""The slow link needs 13 s for this, which exceeds every timeout and `stragglers_s_max`."""

LARGE_STATE = state(A, random.Random(1).randbytes(VALUE_BYTES))
ONLY = {
    "handoff": {"anti_entropy": False, "read_repair": False},
    "anti_entropy": {"hinted_handoff": False, "read_repair": False},
    "read_repair": {"hinted_handoff": False, "anti_entropy": False},
    "nothing": {"hinted_handoff": False, "anti_entropy": False, "read_repair": False},
}


@pytest.fixture
def without_background_handoff(monkeypatch):
    monkeypatch.setattr(Handoff, "_begin", lambda _handoff, _target: None)


def with_repairs(repairs, scenario, options=THREE, **settings):
    async def run(world):
        await world.start_all()
        world.switch_repairs(ONLY[repairs])
        await asyncio.sleep(1)
        return await scenario(world)

    return in_world(1, replace(options, settings=replace(options.settings, **settings)), run)


def has(world, name, key=KEY):
    return world.node(name).stores.objects.clock(encode_key(key)) is not None


async def until_repaired(is_repaired, size_bytes=VALUE_BYTES):
    await until(is_repaired, within_s=repair_s_max(size_bytes), every_s=0.25)


async def stop(world, *names):
    for name in names:
        await world.stop(name)
    await asyncio.sleep(2)


async def start_behind_bottleneck(world, name):
    bottleneck = Bottleneck(world, name)
    await world.start(name)
    await until(lambda: world.machines[name].is_serving, within_s=30)
    await asyncio.sleep(3)
    return bottleneck


async def write_large_value(world, at="n1"):
    await put(world, at, KEY, "v", W2, bytes_min=VALUE_BYTES)
    await asyncio.sleep(1)


@pytest.mark.usefixtures("without_background_handoff")
def test_early_delivery_brings_a_large_hint():
    async def scenario(world):
        await stop(world, "n3")
        await write_large_value(world)
        await start_behind_bottleneck(world, "n3")
        await keep_reading_until_repaired(world, "n3")
        await until(lambda: not hints(world, KEY), within_s=5)

    with_repairs("handoff", scenario)


def test_hint_is_dropped_soon_if_a_reset_loses_the_reply_to_its_last_message(monkeypatch):
    async def scenario(world):
        handle = SlowLinkRequestHandler._handle_enclosed
        has_reset = asyncio.Event()

        def handle_and_reset(handler, call, incoming):
            handle(handler, call, incoming)
            if not (call.data or has_reset.is_set()):
                has_reset.set()
                world.network.reset(incoming.node, "n3")

        await stop(world, "n3")
        await write_large_value(world)
        monkeypatch.setattr(SlowLinkRequestHandler, "_handle_enclosed", handle_and_reset)
        await start_behind_bottleneck(world, "n3")
        await asyncio.wait_for(has_reset.wait(), repair_s_max(VALUE_BYTES))
        await until(lambda: has(world, "n3") and not hints(world, KEY), within_s=5)

    with_repairs("handoff", scenario, handoff_interval_s=10.0)


def test_link_does_not_idle_while_the_disk_of_a_distant_target_commits():
    count, value_bytes = 60, 6000

    async def scenario(world):
        await stop(world, "n3")
        keys = [key_of(f"k{number}") for number in range(count)]
        for key in keys:
            await put(world, "n1", key, "v", W2, bytes_min=value_bytes)
        world.switch_repairs(ONLY["nothing"])
        delay_links(world, "n3", 0.2)
        bottleneck = await start_behind_bottleneck(world, "n3")
        world.machines["n3"].stall_s = lambda: 0.4
        world.switch_repairs({"hinted_handoff": True})
        began_s = world.loop.time()
        await until(lambda: all(has(world, "n3", key) for key in keys), within_s=100)
        assert world.loop.time() - began_s < 3 * count * value_bytes / bottleneck.bytes_per_s

    with_repairs("handoff", scenario)


def test_hint_that_is_overwritten_constantly_does_not_starve_an_older_one():
    busy_key = key_of("busy")

    async def overwrite(world):
        await put(
            world,
            "n1",
            busy_key,
            "v",
            W2,
            conflicts=Conflicts.LAST_WRITE_WINS,
            bytes_min=VALUE_BYTES // 4,
        )

    async def scenario(world):
        await stop(world, "n3")
        await write_large_value(world)
        await overwrite(world)
        Bottleneck(world, "n3")
        await world.start("n3")  # the first attempt fails, so handoff continues with the busy key
        async with asyncio.timeout(repair_s_max(2 * VALUE_BYTES)):
            while not has(world, "n3"):
                await overwrite(world)
                await asyncio.sleep(2)

    with_repairs("handoff", scenario)


def test_read_repair_brings_a_large_value():
    async def scenario(world):
        await hold(world, ["n1", "n2"], [KEY], LARGE_STATE)
        Bottleneck(world, "n3")
        await keep_reading_until_repaired(world, "n1")

    with_repairs("read_repair", scenario)


async def keep_reading_until_repaired(world, reader):
    async with asyncio.timeout(repair_s_max(VALUE_BYTES)):
        while not has(world, "n3"):
            with suppress(RequestError):  # a read keeps its timeout
                await get(world, reader, KEY, ReadQuorum(n=3, r=3), timeout_s=60)
            await asyncio.sleep(3)


@pytest.mark.parametrize("repairs", ["handoff", "anti_entropy"])
@pytest.mark.parametrize("field_bytes", [1000, VALUE_BYTES // 2])
def test_chunks_of_a_large_collection_arrive(repairs, field_bytes):
    def chunk_count(world, name):
        return world.machines[name].disk.count(Table.CHUNKS)

    async def scenario(world):
        await stop(world, "n3")
        rng = world.rng("fields")
        numbers = range(VALUE_BYTES // field_bytes)
        fields = [(f"f{number}", rng.randbytes(field_bytes // 2).hex()) for number in numbers]
        command = ["HSET", "h", *itertools.chain(*fields)]
        assert await redis(world, "n1", command) == [len(fields)]
        await asyncio.sleep(1)
        assert chunk_count(world, "n1") > 1
        await start_behind_bottleneck(world, "n3")
        await until_repaired(lambda: has(world, "n3", Key(b"redis", b"0", b"h")))
        assert chunk_count(world, "n3") == chunk_count(world, "n1")
        assert not wrong_chunks(world)

    with_repairs(repairs, scenario)


def test_orphan_reaches_its_primaries():
    async def scenario(world):
        owners = {*primaries(world.node("n1"), KEY)}
        [former_owner] = {*world.names} - owners
        Bottleneck(world, former_owner)
        await hold(world, [former_owner], [KEY], LARGE_STATE)
        await until_repaired(lambda: holders(world, KEY) == owners, 3 * VALUE_BYTES)

    with_repairs("anti_entropy", scenario, FOUR)


@pytest.mark.usefixtures("without_background_handoff")
def test_expiring_hint_reaches_the_other_primaries():
    def hint_targets(world):
        return {target for _, target in hints(world, KEY)}

    async def scenario(world):
        first, slow, dead = primaries(world.node("n1"), KEY)
        await stop(world, slow, dead)
        await write_large_value(world, first)
        assert dead in hint_targets(world)
        await start_behind_bottleneck(world, slow)
        await until_repaired(lambda: dead not in hint_targets(world))
        assert has(world, slow)

    with_repairs("handoff", scenario, FOUR, hint_age_s_max=10.0)


@pytest.mark.usefixtures("without_background_handoff")
def test_leaving_node_hands_over_a_large_hint():
    async def scenario(world):
        first, _, target = primaries(world.node("n1"), KEY)
        await stop(world, target)
        await write_large_value(world, first)
        [(stand_in, _)] = hints(world, KEY)
        await world.start_all()
        Bottleneck(world, stand_in)
        await change_membership(world, MembershipChanges(leave=[stand_in]), at=first)
        await until_repaired(lambda: world.node(first).view.is_removed(stand_in))
        assert has(world, target)

    with_repairs("handoff", scenario, FOUR)


LONG_KEYS = [key_of(f"{number:04}".ljust(1000, "k")) for number in range(400)]


def test_anti_entropy_measures_a_link_on_which_its_comparison_was_late():
    async def scenario(world):
        slow_links = world.node("n1").ctx.slow_links
        await asyncio.sleep(10)
        assert slow_links.link_to("n3") is None
        world.network.link("n1", "n3").base_s = 1.1
        await until(lambda: slow_links.link_to("n3"), within_s=10)

    with_repairs("anti_entropy", scenario, anti_entropy_interval_s=1.0)


def test_anti_entropy_compares_long_key_lists():
    async def scenario(world):
        await hold(world, ["n1", "n2"], LONG_KEYS)
        Bottleneck(world, "n3")
        # Each key crosses the link in a list, and again with its value.
        await until_repaired(
            lambda: all(has(world, "n3", key) for key in LONG_KEYS), 2 * VALUE_BYTES
        )

    with_repairs("anti_entropy", scenario)


def test_long_key_listing_is_complete_with_one_slow_replica():
    async def list_keys(node):
        bucket = Bucket(DEFAULT_BUCKET_TYPE, BUCKET)
        timeout_s = repair_s_max(2 * VALUE_BYTES)
        pages = node.key_lister.list_keys(bucket, R2, Conflicts.SIBLINGS, timeout_s=timeout_s)
        return [key async for page in pages for key in page]

    async def scenario(world):
        await hold(world, world.names, LONG_KEYS)
        Bottleneck(world, "n3")
        assert sorted(await world.call("n1", list_keys)) == [key.key for key in LONG_KEYS]

    with_repairs("nothing", scenario)


SMALL_KEYS = [key_of(f"small{number}") for number in range(100)]
SMALL_STATE = state(A, random.Random(2).randbytes(VALUE_BYTES // len(SMALL_KEYS)))


async def fill(world, names):
    await hold(world, names, [KEY], LARGE_STATE)
    await hold(world, names, SMALL_KEYS, SMALL_STATE)


@pytest.mark.parametrize("entry", ["n1", "n3"])
def test_dump_includes_values_from_across_the_slow_link(entry):
    async def scenario(world):
        await fill(world, [name for name in world.names if name != entry])
        await stop(world, "n2")
        Bottleneck(world, "n3")
        async with asyncio.timeout(repair_s_max(2 * VALUE_BYTES)):
            dump = await take_dump(world, entry, between=lambda: asyncio.sleep(0.1))
        assert states_in(dump).keys() == {KEY, *SMALL_KEYS}

    with_repairs("nothing", scenario)


def test_restore_reaches_every_replica():
    async def source(world):
        await fill(world, world.names)
        return await take_dump(world)

    async def target(world):
        await world.start_all()
        Bottleneck(world, "n3")
        async with asyncio.timeout(repair_s_max(2 * VALUE_BYTES)):
            await restore_dump(world, dump)
            copies = [*itertools.product(world.names, (KEY, *SMALL_KEYS))]
            await until_repaired(lambda: all(has(world, *copy) for copy in copies), 2 * VALUE_BYTES)

    dump = with_repairs("nothing", source)
    in_world(2, THREE, target)


def test_large_amount_of_gossip_arrives():
    async def describe_buckets(node):
        rng = random.Random(1)
        for number in range(10):
            properties = {"description": rng.randbytes(VALUE_BYTES // 20).hex()}
            await node.bucket_properties.change(Bucket(b"default", b"b%d" % number), properties)

    async def scenario(world):
        await stop(world, "n3")
        await world.call("n1", describe_buckets)
        bottleneck = Bottleneck(world, "n3")
        await world.start("n3")
        await until_repaired(lambda: len(world.view_hashes()) == 1)
        assert bottleneck.bytes_by_peer.total() > VALUE_BYTES

    with_repairs("nothing", scenario)


# -- links that are not slow -----------------------------------------------------------------------

BACKLOG = [key_of(f"k{number}") for number in range(300)]
BACKLOG_VALUE_BYTES = 20_000


async def catch_up(world, fault):
    """How long n3 takes to receive the writes that it has missed."""

    def arrivals():
        return (has(world, "n3", key) for key in BACKLOG)

    await stop(world, "n3")
    for key in BACKLOG:
        await put(world, "n1", key, "v", W2, bytes_min=BACKLOG_VALUE_BYTES)
    await asyncio.sleep(1)
    if fault == "slow disk":
        world.machines["n3"].stall_s = lambda: 0.4
    if fault == "long delay":
        delay_links(world, "n3", 0.2)
    world.network.limit_bandwidth(100_000_000)
    await world.start("n3")
    if fault in ("kill", "power cut"):
        await until(lambda: any(arrivals()), within_s=30, every_s=0.002)
        assert not all(arrivals())
        world.crash("n3", silent=fault == "power cut")
        await asyncio.sleep(3)
        await world.start("n3")
    began_s = world.loop.time()
    await until(lambda: all(arrivals()), within_s=120, every_s=0.1)
    return world.loop.time() - began_s


@pytest.mark.parametrize(
    ("repairs", "fault", "usual_s"),
    [
        ("handoff", "kill", 2.2),
        ("handoff", "power cut", 2.2),
        ("handoff", "slow disk", 7.0),
        ("handoff", "long delay", 4.7),
        ("anti_entropy", "kill", 5.5),
        ("anti_entropy", "power cut", 5.5),
        ("anti_entropy", "slow disk", 19.7),
        ("anti_entropy", "long delay", 9.6),
    ],
)
def test_other_faults_do_not_make_repair_crawl(repairs, fault, usual_s):
    """`usual_s` is the time without a congestion window, including the wait for the next round."""
    assert with_repairs(repairs, lambda world: catch_up(world, fault)) < 1.5 * usual_s


@pytest.mark.parametrize("operation", ["write", "read"])
def test_burst_of_large_values_succeeds_on_a_fast_link_after_two_pauses(operation):
    """Two pauses look like a blocked link, so the first large values travel in pieces."""
    keys = BACKLOG[:200]
    everyone = WriteQuorum(n=3, w=3)

    async def write_all(world):
        writes = (put(world, "n1", key, "v", everyone, bytes_min=100_000) for key in keys)
        await asyncio.gather(*writes)

    async def scenario(world):
        if operation == "read":
            await write_all(world)
        delay_links(world, "n3", 0.04)
        for _ in range(2):
            await put(world, "n1", KEY, "v", W2, bytes_min=3000)
            world.pause("n3")
            await asyncio.sleep(5)
            world.resume("n3")
            await asyncio.sleep(6)
        assert world.node("n1").ctx.slow_links.link_to("n3").splits_client_calls
        if operation == "write":
            await write_all(world)
        else:
            await asyncio.gather(*(get(world, "n1", key, ReadQuorum(n=3, r=3)) for key in keys))

    with_repairs("nothing", scenario)


@pytest.mark.parametrize("repairs", ["handoff", "anti_entropy"])
def test_fast_link_is_not_measured_and_carries_no_pieces(monkeypatch, repairs):
    async def scenario(world):
        await stop(world, "n3")
        await write_large_value(world)
        await world.start_all()
        await catch_up(world, fault=None)
        await write_large_value(world)
        await get(world, "n3", KEY, ReadQuorum(n=3, r=3))
        assert not any(node.ctx.slow_links.by_peer for node in world.running_nodes())

    requests = count_requests(monkeypatch)
    with_repairs(repairs, scenario)
    assert requests[ReplicaPut]
    assert not [kind for kind in requests if kind.__module__ == transfers.__name__]


def test_nodes_list_each_others_partitions_at_once_after_a_flush():
    """Each listing fills its sender's window, and each reply waits for a gossip exchange."""

    async def list_partition(node, peer):
        node.ctx.slow_links.begin_measuring(peer)
        request = ListPartition(0, 0, b"", node.ring.epoch)
        return await node.links.peers.call(peer, request, 2.0, Lane.BACKGROUND)

    async def scenario(world):
        flush = await HttpPorts(world).ask("n1", "POST", "/buckets/flushed/flush")
        assert flush.status == 204
        await world.wait_until_healthy()
        pages = await asyncio.gather(
            world.call("n1", lambda node: list_partition(node, "n2")),
            world.call("n2", lambda node: list_partition(node, "n1")),
        )
        assert [page.keys for page in pages] == [[], []]

    with_repairs("nothing", scenario)
