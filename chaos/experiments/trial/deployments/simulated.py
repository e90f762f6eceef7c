"""Runs a trial's cluster in the simulation: the same nodes and clients, on virtual time.

Only the processes and the network are replaced. The lab still observes the nodes through HTTP.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, cast

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Operation, StoreKind
from chaos.clusters.observer import ObjectKey, Observer
from chaos.errors import ClusterError
from chaos.experiments.trial.deployments.deployment import Store, Wiring
from chaos.experiments.trial.deployments.dynamo_nodes import settings_of
from chaos.experiments.trial.deployments.simulated_mesh import SimulatedMesh
from chaos.experiments.trial.last_reads import read_all
from chaos.experiments.trial.plan import NODES, ClientPlan, TrialPlan
from chaos.faults.links import Link, Stream, ToxicKind, reset_peer, timeout
from chaos.faults.plans import ClockOff, Cut, Disturbed, FaultPlan, Idle, Killed, Moment, Paused
from chaos.simulation.application import application
from chaos.simulation.front_ends import HTTP_PORT, REDIS_PORT, serve_clients, url
from chaos.simulation.loop import VirtualLoop
from chaos.simulation.process import ProcessDied, process_in
from chaos.simulation.world import Options, World, until
from chaos.workloads.clients.lab_client import History
from chaos.workloads.clients.redis import Servers
from dynamo.core.ids import Address, NodeId
from dynamo.errors import StartupError
from dynamo.local.node_process import READY_S_MAX, STOP_S_MAX, NodeProcess, ProcessState
from dynamo.process.logs import JsonFormatter
from dynamo.settings import Settings

_NO_LOCK_FILE: Final = -1

_IMMEDIATE_TOXICS: Final = [
    toxic(stream, 0) for toxic in (timeout, reset_peer) for stream in Stream
]
"""The toxics that the simulation supports besides latency: `timeout` and `reset_peer` with 0 ms."""


def lacking(plan: TrialPlan) -> str:
    """Name a feature that the plan needs and the simulation lacks; "" if it can be simulated."""
    if plan.store is not StoreKind.CLUSTER:
        return "regions" if plan.store is StoreKind.REGIONS else "a Redis server"
    if plan.change is not None:
        return "a change of the members"
    if plan.nodes != tuple(f"n{number + 1}" for number in range(len(plan.nodes))):
        return f"nodes with other names than {', '.join(NODES[:2])} and so on"
    return next(filter(None, (_missing_feature_for(each.fault) for each in plan.faults)), "")


def _missing_feature_for(fault: FaultPlan) -> str:
    match fault:
        case Disturbed():
            toxics = (toxic for toxics in fault.toxics.values() for toxic in toxics)
            others = (one for one in toxics if one.kind is not ToxicKind.LATENCY)
            return next(
                (f"the toxic {one.kind}" for one in others if one not in _IMMEDIATE_TOXICS), ""
            )
        case Killed(power_cut=False, moment=Moment.ANY | Moment.ACKNOWLEDGEMENT):
            return ""
        case Cut() | Paused() | ClockOff() | Idle():
            return ""
        case _:
            return "the files of a real disk"


@asynccontextmanager
async def opened(
    plan: TrialPlan, directory: Path, *, seed: int, clock_s: Callable[[], float]
) -> AsyncIterator[Store]:
    """Start a trial's simulated cluster; call it inside `simulate`.

    Until the block ends, all connections of clients go to the simulated network.

    Raises:
        ClusterError: the nodes do not start.
        SettingError: the plan has invalid settings.
    """
    store = SimulatedCluster(plan, directory, seed, clock_s)
    async with AsyncExitStack() as put_away:
        try:
            await store.start(put_away)
        except (StartupError, TimeoutError) as error:
            raise ClusterError(f"the cluster under test does not start: {error}") from error
        yield store


class SimulatedCluster(Store):
    """The `Store` of a simulated trial: runs each node of the plan on a simulated machine."""

    def __init__(
        self, plan: TrialPlan, directory: Path, seed: int, clock_s: Callable[[], float]
    ) -> None:
        super().__init__(plan, directory, Wiring())
        settings = settings_of(plan)
        options = Options(
            nodes=len(plan.nodes),
            partitions=settings.cluster.partitions,
            cluster=settings.cluster,
            settings=settings.node,
        )
        self._world = world = World(cast("VirtualLoop", asyncio.get_running_loop()), seed, options)
        clients = [client.name for client in plan.clients]
        self.mesh = self._mesh = SimulatedMesh(world, clients, clock_s)
        # Each node has its own Redis port, because the lab identifies the node in a Sentinel's
        # reply by port.
        self._redis_ports = {node: port for port, node in enumerate(plan.nodes, start=REDIS_PORT)}
        for name, machine in world.machines.items():
            machine.settings = {"redis_port": self._redis_ports[name], **plan.own.get(name, {})}
            own = replace(settings, node=replace(settings.node, node_id=name, **machine.settings))
            self.nodes[name] = self.processes[name] = _Node(world, own, directory / name)

    async def start(self, put_away: AsyncExitStack) -> None:
        serve_clients(self._world)
        put_away.enter_context(application(self._world))
        http_ports = dict.fromkeys(self.nodes, HTTP_PORT)
        for_clients = self._redis_ports if self._plan.redis_only else http_ports
        put_away.enter_context(self._mesh.forwarding(for_clients))
        put_away.enter_context(_logging_to(self.nodes))
        await asyncio.gather(*(node.restart() for node in self.nodes.values()))
        await self._world.all_well()
        self.observer = await put_away.enter_async_context(_Observer(self._world))

    def redis_servers(self, client: ClientPlan) -> Servers:
        addresses = {node: Address(node, port) for node, port in self._redis_ports.items()}
        if self._plan.redis_only:
            addresses = {node: self.mesh.dialled(Link(client.name, node)) for node in addresses}
        announced = {port: node for node, port in self._redis_ports.items()}
        return Servers(addresses=addresses, sentinels=client.nodes, announced=announced)

    async def has_converged(self, nodes: Sequence[str]) -> bool:
        return await self.observer.all_equal(nodes)

    async def read_all(
        self,
        places: Mapping[ObjectKey, ConsistencyMode],
        nodes: Sequence[str],
        history: History,
        timeout_s: float,
    ) -> tuple[Operation, ...]:
        urls = {node: url(node) for node in nodes}
        return await read_all(places, urls, history, timeout_s, once=self._plan.frugal)

    async def wipe(self, node: str) -> None:
        self._world.wipe(node)


class _Node(NodeProcess):
    """A `NodeProcess` for a simulated node. A node that asks to be stopped counts as exited."""

    def __init__(self, world: World, settings: Settings, directory: Path) -> None:
        super().__init__(settings, directory, _NO_LOCK_FILE)
        self._world = world
        self._machine = world.machines[self.node_id]

    @property
    def url(self) -> str:
        return url(self.name)

    @property
    def exit_status(self) -> int | None:
        return None if self._machine.gave_up is None else 1

    def last_words(self) -> str:
        return self._machine.gave_up or ""

    async def start(self) -> None:
        await self.kill()
        self._state = ProcessState.STARTING
        self._machine.skew_ms = round(1000 * self.config.clock_offset_s)
        await self._world.start(self.name)

    async def ready(self, timeout_s: float = READY_S_MAX) -> None:
        machine = self._machine
        with suppress(TimeoutError):
            await until(lambda: machine.serving or bool(machine.gave_up), within_s=timeout_s)
        if machine.gave_up or not machine.serving:
            raise StartupError(f"{self.name} does not serve: {machine.gave_up or 'it is too slow'}")
        self._state = ProcessState.SERVING

    async def stop(self, timeout_s: float = STOP_S_MAX) -> None:
        self.resume()
        self._state = ProcessState.STOPPED
        with suppress(ProcessDied, TimeoutError):
            await asyncio.wait_for(self._world.stop(self.name), timeout_s)
        await self.kill()

    async def kill(self) -> None:
        self._state = ProcessState.STOPPED
        if self._machine.process is not None:
            self._world.crash(self.name)

    def pause(self) -> None:
        if self._machine.process is not None and not self._machine.frozen:
            self._world.freeze(self.name)
            self._state = ProcessState.PAUSED

    def resume(self) -> None:
        if self._state is ProcessState.PAUSED:
            self._world.thaw(self.name)
            self._state = ProcessState.SERVING


class _Observer(Observer):
    """Corrects the metrics for pid and memory, since all simulated nodes share one process."""

    def __init__(self, world: World) -> None:
        super().__init__({name: url(name) for name in world.machines})
        self._machines = world.machines

    async def figures(self, nodes: Iterable[str]) -> dict[str, dict[str, float]]:
        found = await super().figures(nodes)
        for node, figures in found.items():
            figures["os_pid"] = self._machines[NodeId(node)].starts
            figures.pop("memory_total", None)
        return found


class _Logs(logging.Handler):
    """Appends each line to the log of the node in whose process it was written."""

    def __init__(self, nodes: Mapping[str, NodeProcess]) -> None:
        super().__init__()
        self._nodes = nodes

    def emit(self, record: logging.LogRecord) -> None:
        if (process := process_in(None)) and (node := self._nodes.get(process.name)):
            node.log_path.parent.mkdir(parents=True, exist_ok=True)
            with node.log_path.open("a") as log:
                log.write(JsonFormatter(node.node_id).format(record) + "\n")


@contextmanager
def _logging_to(nodes: Mapping[str, NodeProcess]) -> Iterator[None]:
    logger, handler = logging.getLogger("dynamo"), _Logs(nodes)
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
