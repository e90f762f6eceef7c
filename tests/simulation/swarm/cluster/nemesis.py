"""What goes wrong in a simulation, drawn from the seed: on links, machines, clocks and disks.

A trouble begins, lasts, and is undone; several go on at once. One may end another's early (two cuts
of the same link), which is nothing that could not happen.

    links       cut, isolate, split, bridge, ring, swizzle, flap, reset
    machines    kill, power, freeze, clock
    time        one clock, suspend: most clocks stay right, so the true time can be judged
    disks       full, flush, full in move, short
    sickness    hang, crawl, slow: of the disk or network of a machine that stays up
    planned     restart: a graceful one, which is no fault
    losses      wipe, tail, rot: what was durable is gone; on one machine of a world at most

Cuts and crashes are the lab's faults (`chaos/faults/`). They act on whole hosts here, below the
streams that a proxy sees. The others need the inside of a machine. "swizzle" is FoundationDB's:
links stop one by one and come back in another order, which finds what no clean cut does.
"""

import asyncio
import math
import random
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import partial

from chaos.errors import SettingError
from chaos.faults.fault import Fault
from chaos.faults.generator import CUT_SHAPES, FaultTarget, Shape
from chaos.simulation.links import Cut
from chaos.simulation.process import ProcessDied
from chaos.simulation.world import SUPERVISED_S, Machine, World
from dynamo.core.ids import NodeId
from dynamo.storage.engine import TREES_PREFIX
from dynamo.storage.memory_engine import CommitFault as DiskFault
from dynamo.storage.records import prefix_range_end
from dynamo.storage.tables import Table
from tests.simulation.support.full_disks import FULL_IN_MOVE, fill_in_move, run_short
from tests.simulation.support.sickness import SICKNESS, fall_sick

CLOCK_JUMP_MS_MAX = 60_000

LINKS = ("cut", "isolate", "split", "bridge", "ring", "swizzle", "flap", "reset")
MACHINES = ("kill", "power", "freeze", "clock")
TIME = ("one clock", "suspend")
DISKS = ("full", "flush")
LOSSES = ("wipe", "tail", "rot")
SHORT, RESTART = "short", "restart"


ROTTING = (Table.OBJECTS, Table.TREES, Table.HINTS, Table.HINT_ORDER, Table.TOMBSTONES)
"""Where records rot. The stored trees do too; the rest of `META` is often written anew."""

