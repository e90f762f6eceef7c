"""A cluster of this store: node processes on this machine, connected through proxies."""

import dataclasses
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from chaos.checkers.recordings.modes import (
    BUCKET_TYPES,
    POLICY_PROPERTIES,
    Conflicts,
)
from chaos.checkers.recordings.recording import qualified_node_name, region_of
from chaos.clusters.local.ports import HOST, free_base_port, free_ports
from chaos.clusters.observer import Observer
from chaos.clusters.proxies.mesh import LinkRoute, NodePorts
from chaos.clusters.real import disks
from chaos.clusters.real.cluster import RealCluster
from chaos.clusters.real.power_cut import command_with_sync_tracking
from chaos.errors import SettingError
from chaos.experiments.trial.deployments.deployment import ProxiedDeployment
from chaos.experiments.trial.plan import PARTITIONS, ClientPlan, TrialPlan
from chaos.faults.links import Link
from chaos.workloads.clients.redis import MASTER_NAME, RedisServers
from dynamo.core.ids import Address, NodeId
from dynamo.errors import ConfigError, StartupError
from dynamo.local.cluster import RPC_PORT_OFFSET, LocalCluster
from dynamo.local.node_process import NodeProcess
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings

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


class DynamoNodes(ProxiedDeployment):
    """A plan's nodes: one cluster, or one per region if the node names have region prefixes."""

    async def start(self, cleanup: AsyncExitStack) -> None:
        plan = self._plan
        command = self._wiring.node_command or disks.NODE_COMMAND
        self._base_port = free_base_port(len(plan.nodes))
        has_redis = any(mode.conflicts is Conflicts.REDIS for mode in plan.modes)
        redis_ports = free_ports(len(plan.nodes)) if has_redis else ()
        self._redis_ports = dict(zip(plan.nodes, redis_ports, strict=False))
        ports = [
            NodePorts(
                NodeId(node),
                port + RPC_PORT_OFFSET,
                self._redis_ports[node] if plan.redis_only else port,
            )
            for port, node in enumerate(plan.nodes, start=self._base_port)
        ]
        await self._start_proxies(cleanup, ports, self._routes())
        copies = None
        if any(scheduled.fault.kind == "power-cut" for scheduled in plan.faults):
            copies = Path(cleanup.enter_context(TemporaryDirectory(prefix="disks-")))
            command = command_with_sync_tracking(command, self.directory, copies)
        self._clusters: dict[str, LocalCluster] = {}
        self._processes: dict[str, NodeProcess] = {}
        for region in dict.fromkeys(map(region_of, plan.nodes)):
            local = await cleanup.enter_async_context(self._cluster(region, command))
            if plan.joining_node_count:
                await local.add_nodes(
                    plan.joining_node_count, partial(dataclasses.replace, join="ask")
                )
            self._clusters[region], self.login = local, local.credentials
            self._processes |= {
                qualified_node_name(region, name): process for name, process in local.nodes.items()
            }
        urls = {name: node.url for name, node in self._processes.items()}
        self.observer = await cleanup.enter_async_context(Observer(urls, self.login))
        self.nodes = tuple(urls)
        self.cluster = RealCluster(
            lambda: self._processes, self._mesh, self.observer, self._clock_s, synced_copies=copies
        )

    def _routes(self) -> Mapping[Link, LinkRoute]:
        """The links whose proxies need non-default addresses."""
        return {}

    def _cluster(self, region: str, command: Sequence[str]) -> LocalCluster:
        plan = self._plan
        names = [node for node in plan.nodes if region_of(node) == region]

        def adjust(config: NodeConfig) -> NodeConfig:
            name = qualified_node_name(region, config.node_id)
            peers = {
                NodeId(other.rpartition(".")[2]): self.address_of(Link(name, other))
                for other in names
                if other != name
            }
            return dataclasses.replace(config, peer_addresses=peers, **self._own(name))  # type: ignore[arg-type]

        return LocalCluster(
            self.directory / region,
            nodes=len(names) - plan.joining_node_count,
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

    def redis_servers(self, client: ClientPlan) -> RedisServers:
        addresses = {node: Address(HOST, port) for node, port in self._redis_ports.items()}
        if self._plan.redis_only:
            addresses = {node: self.address_of(Link(client.name, node)) for node in addresses}
        announced = {port: node for node, port in self._redis_ports.items()}
        return RedisServers(
            addresses=addresses, sentinels=client.nodes, announced=announced, login=self.login
        )

    async def wait_for_moves(self, within_s: float) -> bool:
        try:
            for cluster in self._clusters.values():
                await cluster.wait_until_settled(within_s)
        except StartupError:
            return False
        return True

    async def wait_for_checkpoint(self, node: str, within_s: float) -> bool:
        return await disks.wait_for_store_write(self._processes[node], within_s)


def settings_of(plan: TrialPlan) -> Settings:
    """The settings that all nodes of a trial share. Raises `SettingError` if they are invalid."""
    # Create these bucket types only if the plan uses them: one with N=1 forbids replacing a dead
    # node, and the older releases that `--node-command` may start have no consistent buckets.
    types = dict(BUCKET_TYPES)
    for mode in plan.modes:
        properties = POLICY_PROPERTIES.get(mode.policy or mode.conflicts)
        if properties and not mode.untyped:
            types.setdefault(mode.bucket_type, {**properties, "n_val": mode.n})
    cluster = {**CLUSTER, "bucket_types": types, **plan.cluster}
    if plan.untyped_n is not None:
        cluster["bucket_defaults"] = {"n_val": plan.untyped_n}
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
        raise SettingError(f"invalid settings for trial {plan.name}: {error}") from error
