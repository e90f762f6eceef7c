"""Cases in which hedging would return wrong results or only add load, and must hold back."""

import asyncio
from dataclasses import replace
from itertools import permutations
from typing import NamedTuple

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, with_slow_heartbeats
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import Overloaded
from dynamo.rpc.messages.replicas import Probe, RelayPut, ReplicaGet, ReplicaGets
from dynamo.rpc.peers import Peers
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import get, key_of, put
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of
from tests.support.http_client import PLAIN

pytestmark = pytest.mark.simulation

# The bucket keeps siblings, so that waiting for primaries cannot mask a missing safeguard.
KEY = key_of("siblings/k")
BUCKET_TYPES = {"siblings": {"allow_mult": True}, "consistent": {"consistent": True}}
OPTIONS = WorldOptions(
    nodes=5,
    seeds=5,
    partitions=8,
    weather=LatencyProfile(spike_share=0, split_share=0),
    cluster=ClusterConfig(bucket_types=BUCKET_TYPES),
)
WRITE, WRITE_ALL = WriteQuorum(n=3, w=2), WriteQuorum(n=3, w=3)
CREATE = {**PLAIN, "If-None-Match": "*"}


class Message(NamedTuple):
    kind: type
    target: str
    sent_s: float


@pytest.fixture
def messages(monkeypatch):
    """The requests that nodes have sent to their peers."""
    sent, send = [], Peers.send

    def record(peers, node, request, *arguments):
        sent.append(Message(type(request), node, asyncio.get_running_loop().time()))
        send(peers, node, request, *arguments)

    monkeypatch.setattr(Peers, "send", record)
    return sent


async def start(world, key=KEY):
    """Start the cluster, and return the key's primaries and its stand-ins."""
    await world.start_all()
    await asyncio.sleep(1)
    owners = primaries(world.node("n1"), key)
    return owners, [name for name in world.names if name not in owners]


def delay_links(world, node, peers, delay_s):
    for peer in peers:
        world.network.link(node, peer).base_s = world.network.link(peer, node).base_s = delay_s


def test_session_read_excludes_a_write_that_is_not_durable():
    async def scenario(world):
        owners, (other, _) = await start(world)
        ports, path = HttpPorts(world), path_of(KEY)
        await put(world, other, KEY, "old", WRITE_ALL)
        await asyncio.sleep(0.1)
        for name in owners:
            world.machines[name].stall_s = lambda: 1
        write = asyncio.create_task(put(world, owners[0], KEY, "new", replace(WRITE, pw=2)))
        await asyncio.sleep(0.3)
        assert (await ports.ask(other, "GET", path)).status == 300
        reply = await ports.ask(other, "GET", path, {"X-Dynamo-Session": "new"})
        assert (reply.status, reply.body) == (200, b"old")
        await write

    in_world(1, OPTIONS, scenario)


def test_racing_creates_wait_for_their_slow_coordinator():
    async def scenario(world):
        (first, second, third), stand_ins = await start(world)
        delay_links(world, first, [second, third, *stand_ins], 0.3)
        ports = HttpPorts(world)
        path = f"{path_of(KEY)}?sloppy_condition=true"
        creates = (ports.ask(name, "PUT", path, CREATE, b"v") for name in (first, second))
        assert sorted(reply.status for reply in await asyncio.gather(*creates)) == [204, 412]
        assert world.sum_counters()["coordinators_bypassed"] == 0

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("query", ["", "?sloppy_condition=true"])
def test_forwarded_create_waits_for_the_slow_primaries_that_hold_the_key(query):
    async def scenario(world):
        (first, *others), (other, _) = await start(world)
        world.crash(first)
        await put(world, others[0], KEY, "old", WRITE)
        await world.start(first)
        await world.wait_until_healthy()
        delay_links(world, first, others, 0.3)
        reply = await HttpPorts(world).ask(other, "PUT", path_of(KEY) + query, CREATE, b"v")
        assert reply.status == 412
        if query:  # a strict read may be repeated, because only primaries can answer it
            assert world.sum_counters()["reads_rerouted"] == 0

    settings = replace(OPTIONS.settings, hinted_handoff=False, anti_entropy=False)
    in_world(1, replace(OPTIONS, settings=settings), scenario)


def test_paxos_write_is_not_relayed(messages):
    """A relayed write carries no ballot, so a replica could accept it despite a later promise."""

    async def scenario(world):
        key = key_of("consistent/k")
        (first, *others), _ = await start(world, key)
        delay_links(world, first, others, 0.2)
        path = f"{path_of(key)}?trace=true"
        assert (await HttpPorts(world).ask(first, "PUT", path, PLAIN, b"v")).status == 204
        assert RelayPut not in {message.kind for message in messages}

    in_world(1, OPTIONS, scenario)


