"""Joining through a seed that has no node ID."""

import asyncio

import pytest

from chaos.simulation.network import HostWire
from chaos.simulation.world import WorldOptions, until
from dynamo.settings.toml_files import parse_seed, toml_value
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation


def test_node_waits_for_its_unnamed_seed_and_then_joins():
    seed = parse_seed("n2:9098")
    assert toml_value(seed) == '"n2:9098"'

    async def scenario(world):
        await world.start_all()
        world.crash("n2")
        name = world.add_machine()
        world.machines[name].seeds = {seed.node_id: seed.address.host}
        await world.start(name)
        await asyncio.sleep(15)
        assert world.node(name).view.ring.placement is None
        await world.start("n2")
        await until(lambda: world.machines[name].is_serving, within_s=20, every_s=0.5)
        assert world.node(name).view.peers() == {"n1", "n2"}

    in_world(1, WorldOptions(nodes=2, partitions=8), scenario)


def test_every_address_of_a_name_is_a_seed_and_none_logs_a_warning(monkeypatch, caplog):
    async def resolve(wire, host):
        return {"db.test": ["n3", "n4", "n1"]}[host]  # the new node, a stopped machine and a member

    monkeypatch.setattr(HostWire, "resolve", resolve)

    async def scenario(world):
        await world.start_all()
        name, _ = world.add_machine(), world.add_machine()
        world.machines[name].seeds = {"": "db.test"}
        await world.start(name)
        await until(lambda: world.machines[name].is_serving, within_s=20, every_s=0.5)
        assert world.node(name).links.server.refused == world.node("n1").links.server.refused == 0

    in_world(1, WorldOptions(nodes=2, partitions=8), scenario)
    assert "handshake refused" not in caplog.text
