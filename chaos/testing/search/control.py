"""Injects and heals faults in a simulated cluster, as `breakable/control.py` does in a real one."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from typing import Final

from chaos.clusters.cluster_state import ClusterState, ShownNode
from chaos.errors import ClusterError
from chaos.faults import links
from chaos.faults.active import CUTS, ActiveFaults
from chaos.faults.fault import VERBS, FaultSpec
from chaos.faults.links import CutKind
from chaos.faults.plans import Cut, Disturbed, FaultPlan
from chaos.simulation.application import CLIENT
from chaos.simulation.faults import FaultApplier
from chaos.simulation.world import World, until
from chaos.testing.search.cases import FaultInterval

_SETTLE_S_MAX: Final = 120.0
_LOOK_S: Final = 0.1


class SimulatedFaultControl:
    """The faults of a simulated cluster. Change `faults`, then call `follow` to apply them.

    Attributes:
        faults: the faults that should be active.
        spans: when each fault so far began and ended.
        recoveries: for each call of `recovered`, when it ended and how many hints were delivered.
    """

    def __init__(self, world: World) -> None:
        self.faults = ActiveFaults()
        self.spans: list[FaultInterval] = []
        self.recoveries: list[tuple[float, int]] = []
        self._world = world
        self._fault_applier = FaultApplier(world)
        self._held: dict[object, AsyncExitStack] = {}
        self._lock = asyncio.Lock()
        self._delivered_hint_count = 0

    def begin(self, spec: FaultSpec) -> FaultInterval:
        """Add a fault to `faults`, under the key `id(span)`. Raises `SettingError` if invalid."""
        span = FaultInterval(spec.among(self._world.names), self._world.loop.time())
        self.faults.begin(id(span), spec, self._world.names)
        self.spans.append(span)
        return span

    async def follow(self) -> None:
        """Apply `faults` to the simulated links and nodes, and undo the faults that have ended."""
        for span in self.spans:
            if id(span) not in self.faults:
                span.until_s = min(span.until_s, self._world.loop.time())
        async with self._lock:
            wanted = dict(self._plans())
            # Begin new faults before ending old ones, so that no cut link opens in between.
            for key, plan in wanted.items():
                if key not in self._held:
                    self._held[key] = AsyncExitStack()
                    await self._held[key].enter_async_context(self._fault_applier.broken(plan))
            for key in [key for key in self._held if key not in wanted]:
                await self._held.pop(key).aclose()

    def _plans(self) -> Iterator[tuple[object, FaultPlan]]:
        if ways := frozenset(self.faults.faults_by_direction(*CUTS)):
            yield ways, Cut(ways=ways, kind=CutKind.DROP, said="cuts")
        for way, spec in sorted(self.faults.faults_by_direction("delay").items()):
            toxics = {link: [links.latency(stream, spec.delay_ms)] for link, stream in way.streams}
            yield (way, spec.delay_ms), Disturbed(kind="latency", toxics=toxics, said=str(way))
        for verb in ("lose-replies", "clock", "pause", "kill"):
            for node, spec in sorted(self.faults.faults_by_node(verb).items()):
                alone = FaultSpec(verb, ((node,),), offset_s=spec.offset_s)
                yield alone, alone.plans(self._world.names, [CLIENT])[0]

    async def noticed(self) -> None:
        """Apply the faults, and wait until every node's failure detector reflects them."""
        await self.follow()
        await self._until(self._have_noticed, "the nodes have not noticed the change")

    async def repaired(self) -> None:
        """Like `noticed`, and also wait until all hints for reachable nodes are delivered."""
        await self.noticed()
        await self._until(self._are_hints_delivered, "hints still wait")

    async def recovered(self) -> None:
        """End all faults, and wait until the hints are delivered and all replicas are equal."""
        world = self._world
        self.faults.end(VERBS)
        await self.repaired()
        await self._until(lambda: not world.unwell(), "the nodes do not agree on the cluster")
        await self._until(self._are_clocks_synchronised, "the nodes do not agree on the time")
        deadline_s = world.loop.time() + _SETTLE_S_MAX
        while not await self._are_replicas_equal():
            if world.loop.time() > deadline_s:
                raise ClusterError(
                    f"replicas still differ {_SETTLE_S_MAX:g} s after the last fault;"
                    " does a task of the application go on writing?"
                )
            await asyncio.sleep(_LOOK_S)
        delivered = sum(node.stores.hints.counts.delivered for node in world.running())
        self.recoveries.append((world.loop.time(), delivered - self._delivered_hint_count))
        self._delivered_hint_count = delivered

    async def _until(self, condition: Callable[[], bool], otherwise: str) -> None:
        try:
            await until(condition, within_s=_SETTLE_S_MAX, every_s=_LOOK_S)
        except TimeoutError:
            raise ClusterError(f"after {_SETTLE_S_MAX:g} s, {otherwise}") from None

    def _situation(self) -> ClusterState:
        stopped = {*self.faults.faults_by_node("kill", "pause")}
        states = ("serving", "stopped")
        delays = self.faults.faults_by_direction("delay").items()
        return ClusterState(
            nodes={name: ShownNode("", states[name in stopped]) for name in self._world.names},
            cuts=[(way.source, way.target) for way in self.faults.faults_by_direction(*CUTS)],
            delays=[(way.source, way.target, spec.delay_ms) for way, spec in delays],
        )

    def _have_noticed(self) -> bool:
        world, situation = self._world, self._situation()
        serving = situation.serving
        return all(world.machines[name].serving for name in world.names if name in serving) and all(
            situation.expects_up(node, other) in (None, world.thinks(node, other) == "up")
            for node in serving
            for other in world.names
            if other != node
        )

    def _are_clocks_synchronised(self) -> bool:
        return not any(node.time.why_unsynchronised for node in self._world.running())

    def _are_hints_delivered(self) -> bool:
        situation = self._situation()
        return not any(
            situation.expects_up(node.view.me, target)
            for node in self._world.running()
            for target in node.stores.hints.targets()
        )

    async def _are_replicas_equal(self) -> bool:
        report = await self._world.call(
            self._world.names[0],
            lambda node: node.divergence.report(keys_max=0, timeout_s=_SETTLE_S_MAX),
        )
        return report.equal
