"""A cluster of this store: node processes on this machine, wired through the mesh."""

import dataclasses
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from chaos.checkers.recordings.modes import BUCKET_TYPES, Conflicts, ConsistencyMode, N
from chaos.checkers.recordings.recording import Operation, in_region, region_of
from chaos.clusters.host.ports import HOST, free_base_port, free_ports
from chaos.clusters.observer import ObjectKey, Observer
from chaos.clusters.proxies.mesh import NodePorts
from chaos.clusters.real.disks import data_dir
from chaos.clusters.real.power_cut import roll_back, watched
from chaos.errors import SettingError
from chaos.experiments.trial.deployments.deployment import Store, Wiring
from chaos.experiments.trial.last_reads import read_all
from chaos.experiments.trial.plan import PARTITIONS, ClientPlan, TrialPlan
from chaos.faults.links import Link
from chaos.workloads.clients.lab_client import History
from chaos.workloads.clients.redis import MASTER_NAME, Servers
from dynamo.config import ClusterConfig, NodeConfig
from dynamo.core.ids import Address, NodeId
from dynamo.errors import ConfigError, StartupError
from dynamo.local.cluster import RPC_PORT_OFFSET, LocalCluster
from dynamo.local.node_process import COMMAND
from dynamo.settings import Settings

NODE: Final[Mapping[str, object]] = {
    "heartbeat_interval_s": 0.2,
    "gossip_interval_s": 0.2,
    "replica_timeout_s": 0.5,
    "request_timeout_s": 2.0,
    "handoff_interval_s": 0.5,
    "anti_entropy_interval_s": 1.0,
    "log_format": "json",
}
"""Short intervals and timeouts, so that detection and repair take seconds."""

CLUSTER: Final[Mapping[str, object]] = {
    "name": MASTER_NAME,
    "partitions": PARTITIONS,
    "stragglers_s_max": 2.0,
}


class Cluster(Store):
    """The nodes of a plan: one cluster, or one for each region that their names begin with."""

    def __init__(self, plan: TrialPlan, directory: Path, wiring: Wiring) -> None:
        super().__init__(plan, directory, wiring)
        self._base_port = free_base_port(len(plan.nodes))
        has_redis = any(mode.conflicts is Conflicts.REDIS for mode in plan.modes)
        redis_ports = free_ports(len(plan.nodes)) if has_redis else ()
        self._redis_ports = dict(zip(plan.nodes, redis_ports, strict=False))
        for port, node in enumerate(plan.nodes, start=self._base_port):
            for_clients = self._redis_ports[node] if plan.redis_only else port
            self.ports.append(NodePorts(NodeId(node), port + RPC_PORT_OFFSET, for_clients))
        self._clusters: dict[str, LocalCluster] = {}
        self._copies: Path | None = None

    async def start(self, put_away: AsyncExitStack) -> None:
        plan, command = self._plan, self._wiring.node_command or COMMAND
        if plan.power_may_fail:
            self._copies = Path(put_away.enter_context(TemporaryDirectory(prefix="disks-")))
            command = watched(command, self._directory, self._copies)
        for region in dict.fromkeys(map(region_of, plan.nodes)):
            cluster = await put_away.enter_async_context(self._cluster(region, command))
            if plan.newcomers:
                await cluster.add(plan.newcomers, partial(dataclasses.replace, join="ask"))
            self._clusters[region], self.login = cluster, cluster.credentials
            self.nodes |= {in_region(region, name): node for name, node in cluster.nodes.items()}
        self.processes |= self.nodes
        urls = {name: node.url for name, node in self.nodes.items()}
        self.observer = await put_away.enter_async_context(Observer(urls, self.login))

    def _cluster(self, region: str, command: Sequence[str]) -> LocalCluster:
        plan = self._plan
        names = [node for node in plan.nodes if region_of(node) == region]

        def adjust(config: NodeConfig) -> NodeConfig:
            name = in_region(region, config.node_id)
            peers = {
                NodeId(other.rpartition(".")[2]): self.mesh.dialled(Link(name, other))
                for other in names
                if other != name
            }
            return dataclasses.replace(config, peer_addresses=peers, **self._own(name))  # type: ignore[arg-type]

        return LocalCluster(
            self._directory / region,
            nodes=len(names) - plan.newcomers,
            base_port=self._base_port + plan.nodes.index(names[0]),
            shared=settings_of(plan),
            adjust=adjust,
            command=tuple(command),
            secure=self._wiring.secure,
        )

    def _own(self, node: str) -> dict[str, object]:
        """The settings in which a node differs from the others."""
        ports = {"redis_port": self._redis_ports[node]} if self._redis_ports else {}
        return {**ports, **self._plan.own.get(node, {})}

    def redis_servers(self, client: ClientPlan) -> Servers:
        addresses = {node: Address(HOST, port) for node, port in self._redis_ports.items()}
        if self._plan.redis_only:
            addresses = {node: self.mesh.dialled(Link(client.name, node)) for node in addresses}
        announced = {port: node for node, port in self._redis_ports.items()}
        return Servers(
            addresses=addresses, sentinels=client.nodes, announced=announced, login=self.login
        )

    async def has_converged(self, nodes: Sequence[str]) -> bool:
        return await self.observer.all_equal(nodes)

    async def read_all(
        self,
        places: Mapping[ObjectKey, ConsistencyMode],
        nodes: Sequence[str],
        history: History,
        timeout_s: float,
    ) -> tuple[Operation, ...]:
        urls = {node: self.nodes[node].url for node in nodes}
        once = self._plan.frugal
        return await read_all(places, urls, history, timeout_s, self.login, once=once)

    async def settles(self, within_s: float) -> bool:
        try:
            for cluster in self._clusters.values():
                await cluster.settled(within_s)
        except StartupError:
            return False
        return True

    def lose_unsynced(self, node: str) -> int:
        if self._copies is None:
            return super().lose_unsynced(node)
        return len(roll_back(data_dir(self.nodes[node]), self._copies))


def settings_of(plan: TrialPlan) -> Settings:
    """The settings that all nodes of a trial share. Raises `SettingError` if they are invalid."""
    # Only where they are used: a type with one replica forbids replacing a dead node.
    few = {m.bucket_type: {"allow_mult": True, "n_val": m.n} for m in plan.modes if m.n != N}
    cluster = {**CLUSTER, "bucket_types": BUCKET_TYPES | few, **plan.cluster}
    try:
        return Settings(
            cluster=ClusterConfig(**cluster),  # type: ignore[arg-type]
            node=NodeConfig(
                node_id=NodeId("n1"),
                data_dir=Path("data"),
                **{**NODE, **plan.node},  # type: ignore[arg-type]
            ),
        )
    except (TypeError, ConfigError) as error:
        raise SettingError(f"settings of the trial {plan.name}: {error}") from error
