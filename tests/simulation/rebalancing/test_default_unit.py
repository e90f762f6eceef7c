"""With default settings, a cluster comes to count machines as it grows, or after a conversion.

Each seed chooses a layout and an order of events. No request may fail on the way. Afterwards, no
machine acknowledges a write alone, and every write survives the loss of any machine.
"""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.cluster.placement import QuorumUnit
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.errors import DynamoError
from dynamo.settings.schema import ClusterConfig
from tests.planted import machine_bugs
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.restoring import states_in, take_dump
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.machines.disks import copies_of

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

WRITE = WriteQuorum(n=3, w=2)
DEFAULT = ClusterConfig(partitions=8, stragglers_s_max=2)
BY_NODE = replace(DEFAULT, quorum_unit="node")
OPTIONS = WorldOptions(partitions=8, cluster=DEFAULT)
CHANGEOVER_S = 60


class Trial:
    """A cluster whose machines run several nodes, and the keys that it has acknowledged."""

    def __init__(self, world, layout):
        self.world = world
        self.rng = world.rng("trial")
        self.keys = []
        for name, machine in zip(world.names, layout, strict=True):
            world.machines[name].settings = {"machine": machine}

    def machine_of(self, name):
        return self.world.machines[name].settings["machine"]

    def nodes_on(self, machine):
        return [name for name in self.world.names if self.machine_of(name) == machine]

    def shuffled_machines(self):
        machines = sorted(set(map(self.machine_of, self.world.names)))
        return self.rng.sample(machines, len(machines))

    def units(self):
        return {node.view.placement.quorum_unit for node in self.world.running_nodes()}

    async def write(self):
        serving = [name for name in self.world.names if self.world.machines[name].is_serving]
        key = key_of(f"k{len(self.keys)}")
        await put(self.world, self.rng.choice(serving), key, "value", WRITE)
        self.keys.append(key)

    async def write_for(self, duration_s):
        until_s = self.world.loop.time() + duration_s
        while self.world.loop.time() < until_s:
            await self.write()
            await asyncio.sleep(self.rng.uniform(0, 2))

    async def crash(self, machines):
        for machine in machines:
            for name in self.nodes_on(machine):
                self.world.crash(name)
        await asyncio.sleep(5)

    async def check_machine_quorums(self):
        world = self.world
        assert self.units() == {QuorumUnit.MACHINE}, "the changeover has not finished"
        for key in self.keys:
            copies = copies_of(world, key, is_delete=False)
            assert len({self.machine_of(copy.holder) for copy in copies}) >= 2
        lost, survivor, *others = self.shuffled_machines()
        await self.crash([lost])
        if others:
            await self.write()
            dump = await take_dump(world, self.nodes_on(survivor)[0])
            assert states_in(dump).keys() >= set(self.keys)
            await self.crash(others)
        with pytest.raises(DynamoError):
            await self.write()


def run_conversion(seed, *, is_node_explicit=False):
    """Older data has a placement that counts nodes, without a record that anyone chose that."""
    layout = ("aabb", "aabbcc", "aaabc", "aabbb")[seed % 4]

    async def scenario(world):
        trial = Trial(world, layout)
        for machine in world.machines.values():
            machine.level_max = LEVEL_MIN
        await world.start_all()
        await trial.write_for(20)
        assert trial.units() == {QuorumUnit.NODE}
        for name in world.names:
            await world.stop(name)
            world.machines[name].level_max = LEVEL_MAX
        machines = trial.shuffled_machines()
        explicit = trial.rng.choice(machines) if is_node_explicit else None
        for machine in machines:
            world.cluster = BY_NODE if machine == explicit else DEFAULT
            for name in trial.nodes_on(machine):
                await world.start(name)
            await asyncio.sleep(trial.rng.uniform(0, 20))
        await world.start_all()
        await trial.write_for(CHANGEOVER_S)
        if is_node_explicit:
            assert trial.units() == {QuorumUnit.NODE}
        else:
            await trial.check_machine_quorums()

    in_world(seed, replace(OPTIONS, nodes=len(layout), cluster=BY_NODE), scenario)


@pytest.mark.parametrize("seed", range(4))
def test_converted_cluster_changes_over_without_a_failed_request(seed):
    run_conversion(seed)


@pytest.mark.parametrize("seed", range(4))
def test_converted_cluster_respects_the_setting_of_one_machine(seed):
    run_conversion(seed, is_node_explicit=True)


def test_missing_changeover_is_detected():
    with machine_bugs.never_changes_over(), pytest.raises(AssertionError, match="has not finished"):
        run_conversion(0)


@pytest.mark.parametrize("seed", range(4))
def test_single_machine_works_and_becomes_safe_as_it_grows(seed):
    layout = "a" * (2 + seed % 2)

    async def scenario(world):
        trial = Trial(world, layout)
        await world.start_all()
        await trial.write_for(3)
        for machine in "bc"[: 1 + seed // 2 % 2]:
            for _ in range(trial.rng.randint(1, 2)):
                await world.start(world.add_machine(machine=machine))
                await trial.write_for(trial.rng.uniform(0, 10))
        await trial.write_for(CHANGEOVER_S)
        await trial.check_machine_quorums()

    in_world(seed, replace(OPTIONS, nodes=len(layout)), scenario)
