"""Starts a local cluster whose nodes reach each other through proxies."""

import asyncio
import shutil
import socket
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from chaos.clusters.local.ports import HOST
from chaos.clusters.observer import Observer
from chaos.clusters.proxies.choice import run_proxy_server
from chaos.clusters.proxies.mesh import LinkRoute, NodePorts, ProxyMesh
from chaos.clusters.proxies.toxiproxy.install import LinePrinter
from chaos.clusters.real import switch_file
from chaos.clusters.real.cluster import RealCluster
from chaos.clusters.real.disks import NODE_COMMAND
from chaos.clusters.real.forked import run_fork_server
from chaos.errors import SettingError
from chaos.faults.links import Link
from dynamo.core.ids import NodeId
from dynamo.local.cluster import REDIS_PORT_OFFSET, RPC_PORT_OFFSET, Adjust, LocalCluster
from dynamo.local.cluster_directory import ADMIN_LOGIN, DATA, ClusterDirectory, node_number_of
from dynamo.local.discovery import HISTORY
from dynamo.local.node_process import NodeProcess
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings, load_shared, toml_value

NODES_MAX: Final = 20
"""The largest cluster that can be started, since the number of proxies grows quadratically."""

ADDED_NODES_MAX: Final = 7
"""How many nodes can be added while the cluster runs. Their proxies are created in advance, because
a node reads its peers' proxy addresses only when it starts."""

_SETTINGS: Final = Settings(
    cluster=ClusterConfig(partitions=64),
    node=NodeConfig(node_id=NodeId("n1"), data_dir=Path(DATA), handoff_interval_s=0.5),
)
"""The settings of a new demo cluster: few enough partitions to draw the ring, and prompt hinted
handoff."""

_TEST_SETTINGS: Final = replace(
    _SETTINGS, node=replace(_SETTINGS.node, anti_entropy_interval_s=1.0)
)
"""The settings of a test cluster, whose replicas must converge soon after a fault."""

CLIENTS: Final = ("http", "redis")
"""The names of the clients in a test cluster. Each has its own proxy link to every node."""

_LMDB_LOCK_FILE: Final = "lock.mdb"

_INITIAL_DATA_DIR: Final = "empty"
_ASK_S_MAX: Final = 5.0


class ProxiedCluster(NamedTuple):
    """Running nodes, their proxies, and an observer that also knows the nodes that may be added."""

    local: LocalCluster
    mesh: ProxyMesh
    observer: Observer
    proxy_name: str
    proxy_url: str

    def make_cluster(self) -> RealCluster:
        """A new `RealCluster` for these nodes. It assumes that no fault is active."""

        def processes() -> dict[str, NodeProcess]:
            return {node.name: node for node in self.local.nodes.values()}

        return RealCluster(processes, self.mesh, self.observer, time.monotonic)


