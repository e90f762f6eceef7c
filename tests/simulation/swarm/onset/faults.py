"""Injects the fault of a plan, and records which nodes can still reach each other promptly."""

import asyncio
import math
from contextlib import ExitStack
from itertools import permutations, product

from chaos.simulation.links import Cut
from tests.simulation.swarm.onset.plans import NETWORK_FAULTS, NODE_FAULTS


class Fault:
    """One fault.

    Attributes:
        entry_nodes: the healthy nodes that have a responsive peer. Clients use only these.
    """

    def __init__(self, world, plan):
        self._world, self._plan, self._rng = world, plan, world.rng("fault")
        self._undo = ExitStack()
        self._unhealthy = plan.victims if plan.fault in NODE_FAULTS else ()
        self._outbound = self._choose_links()
        self._links = self._outbound + [(target, source) for source, target in self._outbound]
        self.began_s = math.inf
        self.entry_nodes = [
            node
            for node in world.names
            if node not in self._unhealthy and len(self.responsive_from(node)) >= 2
        ]

    def _choose_links(self):
        plan = self._plan
        if plan.fault not in NETWORK_FAULTS:
            return []
        others = [node for node in self._world.names if node not in plan.victims]
        links = [*product(plan.victims, others)]
        if plan.fault == "delay_links":  # a coordinator may be slow to both other primaries
            return [(plan.victims[0], node) for node in self._rng.sample(others, 2)]
        return links if plan.fault in ("partition", "delay_nodes") else [self._rng.choice(links)]

    def responsive_from(self, node):
        """The healthy nodes that `node` reaches promptly during the fault, including itself."""
        healthy = {*self._world.names} - {*self._unhealthy}
        return {peer for peer in healthy if (node, peer) not in self._links}

    @property
    def only_delays_messages(self):
        return self._plan.fault in ("delay_nodes", "delay_link", "delay_links")

    @property
    def silences_nodes(self):
        """Whether the affected nodes stop replying promptly, without closing their connections."""
        return self._plan.fault in ("pause", "power_off", *NETWORK_FAULTS)

    async def run(self):
        """Start the fault now, and end it after the planned duration."""
        world = self._world
        self.began_s = world.loop.time()
        world.trace.note_readable_event(f"{self._plan.fault} begins; links: {self._outbound}")
        with self._undo:
            getattr(self, self._plan.fault)()
            await asyncio.sleep(self._plan.duration_s)
        world.trace.note_readable_event(f"{self._plan.fault} ends")
        for node in self._unhealthy:
            if world.machines[node].process is None:
                await world.start(node)

    def _override(self, target, attribute, value):
        self._undo.callback(setattr, target, attribute, getattr(target, attribute))
        setattr(target, attribute, value)

    def _delay_commits(self, nodes, delay_s):
        for node in nodes:
            self._override(self._world.machines[node], "stall_s", delay_s)

    def _cut(self, links):
        mode = self._rng.choice((Cut.DROP, Cut.STALL))
        for link in links:
            self._world.network.cut(*link, mode)
        self._undo.callback(self._world.network.heal_all)

    def kill(self):
        for node in self._unhealthy:
            self._world.crash(node)

    def power_off(self):
        for node in self._unhealthy:
            self._world.crash(node, silent=True)

    def pause(self):
        for node in self._unhealthy:
            self._world.pause(node)
            self._undo.callback(self._world.resume, node)

    def slow_disk(self):
        self._delay_commits(self._unhealthy, lambda: self._plan.delay_s)

    def hang_disk(self):
        ends_s = self.began_s + self._plan.duration_s
        self._delay_commits(self._unhealthy, lambda: max(0, ends_s - self._world.loop.time()))

    def fill_disk(self):
        for node in self._unhealthy:
            self._override(self._world.machines[node].disk, "full", value=True)

    def partition(self):
        self._cut(self._links)

    cut_link = partition

    def cut_one_way(self):
        self._cut(self._outbound)

    def delay_nodes(self):
        for link in self._links:
            self._override(self._world.network.link(*link), "base_s", self._plan.delay_s)

    delay_link = delay_links = delay_nodes

    def busy_disks(self):
        self._delay_commits(self._world.names, lambda: self._rng.uniform(0.05, 0.25))

    def busy_links(self):
        for link in permutations(self._world.names, 2):
            for stream in self._world.network.streams(*link):
                self._override(stream, "delay_s", lambda: self._rng.uniform(0.05, 0.12))

    def busy_processors(self):
        for node in self._world.names:
            self._undo.callback(asyncio.create_task(self._preempt_repeatedly(node)).cancel)

    async def _preempt_repeatedly(self, node):
        while True:
            await asyncio.sleep(self._rng.uniform(0.01, 0.07))
            self._world.pause(node)
            try:
                await asyncio.sleep(self._rng.uniform(0.01, 0.07))
            finally:
                self._world.resume(node)
