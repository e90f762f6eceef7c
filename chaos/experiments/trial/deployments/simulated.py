"""Runs a trial's cluster in the simulation: the same nodes and clients, on virtual time.

Only the processes and the network are replaced. The lab still samples the nodes through HTTP.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, AsyncExitStack, suppress
from pathlib import Path
from typing import Any, Final, cast

from chaos.checkers.recordings.recording import StoreKind
from chaos.clusters.observer import ObjectKey, Observer
from chaos.clusters.simulated import SimulatedCluster, why_impossible_in_simulation
from chaos.experiments.trial.deployments.deployment import Deployment
from chaos.experiments.trial.deployments.dynamo_nodes import settings_of
from chaos.experiments.trial.plan import NODES, ClientPlan, TrialPlan
from chaos.faults.links import Link
from chaos.faults.schedule import KillTrigger
from chaos.simulation.application import application
from chaos.simulation.connection import Endpoint, Host
from chaos.simulation.front_ends import HTTP_PORT, REDIS_PORT, serve_clients, url
from chaos.simulation.links import LatencyProfile
from chaos.simulation.loop import VirtualLoop
from chaos.simulation.patched_stdlib import replace_attribute
from chaos.simulation.process import Process, ProcessDied, process_of_context
from chaos.simulation.world import World, WorldOptions
from chaos.workloads.clients.redis import RedisServers
from dynamo.core.ids import Address, Key, NodeId
from dynamo.core.reports.local_copies import LocalCopyReport
from dynamo.errors import DynamoError
from dynamo.process.logs import JsonFormatter

_FIRST_CLIENT_PORT: Final = 20_000


def find_missing_feature(plan: TrialPlan) -> str:
    """Name a feature that the plan needs and the simulation lacks; "" if it can be simulated."""
    if plan.store is not StoreKind.CLUSTER:
        return "regions" if plan.store is StoreKind.REGIONS else "a Redis server"
    if plan.change is not None:
        return "a membership change"
    if plan.nodes != tuple(f"n{number + 1}" for number in range(len(plan.nodes))):
        return f"node names other than {', '.join(NODES[:2])} and so on"
    for scheduled in plan.faults:
        if scheduled.trigger is KillTrigger.CHECKPOINT:
            return "a real disk"
        if why_impossible_in_simulation(scheduled.fault):
            return f"a real network for `{scheduled.fault}`"
    return ""


class SimulatedNodes(Deployment):
    """Runs each node of the plan on a simulated machine; create it inside `simulate`.

    As with proxies, each client dials the nodes at a port of its own. That connection is opened
    from the client's simulated host, so that a fault can affect single clients, and does not affect
    the lab's own requests.
    """

    recovery_keys_max = 10_000  # reading a copy takes no virtual time

    def __init__(
        self, plan: TrialPlan, directory: Path, clock_s: Callable[[], float], seed: int
    ) -> None:
        super().__init__(plan, directory, clock_s)
        settings = settings_of(plan)
        options = WorldOptions(
            nodes=len(plan.nodes),
            partitions=settings.cluster.partitions,
            cluster=settings.cluster,
            settings=settings.node,
            weather=LatencyProfile() if plan.latency_spikes else LatencyProfile(spike_share=0.0),
        )
        self._world = world = World(cast("VirtualLoop", asyncio.get_running_loop()), seed, options)
        clients = [client.name for client in plan.clients]
        self.nodes = plan.nodes
        self.cluster = SimulatedCluster(world, clients, clock_s)
        self._client_ports = {name: port for port, name in enumerate(clients, _FIRST_CLIENT_PORT)}
        # Each node has its own Redis port, because the lab identifies the node in a Sentinel's
        # reply by port.
        self._redis_ports = {node: port for port, node in enumerate(plan.nodes, start=REDIS_PORT)}
        for name, machine in world.machines.items():
            machine.settings = {"redis_port": self._redis_ports[name], **plan.own.get(name, {})}

    async def start(self, cleanup: AsyncExitStack) -> None:
        serve_clients(self._world)
        cleanup.enter_context(application(self._world))
        cleanup.enter_context(self._forward_clients())
        logger = logging.getLogger("dynamo")
        handler = _NodeLogs(self.directory, self.nodes)
        logger.addHandler(handler)
        cleanup.callback(logger.removeHandler, handler)
        await self._world.start_all()
        self.observer = await cleanup.enter_async_context(_Observer(self._world))

    def _forward_clients(self) -> AbstractContextManager[None]:
        network = self._world.network
        connect = self._world.network.connect
        hosts = {port: network.host(name) for name, port in self._client_ports.items()}
        for host in hosts.values():
            network.attach_process(Process(self._world.loop, host.name))

        async def forward(source: Host, address: Address, *more: Any) -> Endpoint:  # noqa: ANN401
            if address.port in hosts:
                port = self._redis_ports[address.host] if self._plan.redis_only else HTTP_PORT
                source = hosts[address.port]
                address = Address(address.host, port)
            return await connect(source, address, *more)

        return replace_attribute(network, "connect", forward)

    def address_of(self, link: Link) -> Address:
        return Address(link.target, self._client_ports[link.source])

    def redis_servers(self, client: ClientPlan) -> RedisServers:
        addresses = {node: Address(node, port) for node, port in self._redis_ports.items()}
        if self._plan.redis_only:
            addresses = {node: self.address_of(Link(client.name, node)) for node in addresses}
        announced = {port: node for node, port in self._redis_ports.items()}
        return RedisServers(addresses=addresses, sentinels=client.nodes, announced=announced)


class _Observer(Observer):
    """Corrects the metrics for pid and memory, since all simulated nodes share one process."""

    def __init__(self, world: World) -> None:
        super().__init__({name: url(name) for name in world.machines})
        self._machines = world.machines
        self._world = world

    async def read_local_copies(
        self, place: ObjectKey, nodes: Iterable[str]
    ) -> dict[str, LocalCopyReport]:
        """Ask the nodes without the network, whose delays would add to the time to converge."""
        key = Key(*map(str.encode, place))
        found = {}
        for node in nodes:
            with suppress(DynamoError, ProcessDied):
                found[node] = await self._world.ask(
                    node, lambda api: api.admin.local_copy_report(key)
                )
        return found

    async def read_stats(self, nodes: Iterable[str]) -> dict[str, dict[str, float]]:
        found = await super().read_stats(nodes)
        for node, figures in found.items():
            figures["os_pid"] = self._machines[NodeId(node)].starts
            figures.pop("memory_total", None)
        return found


class _NodeLogs(logging.Handler):
    """Appends each line to the log of the node in whose process it was written."""

    def __init__(self, directory: Path, nodes: Iterable[str]) -> None:
        super().__init__()
        self._paths = {node: directory / node / "log" for node in nodes}

    def emit(self, record: logging.LogRecord) -> None:
        if (process := process_of_context(None)) and (path := self._paths.get(process.name)):
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("a") as log:
                log.write(JsonFormatter(NodeId(process.name)).format(record) + "\n")
