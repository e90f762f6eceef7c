"""Faults that make stand-ins accept writes, and a throttle that makes their hints last."""

import asyncio
from contextlib import contextmanager
from itertools import permutations
from unittest.mock import patch

from chaos.simulation.links import Cut
from dynamo.node.repair import handoff
from tests.planted.replacing import replaced

THROTTLED_BATCH = 1
THROTTLED_PAUSE_S = 2.0


class Fault:
    """The fault of one round.

    Attributes:
        victims: the nodes that miss writes.
        entry_nodes: the nodes through which clients write during the fault.
    """

    def __init__(self, world, planned, n, rng):
        self._world = world
        self._kind = planned.fault
        self._rng = rng
        names = world.names
        primaries = [*rng.choice(world.node(names[0]).ring.placement.replicas)[:n]]
        if self._kind == "one_node_cut_off":  # the stand-ins still reach the victims
            self.entry_nodes = primaries[:1]
            self.victims = primaries[1:]
            return
        victims = rng.sample(names, rng.choice((2, 2, 3)))
        self.victims = (primaries if planned.hits_all_primaries else victims)[: len(names) - 2]
        others = [name for name in names if name not in self.victims]
        self.entry_nodes = names if self._kind == "partition" else others

    def begin(self):
        world = self._world
        mode = self._rng.choice([*Cut])
        world.trace.note_readable_event(f"fault: {self._kind} {self.victims}, {mode.value}")
        for link in permutations(world.names, 2):
            if self._is_cut(*link):
                world.network.cut(*link, mode)
        for name in self.victims:
            if self._kind == "pause":
                world.pause(name)
            elif self._kind in ("kill", "power_off"):
                world.crash(name, silent=self._kind == "power_off")

    def _is_cut(self, source, target):
        is_inbound = source not in self.victims and target in self.victims
        is_outbound = source in self.victims and target not in self.victims
        if self._kind == "partition":
            return is_inbound or is_outbound
        if self._kind == "one_node_cut_off":
            return (is_inbound or is_outbound) and self.entry_nodes[0] in (source, target)
        return {"inbound": is_inbound, "outbound": is_outbound}.get(self._kind, False)

    async def end(self):
        world = self._world
        world.trace.note_readable_event("the fault ends")
        world.network.heal_all()
        for name in world.names:
            if world.machines[name].is_paused:
                world.resume(name)
        stopped = [name for name in world.names if world.machines[name].process is None]
        await asyncio.gather(*map(world.start, stopped))


class HandoffThrottle:
    """Slows background handoff to one hint every two seconds per holder, as a heavy load would."""

    def __init__(self):
        self.is_active = True

    @contextmanager
    def installed(self):
        def with_slow_pacer(construct):
            def construct_throttled(part, *arguments, **options):
                construct(part, *arguments, **options)
                part._pacer = _SlowPacer(self)

            return construct_throttled

        with (
            replaced(handoff.Handoff, "__init__", with_slow_pacer),
            patch.object(handoff, "BATCH", THROTTLED_BATCH),
        ):
            yield self


class _SlowPacer:
    def __init__(self, throttle):
        self._throttle = throttle
        self._turn = asyncio.Lock()

    @property
    def is_load_light(self):
        return not self._throttle.is_active

    async def admit(self, _units=1):
        async with self._turn:
            if self._throttle.is_active:
                await asyncio.sleep(THROTTLED_PAUSE_S)
