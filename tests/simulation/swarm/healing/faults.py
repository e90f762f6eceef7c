"""Faults that make stand-ins accept writes, and a throttle that makes their hints last."""

import asyncio
from contextlib import contextmanager
from itertools import product
from unittest.mock import patch

from chaos.simulation.links import Cut
from dynamo.node.repair import handoff
from tests.planted.replacing import replaced
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.parts import faults

THROTTLED_BATCH = 1
THROTTLED_PAUSE_S = 2.0


class _MissedWrites(faults.Fault):
    """The victims miss writes. They are random nodes, or all the primaries of one partition."""

    duration_s = OneOf(1.5, 3.0, 4.5, 6.0)
    hits_all_primaries = OneOf(False, True)

    @property
    def entry_nodes(self):
        """The nodes through which clients write during the fault."""
        return self.world.names if self.is_partition else self.others

    def _choose_primaries(self):
        replicas = self.rng.choice(self.world.node(self.world.names[0]).ring.placement.replicas)
        return list(replicas[: self.site.workloads[0].n])

    def _choose_victims(self):
        names = self.world.names
        victims = self.rng.sample(names, self.rng.choice((2, 2, 3)))
        return (self._choose_primaries() if self.hits_all_primaries else victims)[: len(names) - 2]


class OneNodeCutOff(_MissedWrites, faults.LinkFault):
    """One primary loses the others, which the stand-ins still reach."""

    name = "one-node-cut-off"
    entry_nodes = ()

    def _choose_victims(self):
        first, *others = self._choose_primaries()
        self.entry_nodes = [first]
        return others

    def choose_links(self):
        return [*product(self.entry_nodes, self.victims), *product(self.victims, self.entry_nodes)]


def _missing_writes(fault, **attributes):
    return type(fault.__name__, (_MissedWrites, fault), attributes)


PARTITION = _missing_writes(faults.Partition, weight=2)
ONE_WAY = _missing_writes(faults.OneWayPartition, weight=2, modes=tuple(Cut))
KILL, POWER_OFF, PAUSE = map(_missing_writes, (faults.Kill, faults.PowerOff, faults.Pause))
FAULTS = (PARTITION, ONE_WAY, KILL, POWER_OFF, PAUSE, OneNodeCutOff)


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
