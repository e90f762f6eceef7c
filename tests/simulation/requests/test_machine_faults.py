"""If quorums count machines, the processes of one machine cannot vouch for each other."""

import asyncio
from dataclasses import replace
from itertools import product
from unittest.mock import patch

import pytest

import dynamo
from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, until
from dynamo.api.readiness import FrontEnd
from dynamo.core.cluster.placement import QuorumUnit
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import encode_key
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.errors import DeadlineExceeded, QuorumError
from dynamo.features.regions.node.quorums import write_quorum_of
from dynamo.node.space.replica_survey import nodes_have_all_ttl_extensions
from dynamo.node.updates.takeover import TakeoverGuard
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(
    partitions=8,
    cluster=ClusterConfig(quorum_unit="machine"),
    settings=replace(WorldOptions().settings, redis_port=6379),
)
LARGE_MACHINE = ["n1", "n2", "n3", "n4"]


def on_machines(scenario, layout="aaaabc"):
    """Run a scenario with one node for each letter of `layout`, which names its machine."""

    async def started(world):
        for name, machine in zip(world.names, layout, strict=True):
            world.machines[name].settings = {"machine": machine}
        serve_clients(world)
        await world.start_all()
        await asyncio.sleep(2)
        with application(world):
            await scenario(world)

    in_world(1, replace(OPTIONS, nodes=len(layout), seeds=len(layout)), started)


def external_links(world, nodes):
    for inside, outside in product(nodes, sorted(set(world.names) - set(nodes))):
        yield inside, outside
        yield outside, inside


def isolate(world, nodes):
    for link in external_links(world, nodes):
        world.network.cut(*link, Cut.DROP)


def test_isolated_machine_sends_clients_away_although_it_has_most_nodes():
    async def readiness(api):
        is_ready = not api.readiness.why_not_ready(FrontEnd.HTTP)
        return is_ready, sorted(api.readiness.redis_nodes())

    async def scenario(world):
        isolate(world, LARGE_MACHINE)
        await asyncio.sleep(6)
        assert await world.ask("n1", readiness) == (False, [])
        assert await world.ask("n5", readiness) == (True, ["n5", "n6"])
        async with dynamo.Client("http://n1:8098") as client:
            with pytest.raises(QuorumError, match="W-value unsatisfied: 1/2") as raised:
                await client.bucket("b").put("k", b"v")
            assert "distinct machines" in raised.value.explanation
            await client.bucket("b").put("k", b"v", w=1, dw=1)
            health = await client.health()
        assert health["quorum_unit"] == "machine"
        assert "all reads and writes" in health["verdict"]["clients"]
        reader, writer = await asyncio.open_connection("n1", 6379)
        writer.write(b"GET k\r\n")
        assert b"quorums count machines" in await reader.readline()
        writer.close()

    on_machines(scenario)


def test_isolated_machine_finds_no_stragglers_and_takes_over_no_keys():
    async def suspect_others(node):
        guard = TakeoverGuard(node.ctx, node.view, node.links, node.senders)
        asked_s = node.ctx.stopwatch_s()
        with pytest.raises(DeadlineExceeded):
            await guard.skip_silent(["n5"], node.ctx.clock_s() + 0.6)
        while "n5" in node.view.reachable:
            assert not node.stragglers.find({"n5": asked_s}, 2).stragglers
            await asyncio.sleep(0.025)

    async def scenario(world):
        isolate(world, LARGE_MACHINE)
        await world.call("n1", suspect_others)

    on_machines(scenario)


@pytest.mark.parametrize("fault", ["disk", "network"])
def test_slow_machine_lags_although_it_has_most_nodes(fault):
    async def scenario(world):
        if fault == "network":
            for link in external_links(world, LARGE_MACHINE):
                world.network.link(*link).base_s = 0.35
        else:
            for name in LARGE_MACHINE:
                world.machines[name].stall_s = lambda: 1.0
            async with dynamo.Client("http://n5:8098") as client:
                for number in range(32):
                    await client.bucket("b").put(f"k{number}", b"v")
        view = world.node("n5").view
        await until(lambda: view.lagging_nodes_to_avoid() == set(LARGE_MACHINE), within_s=15)

    on_machines(scenario)


def test_processes_do_not_confirm_a_jump_of_their_shared_clock():
    async def scenario(world):
        isolate(world, LARGE_MACHINE)
        await asyncio.sleep(5)
        for name in LARGE_MACHINE:
            world.set_clock(name, 3_600_000)
        await asyncio.sleep(3)
        assert world.node("n1").time.why_unsynchronised

    on_machines(scenario)


def test_two_primaries_on_one_machine_are_no_quorum_for_scans_or_regions():
    async def scenario(world):
        async with dynamo.Client("http://n1:8098") as client:
            bucket = client.bucket("b")

            async def list_keys():
                return [key async for key in bucket.list_keys()]

            scans = [list_keys, bucket.count_keys, lambda: bucket.query_page("$key", "a", "z")]
            for scan in scans:
                await scan()
            world.crash("n3")
            for scan in scans:
                with pytest.raises((QuorumError, dynamo.Unavailable)):
                    await scan()
        quorum = write_quorum_of(world.node("n1").view, encode_key(key_of("k")))
        assert not quorum.is_met_by({"n1", "n2"})
        assert quorum.is_met_by(set(quorum.first_primaries_among(set(world.names))))

    on_machines(scenario, "aab")


def test_expiry_relies_on_machines_only_once_the_change_is_complete():
    async def scenario(world):
        view = world.node("n5").view
        key = encode_key(key_of("k"))
        assert nodes_have_all_ttl_extensions(view, key, {"n5", "n6"})
        pending = replace(view.placement, quorum_unit=QuorumUnit.MACHINE_PENDING)
        with patch.object(view, "ring", Ring(OPTIONS.partitions, pending)):
            assert not nodes_have_all_ttl_extensions(view, key, {"n5", "n6"})

    on_machines(scenario)


def test_leaving_node_keeps_a_hint_that_only_one_machine_can_take():
    async def scenario(world):
        world.crash("n6")
        await asyncio.sleep(5)
        await put(world, "n5", key_of("k"), "v", WriteQuorum(n=3, w=2))
        await asyncio.sleep(1)
        await world.call("n5", forward_hint)
        await asyncio.sleep(1)
        assert world.node("n5").stores.hints.rows("n6", 0, 1)

    async def forward_hint(node):
        [row] = node.stores.hints.rows("n6", 0, 1)
        await node.rebalancing.decommissioner._forward_hint(row)

    on_machines(scenario)
