"""The faults of a round, and what they mean for the writes that meet them."""

import asyncio
import math
from dataclasses import dataclass
from itertools import permutations, product

from chaos.simulation.links import Cut
from tests.simulation.swarm.causal.plans import CALM_FAULTS

DURATIONS_S = (1.5, 4.0)
FLAP_S = 0.7
SLOW_LINK_S = 0.06
STALL_S = 0.4
RECONNECT_S = 2.0
"""This long after a fault, the nodes can reach each other again."""


@dataclass(slots=True)
class Period:
    """The time of one fault.

    Attributes:
        nodes: those that are stopped, or are on the smaller side of a partition.
        is_partition: no message passes between `nodes` and the other nodes.
        is_crash: the processes of `nodes` were killed.
    """

    nodes: frozenset[str]
    began_s: float
    ended_s: float = math.inf
    is_partition: bool = False
    is_crash: bool = False

    @property
    def recovered_s(self):
        return self.ended_s + RECONNECT_S


class Faults:
    """Has a method for each fault of a plan. A fault is over when its method returns."""

    def __init__(self, site):
        self._site = site
        self._world = site.world
        self._rng = site.world.rng("faults")
        self._periods = []
        self._slow_periods = []

    def classify(self, write, fault):
        """Record what the faults so far mean for a write of the round that has just settled."""
        write.settled_s = self._site.now_s()
        is_at_faulty_node = False
        meets_onset = False
        has_met_fault = False
        for number, period in enumerate(self._periods):
            if period.began_s <= write.ended_s and write.began_s <= period.recovered_s:
                has_met_fault = True
                is_at_faulty_node |= not period.nodes.isdisjoint(write.nodes)
            meets_onset |= write.began_s <= period.began_s <= write.ended_s
            sides = {node in period.nodes for node in write.nodes}
            is_within = period.began_s < write.began_s and write.ended_s < period.ended_s
            if period.is_partition and is_within and len(sides) == 1:
                write.side = (number, sides.pop())
        is_minor = fault == "region_cut" or (fault in CALM_FAULTS and not is_at_faulty_node)
        write.is_calm = is_minor or not has_met_fault
        write.may_bypass = self._site.globe is not None and any(
            period.began_s <= write.ended_s and write.began_s <= period.ended_s
            for period in self._slow_periods
        )
        skews_ms = {machine.skew_ms for machine in self._world.machines.values()}
        write.may_seem_late = self._site.globe is not None and len(skews_ms) > 1
        # An overwrite that a fault interrupts may compete by time, although few primaries have it.
        is_complete = write.is_acknowledged and not meets_onset
        write.spread_s = write.ended_s if is_complete else write.settled_s

    async def none(self):
        pass

    async def slow_links(self):
        """A third of the links are slow, so that a write reaches some replicas much later."""
        pairs = [*permutations(self._world.names, 2)]
        links = [
            self._world.network.link(*pair) for pair in self._rng.sample(pairs, len(pairs) // 3)
        ]
        for link in links:
            link.base_s += SLOW_LINK_S
        await self._stay_slow(max(DURATIONS_S))
        for link in links:
            link.base_s -= SLOW_LINK_S

    async def stalls(self):
        """One node after another stalls for less than the grace period."""
        for _ in range(6):
            self._world.pause(name := self._rng.choice(self._world.names))
            await self._stay_slow(STALL_S)
            self._world.resume(name)
            await asyncio.sleep(STALL_S / 2)

    async def kill(self, count=1, *, silent=False):
        names = self._rng.sample(self._world.names, count)
        period = self._begin(names)
        period.is_crash = True
        self._site.stopped = {*names}
        for name in names:
            self._world.crash(name, silent=silent)
        await asyncio.sleep(self._rng.choice(DURATIONS_S))
        await asyncio.gather(*map(self._world.start, names))
        self._end(period)

    async def power_off(self):
        await self.kill(silent=True)

    async def kill_two(self):
        await self.kill(2, silent=self._rng.random() < 0.5)

    async def pause(self, count=1):
        names = self._rng.sample(self._world.names, count)
        period = self._begin(names)
        self._site.stopped = {*names}
        for name in names:
            self._world.pause(name)
        await asyncio.sleep(self._rng.choice(DURATIONS_S))
        for name in names:
            self._world.resume(name)
        self._end(period)

    async def pause_two(self):
        await self.pause(2)

    async def isolate(self):
        await self._cut(self._rng.sample(self._world.names, 1))

    async def split(self):
        await self._cut(self._half())

    async def flapping_split(self):
        side = self._half()
        for _ in range(3):
            await self._cut(side, duration_s=FLAP_S)
            await asyncio.sleep(FLAP_S)

    async def one_way(self):
        await self._cut(self._half(), is_one_way=True)

    async def region_cut(self):
        await self._cut(self._world.names)

    def _half(self):
        return self._rng.sample(self._world.names, len(self._world.names) // 2)

    async def _cut(self, side, *, duration_s=None, is_one_way=False):
        """Cut these nodes off from all others, in every region."""
        network = self._world.network
        mode = self._rng.choice([Cut.DROP, Cut.STALL] if is_one_way else [*Cut])
        self._world.trace.note_readable_event(f"{side} are cut off: {mode.value}")
        period = self._begin(side, is_partition=not is_one_way)
        names = [name for world in self._site.worlds.values() for name in world.machines]
        for one, other in product(side, [name for name in names if name not in side]):
            network.cut(one, other, mode)
            if not is_one_way:
                network.cut(other, one, mode)
        await asyncio.sleep(duration_s or self._rng.choice(DURATIONS_S))
        network.heal_all()
        self._end(period)

    async def _stay_slow(self, duration_s):
        now_s = self._site.now_s()
        self._slow_periods.append(Period(frozenset(), now_s, now_s + duration_s))
        await asyncio.sleep(duration_s)

    def _begin(self, names, *, is_partition=False):
        period = Period(frozenset(names), self._site.now_s(), is_partition=is_partition)
        self._periods.append(period)
        return period

    def _end(self, period):
        self._world.trace.note_readable_event("the fault ends")
        period.ended_s = self._site.now_s()
        self._site.stopped = set()
