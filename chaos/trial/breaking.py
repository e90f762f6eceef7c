"""What a trial can break: links, processes, disks, clocks.

Every fault is logged with the two edges between which it came about, and is taken back when its
block ends, however it ends.
"""

import asyncio
import dataclasses
import itertools
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager
from typing import Final

from chaos.errors import ClusterError, NodeLost
from chaos.model.faults import ClockOff, Cut, Disturbed, FaultPlan, Killed, Lost, Paused
from chaos.model.links import PAST, CutKind, Link, Toxic, Way, disturb_each, unanswered
from chaos.model.recording import Edge, Fault, Mark
from chaos.trial.cluster import Lab
from chaos.trial.fault_log import FaultLog, Pair
from chaos.trial.plan import Change
from chaos.trial.sampling import Sampler
from dynamo.client.client import Client
from dynamo.config import NodeConfig
from dynamo.errors import DynamoError, StartupError
from dynamo.local.node_process import NodeProcess

LOST_FILES: Final = "files that a power cut took something from"


class Breaker:
    """Breaks a running cluster.

    Attributes:
        lab: the cluster.
        figures: what was measured; recorded as they are in the end.
        members: the nodes that were not removed.
    """

    def __init__(
        self, lab: Lab, members: tuple[str, ...], sampler: Sampler, clock_s: Callable[[], float]
    ) -> None:
        self.lab = lab
        self.members = members
        self.figures: dict[str, float] = {}
        self.clock_s = clock_s
        self._nodes = members
        self._sampler = sampler
        self._log = FaultLog()
        self._numbers = itertools.count()
        self._lost: dict[str, int] = {}

    @property
    def faults(self) -> Sequence[Fault]:
        """What was broken so far, and when."""
        return self._log.faults

    @property
    def marks(self) -> Sequence[Mark]:
        """Moments that have a name."""
        return self._log.marks

    def mark(self, name: str) -> None:
        """Give this moment a name."""
        self._log.mark(name, self.clock_s())

    @property
    def serving(self) -> tuple[str, ...]:
        """The members that serve now."""
        return tuple(name for name in self.members if self.lab.nodes[name].state == "serving")

    @asynccontextmanager
    async def broken(self, fault: FaultPlan) -> AsyncIterator[str]:
        """Whatever it is is broken until the end of the block; yields what that is, in words."""
        match fault:
            case Cut():
                broken = self.cut(fault.ways, fault.kind, fault.said)
            case Disturbed():
                broken = self.toxic(fault.kind, fault.toxics, fault.said)
            case Killed():
                broken = self.killed(*fault.nodes, power_cut=fault.power_cut)
            case Lost():
                broken = self._lost_for_good(fault.node)
            case Paused():
                broken = self.paused(fault.node)
            case ClockOff():
                broken = self.clock_off(fault.node, fault.offset_s)
        first = len(self.faults)
        async with broken:
            said = " and ".join(each.said for each in self.faults[first:])
            if isinstance(fault, Killed) and fault.wiped:
                await self.wipe(fault.nodes[0])
            yield said

    # ---- faults of the network

    @asynccontextmanager
    async def cut(self, ways: Collection[Way], kind: CutKind, said: str) -> AsyncIterator[None]:
        """No bytes get through in these ways.

        Args:
            ways: see `links.py`.
            kind: what connections see of it.
            said: in words, for a legend.
        """
        name = f"cut {next(self._numbers)}"
        edge = await self.lab.mesh.cut(name, ways, kind)
        fault = self._log.begin(
            "cut",
            f"{said}, {PAST[kind]}",
            [str(way) for way in sorted(ways)],
            edge,
            apart=unanswered(ways, kind),
        )
        try:
            yield
        finally:
            self._log.end(fault, await self.lab.mesh.heal(name))

    @asynccontextmanager
    async def toxic(
        self, kind: str, toxics: Mapping[Link, Sequence[Toxic]], said: str
    ) -> AsyncIterator[None]:
        """Something is wrong with what these links carry.

        Args:
            kind: `latency`, `bandwidth`, `torn` or `reset`.
            toxics: by link, of nodes or of clients, what Toxiproxy is to do.
            said: in words, for a legend.
        """
        name = f"{kind}-{next(self._numbers)}"
        edge = await self.lab.mesh.apply(name, disturb_each(name, toxics))
        fault = self._log.begin(kind, said, [str(link) for link in sorted(toxics)], edge)
        try:
            yield
        finally:
            self._log.end(fault, await self.lab.mesh.heal(name))

    # ---- faults of processes

    @asynccontextmanager
    async def killed(self, *nodes: str, power_cut: bool = False) -> AsyncIterator[None]:
        """Nodes are dead, as after a crash; at the end of the block they start again, together.

        Args:
            nodes: all die within milliseconds.
            power_cut: their disks lose what was not synced.

        Raises:
            NodeLost: one had died by itself, or does not come back.
        """
        await self._sampler.look()  # the last of this life
        faults = await asyncio.gather(*(self._kill(node, power_cut=power_cut) for node in nodes))
        try:
            yield
        finally:
            starts = (self._start_again(*each) for each in zip(nodes, faults, strict=True))
            for failure in await asyncio.gather(*starts, return_exceptions=True):
                if failure is not None:
                    raise failure

    async def _kill(self, node: str, *, power_cut: bool) -> int:
        edge = await self._timed(self._alive(node).kill())
        said = f"{node} has no power" if power_cut else f"{node} killed"
        fault = self._log.begin("kill", said, [node], edge, apart=self._all_to(node))
        if power_cut:
            lost = await asyncio.to_thread(self.lab.lose_unsynced, node)
            self.figures[LOST_FILES] = self.figures.get(LOST_FILES, 0) + lost
        return fault

    async def _start_again(self, node: str, fault: int) -> None:
        self._log.end(fault, await self._timed(self._started(self.lab.nodes[node])))

    def _alive(self, node: str) -> NodeProcess:
        """Its process, which is to be ended.

        Raises:
            NodeLost: it has ended by itself, and that would go unseen.
        """
        process = self.lab.nodes[node]
        if process.state == "died":
            raise NodeLost(f"{node} ended by itself; its last words: {process.last_words()}")
        return process

    @asynccontextmanager
    async def paused(self, node: str) -> AsyncIterator[None]:
        """The node stands still, its connections open, until the end of the block."""
        process = self.lab.nodes[node]
        begun_s = self.clock_s()
        process.pause()
        edge = Edge(from_s=begun_s, until_s=self.clock_s())
        fault = self._log.begin(
            "pause", f"{node} stands still", [node], edge, apart=self._all_to(node)
        )
        try:
            yield
        finally:
            begun_s = self.clock_s()
            process.resume()
            self._log.end(fault, Edge(from_s=begun_s, until_s=self.clock_s()))

    async def wipe(self, node: str) -> None:
        """Take all data from a node that is down."""
        try:
            edge = await self._timed(asyncio.to_thread(self.lab.nodes[node].wipe))
        except StartupError as error:
            raise ClusterError(f"a disk is not empty: {error}") from error
        self._sampler.disk_lost(node)
        self._log.end(self._log.begin("wipe", f"{node} lost its disk", [node], edge), edge)

    async def lose(self, node: str) -> None:
        """A machine is lost for good, with its disk."""
        await self._sampler.look()
        edge = await self._timed(self._alive(node).kill())
        self._lost[node] = self._log.begin(
            "kill", f"{node} is lost for good", [node], edge, apart=self._all_to(node)
        )
        await self.wipe(node)

    @asynccontextmanager
    async def _lost_for_good(self, node: str) -> AsyncIterator[None]:
        await self.lose(node)
        yield

    async def change(self, change: Change) -> None:
        """An operator changes the members; partitions begin to move.

        Raises:
            ClusterError: the cluster does not do it.
        """
        try:
            async with Client([self.lab.nodes[change.through].url], **self.lab.login) as client:
                shown = await client.plan_changes({"join": change.join, "replace": change.replace})
                edge = await self._timed(client.commit_plan(str(shown["plan"])))
        except DynamoError as error:
            raise ClusterError(f"the members cannot be changed: {error}") from error
        self._log.mark("ordered", edge.from_s)
        for node in change.replace:
            self._dismiss(node, edge)

    async def remove(self, node: str) -> None:
        """An operator removes a lost node; its partitions begin to move to others.

        Raises:
            ClusterError: the cluster does not do it.
        """

        async def removed() -> None:
            async with Client([self.lab.nodes[self.serving[0]].url], **self.lab.login) as client:
                await client.remove(node)

        try:
            edge = await self._timed(removed())
        except DynamoError as error:
            raise ClusterError(f"{node} cannot be removed: {error}") from error
        self._dismiss(node, edge)

    def _dismiss(self, node: str, edge: Edge) -> None:
        self.members = tuple(member for member in self.members if member != node)
        self._log.end(self._lost.pop(node), edge)

    @asynccontextmanager
    async def clock_off(self, node: str, offset_s: float) -> AsyncIterator[None]:
        """The node's clock is wrong by so much; it restarts at both ends of the block."""
        edge = await self._timed(self._restarted(node, offset_s))
        fault = self._log.begin(
            "clock", f"the clock of {node} is {offset_s:+g} s off", [node], edge
        )
        try:
            yield
        finally:
            self._log.end(fault, await self._timed(self._restarted(node, 0.0)))

    async def _restarted(self, node: str, clock_offset_s: float) -> None:
        def change(config: NodeConfig) -> NodeConfig:
            return dataclasses.replace(config, clock_offset_s=clock_offset_s)

        process = self._alive(node)
        await self._sampler.look()
        await process.stop()
        process.reconfigure(change)
        await self._started(process)

    async def revive(self) -> None:
        """Start those again that ended by themselves.

        Raises:
            ClusterError: one does not come back.
        """
        for process in self.lab.nodes.values():
            if process.state == "died":
                await self._started(process)

    async def _started(self, process: NodeProcess) -> None:
        try:
            await process.start()
            await process.ready()
        except StartupError as error:
            raise NodeLost(f"a node did not come back: {error}") from error

    async def _timed(self, work: Awaitable[object]) -> Edge:
        begun_s = self.clock_s()
        await work
        return Edge(from_s=begun_s, until_s=self.clock_s())

    def _all_to(self, node: str) -> frozenset[Pair]:
        return frozenset((other, node) for other in self._nodes if other != node)
