"""A cluster of node processes on this machine.

`dynamo up`, the cluster tests and the chaos lab use it. Node i (from 1) has the id `ni`. It serves
HTTP on base port + i - 1, and its peers on base port + 1000 + i - 1. Redis clients, if
asked for, have base port + 2000 + i - 1.
"""

import asyncio
from collections.abc import Callable, Sequence, Set
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import TracebackType
from typing import Final, Self, cast

from dynamo.core.buckets.property_rules import DEFAULTS
from dynamo.core.ids import NodeId
from dynamo.credentials import NO_LOGIN, CredentialOptions
from dynamo.errors import ConfigError, StartupError
from dynamo.local import security
from dynamo.local.cluster_directory import ADMIN_LOGIN, DATA, ClusterDirectory, node_number_of
from dynamo.local.node_process import COMMAND, READY_S_MAX, NodeProcess, ProcessState
from dynamo.local.readiness import (
    POLL_S,
    ask_for_removed_nodes,
    wait_until_connected,
    why_still_rebalancing,
)
from dynamo.net.ports import http_port, redis_port, rpc_port
from dynamo.settings.schema import ClusterConfig, NodeConfig, Seed
from dynamo.settings.toml_files import Settings, load_shared, write_shared

BASE_PORT_DEFAULT: Final = 8098

RPC_PORT_OFFSET: Final = 1000

REDIS_PORT_OFFSET: Final = 2000

CONNECTED_S_MAX: Final = 3.0
"""How long a start waits for the nodes to connect to each other, once all serve.

A restarted node serves at once, but has no connections for about 100 ms.
"""

SETTLED_S_MAX: Final = 60.0

_READY_S_EACH: Final = 4.0
"""The startup timeout grows by this much per node, since all nodes share one machine."""

_FOUNDER: Final = NodeId("n1")
"""The node that creates the cluster, which only the seed with the lowest id may do.

n1 stays in the seed list even after its removal. Otherwise a new n10, which sorts before n2, could
create a second cluster.
"""

Adjust = Callable[[NodeConfig], NodeConfig]

N_VAL_DEFAULT: Final = cast("int", DEFAULTS["n_val"])


