"""Joining through a seed that has no node ID."""

import asyncio
from itertools import product

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.network import HostWire
from chaos.simulation.world import WorldOptions, until
from dynamo.settings.toml_files import parse_seed, toml_value
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation


@pytest.mark.core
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


@pytest.mark.core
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


def test_sides_reconnect_after_all_addresses_change_during_partition(monkeypatch):
    hosts = []
    lookups = []

    async def resolve(wire, host):
        lookups.append(host)
        return hosts

    monkeypatch.setattr(HostWire, "resolve", resolve)

    async def scenario(world):
        await world.start_all()
        for name in world.names:
            await world.stop(name)
        for name in [*world.names]:
            hosts.append(world.add_duplicate_node(name, copied=True))
            world.machines[hosts[-1]].seeds = {"": "db.test"}
            world.retire(name)
        for left, right in product(hosts[:2], hosts[2:]):
            world.network.cut(left, right, Cut.REFUSE)
            world.network.cut(right, left, Cut.REFUSE)
        await asyncio.gather(*map(world.start, hosts))
        await asyncio.sleep(40)
        assert len(lookups) <= 6 * len(hosts)  # 14 each without backoff
        world.network.heal_all()
        await until(
            lambda: all(len(node.view.reachable) == 4 for node in world.running_nodes()),
            within_s=45,
            every_s=0.5,
        )
        lookups.clear()
        await asyncio.sleep(35)
        assert not lookups

    in_world(1, WorldOptions(nodes=4, partitions=8), scenario)
