"""The faults of nodes, disks, links and clocks.

Each fault declares which nodes and links it affects. `engine/guarantees.py` derives from that which
requests must succeed while the fault lasts.
"""

import asyncio
import math
from contextlib import AsyncExitStack, suppress
from itertools import permutations, product

from chaos.simulation.links import Cut
from chaos.simulation.process import ProcessDied
from chaos.simulation.world import until
from tests.simulation.swarm.cluster.trial import BAD_DISK_ERRORS
from tests.simulation.swarm.engine.part import Part
from tests.simulation.swarm.engine.site import RECOVERY_S_MAX
from tests.simulation.swarm.ordering.messages import FaultyMessages, MessageFaults
from tests.simulation.swarm.parts.configurations import Regions


class Fault(Part):
    """One fault in one round.

    Attributes:
        scopes: the choices of victims; see `_choose_victims`.
        durations_s: the choices of its duration.
        is_steady: whether it stays the same while it lasts, so that nodes can detect it.
        is_partition: whether it separates its victims from all other nodes.
        victims: the nodes that it is aimed at. Two faults of a round have different victims.
        unhealthy: the nodes that do not work properly while it lasts.
        links: the directed links that do not deliver promptly while it lasts.
        undo: the callbacks that end it.
    """

    scopes = ("node", "node", "two nodes", "machine")
    durations_s = (0.3, 1.5, 4.0, 8.0, 8.0, 12.0, 25.0)
    is_steady = True
    is_partition = False
    victims = ()

    def __init__(self, site):
        super().__init__(site)
        self.duration_s = self.rng.choice(self.durations_s)
        self.unhealthy = set()
        self.links = set()
        self.began_s = math.inf
        self.ended_s = math.inf
        self.undo = AsyncExitStack()

    def __str__(self):
        return f"{self.name} of {list(self.victims)} from {self.began_s:.3f} s"

    @property
    def others(self):
        return [node for node in self.world.names if node not in self.victims]

    def aim(self):
        """Choose what the fault will affect."""
        self.victims = self.victims or self._choose_victims()
        self.unhealthy = set(self.victims)

    def begin(self):
        """Inject the fault, and register how to end it with `undo`."""
        raise NotImplementedError

    async def run(self):
        self.began_s = self.site.now_s()
        self.site.note(f"fault: {self}, for {self.duration_s} s, links {sorted(self.links)}")
        async with self.undo:
            self.begin()
            await asyncio.sleep(self.duration_s)
        self.ended_s = self.site.now_s()
        self.site.note(f"fault ends: {self}")

    def override(self, target, attribute, value):
        self.undo.callback(setattr, target, attribute, getattr(target, attribute))
        setattr(target, attribute, value)

    def repeat(self, action):
        """Run a coroutine function over and over while the fault lasts."""

        async def loop():
            while True:
                await action()

        self.undo.callback(self.site.in_background(loop()).cancel)

    def running_victims(self):
        return [node for node in self.victims if self.world.machines[node].process]

    def _choose_victims(self):
        site = self.site
        rng = self.rng
        taken = {node for fault in site.round.faults for node in fault.victims}
        running = [node for node in self.world.names if self.world.machines[node].process]
        free = [node for node in running if node not in taken]
        rng.shuffle(free)
        machines = list(dict.fromkeys(map(site.machine_of, free)))
        victims = {
            "node": free[:1],
            "two nodes": free[:2],
            "half": free[: len(running) // 2],
            "machine": [node for node in free if site.machine_of(node) == machines[0]],
        }[rng.choice(self.scopes)]
        return sorted(victims[: max(len(free) - 1, 1)])


# -- nodes -----------------------------------------------------------------------------------------


class Kill(Fault):
    name = "kill"
    is_silent = False

    def begin(self):
        for node in self.running_victims():
            self.world.crash(node, silent=self.is_silent)
        self.undo.push_async_callback(self.restart)

    async def restart(self):
        with suppress(ProcessDied):
            await asyncio.gather(*map(self.world.start, self.victims))


class PowerOff(Kill):
    name = "power-off"
    is_silent = True


class LoseDisk(Kill):
    """A node returns with an empty disk. The fault lasts until the node has been rebuilt."""

    name = "lose-disk"
    scopes = ("node",)
    loses_data = True

    async def restart(self):
        # An empty seed node that reaches no other node would found a new cluster.
        others = [fault for fault in self.site.round.faults if fault is not self]
        await until(lambda: all(fault.ended_s < math.inf for fault in others), within_s=120)
        [machine] = (self.world.machines[node] for node in self.victims)
        self.world.wipe(machine.name)
        await super().restart()

        def is_rebuilt():
            return machine.is_serving and machine.node.stores.refill.has_all_data

        await until(
            lambda: machine.is_retired or is_rebuilt(), within_s=RECOVERY_S_MAX, every_s=0.2
        )


class Pause(Fault):
    name = "pause"

    def begin(self):
        for node in self.running_victims():
            self.world.pause(node)
            self.undo.callback(self._resume, node)

    def _resume(self, node):
        if self.world.machines[node].is_paused:
            self.world.resume(node)


class ClockJump(Fault):
    name = "clock-jump"
    scopes = ("node",)
    jumps_ms = (-3_600_000, -15_000, 15_000, 3_600_000)

    def begin(self):
        for node in self.victims:
            usual_ms = self.world.machines[node].skew_ms
            self.world.set_clock(node, usual_ms + self.rng.choice(self.jumps_ms))
            self.undo.callback(self.world.set_clock, node, usual_ms)


# -- disks -----------------------------------------------------------------------------------------


class SlowDisk(Fault):
    name = "slow-disk"
    delays_s = (0.2, 0.5, 1.2)

    def begin(self):
        delay_s = self.rng.choice(self.delays_s)
        ends_s = self.began_s + self.duration_s
        for node in self.victims:
            self.override(
                self.world.machines[node],
                "stall_s",
                lambda: max(min(delay_s, ends_s - self.site.now_s()), 0),
            )


class HangingDisk(SlowDisk):
    name = "hanging-disk"
    delays_s = (math.inf,)


class FullDisk(Fault):
    name = "full-disk"
    excused = BAD_DISK_ERRORS

    def begin(self):
        for node in self.victims:
            self.override(self.world.machines[node].disk, "full", value=True)


# -- links -----------------------------------------------------------------------------------------


class LinkFault(Fault):
    """Cuts some directed links. A reply needs the opposite direction, so both count as broken."""

    modes = tuple(Cut)

    def choose_links(self):
        raise NotImplementedError

    def aim(self):
        self.victims = self.victims or self._choose_victims()
        self.affected = self.choose_links()
        self.links = {*self.affected, *(link[::-1] for link in self.affected)}

    def begin(self):
        mode = self.rng.choice(self.modes)
        for link in self.affected:
            self.cut(link, mode)

    def cut(self, link, mode):
        self.world.network.cut(*link, mode)
        self.undo.callback(self._heal, link)

    def _heal(self, link):
        others = [fault for fault in self.site.round.faults if fault is not self]
        if not any(fault.holds(link) for fault in others if isinstance(fault, LinkFault)):
            self.world.network.heal(*link)

    def holds(self, link):
        return (
            bool(self.modes) and link in self.affected and self.began_s < self.ended_s == math.inf
        )


class Partition(LinkFault):
    name = "partition"
    weight = 3
    scopes = ("node", "half", "half", "machine")
    is_partition = True

    def choose_links(self):
        return [*product(self.victims, self.others), *product(self.others, self.victims)]


class OneWayPartition(LinkFault):
    name = "one-way-partition"
    modes = (Cut.DROP, Cut.STALL)

    def choose_links(self):
        return list(product(*self.rng.sample([self.victims, self.others], 2)))


class BrokenLink(LinkFault):
    """Two nodes cannot reach each other, but both reach all other nodes."""

    name = "broken-link"
    scopes = ("node",)

    def choose_links(self):
        link = (self.victims[0], self.rng.choice(self.others))
        return [link, link[::-1]]


class SlowNode(Partition):
    """All links of some nodes have a further delay in each direction."""

    name = "slow-node"
    weight = 1
    modes = ()
    is_partition = False
    delays_s = (0.06, 0.2, 0.4)

    def begin(self):
        delay_s = self.rng.choice(self.delays_s)
        for link in self.affected:
            self._add_delay(link, delay_s)
            self.undo.callback(self._add_delay, link, -delay_s)

    def _add_delay(self, link, delay_s):
        self.world.network.link(*link).base_s += delay_s


class RegionOutage(LinkFault):
    """The regions cannot reach each other, which must not affect any request."""

    name = "region-outage"
    needs = (Regions,)
    weight = 0.5

    def _choose_victims(self):
        return ()

    def choose_links(self):
        far = [node for region in self.site.regions for node in region.names]
        return [*product(self.world.names, far), *product(far, self.world.names)]


# -- connections and messages ----------------------------------------------------------------------


class Resets(Fault):
    """Connections between nodes are reset again and again."""

    name = "resets"
    durations_s = (1.5, 4.0)
    is_steady = False

    def aim(self):
        pass

    def begin(self):
        self.repeat(self._reset)

    async def _reset(self):
        self.world.network.reset(*self.rng.choice(list(permutations(self.world.names, 2))))
        await asyncio.sleep(self.rng.expovariate(1 / 0.15))


class LostMessages(Fault):
    """Single requests between nodes are lost or overtaken, which no failure detector notices."""

    name = "lost-messages"
    durations_s = (1.5, 4.0)
    is_steady = False

    def installed(self):
        self._messages = FaultyMessages()
        return self._messages.installed()

    def aim(self):
        pass

    def begin(self):
        shares = [self.rng.choice((0, 0.03, 0.15)) for _ in range(3)]
        faults = MessageFaults(stranded=shares[0], lost=shares[1], unforwarded=shares[2], slow=0.1)
        self._messages.begin(self.world, faults)
        self.undo.callback(self._messages.end)


FAULTS = (
    Kill,
    PowerOff,
    LoseDisk,
    Pause,
    ClockJump,
    SlowDisk,
    HangingDisk,
    FullDisk,
    Partition,
    OneWayPartition,
    BrokenLink,
    SlowNode,
    RegionOutage,
    Resets,
    LostMessages,
)
