"""The health status distinguishes failures that have ended from current ones."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, until
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.core.reports.node_health import CURRENT_S
from dynamo.errors import DynamoError
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

ALL_PRIMARIES = WriteQuorum(n=3, w=3, pw=3)


async def health_status(world):
    return (await world.call("n1", lambda node: node.reports.health())).verdict


async def fail_write(world):
    with pytest.raises(DynamoError):
        await put(world, "n1", key_of("k"), "a", ALL_PRIMARIES)


async def fail_write_in_partition_and_heal(world):
    for peer in ("n1", "n2"):
        world.network.cut(peer, "n3", Cut.DROP)
        world.network.cut("n3", peer, Cut.DROP)
    await until(lambda: "n3" not in world.node("n1").view.reachable, within_s=5)
    await fail_write(world)
    during = await health_status(world)
    assert "Requests failed" in [finding.meaning for finding in (during, *during.also)]
    world.network.heal_all()
    await until(lambda: all(len(n.view.reachable) == 3 for n in world.running_nodes()), within_s=5)


def test_health_status_recovers_when_network_partition_heals():
    async def scenario(world):
        await world.start_all()
        for _ in range(2):
            await fail_write_in_partition_and_heal(world)
            healed = await health_status(world)
            assert (healed.tone, healed.presses) == ("ok", False)
            assert "Requests failed earlier" in [finding.meaning for finding in healed.also]
            await asyncio.sleep(CURRENT_S + 2)

    in_world(1, WorldOptions(), scenario)


def test_health_status_reports_failures_while_link_flaps():
    async def scenario(world):
        await world.start_all()
        await fail_write_in_partition_and_heal(world)
        for _ in range(5):
            await asyncio.sleep(2)
            await fail_write_in_partition_and_heal(world)
            assert (await health_status(world)).presses
        await asyncio.sleep(CURRENT_S + 2)
        assert (await health_status(world)).tone == "ok"

    in_world(1, WorldOptions(), scenario)


def test_health_status_reports_failures_that_continue_after_healing():
    async def scenario(world):
        await world.start_all()
        await fail_write_in_partition_and_heal(world)
        world.machines["n2"].disk.full = True
        await fail_write(world)
        world.machines["n2"].disk.full = False
        status = await health_status(world)
        assert ("Requests failed", True) in [(f.meaning, f.presses) for f in (status, *status.also)]

    in_world(1, WorldOptions(), scenario, excused=["failed to store a write"])


def test_health_status_reports_failures_while_another_peer_is_unreachable():
    async def scenario(world):
        await world.start_all()
        world.crash("n2")
        world.crash("n3")
        await asyncio.sleep(3)
        await fail_write(world)
        await world.start("n2")
        await until(lambda: "n2" in world.node("n1").view.reachable, within_s=5)
        status = await health_status(world)
        assert "Requests failed" in [finding.meaning for finding in (status, *status.also)]

    in_world(1, WorldOptions(), scenario)
