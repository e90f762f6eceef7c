"""Groups simulated nodes into machines, and changes the cluster's members and its quorum unit.

The simulator gives each node its own host, so a machine is the nodes with one `machine` setting.
"""

import asyncio
from collections import Counter

from chaos.simulation.process import ProcessDied
from dynamo.core.cluster.placement import QuorumUnit, decode_placement
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import DynamoError
from tests.simulation.support.reshaping import change_membership


class Members:
    """The machines of a cluster.

    Attributes:
        data_nodes: by machine, the nodes that hold data both before and after the current move.
        changes: counts the changes that the cluster accepted and rejected.
    """

    def __init__(self, world, plan):
        self._world = world
        self._rng = world.rng("members")
        self._nodes_min = max(plan.n, 3)
        self.changes = Counter()
        names = iter(world.names)
        for number, count in enumerate(plan.layout, 1):
            for _ in range(count):
                world.machines[next(names)].settings = {"machine": f"m{number}"}
        if plan.gateway:
            world.add_machine(machine=plan.gateway, weight=0)
        self.finish_move()

    def machine_of(self, node):
        return self._world.machines[node].settings["machine"]

    def nodes_on(self, machine):
        return [node for node in self._world.names if self.machine_of(node) == machine]

    @property
    def placement(self):
        """The newest placement that any node has used."""
        placements = self._world.placements
        [record] = placements[max(placements, key=lambda version: (-version[0], version[1]))]
        return decode_placement(record)

    @property
    def counts_machines(self):
        """Whether every coordinator must count machines now."""
        unit = self.placement.quorum_unit
        if unit is not QuorumUnit.MACHINE_PENDING:
            return unit is QuorumUnit.MACHINE
        nodes = [self._world.machines[name].node for name in self._world.names]
        return all(node and node.view.placement.quorum_unit is unit for node in nodes)

    async def switch_unit(self, at):
        """Try to change the quorum unit to the other one. A fault may prevent that."""
        unit = "machine" if self.placement.quorum_unit is QuorumUnit.NODE else "node"
        when = " during a move" if self.placement.targets else ""
        try:
            await self._change(f"switch to {unit}{when}", MembershipChanges(quorum_unit=unit), at)
        except (DynamoError, ProcessDied) as error:
            self._world.trace.note_readable_event(f"{at} answers {error!r}")
            self.changes[f"switch to {unit}{when} failed"] += 1

    async def begin_move(self, move):
        """Begin a membership change in a healthy cluster, unless too few nodes would remain."""
        machine = self._rng.choice([*self.data_nodes])
        nodes = self.data_nodes[machine]
        if move == "add_node":
            changes = MembershipChanges(join=await self._start_nodes(machine, 1))
        elif move == "add_machine":
            machine = f"m{len(self._world.machines)}"
            changes = MembershipChanges(join=await self._start_nodes(machine, 2))
        elif move == "replace_node":
            [successor] = await self._start_nodes(machine, 1)
            changes = MembershipChanges(replace={nodes.pop(): successor})
        else:
            leaving = nodes[:1] if move == "remove_node" else nodes[:]
            if sum(map(len, self.data_nodes.values())) - len(leaving) < self._nodes_min:
                return
            changes = MembershipChanges(leave=leaving)
            del nodes[: len(leaving)]
            if not nodes:
                del self.data_nodes[machine]
        await self._change(move, changes, self._world.names[0])

    def finish_move(self):
        """Record that all joining nodes hold data, and that all leaving nodes are retired."""
        self.data_nodes = {}
        for node in self._world.names:
            if self._world.machines[node].settings.get("weight") != 0:
                self.data_nodes.setdefault(self.machine_of(node), []).append(node)

    async def _change(self, label, changes, at):
        self._world.trace.note_readable_event(f"{at} is asked for {changes}")
        await change_membership(self._world, changes, at=at)
        self.changes[label] += 1

    async def _start_nodes(self, machine, count):
        names = [self._world.add_machine(machine=machine, join="ask") for _ in range(count)]
        await asyncio.gather(*map(self._world.start, names))
        await asyncio.sleep(2)
        return names
