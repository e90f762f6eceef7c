"""Makes the faults of a trial: of links, processes, disks and clocks.

Each fault is a context manager. It is logged, and is undone when its block ends, also by an error.
"""

import asyncio
import dataclasses
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, nullcontext, suppress
from typing import Final

from chaos.checkers.recordings.recording import RecordedFault, TimeBounds, TrialEvent
from chaos.clusters.host.waiting import until
from chaos.clusters.real import disks, logs
from chaos.errors import ClusterError, NodeLost
from chaos.experiments.trial.deployments.startup import Lab
from chaos.experiments.trial.fault_log import FaultLog, Pair
from chaos.experiments.trial.plan import MembershipChange
from chaos.experiments.trial.sampling import Sampler
from chaos.faults.links import PAST, CutKind, Direction, Link, Toxic, disturb_each, unanswered
from chaos.faults.plans import (
    ClockOff,
    Cut,
    DiskFull,
    Disturbed,
    FaultPlan,
    Idle,
    Killed,
    Lost,
    Moment,
    OldDisk,
    Paused,
)
from chaos.workloads.clients.lab_client import History
from dynamo.client.client import Client
from dynamo.config import NodeConfig
from dynamo.errors import DynamoError, StartupError
from dynamo.local.server_process import ServerProcess

LOST_FILES: Final = "files that a power cut took something from"
OLD_DISKS_REFUSED: Final = "old disks on which a node refused to run"

_MOMENT_S_MAX: Final = 3.0
"""A kill whose moment has not come by then happens anyway."""

_CHECKPOINT_DELAYS_S: Final = (0.01, 0.02, 0.005, 0.04, 0.08)
"""From the first write of a checkpoint to the kill; each kill takes the next."""

_REFUSAL_S_MAX: Final = 4.0
"""How long a node may go on running on an old disk, once it answers."""