def test_read_fails_instead_of_replacing_overloaded_primaries(monkeypatch):
    async def scenario(world):
        (first, *others), _ = await start(world)
        overloaded.update(others)
        assert (await HttpPorts(world).ask(first, "GET", path_of(KEY))).status == 503

    def reject_reads(peers, node, request, timeout_s, on_reply, *lane):
        if node in overloaded and isinstance(request, ReplicaGet | ReplicaGets):
            asyncio.get_running_loop().call_soon(on_reply, node, Overloaded("too many requests"))
        else:
            send(peers, node, request, timeout_s, on_reply, *lane)

    overloaded, send = set(), Peers.send
    monkeypatch.setattr(Peers, "send", reject_reads)
    in_world(1, OPTIONS, scenario)


@pytest.mark.slow
def test_comparison_probes_are_limited_across_preference_lists(messages):
    """The manual allows 24 comparison probes per 25 ms, so this needs a larger cluster."""

    async def scenario(world):
        await asyncio.gather(*map(world.start, world.names))
        await world.wait_until_healthy(within_s=300)
        node, paused = world.node("n1"), world.names[1:4]
        keys = [key_of(f"siblings/k{number}") for number in range(300)]
        keys = [key for key in keys if {*primaries(node, key)} & {*paused}]
        for name in paused:
            world.pause(name)
        messages.clear()
        await asyncio.gather(*(get(world, "n1", key, ReadQuorum(n=3, r=3)) for key in keys))
        sent_s = [one.sent_s for one in messages if one.kind is Probe and one.target not in paused]
        assert 20 <= sum(at_s < sent_s[0] + 0.02 for at_s in sent_s) <= 24

    options = replace(OPTIONS, nodes=32, seeds=32, partitions=64)
    in_world(1, with_slow_heartbeats(options), scenario)


@pytest.mark.parametrize(("stall_s", "is_hedged"), [(0.6, False), (1.5, True)])
def test_hedge_delay_grows_when_all_heartbeats_are_slow(stall_s, is_hedged):
    async def scenario(world):
        (first, *others), _ = await start(world)
        for link in permutations(world.names, 2):
            world.network.link(*link).base_s = 0.1
        await asyncio.sleep(3)
        for name in others:
            world.machines[name].stall_s = lambda: stall_s
        await put(world, first, KEY, "new", WRITE)
        assert bool(world.sum_counters()["writes_hedged"]) == is_hedged

    in_world(1, OPTIONS, scenario)


def test_coordinator_does_not_count_its_own_pause_against_its_peers(messages):
    """All primaries freeze, as on a shared host, and the coordinator resumes slightly earlier."""

    async def scenario(world):
        (first, *others), _ = await start(world)
        for name in others:
            world.pause(name)
        write = asyncio.create_task(put(world, first, KEY, "new", WRITE))
        await asyncio.sleep(0.07)
        assert {one.target for one in messages if one.kind is Probe} == {*others}
        world.pause(first)
        await asyncio.sleep(0.5)
        world.resume(first)
        await asyncio.sleep(0.03)
        for name in others:
            world.resume(name)
        await write
        assert world.sum_counters()["writes_hedged"] == 0

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("direction", ["sending", "receiving"])
def test_read_behind_a_large_transfer_is_not_rerouted(direction):
    async def scenario(world):
        (first, *_), (other, _) = await start(world)
        node, ports = world.node(first), HttpPorts(world)
        keys = (key_of(f"siblings/large{number}") for number in range(100))
        large = next(key for key in keys if primaries(node, key) == primaries(node, KEY))
        body = world.rng("value").randbytes(900_000)
        if direction == "sending":
            name, request = first, ("PUT", path_of(large), PLAIN, body)
        else:
            await ports.ask(first, "PUT", f"{path_of(large)}?w=3", PLAIN, body)
            name, request = other, ("GET", path_of(large))
        world.network.limit_bandwidth(5_500_000)
        transfer = asyncio.create_task(ports.ask(name, *request))
        await asyncio.sleep(0.01)
        began_s = world.loop.time()
        assert (await ports.ask(name, "GET", f"{path_of(KEY)}?r=3")).status == 404
        assert world.sum_counters()["reads_rerouted"] == 0
        assert world.loop.time() - began_s > 0.13, "the transfer did not delay the read"
        assert not (await transfer).failure

    in_world(1, OPTIONS, scenario)