LIE_S_MAX = 4.0
"""A disk that goes back by more than a tombstone takes to be collected brings the value back.

That is a risk of `durability = "os"` (promises.md, "Outdated data").
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Troubles:
    """How much goes wrong, and what.

    Attributes:
        at_once: how many troubles go on at the same time at most.
        pause_s: mean time between the end of one and the next.
        lasts_s: mean duration.
        kinds: what happens; one that is named twice is twice as likely.
        loser: the one machine that may lose what is on its disk; who draws `LOSSES` names it.
        link_bytes_per_s: if not 0, the rate of each link. A copy can then outlast a request.
    """

    at_once: int = 2
    pause_s: float = 1.0
    lasts_s: float = 2.0
    kinds: Sequence[str] = LINKS + MACHINES
    loser: NodeId | None = None
    link_bytes_per_s: float = 0.0


Links = Sequence[tuple[NodeId, NodeId]]
"""Directed: from the first to the second."""


class Nemesis:
    """Makes trouble.

    Attributes:
        counts: how often each kind has happened.
    """

    def __init__(self, world: World, troubles: Troubles) -> None:
        self.counts: Counter[str] = Counter()
        self._world = world
        self._troubles = troubles
        self._kinds: dict[str, Callable[[random.Random, float], Coroutine[None, None, bool]]] = {
            **{name: partial(self._cut_shape, shape) for name, shape in CUT_SHAPES.items()},
            "swizzle": self._swizzle,
            "flap": self._flap,
            "reset": self._reset,
            "kill": self._kill,
            "power": self._power_cut,
            "freeze": self._freeze,
            "clock": self._turn_clock,
            "one clock": self._turn_one_clock,
            "suspend": self._suspend,
            "full": self._fill_disk,
            FULL_IN_MOVE: partial(fill_in_move, world),
            SHORT: partial(run_short, world),
            **{kind: partial(fall_sick, world, kind) for kind in SICKNESS},
            RESTART: self._restart,
            "flush": self._fail_flush,
            "wipe": self._wipe,
            "tail": self._lose_tail,
            "rot": self._rot,
        }

    async def run(self, until_s: float) -> None:
        """Make trouble until then; what has begun is undone."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._supervise(until_s))
            if self._troubles.link_bytes_per_s:
                group.create_task(self._limit_rates(until_s))
            for number in range(self._troubles.at_once):
                group.create_task(self._one_after_the_other(number, until_s))

    async def strike(self, name: NodeId, rng: random.Random) -> None:
        """Kill, freeze or cut off one running node for a while."""
        machine, lasts_s = self._world.machines[name], rng.expovariate(1.0) * 2
        match rng.choice(["kill", "kill", "freeze", "isolate"]):
            case "kill":
                await self._kill(rng, lasts_s, machine)
            case "freeze":
                await self._freeze(rng, lasts_s, machine)
            case _:
                await self._cut(self._isolating(name), rng, lasts_s)

    async def _limit_rates(self, until_s: float) -> None:
        self._world.network.limit_bandwidth(self._troubles.link_bytes_per_s)
        await asyncio.sleep(until_s - self._world.loop.time())
        self._world.network.limit_bandwidth(math.inf)

    async def _supervise(self, until_s: float) -> None:
        while self._world.loop.time() < until_s:
            await asyncio.sleep(SUPERVISED_S)
            await self._world.restart_exited_nodes()

    async def _one_after_the_other(self, number: int, until_s: float) -> None:
        world, troubles = self._world, self._troubles
        rng = world.rng(f"nemesis/{number}")
        while True:
            await asyncio.sleep(rng.expovariate(1.0) * troubles.pause_s)
            if world.loop.time() >= until_s:
                return
            kind, lasts_s = rng.choice(troubles.kinds), rng.expovariate(1.0) * troubles.lasts_s
            if rng.random() < 0.3:
                lasts_s /= 20  # hardly long enough to be noticed
            if await self._kinds[kind](rng, lasts_s):
                self.counts[kind] += 1

    # -- links -------------------------------------------------------------------------------------

    async def _cut_shape(self, shape: Shape, rng: random.Random, lasts_s: float) -> bool:
        try:
            links = self._links_of(shape(FaultTarget(rng, self._world.names)))
        except SettingError:  # the world has too few nodes for this shape
            return False
        return await self._cut(links, rng, lasts_s)

    async def _swizzle(self, rng: random.Random, lasts_s: float) -> bool:
        """Nodes are cut off one by one, and come back one by one in another order."""
        names = rng.sample(self._world.names, rng.randint(2, len(self._world.names)))
        mode, step_s = rng.choice(list(Cut)), lasts_s / (2 * len(names))
        for name in names:
            self._begin(self._isolating(name), mode)
            await asyncio.sleep(rng.random() * 2 * step_s)
        for name in rng.sample(names, len(names)):
            self._end(self._isolating(name))
            await asyncio.sleep(rng.random() * 2 * step_s)
        return True

    async def _flap(self, rng: random.Random, lasts_s: float) -> bool:
        """A link that comes and goes."""
        one, other = rng.sample(self._world.names, 2)
        links = [(one, other)] if rng.random() < 0.3 else [(one, other), (other, one)]
        for _ in range(rng.randint(3, 8)):
            await self._cut(links, rng, lasts_s / 8)
            await asyncio.sleep(rng.random() * lasts_s / 8)
        return True

    async def _reset(self, rng: random.Random, lasts_s: float) -> bool:
        """The connections between two nodes break."""
        one, other = rng.sample(self._world.names, 2)
        self._note(f"reset {one} {other}")
        self._world.network.reset(one, other)
        return True

    def _links_of(self, fault: Fault) -> Links:
        nodes = [*dict.fromkeys([*self._world.names, *fault.nodes])]  # one may have left meanwhile
        return [(one.source, one.target) for one in sorted(fault.directions(nodes))]

    def _isolating(self, name: NodeId) -> Links:
        return self._links_of(Fault.of("split", name)) if len(self._world.names) > 1 else []

    async def _cut(self, links: Links, rng: random.Random, lasts_s: float) -> bool:
        if not links:
            return False
        self._begin(links, rng.choice(list(Cut)))
        await asyncio.sleep(lasts_s)
        self._end(links)
        return True

    def _begin(self, links: Links, mode: Cut) -> None:
        self._note(f"{mode.value} {_text(links)}")
        for source, target in links:
            self._world.network.cut(source, target, mode)

    def _end(self, links: Links) -> None:
        self._note(f"heal {_text(links)}")
        for source, target in links:
            self._world.network.heal(source, target)

    # -- machines ----------------------------------------------------------------------------------

    async def _kill(
        self, rng: random.Random, lasts_s: float, machine: Machine | None = None
    ) -> bool:
        """A process is killed, or its machine loses power; then it starts again."""
        machine = machine or self._running(rng)
        if machine is None:
            return False
        await self._keep_down(Fault.of(_draw_crash(rng), machine.name), lasts_s)
        return True

    async def _restart(self, rng: random.Random, lasts_s: float) -> bool:
        """As in a rolling restart: only while all is well, and after the requests under way."""
        world = self._world
        if world.describe_disagreements() or not all(
            world.machines[name].is_serving for name in world.names
        ):
            return False
        machine = world.machines[rng.choice(world.names)]
        world.note_fault(machine.name, f"{machine.name} drains")
        await world.call(machine.name, lambda node: node.drain())
        await world.stop(machine.name)
        await asyncio.sleep(lasts_s)
        await self._start(machine)
        return True

    async def _power_cut(self, rng: random.Random, lasts_s: float) -> bool:
        """Several machines lose power, or are all killed, at the same moment."""
        running = [m for m in self._world.machines.values() if m.process is not None]
        machines = rng.sample(running, rng.randint(0, len(running)))
        kind = _draw_crash(rng)
        if not machines:
            await asyncio.sleep(lasts_s)
            return False
        await self._keep_down(Fault.of(kind, [machine.name for machine in machines]), lasts_s)
        return True

    async def _keep_down(self, fault: Fault, lasts_s: float) -> None:
        machines = [self._world.machines[node] for node in fault.nodes]
        for machine in machines:
            self._world.crash(machine.name, silent=fault.kind == "power-cut")
        await asyncio.sleep(lasts_s)
        await (
            self._start(*machines)
            if len(machines) == 1
            else asyncio.gather(*map(self._start, machines))
        )

    async def _freeze(
        self, rng: random.Random, lasts_s: float, machine: Machine | None = None
    ) -> bool:
        """A process stands still."""
        machine = machine or self._running(rng)
        if machine is None or machine.is_paused:
            return False
        process = machine.process
        self._world.pause(machine.name)
        await asyncio.sleep(lasts_s)
        if machine.process is process:
            self._world.resume(machine.name)
        return True

    async def _turn_clock(self, rng: random.Random, lasts_s: float) -> bool:
        """A clock on the wall jumps, and stays wrong."""
        name = rng.choice(self._world.names)
        self._world.set_clock(name, rng.randint(-CLOCK_JUMP_MS_MAX, CLOCK_JUMP_MS_MAX))
        return True

    async def _turn_one_clock(self, rng: random.Random, lasts_s: float) -> bool:
        """The clock of one machine, always the same, jumps by seconds or by an hour, or back."""
        name = self._world.rng("one clock").choice([*self._world.machines][:3])
        skew_ms = rng.choice([0, rng.randint(5000, CLOCK_JUMP_MS_MAX), 3_600_000])
        self._world.set_clock(name, rng.choice([-1, 1]) * skew_ms)
        return True

    async def _suspend(self, rng: random.Random, lasts_s: float) -> bool:
        """All machines sleep, or one. Monotonic clocks stand still meanwhile."""
        world, machine = self._world, self._running(rng)
        if machine is None or machine.is_paused or rng.random() < 0.5:
            world.suspend_all(rng.choice([3.0, 30.0, 8 * 3600.0]))
            return True
        process, lasts_s = machine.process, max(lasts_s, 1.5)
        self._note(f"{machine.name} is suspended")
        world.pause(machine.name)
        while machine.is_paused and lasts_s > 0:  # another trouble may end it early
            await asyncio.sleep(0.05)
            lasts_s -= 0.05
            machine.slept_s += 0.05 * machine.is_paused
        if machine.process is process:
            world.resume(machine.name)
        return True

    # -- disks -------------------------------------------------------------------------------------

    async def _fill_disk(self, rng: random.Random, lasts_s: float) -> bool:
        """A disk has no space for data for a while, or for nothing at all."""
        machine = self._world.machines[rng.choice(self._world.names)]
        self._world.note_fault(machine.name, f"the disk of {machine.name} is full")
        self._world.note_lack_of_space()
        machine.disk.full, machine.disk.exhausted = True, rng.random() < 0.5
        await asyncio.sleep(lasts_s)
        self._world.note_fault(machine.name, f"the disk of {machine.name} has free space")
        machine.disk.full = machine.disk.exhausted = False
        return True

    async def _fail_flush(self, rng: random.Random, lasts_s: float) -> bool:
        """A flush fails: the node must stop by itself, and is started again by its supervisor."""
        machine = self._running(rng)
        if machine is None or machine.is_paused:
            return False
        process, engine = machine.process, machine.engine
        assert engine is not None
        self._note(f"the disk of {machine.name} will fail")
        engine.fail_next_commit(DiskFault.FLUSH)
        await asyncio.sleep(lasts_s)
        if machine.process is not process:
            return engine.failure is not None
        if engine.failure is None:  # nothing was written meanwhile; the disk shall be sound again
            self._world.crash(machine.name)
            await self._start(machine)
            return False
        assert not machine.is_serving, f"{machine.name} serves on a disk that failed"
        return True

    # -- losses ------------------------------------------------------------------------------------

    async def _wipe(self, rng: random.Random, lasts_s: float) -> bool:
        """A machine comes back with an empty disk."""
        machine = self._loser()
        if machine.process is None:
            return False
        self._world.crash(machine.name, silent=rng.random() < 0.5)
        self._world.wipe(machine.name)
        await asyncio.sleep(lasts_s)
        await self._start(machine)
        return True

    async def _lose_tail(self, rng: random.Random, lasts_s: float) -> bool:
        """A disk lies for a while, until a power cut shows it."""
        machine = self._loser()
        self._world.make_disk_ignore_syncs(machine.name)
        await asyncio.sleep(min(lasts_s, LIE_S_MAX))
        if machine.process is None:
            self._world.lose_unsynced_commits(machine.name)
            return True
        self._world.crash(machine.name, silent=True)
        await asyncio.sleep(lasts_s / 2)
        await self._start(machine)
        return True

    async def _rot(self, rng: random.Random, lasts_s: float) -> bool:
        """Some records on a disk have a bit flipped."""
        machine, rotted = self._loser(), 0
        for table in rng.sample(ROTTING, rng.randint(1, 3)):
            keys = [key for key, _ in machine.disk.scan(table, b"", None, 1_000_000)]
            for key in rng.sample(keys, min(len(keys), rng.randint(1, 5))):
                self._world.corrupt(machine.name, table, key, rng)
                rotted += 1
        of_trees = machine.disk.scan(
            Table.META, TREES_PREFIX, prefix_range_end(TREES_PREFIX), 10**6
        )
        if of_trees and rng.random() < 0.5:
            self._world.corrupt(machine.name, Table.META, rng.choice(of_trees)[0], rng)
        return rotted > 0

    # -- helpers -----------------------------------------------------------------------------------

    def _loser(self) -> Machine:
        loser = self._troubles.loser
        assert loser is not None, "nobody is named who may lose data"
        return self._world.machines[loser]

    async def _start(self, machine: Machine) -> None:
        try:
            await self._world.start(machine.name)
        except ProcessDied:
            self._note(f"{machine.name} died again")

    def _running(self, rng: random.Random) -> Machine | None:
        running = [m for m in self._world.machines.values() if m.process is not None]
        return rng.choice(running) if running else None

    def _note(self, text: str) -> None:
        self._world.trace.note_readable_event(text)


def _draw_crash(rng: random.Random) -> str:
    return "power-cut" if rng.random() < 0.5 else "kill"


def _text(links: Links) -> str:
    return " ".join(f"{source}>{target}" for source, target in links)