@asynccontextmanager
async def start_proxied_cluster(
    data_dir: Path,
    *,
    nodes: int | None,
    base_port: int,
    fresh: bool,
    for_tests: bool,
    say: LinePrinter,
    adjust: Adjust = lambda config: config,
    settings_file: Path | None = None,
) -> AsyncIterator[ProxiedCluster]:
    """Run the nodes until the block ends.

    A cluster `for_tests` has proxies for its clients too, and `reset_cluster` can reset it.
    `adjust` changes the settings of each node at the start, and again at each reset.
    `settings_file` overrides the demo's defaults, and replaces the settings of the last start.

    Raises:
        SettingError, ConfigError, StartupError: the nodes cannot start.
        ServerMissing, MeshError: the proxies cannot start.
    """
    if nodes and nodes > NODES_MAX:
        raise SettingError(
            f"fault injection supports at most {NODES_MAX} nodes; use `dynamo up` for a larger"
            " cluster"
        )
    # Read the file first, so that `fresh` deletes nothing if it is invalid.
    given = None if settings_file is None else _load_usable_settings(settings_file)
    with closing(ClusterDirectory(data_dir, nodes=nodes, fresh=fresh)) as directory:
        if (directory.path / ADMIN_LOGIN).exists():
            raise SettingError(
                f"the cluster in {data_dir} requires authentication; use a different --data-dir"
            )
        (directory.path / switch_file.FILE_NAME).unlink(missing_ok=True)  # from an earlier run
        names = directory.node_ids + directory.next_node_ids(ADDED_NODES_MAX)
        if given is None and not for_tests and directory.shared_path.exists():
            _load_usable_settings(directory.shared_path)
        shared = given or (None if directory.shared_path.exists() else _SETTINGS)
    http_ports = {name: base_port + node_number_of(name) - 1 for name in names}
    ports = [NodePorts(name, port + RPC_PORT_OFFSET, port) for name, port in http_ports.items()]
    redis_ports = [port + REDIS_PORT_OFFSET for port in http_ports.values()]
    routes = {
        Link("redis", name): LinkRoute(port) for name, port in zip(names, redis_ports, strict=True)
    }
    clients = CLIENTS if for_tests else ()

    def through_mesh(config: NodeConfig) -> NodeConfig:
        return replace(adjust(config), peer_addresses=mesh.peer_addresses(config.node_id))

    async with AsyncExitStack() as stack:
        forked = (
            await stack.enter_async_context(run_fork_server(directory.path)) if for_tests else None
        )
        api, _ = await stack.enter_async_context(run_proxy_server(directory.path, say))
        mesh = await stack.enter_async_context(
            ProxyMesh(api, ports, clients, clock_s=time.monotonic, routes=routes, avoid=redis_ports)
        )
        say(f"starting nodes in {data_dir}")
        async with LocalCluster(
            data_dir,
            nodes=nodes,
            base_port=base_port,
            shared=_TEST_SETTINGS if for_tests else shared,
            adjust=through_mesh,
            serves_redis=True,
            command=NODE_COMMAND,
            node_type=forked or NodeProcess,
        ) as local:
            if for_tests:
                await local.stop()
                await asyncio.to_thread(
                    _copy_nodes, directory.path, directory.path / _INITIAL_DATA_DIR
                )
                await local.start()
            urls = {str(name): f"http://{HOST}:{port}" for name, port in http_ports.items()}
            observer = await stack.enter_async_context(Observer(urls, timeout_s=_ASK_S_MAX))
            yield ProxiedCluster(local, mesh, observer, api.name, f"http://{api.address}")


def _load_usable_settings(path: Path) -> Settings:
    """Read a file. Raises `SettingError` if it would lock out the proxies or the observer."""
    settings = load_shared(path, _SETTINGS)
    remedy = "remove the setting, or use `dynamo up`"
    if settings.node.logins == "required":
        raise SettingError(
            f'{path}: [node] logins is "required", but the demo does not log in; {remedy}'
        )
    for name in ("http_host", "rpc_host"):
        host = getattr(settings.node, name)
        if not _includes_loopback(host):
            raise SettingError(
                f"{path}: [node] {name} is {toml_value(host)}, but the demo connects to its nodes"
                f" at {HOST}; {remedy}"
            )
    return settings


def _includes_loopback(host: str) -> bool:
    """Whether a server that listens on `host` accepts connections to `HOST`."""
    try:
        addresses = {address[0] for *_, address in socket.getaddrinfo(host, None)}
    except (OSError, ValueError):
        return False
    return not addresses.isdisjoint({HOST, "0.0.0.0", "::"})


async def reset_cluster(local: LocalCluster) -> None:
    """Restart a test cluster from the copy of its data that was made after its first start.

    This is the only way to remove bucket types, users and added members, except for forming a new
    cluster, which is slow.
    """
    initial = local.data_dir / _INITIAL_DATA_DIR
    # Added nodes lose their lock files, so they must stop cleanly to release LMDB's semaphores.
    kept = [node for name, node in local.nodes.items() if (initial / name).exists()]
    await asyncio.gather(*(node.kill() for node in kept))
    await local.stop()
    await asyncio.to_thread(_copy_nodes, initial, local.data_dir)
    await local.start()


def _copy_nodes(source: Path, target: Path) -> None:
    """Replace the node data in `target` with that in `source`. Nodes in both keep their logs."""
    (target / HISTORY).unlink(missing_ok=True)
    for home in target.glob("n[0-9]*"):
        if (source / home.name).exists():
            _remove_all_but_lock_files(home / DATA)
        else:
            shutil.rmtree(home)
    for data in source.glob(f"n[0-9]*/{DATA}"):
        shutil.copytree(data, target / data.relative_to(source), dirs_exist_ok=True)


def _remove_all_but_lock_files(directory: Path) -> None:
    """Empty a directory, except for LMDB's lock files.

    On macOS, LMDB names two system-wide semaphores after the lock file's inode. A killed node
    leaves them behind, and the next process reclaims them only if the inode is the same.
    """
    for path in list(directory.iterdir()):
        if path.is_dir() and not path.is_symlink():
            _remove_all_but_lock_files(path)
            if not any(path.iterdir()):
                path.rmdir()
        elif path.name != _LMDB_LOCK_FILE:
            path.unlink()
