"""The faults of nodes, disks, links and clocks.

Each fault declares which nodes and links it affects. `engine/guarantees.py` derives from that which
requests must succeed while the fault lasts.
"""

import asyncio
import math
from contextlib import AsyncExitStack, suppress
from functools import cached_property, partial
from itertools import permutations, product

from chaos.simulation.links import Cut
from chaos.simulation.process import ProcessDied
from chaos.simulation.world import until
from tests.simulation.support.full_disks import BAD_DISK_ERRORS
from tests.simulation.swarm.engine.part import OneOf, Part
from tests.simulation.swarm.engine.site import RECOVERY_S_MAX
from tests.simulation.swarm.ordering.messages import FaultyMessages, MessageFaults
from tests.simulation.swarm.parts.regions import Regions


class Fault(Part):
    """One fault in one round.

    Attributes:
        scopes: the choices of victims; see `_choose_victims`.
        is_steady: whether it stays the same while it lasts, so that nodes can detect it.
        is_partition: whether it separates its victims from all other nodes.
        is_in_cluster: whether it affects more than the links between regions.
        victims: the nodes that it is aimed at. Two faults of a round have different victims.
        unhealthy: the nodes that do not work properly while it lasts.
        links: the directed links that do not deliver promptly while it lasts.
        steps: the simple faults that it consists of, which is usually only itself.
        undo: the callbacks that end it.
    """

    scopes = ("node", "node", "two nodes", "machine")
    duration_s = OneOf(0.3, 1.5, 4.0, 8.0, 8.0, 12.0, 25.0)
    is_steady = True
    is_partition = False
    is_in_cluster = True
    is_crash = False
    victims = ()

    def __init__(self, site):
        super().__init__(site)
        self.unhealthy = set()
        self.links = set()
        self.began_s = math.inf
        self.ended_s = math.inf
        self.cut_links = set()
        self.steps = [self]
        self.undo = AsyncExitStack()

    def __str__(self):
        return f"{self.name} of {list(self.victims)} from {self.began_s:.3f} s"

    @property
    def others(self):
        return [node for node in self.world.names if node not in self.victims]

    @property
    def machines(self):
        return set(map(self.site.machine_of, self.victims))

    @property
    def distant_nodes(self):
        others = [world for world in self.site.worlds if world is not self.world]
        return [node for world in others for node in world.names]

    @property
    def side(self):
        """The nodes that exchange no byte with any other node while the fault lasts."""
        return self.victims if self.is_partition else ()

    @cached_property
    def world(self):
        """It stays the same if the region is added or removed during the fault."""
        return super().world

    def affects(self, world):
        """Whether it can disturb the requests within a cluster."""
        return self.is_in_cluster and world is self.world

    def responsive_from(self, node):
        """The healthy nodes that `node` reaches promptly during the fault, including itself."""
        healthy = set(self.world.names) - self.unhealthy
        return {peer for peer in healthy if (node, peer) not in self.links}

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
            await self.last()
        self.ended_s = self.site.now_s()
        self.site.note(f"fault ends: {self}")

    async def last(self):
        """Return when the fault should end."""
        await asyncio.sleep(self.duration_s)
        async with self.site.round.fault_hold:
            pass

    def is_cut_by_another_fault(self, link):
        steps = [step for fault in self.site.round.faults for step in fault.steps]
        return any(step is not self and link in step.cut_links for step in steps)

    def override(self, target, attribute, value):
        self.undo.callback(setattr, target, attribute, getattr(target, attribute))
        setattr(target, attribute, value)

    def delay_commits(self, machine, delay_s):
        """Add to the delays of other faults, which may end earlier or later than this one."""
        others_s = machine.stall_s
        machine.stall_s = lambda: others_s() + (delay_s() if self.ended_s == math.inf else 0)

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
        on_machine = [node for node in free if site.machine_of(node) == machines[0]]
        some_machines = machines[: rng.randint(1, (len(machines) + 1) // 2)]
        victims = {
            "node": free[:1],
            "two nodes": free[:2],
            "half": free[: len(running) // 2],
            "all but two": free[: len(running) - 2],
            "minority": free[: (len(running) - 1) // 2],
            "some machines": [node for node in free if site.machine_of(node) in some_machines],
            "machine": on_machine,
            "machine and node": list(dict.fromkeys([*on_machine, rng.choice(free)])),
            "node of each machine": list({site.machine_of(node): node for node in free}.values()),
        }[rng.choice(self.scopes)]
        return sorted(victims[: max(len(free) - 1, 1)])


# -- nodes -----------------------------------------------------------------------------------------


class Kill(Fault):
    name = "kill"
    is_crash = True
    is_silent = False

    def begin(self):
        self.killed = self.running_victims()
        for node in self.killed:
            self.world.crash(node, silent=self.is_silent)
        self.undo.push_async_callback(self.restart)

    async def restart(self):
        with suppress(ProcessDied):
            await asyncio.gather(*map(self.world.start, self.killed))


class PowerOff(Kill):
    name = "power-off"
    is_silent = True


class Blackout(Kill):
    """All nodes crash at once."""

    name = "blackout"
    weight = 0.5
    duration_s = OneOf(0, 1.5)
    is_silent = OneOf(False, True)

    def aim(self):
        self.unhealthy = set(self.world.names)

    def running_victims(self):
        return [node for node in self.world.names if self.world.machines[node].process]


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
        if machine.process:  # another fault has restarted it
            self.world.crash(machine.name)
        self.world.wipe(machine.name)
        self.killed = self.victims
        await super().restart()

        def is_rebuilt():
            return machine.is_serving and machine.node.stores.rebuild.has_all_data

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
    delay_s = OneOf(0.2, 0.5, 1.2)

    def begin(self):
        for node in self.victims:
            self.delay_commits(self.world.machines[node], self.commit_delay_s)

    def commit_delay_s(self):
        return self.delay_s


class HangingDisk(SlowDisk):
    name = "hanging-disk"

    def commit_delay_s(self):
        return max(self.began_s + self.duration_s - self.site.now_s(), 0)


class FullDisk(Fault):
    name = "full-disk"
    excused = BAD_DISK_ERRORS

    def begin(self):
        for node in self.victims:
            self.override(self.world.machines[node].disk, "full", value=True)


class BusyDisks(Fault):
    """All nodes are equally slow, so there is nothing to route around."""

    name = "busy-disks"
    weight = 0.3
    duration_s = OneOf(1.5, 4.0)
    is_steady = False

    def aim(self):
        pass

    def begin(self):
        for machine in self.world.machines.values():
            self.delay_commits(machine, lambda: self.rng.uniform(0.05, 0.25))


class BusyLinks(BusyDisks):
    name = "busy-links"

    def begin(self):
        for link in permutations(self.world.names, 2):
            for stream in self.world.network.streams(*link):
                self.override(stream, "delay_s", lambda: self.rng.uniform(0.05, 0.12))


class BusyProcessors(BusyDisks):
    name = "busy-processors"

    def begin(self):
        for node in self.world.names:
            self.repeat(partial(self._preempt, self.world.machines[node]))

    async def _preempt(self, machine):
        await asyncio.sleep(self.rng.uniform(0.01, 0.07))
        if (process := machine.process) and not process.is_paused:
            self.world.pause(machine.name)
            try:
                await asyncio.sleep(self.rng.uniform(0.01, 0.07))
            finally:
                if machine.process is process and process.is_paused:
                    self.world.resume(machine.name)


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
        self.cut_links = set(self.affected)
        for link in self.affected:
            self.world.network.cut(*link, mode)
        self.undo.callback(self._heal)

    def _heal(self):
        self.cut_links = set()
        for link in self.affected:
            if not self.is_cut_by_another_fault(link):
                self.world.network.heal(*link)


class Partition(LinkFault):
    name = "partition"
    weight = 4
    scopes = ("node", "half", "half", "machine")
    is_partition = True

    def choose_links(self):
        others = self.others + self.distant_nodes
        return [*product(self.victims, others), *product(others, self.victims)]


class OneWayPartition(LinkFault):
    name = "one-way-partition"
    modes = (Cut.DROP, Cut.STALL)

    def choose_links(self):
        return list(product(*self.rng.sample([self.victims, self.others + self.distant_nodes], 2)))


class BrokenLink(LinkFault):
    """Two nodes cannot reach each other, but both reach all other nodes."""

    name = "broken-link"
    scopes = ("node",)

    def choose_links(self):
        link = (self.victims[0], self.rng.choice(self.others))
        return [link, link[::-1]]


class OneWayLink(BrokenLink):
    name = "one-way-link"
    modes = (Cut.DROP, Cut.STALL)

    def choose_links(self):
        return [self.rng.choice(super().choose_links())]


class Isolation(LinkFault):
    """Each victim reaches no other node, not even another victim."""

    name = "isolation"

    def choose_links(self):
        return [link for link in permutations(self.world.names, 2) if set(link) & set(self.victims)]


class RandomLinks(LinkFault):
    name = "random-links"

    def choose_links(self):
        return [link for link in permutations(self.world.names, 2) if self.rng.random() < 0.3]


class SlowNode(Partition):
    """All links of some nodes have a further delay in each direction."""

    name = "slow-node"
    weight = 1
    modes = ()
    is_partition = False
    delay_s = OneOf(0.06, 0.2, 0.4)

    def begin(self):
        for link in self.affected:
            self._add_delay(link, self.delay_s)
            self.undo.callback(self._add_delay, link, -self.delay_s)

    def _add_delay(self, link, delay_s):
        self.world.network.link(*link).base_s += delay_s


class SlowLink(SlowNode):
    """One node is slow to reach some others. A coordinator may be slow to both other primaries."""

    name = "slow-link"
    link_count = OneOf(1, 2)

    def choose_links(self):
        others = self.rng.sample(self.others, min(self.link_count, len(self.others)))
        return [*product(self.victims[:1], others), *product(others, self.victims[:1])]


class RandomSlowLinks(SlowNode):
    """A share of the links is slow, so that a write reaches some replicas much later."""

    name = "random-slow-links"
    share = 1 / 3
    delay_s = 0.06

    def choose_links(self):
        links = list(permutations(self.world.names, 2))
        return self.rng.sample(links, round(self.share * len(links)))


class RegionOutage(LinkFault):
    """The regions cannot reach each other, which must not affect any request."""

    name = "region-outage"
    needs = (Regions,)
    weight = 0.5
    is_in_cluster = False
    one_way_share = 0.3

    @property
    def side(self):
        return self.world.names if len(self.affected) == len(self.links) else ()

    def _choose_victims(self):
        return ()

    def choose_links(self):
        outward = list(product(self.world.names, self.distant_nodes))
        inward = [link[::-1] for link in outward]
        if self.rng.random() < self.one_way_share:
            return self.rng.choice((outward, inward))
        return outward + inward


class PartialRegionOutage(RegionOutage):
    """One node cannot send to the other regions, although the other nodes can."""

    name = "partial-region-outage"
    weight = 0.2

    def choose_links(self):
        return list(product([self.rng.choice(self.world.names)], self.distant_nodes))


# -- connections and messages ----------------------------------------------------------------------


class Resets(Fault):
    """Connections between nodes are reset again and again."""

    name = "resets"
    duration_s = OneOf(1.5, 4.0)
    is_steady = False

    def aim(self):
        pass

    def begin(self):
        self.repeat(self.disturb)

    async def disturb(self):
        self.world.network.reset(*self.rng.choice(list(permutations(self.world.names, 2))))
        await asyncio.sleep(self.rng.expovariate(1 / 0.15))


class LostMessages(Fault):
    """Single requests between nodes are lost or overtaken, which no failure detector notices."""

    name = "lost-messages"
    duration_s = OneOf(1.5, 4.0)
    is_steady = False

    def affects(self, world):
        """It patches the nodes of every region."""
        return True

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


# -- series of faults ------------------------------------------------------------------------------


class Series(Fault):
    """Short faults in quick succession."""

    weight = 0.5
    is_steady = False

    def begin(self):
        self.steps = []

    async def step(self, fault, duration_s, victims, *, then_s=0):
        usual = {"name": self.name, "region": self.region}
        step = fault.using(victims=victims, duration_s=duration_s, **usual)(self.site)
        self.steps.append(step)
        step.aim()
        await step.run()
        await asyncio.sleep(then_s)


class FlappingPartition(Series):
    name = "flapping-partition"
    scopes = ("half",)

    async def last(self):
        for _ in range(3):
            await self.step(Partition, 0.7, self.victims, then_s=0.7)


class ShiftingMinority(Series):
    """One node after another is cut off, so that each key has several Paxos terms."""

    name = "shifting-minority"

    async def last(self):
        for node in self.rng.sample(self.world.names, 3):
            await self.step(Partition, 1.5, [node])


class Stutter(Series):
    """One node after another stalls for less than the grace period."""

    name = "stutter"

    async def last(self):
        for _ in range(6):
            await self.step(Pause, 0.4, [self.rng.choice(self.site.entry_nodes)], then_s=0.2)


class IsolatedCrash(Kill):
    """A node stores writes that it cannot send, and is killed before they time out."""

    name = "isolated-crash"
    scopes = ("node",)

    def begin(self):
        """The crash follows in `last`."""

    async def last(self):
        links = list(product(self.victims, self.others))
        links = [link for link in links if not self.world.network.link(*link).cut]
        for link in links:
            self.world.network.cut(*link, Cut.DROP)
        await asyncio.sleep(0.03)
        super().begin()
        for link in links:
            if not self.is_cut_by_another_fault(link):
                self.world.network.heal(*link)
        await super().last()


FAULTS = (
    Kill,
    PowerOff,
    Blackout,
    LoseDisk,
    Pause,
    ClockJump,
    SlowDisk,
    HangingDisk,
    FullDisk,
    BusyDisks,
    BusyLinks,
    BusyProcessors,
    Partition,
    OneWayPartition,
    BrokenLink,
    OneWayLink,
    Isolation,
    RandomLinks,
    SlowNode,
    SlowLink,
    RegionOutage,
    PartialRegionOutage,
    RandomSlowLinks,
    FlappingPartition,
    ShiftingMinority,
    Stutter,
    IsolatedCrash,
    Resets,
    LostMessages,
)
