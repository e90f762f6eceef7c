"""Applies the faults of `model/faults.py` to a simulated cluster.

Network faults are translated to the same toxics as for Toxiproxy, and the simulated network is
configured from these toxics. So faults may overlap, and act alike on real and simulated nodes.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial

from chaos.errors import SettingError
from chaos.faults import links
from chaos.faults.links import Link, LinkEffect, Toxic, ToxicKind
from chaos.faults.plans import ClockOff, Cut, DiskFull, Disturbed, FaultPlan, Killed, Moment, Paused
from chaos.simulation import links as simulated
from chaos.simulation.process import ProcessDied
from chaos.simulation.world import Machine, World
from dynamo.core.ids import NodeId


class FaultApplier:
    """Applies faults to a simulated cluster.

    If kills or pauses of a node overlap, it stays down or paused until the last one has ended.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._effects: dict[str, LinkEffect] = {}
        self._of_nodes: list[Killed | Paused | ClockOff | DiskFull] = []
        self._numbers = itertools.count()
        self._jitter = world.rng("jitter")

    @asynccontextmanager
    async def broken(self, fault: FaultPlan) -> AsyncIterator[None]:
        """Keep a fault active during the block. Leaving the block restarts the killed nodes.

        Raises:
            SettingError: the simulation does not have this fault.
        """
        match fault:
            case Cut():
                hosts = {name for way in fault.ways for name in (way.source, way.target)}
                effect = links.cut(fault.ways, fault.kind, links.all_links(hosts))
                with self._network(effect, fault.said):
                    yield
            case Disturbed():
                effect = links.disturb_each(f"toxic{next(self._numbers)}", fault.toxics)
                with self._network(effect, fault.said):
                    yield
            case Killed(moment=Moment.ANY) | Paused() | ClockOff() | DiskFull():
                nodes = fault.nodes if isinstance(fault, Killed | DiskFull) else (fault.node,)
                self._of_nodes.append(fault)
                try:
                    await self._set_nodes(nodes)
                    if isinstance(fault, Killed) and fault.wiped:
                        self._world.wipe(nodes[0])
                    yield
                finally:
                    self._of_nodes.remove(fault)
                    await self._set_nodes(nodes)
            case _:
                raise SettingError(f"the simulation does not have {fault}; use real nodes")

    # -- the network -----------------------------------------------------------------------------

    @contextmanager
    def _network(self, effect: LinkEffect, said: str) -> Iterator[None]:
        for toxic in (toxic for named in effect.toxics.values() for toxic in named.values()):
            at_once = links.timeout(toxic.stream, 0), links.reset_peer(toxic.stream)
            if toxic.kind is not ToxicKind.LATENCY and toxic not in at_once:
                raise SettingError(f"the simulation has no toxic {toxic.kind}; use real nodes")
        name = str(next(self._numbers))
        self._world.trace.note(f"begins: {said}")
        self._effects[name] = effect
        self._set_links(effect.links)
        try:
            yield
        finally:
            self._world.trace.note(f"ends: {said}")
            del self._effects[name]
            self._set_links(effect.links)

    def _set_links(self, changed: Iterable[Link]) -> None:
        network = self._world.network
        for link in sorted(changed):
            state = links.state(link, self._effects.values())
            for which, stream in zip(links.Stream, network.streams(*link), strict=True):
                toxics = [toxic for toxic in state.toxics.values() if toxic.stream is which]
                delays = [t for t in toxics if t.kind is ToxicKind.LATENCY and not t.is_stall]
                stream.delay_s = partial(self._delay_s, delays) if delays else None
                stream.resets = any(toxic.kind is ToxicKind.RESET_PEER for toxic in toxics)
                network.cut_stream(stream, _cut(toxics) if state.enabled else simulated.Cut.REFUSE)

    def _delay_s(self, delays: Sequence[Toxic]) -> float:
        draw = self._jitter.uniform
        each = (toxic.attributes for toxic in delays)
        return sum(one["latency"] + draw(-one["jitter"], one["jitter"]) for one in each) / 1000

    # -- nodes -----------------------------------------------------------------------------------

    async def _set_nodes(self, nodes: Sequence[str]) -> None:
        machines = [self._world.machines[NodeId(node)] for node in nodes]
        if stopped := [machine for machine in machines if self._set_node(machine)]:
            await asyncio.gather(*(self._start(machine) for machine in stopped))

    async def _start(self, machine: Machine) -> None:
        if self._set_node(machine):  # another fault may have begun or ended meanwhile
            with suppress(ProcessDied):
                await self._world.start(machine.name)
            self._set_node(machine)

    def _set_node(self, machine: Machine) -> bool:
        """Apply the active faults to a machine. Returns whether its node must now be started."""
        world, name = self._world, machine.name
        faults = [
            fault
            for fault in self._of_nodes
            if name in (fault.nodes if isinstance(fault, Killed | DiskFull) else (fault.node,))
        ]
        skew_ms = round(1000 * sum(one.offset_s for one in faults if isinstance(one, ClockOff)))
        if skew_ms != machine.skew_ms:
            world.set_clock(name, skew_ms)
        machine.disk.full = any(isinstance(one, DiskFull) for one in faults)
        kills = [one for one in faults if isinstance(one, Killed)]
        if machine.process is None:
            return not kills
        if kills:
            world.crash(name, silent=kills[0].power_cut)
        elif any(isinstance(one, Paused) for one in faults) != machine.frozen:
            (world.thaw if machine.frozen else world.freeze)(name)
        return False


def _cut(toxics: Sequence[Toxic]) -> simulated.Cut | None:
    if any(toxic.kind is ToxicKind.TIMEOUT for toxic in toxics):
        return simulated.Cut.DROP
    return simulated.Cut.STALL if any(toxic.is_stall for toxic in toxics) else None
