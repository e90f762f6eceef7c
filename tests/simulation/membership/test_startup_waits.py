"""A starting node says whom it is waiting for, and advises editing its seeds only if necessary."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.node.membership.seed_check import ADVICE_DELAY_S
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

SMALL = WorldOptions(nodes=3, partitions=8)


def logged_texts(caplog):
    return [f"{record.message} {getattr(record, 'reason', '')}" for record in caplog.records]


async def restart_empty(world, name, seeds):
    await world.start_all()
    await put(world, "n1", key_of("k"), "live", WriteQuorum(n=3, w=3))
    world.crash(name)
    world.wipe(name)
    world.machines[name].seeds = seeds


def test_new_node_names_the_founder_until_it_has_joined():
    async def scenario(world):
        await world.start("n2")
        await world.start("n3")
        await asyncio.sleep(5)
        wait = world.node("n3").startup_wait()
        assert (wait.nodes, "Start n1" in wait.to_do) == (["n1"], True)
        await world.start("n1")
        await until(lambda: world.machines["n3"].is_serving, within_s=10)
        assert world.node("n3").startup_wait() is None

    in_world(1, SMALL, scenario)


def test_founder_names_the_seeds_that_it_has_not_heard_from():
    async def scenario(world):
        world.machines["n1"].seeds = {"n1": "n1", "n2": "n2"}
        await world.start("n1")
        await asyncio.sleep(1)
        assert world.node("n1").startup_wait().nodes == ["n2"]

    in_world(1, SMALL, scenario)


def test_node_with_unnamed_seeds_names_their_addresses():
    async def scenario(world):
        world.machines["n2"].seeds = {"": "elsewhere"}
        await world.start("n2")
        await asyncio.sleep(5)
        [address] = world.node("n2").startup_wait().nodes
        assert address.startswith("elsewhere:")

    in_world(1, SMALL, scenario)


def test_wiped_node_that_rejoins_does_not_advise_editing_its_seeds(caplog):
    async def scenario(world):
        await restart_empty(world, "n3", {"n1": "n1"})
        world.crash("n1")
        await world.start("n3")
        while not world.machines["n3"].is_serving:
            assert "add n2@" not in repr(world.node("n3").startup_wait())
            await asyncio.sleep(0.01)
        await asyncio.sleep(2 * ADVICE_DELAY_S)

    in_world(1, SMALL, scenario)
    assert any("still checking whether n2" in text for text in logged_texts(caplog))
    assert not any("[node] seeds" in text for text in logged_texts(caplog))


@pytest.mark.parametrize("name", ["n1", "n3"], ids=["founder", "other seed"])
def test_wiped_node_with_outdated_seeds_names_a_seed_to_add(caplog, name):
    async def scenario(world):
        await restart_empty(world, name, {name: name, "n2": "elsewhere"})
        await world.start(name)
        await asyncio.sleep(ADVICE_DELAY_S + 5)
        wait = world.node(name).startup_wait()
        assert f"add {wait.nodes[0]}@" in wait.to_do

    in_world(1, SMALL, scenario)
    assert sum(text.startswith("rejecting a cluster") for text in logged_texts(caplog)) == 1
