import asyncio
from collections.abc import Callable

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import World, WorldOptions, until
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.core]

FIVE = WorldOptions(nodes=5)

NOTICED_S = 3.0
"""The time within which a failure or recovery is detected, with the default settings."""


def everybody_thinks(world: World, of: str, peer_status: str) -> Callable[[], bool]:
    return lambda: all(
        world.peer_status(node.view.me, of) == peer_status
        for node in world.running_nodes()
        if node.view.me != of
    )


@pytest.mark.parametrize("silent", [False, True])
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.slow
def test_crashed_node_is_suspected_until_it_restarts(seed: int, silent: bool) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await asyncio.sleep(5)
        world.crash("n3", silent=silent)
        await until(everybody_thinks(world, "n3", "suspect"), within_s=NOTICED_S)
        await asyncio.sleep(10)
        await world.start("n3")
        await until(everybody_thinks(world, "n3", "up"), within_s=NOTICED_S)

    in_world(seed, FIVE, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_paused_node_is_suspected_until_it_resumes(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await asyncio.sleep(5)
        world.pause("n3")
        await until(everybody_thinks(world, "n3", "suspect"), within_s=NOTICED_S)
        await asyncio.sleep(20)
        world.resume("n3")
        await until(everybody_thinks(world, "n3", "up"), within_s=NOTICED_S)
        await until(
            lambda: all(world.peer_status("n3", of) == "up" for of in world.names),
            within_s=NOTICED_S,
        )

    in_world(seed, FIVE, scenario)


@pytest.mark.parametrize("silent", [False, True])
@pytest.mark.slow
def test_earlier_outages_do_not_delay_detection(silent: bool) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        for _ in range(5):
            world.crash("n3", silent=silent)
            await asyncio.sleep(8)
            await world.start_all()
            await asyncio.sleep(5)
        world.crash("n3", silent=True)
        await until(everybody_thinks(world, "n3", "suspect"), within_s=NOTICED_S)

    in_world(1, FIVE, scenario)


def test_earlier_short_pause_does_not_delay_detection() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await asyncio.sleep(3)
        world.pause("n3")
        await asyncio.sleep(1.6)  # too short to be suspected, but far longer than a heartbeat
        world.resume("n3")
        await asyncio.sleep(3)
        world.crash("n3", silent=True)
        await until(everybody_thinks(world, "n3", "suspect"), within_s=NOTICED_S)

    in_world(1, FIVE, scenario)


@pytest.mark.slow
def test_local_pauses_do_not_delay_detection() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        for _ in range(5):
            world.pause("n1")
            await asyncio.sleep(8)
            world.resume("n1")
            await asyncio.sleep(5)
        world.crash("n3", silent=True)
        await until(everybody_thinks(world, "n3", "suspect"), within_s=NOTICED_S)

    in_world(1, FIVE, scenario)


def test_two_second_pause_does_not_mark_node_down() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await asyncio.sleep(5)
        world.pause("n3")
        for _ in range(200):
            await asyncio.sleep(0.01)
            assert all(world.peer_status(name, "n3") != "down" for name in world.names)
        world.resume("n3")
        await until(everybody_thinks(world, "n3", "up"), within_s=NOTICED_S)

    in_world(1, FIVE, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("mode", [Cut.DROP, Cut.STALL])
def test_one_way_link_failure_is_detected_only_by_its_endpoints(mode: Cut) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await asyncio.sleep(5)
        world.network.cut("n1", "n2", mode)
        await until(
            lambda: world.peer_status("n1", "n2") == world.peer_status("n2", "n1") == "suspect",
            within_s=NOTICED_S,
        )
        await asyncio.sleep(20)
        assert len(world.describe_disagreements()) == 2
        world.network.heal("n1", "n2")
        for of in ("n1", "n2"):
            await until(everybody_thinks(world, of, "up"), within_s=NOTICED_S)

    in_world(1, FIVE, scenario)