class Nemesis:
    """Breaks a running cluster.

    Attributes:
        lab: the cluster.
        figures: what was measured; recorded as they are in the end.
        members: the nodes of dynamo that were not removed.
        history: what clients did.
        pauses: how many reasons the load has to pause now.
        expected_errors: parts of the lines that nodes rightly log as errors under these faults.
    """

    def __init__(
        self,
        lab: Lab,
        members: tuple[str, ...],
        sampler: Sampler,
        clock_s: Callable[[], float],
        history: History,
    ) -> None:
        self.lab = lab
        self.members = members
        self.figures: dict[str, float] = {}
        self.clock_s = clock_s
        self.history = history
        self.pauses = 0
        self.expected_errors: set[str] = set()
        self._delays_s = itertools.cycle(_CHECKPOINT_DELAYS_S)
        self._nodes = members
        self._sampler = sampler
        self._log = FaultLog()
        self._numbers = itertools.count()
        self._lost: dict[str, int] = {}

    @property
    def faults(self) -> Sequence[RecordedFault]:
        """What was broken so far, and when."""
        return self._log.faults

    @property
    def marks(self) -> Sequence[TrialEvent]:
        """Moments that have a name."""
        return self._log.marks

    def mark(self, name: str) -> None:
        """Record a mark at the current time."""
        self._log.mark(name, self.clock_s())

    def count(self, figure: str, more: float) -> None:
        """Add to a figure."""
        self.figures[figure] = self.figures.get(figure, 0) + more

    @property
    def serving(self) -> tuple[str, ...]:
        """The members that serve now."""
        return tuple(name for name in self.members if self.lab.nodes[name].state == "serving")

    @asynccontextmanager
    async def broken(self, fault: FaultPlan) -> AsyncIterator[str]:
        """Keep a fault in force until the block ends. Yields its description."""
        match fault:
            case Cut():
                broken = self.cut(fault.ways, fault.kind, fault.said)
            case Disturbed():
                broken = self.toxic(fault.kind, fault.toxics, fault.said)
            case Killed():
                broken = self.killed(*fault.nodes, power_cut=fault.power_cut, moment=fault.moment)
            case Lost():
                broken = self._lost_for_good(fault.node)
            case Paused():
                broken = self.paused(fault.node)
            case ClockOff():
                broken = self.clock_off(fault.node, fault.offset_s)
            case DiskFull():
                broken = self._disks_full(fault.nodes)
            case OldDisk():
                broken = self._old_disk(fault.node)
            case Idle():
                broken = self._idle()
        first = len(self.faults)
        async with broken:
            said = " and ".join(each.said for each in self.faults[first:])
            if isinstance(fault, Killed) and fault.wiped:
                await self.wipe(fault.nodes[0])
            yield said or "waiting"

    @asynccontextmanager
    async def _idle(self) -> AsyncIterator[None]:
        self.mark("idle")
        self.pauses += 1
        try:
            yield
        finally:
            self.pauses -= 1

    # ---- faults of the network

    @asynccontextmanager
    async def cut(
        self, ways: Collection[Direction], kind: CutKind, said: str
    ) -> AsyncIterator[None]:
        """No bytes pass on these ways (`links.py`). `said` describes it for a legend."""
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
        """Apply toxics to links. `kind` is `latency`, `bandwidth`, `torn` or `reset`."""
        name = f"{kind}-{next(self._numbers)}"
        edge = await self.lab.mesh.apply(name, disturb_each(name, toxics))
        fault = self._log.begin(kind, said, [str(link) for link in sorted(toxics)], edge)
        try:
            yield
        finally:
            self._log.end(fault, await self.lab.mesh.heal(name))

    # ---- faults of processes

    @asynccontextmanager
    async def killed(
        self, *nodes: str, power_cut: bool = False, moment: Moment = Moment.ANY
    ) -> AsyncIterator[None]:
        """Kill nodes, and restart them together when the block ends.

        Args:
            nodes: all die within milliseconds.
            power_cut: their disks lose what was not synced.
            moment: what each kill waits for.

        Raises:
            NodeLost: one had died by itself, or does not come back.
        """
        await self._sampler.look()  # the counters of a process die with it
        self.history.acknowledged.clear()
        async with self._idle() if moment is Moment.CHECKPOINT else nullcontext():
            faults = await asyncio.gather(*(self._kill(node, power_cut, moment) for node in nodes))
            try:
                yield
            finally:
                starts = (self._start_again(*each) for each in zip(nodes, faults, strict=True))
                for failure in await asyncio.gather(*starts, return_exceptions=True):
                    if failure is not None:
                        raise failure

    async def _has_come(self, moment: Moment, node: str) -> bool:
        if moment is Moment.ACKNOWLEDGEMENT:
            with suppress(TimeoutError):
                return await asyncio.wait_for(self.history.acknowledged.wait(), _MOMENT_S_MAX)
        if moment is Moment.CHECKPOINT and await disks.store_written(
            self.lab.nodes[node], _MOMENT_S_MAX
        ):
            await asyncio.sleep(next(self._delays_s))
            return True
        return False

    async def _kill(self, node: str, power_cut: bool, moment: Moment) -> int:
        when = moment if await self._has_come(moment, node) else ""
        edge = await self._timed(self._alive(node).kill())
        said = f"{node} has no power" if power_cut else f"{node} killed"
        fault = self._log.begin("kill", said + when, [node], edge, apart=self._all_to(node))
        if power_cut:
            self.count(LOST_FILES, await asyncio.to_thread(self.lab.lose_unsynced, node))
        return fault

    async def _start_again(self, node: str, fault: int) -> None:
        self._log.end(fault, await self._timed(self._started(self.lab.processes[node])))

    def _alive(self, node: str) -> ServerProcess:
        """The node's process. Raises `NodeLost` if it has died, which a kill would hide."""
        process = self.lab.processes[node]
        if process.state == "died":
            raise NodeLost(logs.exit_of(process))
        return process

    @asynccontextmanager
    async def paused(self, node: str) -> AsyncIterator[None]:
        """Pause the node's process until the block ends. Its connections stay open."""
        process = self.lab.processes[node]
        process.pause()
        fault = self._log.begin(
            "pause", f"{node} paused", [node], self._now(), apart=self._all_to(node)
        )
        try:
            yield
        finally:
            self._end_now(fault)
            process.resume()

    async def wipe(self, node: str, said: str = "lost its disk") -> None:
        """Delete the data of a node that is down."""
        try:
            edge = await self._timed(self.lab.wipe(node))
        except StartupError as error:
            raise ClusterError(f"a disk is not empty: {error}") from error
        self._sampler.disk_lost(node)
        self.expected_errors.add("some keys may have been lost with the disk")  # a refused list
        self._log.end(self._log.begin("wipe", f"{node} {said}", [node], edge), edge)

    @asynccontextmanager
    async def _disks_full(self, nodes: Sequence[str]) -> AsyncIterator[None]:
        self.expected_errors.add("no room on the disk")
        with ExitStack() as limits:
            for node in nodes:
                self._alive(node)
                limits.enter_context(disks.refusing(self.lab.nodes[node]))
                fault = self._log.begin("full", f"the disk of {node} is full", [node], self._now())
                limits.callback(self._end_now, fault)
            yield

    @asynccontextmanager
    async def _old_disk(self, node: str) -> AsyncIterator[None]:
        """The node should exit on its old disk. Then it is started empty, as the manual says."""
        self._alive(node)
        process = self.lab.nodes[node]

        async def has_exited() -> bool:
            return process.pid is None

        await disks.take_snapshot(process)
        yield
        self.expected_errors.add("data here is older")
        async with self.killed(node):
            await self.wipe(node, "got an old disk back")
            disks.restore_snapshot(process)
            with suppress(NodeLost):
                await self._started(process)
            self.count(OLD_DISKS_REFUSED, await until(has_exited, within_s=_REFUSAL_S_MAX))
            await process.kill()
            await self.wipe(node)

    async def lose(self, node: str) -> None:
        """A machine is lost for good, with its disk."""
        await self.kill_for_good(node)
        await self.wipe(node)

    async def kill_for_good(self, node: str) -> None:
        """Kill a node that is not started again."""
        await self._sampler.look()
        edge = await self._timed(self._alive(node).kill())
        self._lost[node] = self._log.begin(
            "kill", f"{node} is lost for good", [node], edge, apart=self._all_to(node)
        )

    @asynccontextmanager
    async def _lost_for_good(self, node: str) -> AsyncIterator[None]:
        await self.lose(node)
        yield

    async def change(self, change: MembershipChange) -> None:
        """An operator changes the members; partitions begin to move.

        Raises:
            ClusterError: the cluster does not do it.
        """
        try:
            async with Client([self.lab.nodes[change.through].url], **self.lab.login) as client:
                shown = await client.plan_changes(
                    {"join": change.join, "replace": change.replace, "leave": change.leave}
                )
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

    def _dismiss(self, node: str, edge: TimeBounds) -> None:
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
        self.lab.nodes[node].reconfigure(change)
        await self._started(process)

    async def revive(self) -> None:
        """Restart the nodes that died by themselves.

        Raises:
            ClusterError: one does not come back.
        """
        for process in self.lab.processes.values():
            if process.state == "died":
                await self._started(process)

    async def _started(self, process: ServerProcess) -> None:
        try:
            await process.start()
            await process.ready()
        except StartupError as error:
            why = logs.exit_of(process) if process.state == "died" else error
            raise NodeLost(f"a node did not come back: {why}") from error

    async def _timed(self, work: Awaitable[object]) -> TimeBounds:
        begun_s = self.clock_s()
        await work
        return TimeBounds(from_s=begun_s, until_s=self.clock_s())

    def _now(self) -> TimeBounds:
        return TimeBounds(from_s=self.clock_s(), until_s=self.clock_s())

    def _end_now(self, fault: int) -> None:
        self._log.end(fault, self._now())

    def _all_to(self, node: str) -> frozenset[Pair]:
        return frozenset((other, node) for other in self._nodes if other != node)