class LocalCluster:
    """The node processes n1, n2, ... with a common directory.

    Inside `async with LocalCluster(...) as cluster` all nodes serve; at its end all are stopped.

    Attributes:
        data_dir: the common directory.
        nodes: the nodes by id, in order, without removed ones; empty before the start.
        is_secure: it has TLS and logins; known after the start.
    """

    def __init__(
        self,
        data_dir: Path,
        *,
        nodes: int | None = None,
        base_port: int = BASE_PORT_DEFAULT,
        fresh: bool = False,
        shared: Settings | None = None,
        adjust: Adjust = lambda config: config,
        command: Sequence[str] = COMMAND,
        serves_redis: bool = False,
        secure: bool = False,
        node_type: Callable[..., NodeProcess] = NodeProcess,
    ) -> None:
        """Describe the cluster. Starts nothing yet.

        Args:
            data_dir: see `cluster_directory.py`.
            nodes: the number of nodes; None for as many as `data_dir` has, 5 if it is new. If the
                number is higher than it has, the additional nodes join the cluster.
            base_port: the HTTP port of n1.
            fresh: delete the data of an earlier cluster in `data_dir`.
            shared: the settings of all nodes; None for those of the last start in `data_dir`, or
                the defaults if it is new. If the first start had fewer nodes than Riak's default
                `n_val`, that number of nodes is the default `n_val`.
            adjust: changes the settings of each node before its start.
            command: the command to run instead of `python -m dynamo`.
            serves_redis: open the Redis port of each node, unless another program has it.
            secure: use TLS and require logins, from now on; see `credentials`.
            node_type: creates each node, given the arguments of `NodeProcess`.
        """
        self.nodes: dict[NodeId, NodeProcess] = {}
        self.data_dir = data_dir
        self._count = nodes
        self._base_port = base_port
        self._fresh = fresh
        self._shared_settings = shared
        self._adjust_config = adjust
        self._command = command
        self._node_type = node_type
        self._serves_redis = serves_redis
        self.is_secure = secure
        self._directory: ClusterDirectory | None = None

    @property
    def urls(self) -> list[str]:
        """The HTTP addresses of the nodes."""
        return [node.url for node in self.nodes.values()]

    @property
    def credentials(self) -> CredentialOptions:
        """The `Client` keyword arguments that give full access to the nodes."""
        return security.admin_credentials(self.data_dir) if self.is_secure else NO_LOGIN

    @property
    def founder_count(self) -> int:
        """The number of nodes at the first start. Only known while the cluster runs."""
        return self._locked_directory().founder_count

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.stop()

    async def start(self) -> None:
        """Start all nodes, and wait until they serve and are connected to each other.

        For a new cluster it also calls `wait_until_settled`. In an existing one, partitions may
        still be moving when it returns.

        Raises:
            ConfigError: the port numbers get too high, or the stored settings are invalid.
            StartupError: the directory or a port is in use, the data is of another cluster, or a
                node does not start. No node runs then.
        """
        try:
            self._prepare()
            await self._start(list(self.nodes.values()))
            if self._locked_directory().is_new:
                await self.wait_until_settled(SETTLED_S_MAX + _READY_S_EACH * len(self.nodes))
            if self.is_secure:
                await security.ensure_admin_login(self.data_dir, self._serving_nodes()[0])
        except BaseException:
            await self.stop()
            raise

    async def add_nodes(
        self, count: int = 1, adjust: Adjust = lambda config: config
    ) -> list[NodeProcess]:
        """Start new nodes and wait until they serve.

        They own their partitions after `wait_until_settled`.

        Args:
            count: the number of nodes.
            adjust: changes their settings, after the cluster's own `adjust`.

        Raises:
            ConfigError: the port numbers get too high.
            StartupError: a port is in use, or a node does not start. The others go on running.
        """
        directory = self._locked_directory()
        node_ids = directory.next_node_ids(count)
        of_nodes = [
            replace(settings, node=adjust(settings.node)) for settings in self._settings(node_ids)
        ]
        self._require_startable(of_nodes)
        self._issue_certificates(of_nodes)
        directory.add(node_ids)
        seeds = tuple(map(self._seed, node_ids))
        # Add the new nodes as seeds, since a node's old seeds may all be gone when it restarts.
        for node in self.nodes.values():
            node.reconfigure(lambda config: replace(config, seeds=config.seeds + seeds))
        added = [self._make_node(settings) for settings in of_nodes]
        await self._start(added)
        return added

    async def wait_until_connected(self, timeout_s: float = READY_S_MAX) -> None:
        """Wait until all nodes that serve reach each other.

        Raises:
            TimeoutError: not in time.
        """
        serving = self._serving_nodes()
        async with asyncio.timeout(timeout_s):
            for node in serving:
                await wait_until_connected(node, {peer.node_id for peer in serving})

    async def wait_until_settled(self, timeout_s: float = SETTLED_S_MAX) -> None:
        """Wait until rebalancing is done, leaving nodes are gone, and serving nodes are members.

        Nodes with `join = "ask"` need not have become members.

        Raises:
            StartupError: not in time; the text says what is missing.
        """
        why = "no node responded"
        try:
            async with asyncio.timeout(timeout_s):
                while why := await self._why_unsettled():  # noqa: ASYNC110  polls the nodes
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            raise StartupError(
                f"the cluster did not settle within {timeout_s:g} s: {why}"
            ) from None
        await self.stop_removed_nodes(await ask_for_removed_nodes(self._serving_nodes()[:1]))

    async def stop_removed_nodes(self, removed: Set[str]) -> list[NodeProcess]:
        """Stop the nodes named in `removed`, and never start them again. Returns those nodes."""
        # Recording the removals may fail on a full disk. The next start then finds them again.
        with suppress(StartupError):
            self._locked_directory().record_removed_nodes(removed)
        gone = [node for node in self.nodes.values() if node.node_id in removed]
        for node in gone:
            await node.stop()
            self.nodes.pop(node.node_id, None)
        return gone

    async def stop(self) -> None:
        """Stop all nodes, if necessary by force, and release the directory."""
        await asyncio.gather(*(node.stop() for node in self.nodes.values()))
        if self._directory is not None:
            self._directory.close()
            self._directory = None

    def _locked_directory(self) -> ClusterDirectory:
        assert self._directory is not None, "the cluster is not running"
        return self._directory

    def _serving_nodes(self) -> list[NodeProcess]:
        return [node for node in self.nodes.values() if node.state is ProcessState.SERVING]

    async def _why_unsettled(self) -> str:
        serving = self._serving_nodes()
        expected = {node.node_id for node in serving if node.config.join == "auto"}
        return await why_still_rebalancing(serving, expected)

    async def _start(self, nodes: Sequence[NodeProcess]) -> None:
        # Start n1 last: it creates the cluster, and waits only briefly for the other nodes.
        for node in reversed(nodes):
            await node.start()
        now_s = asyncio.get_running_loop().time
        deadline_s = now_s() + READY_S_MAX + _READY_S_EACH * len(self.nodes)
        failures = {}
        # One by one, since pinging all at once would take CPU from the starting nodes.
        for node in nodes:
            try:
                await node.wait_until_ready(max(deadline_s - now_s(), _READY_S_EACH))
            except StartupError as error:
                failures[node.node_id] = error
        await self.stop_removed_nodes(await ask_for_removed_nodes(self._serving_nodes()))
        for node_id, failure in failures.items():
            if node_id in self.nodes:
                raise failure
        with suppress(TimeoutError):  # the chaos lab may have cut connections on purpose
            await self.wait_until_connected(CONNECTED_S_MAX)

    def _prepare(self) -> None:
        assert self._directory is None, "the cluster is already running"
        directory = ClusterDirectory(self.data_dir, nodes=self._count, fresh=self._fresh)
        self._directory = directory
        self.is_secure |= (directory.path / ADMIN_LOGIN).exists()
        shared = directory.fill_omitted_settings(self._shared_settings or _load_shared(directory))
        self._shared_settings = shared
        of_nodes = self._settings(directory.node_ids)
        directory.require_same_cluster(shared.cluster.name, shared.cluster.partitions)
        self._require_startable(of_nodes)
        self._issue_certificates(of_nodes)
        _save_shared(shared, directory)
        self.nodes.clear()
        for settings in of_nodes:
            self._make_node(settings)

    def _issue_certificates(self, of_nodes: Sequence[Settings]) -> None:
        if self.is_secure:
            configs = [settings.node for settings in of_nodes]
            security.issue_certificates(self.data_dir, of_nodes[0].cluster.name, configs)

    def _require_startable(self, of_nodes: Sequence[Settings]) -> None:
        for settings in of_nodes:
            config = settings.node
            self._locked_directory().require_node_not_running(config.node_id)
            for port, whom in ((http_port(config), "HTTP clients"), (rpc_port(config), "peers")):
                purpose = f"{config.node_id}'s {whom}"
                port._replace(purpose=purpose, port_setting="--base-port").require_free()

    def _make_node(self, settings: Settings) -> NodeProcess:
        directory = self._locked_directory()
        home = directory.node_directory(settings.node.node_id)
        node = self._node_type(settings, home, directory.lock_fd, command=self._command)
        if node.log_path.exists():
            node.log_path.replace(home / "log.old")
        self.nodes[node.node_id] = node
        return node

    def _settings(self, node_ids: Sequence[NodeId]) -> list[Settings]:
        assert self._shared_settings is not None
        directory = self._locked_directory()
        known = dict.fromkeys([_FOUNDER, *directory.node_ids, *node_ids])
        count = max(map(node_number_of, known))
        highest = self._base_port + RPC_PORT_OFFSET + count - 1
        if self._base_port < 1 or highest > 65535:
            raise ConfigError(
                f"with {count} nodes, the base port must be between 1 and"
                f" {65535 - highest + self._base_port}, got {self._base_port}"
            )
        seeds = tuple(map(self._seed, known))
        cluster = _limit_replicas(self._shared_settings.cluster, directory.founder_count)
        configs = [replace(self._config(node), seeds=seeds) for node in node_ids]
        if self._serves_redis:
            configs = list(map(_with_redis_port, configs))
        if self.is_secure:
            configs = list(map(security.with_tls_and_logins, configs))
        return [Settings(cluster=cluster, node=self._adjust_config(config)) for config in configs]

    def _seed(self, node_id: NodeId) -> Seed:
        return Seed(node_id, self._config(node_id).advertised_rpc)

    def _config(self, node_id: NodeId) -> NodeConfig:
        assert self._shared_settings is not None
        port = self._base_port + node_number_of(node_id) - 1
        return replace(
            self._shared_settings.node,
            node_id=node_id,
            data_dir=Path(DATA),
            http_port=port,
            rpc_port=port + RPC_PORT_OFFSET,
        )


def _with_redis_port(config: NodeConfig) -> NodeConfig:
    if (port := config.http_port + REDIS_PORT_OFFSET) <= 65535:
        with suppress(StartupError):
            opened = replace(config, redis_port=port)
            redis_port(opened).require_free()
            return opened
    return config


def _limit_replicas(cluster: ClusterConfig, nodes: int) -> ClusterConfig:
    """Set the default number of replicas to the number of nodes, if there are too few nodes."""
    if nodes >= N_VAL_DEFAULT:
        return cluster
    reachable = {"n_val": nodes}
    return replace(
        cluster,
        bucket_defaults=reachable | dict(cluster.bucket_defaults),
        type_defaults=reachable | dict(cluster.type_defaults),
    )


def _load_shared(directory: ClusterDirectory) -> Settings:
    if directory.shared_path.exists():
        return load_shared(directory.shared_path)
    node = NodeConfig(node_id=NodeId("n1"), data_dir=Path(DATA))
    return Settings(cluster=ClusterConfig(), node=node)


def _save_shared(shared: Settings, directory: ClusterDirectory) -> None:
    try:
        write_shared(shared, directory.shared_path)
    except OSError as error:
        raise StartupError(f"cannot write {directory.shared_path}: {error.strerror}") from error
