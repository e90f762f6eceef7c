"""Faults of single nodes and of whole machines."""

import math
from itertools import permutations

from chaos.simulation.links import Cut

DETECTION_S = 5.0
SLOW_COMMIT_S = 0.4


class Fault:
    """The fault of one round.

    Attributes:
        victims: the affected nodes. If they are isolated, they still reach each other.
        machines: the machines of the victims.
    """

    def __init__(self, world, site, planned, rng):
        self._world = world
        self._cut = rng.choice([*Cut])
        self.kind = planned.fault
        self.began_s = math.inf
        machine = site.machine_of(rng.choice(world.names))
        self.victims = {
            "machine": site.nodes_on(machine),
            "node": [rng.choice(world.names)],
            "node_of_each_machine": [rng.choice(site.nodes_on(name)) for name in site.data_nodes],
            "machine_and_node": sorted({*site.nodes_on(machine), rng.choice(world.names)}),
        }[planned.scope][: len(world.names) - 1]
        self.machines = {*map(site.machine_of, self.victims)}
        self.survivors = [node for node in world.names if node not in self.victims]

    @property
    def entry_nodes(self):
        """The nodes that clients can reach."""
        return self._world.names if self.kind in ("isolate", "slow_disk") else self.survivors

    def begin(self):
        world = self._world
        self.began_s = world.loop.time()
        world.trace.note_readable_event(f"fault: {self.kind} {self.victims}")
        if self.kind == "isolate":
            for source, target in permutations(world.names, 2):
                if (source in self.victims) != (target in self.victims):
                    world.network.cut(source, target, self._cut)
            return
        for node in self.victims:
            if self.kind == "slow_disk":
                world.machines[node].stall_s = lambda: SLOW_COMMIT_S
            elif self.kind == "pause":
                world.pause(node)
            else:
                world.crash(node, silent=self.kind == "power_off")

    async def end(self):
        for node in self.victims:
            self._world.machines[node].stall_s = lambda: 0.0
        await self._world.end_faults()
