"""Redis or Valkey: the primary n1, its replicas n2 and n3, and the Sentinels s1, s2 and s3.

A server announces a single address to all others, but each link needs its own proxy. Every server
therefore announces the host 0.0.0.0, which Linux replaces with the caller's own address, and each
server connects from a different loopback address. The proxies for a server's outgoing links listen
on that address, at the announced ports.
"""

import asyncio
import shutil
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, Operation
from chaos.clusters.local.ports import HOST, free_ports
from chaos.clusters.local.retries import retry_until
from chaos.clusters.local.waiting import wait_until
from chaos.clusters.observer import ObjectKey
from chaos.clusters.proxies.mesh import LinkRoute, NodePorts
from chaos.clusters.proxies.toxiproxy.server import EXIT_WITH_PARENT
from chaos.clusters.real.cluster import RealCluster
from chaos.errors import SettingError, SlowStart
from chaos.experiments.trial.deployments.deployment import ClusterOverrides, ProxiedDeployment
from chaos.experiments.trial.plan import ClientPlan
from chaos.faults.links import Link, all_links
from chaos.system import IS_LINUX
from chaos.workloads.clients.lab_client import LabClient, LabRequestTarget, TrialRequests
from chaos.workloads.clients.redis import (
    MASTER_NAME,
    CommandError,
    LabRedisClient,
    RedisServers,
    Word,
)
from chaos.workloads.logins import send_to_master
from dynamo.core.ids import Address, NodeId
from dynamo.local.server_process import ServerProcess

SERVERS: Final = ("n1", "n2", "n3")
SENTINELS: Final = ("s1", "s2", "s3")

DOWN_AFTER_MS: Final = 1000
"""How long a server may be silent before a Sentinel considers it down. The default is 30 s; this
value is about as long as the lab's dynamo nodes take to suspect one another."""

_ANY: Final = "0.0.0.0"
_ASK_S_MAX: Final = 1.0
_ACQUAINTED_S_MAX: Final = 30.0


def find_server_program() -> str:
    """The path of `redis-server` or `valkey-server`. Raises `SettingError` if there is none."""
    found = shutil.which("redis-server") or shutil.which("valkey-server")
    if found is None or not IS_LINUX:
        raise SettingError(
            "this experiment requires Linux, and redis-server or valkey-server 7.0 or later on"
            " PATH: install one with `apt install redis-server` or `dnf install valkey`, or from"
            " https://valkey.io/download"
        )
    return found


async def _ask(port: int, *words: Word) -> object:
    """Send a command directly to a server, and return its reply; None if there is none."""
    servers = RedisServers(addresses={"it": Address(HOST, port)})
    async with aclosing(LabRedisClient(servers, _ASK_S_MAX)) as client:
        with suppress(CommandError):
            return await client.ask("it", 0, *words)
    return None


class _Server(ServerProcess):
    """A Redis server or Sentinel. A failover rewrites its settings, and a restart keeps them."""

    def __init__(self, name: str, directory: Path, port: int, lines: Sequence[str]) -> None:
        super().__init__(name, directory / "log")
        self.port = port
        (directory / "data").mkdir(parents=True)
        own = [f"bind {HOST}", f"port {port}", "dir data"]
        (directory / "redis.conf").write_text("\n".join([*own, *lines, ""]))

    @property
    def url(self) -> str:
        return f"redis://{HOST}:{self.port}"

    async def _spawn(self, log_fd: int) -> asyncio.subprocess.Process:
        return await asyncio.create_subprocess_exec(
            *(
                *EXIT_WITH_PARENT,
                find_server_program(),
                "redis.conf",
                *(["--sentinel"] if self.name in SENTINELS else []),
            ),
            cwd=self.log_path.parent,
            stdin=asyncio.subprocess.PIPE,
            stdout=log_fd,
            stderr=asyncio.subprocess.STDOUT,
            start_new_session=True,
        )

    async def _answers(self) -> bool:
        return await _ask(self.port, "PING") == "PONG"


class RedisWithSentinel(ProxiedDeployment):
    """Redis servers and their Sentinels.

    The plan's `node` has the servers' settings. Its parameter `wait` is the number of replicas for
    which a client WAITs after each write.
    """

    @classmethod
    def require_runnable(cls, wiring: ClusterOverrides) -> None:
        find_server_program()

    async def start(self, cleanup: AsyncExitStack) -> None:
        nodes = self._plan.nodes
        servers = dict[str, _Server]()
        self._own = dict(zip(nodes, free_ports(len(nodes)), strict=True))
        self._announced = dict(zip(nodes, free_ports(len(nodes)), strict=True))
        self._hosts = {name: f"127.0.0.{last}" for last, name in enumerate(nodes, start=2)}
        ports = [NodePorts(NodeId(name), port, port) for name, port in self._own.items()]
        routes = {
            Link(source, target): LinkRoute(
                self._own[target], Address(self._hosts[source], self._announced[target])
            )
            for source, target in all_links(nodes)
        }
        await self._start_proxies(cleanup, ports, routes)
        self.cluster = RealCluster(lambda: servers, self._mesh, self.observer, self._clock_s)
        # A Sentinel that starts before the replicas would not discover them until 10 s later.
        for names, is_ready in ((SERVERS, self._replicate), (SENTINELS, self._know_all)):
            for name in names:
                server = _Server(name, self.directory / name, self._own[name], self._lines(name))
                servers[name] = server
                cleanup.push_async_callback(server.kill)
                await server.start()
                await server.wait_until_ready()
            if not await wait_until(is_ready, within_s=_ACQUAINTED_S_MAX):
                raise SlowStart(
                    f"{names} did not discover each other within {_ACQUAINTED_S_MAX:g} s"
                )

    def _lines(self, name: str) -> list[str]:
        primary = f"{_ANY} {self._announced[SERVERS[0]]}"
        prefix = "sentinel " if name in SENTINELS else "replica-"
        lines = [
            f"bind-source-addr {self._hosts[name]}",
            f"{prefix}announce-ip {_ANY}",
            f"{prefix}announce-port {self._announced[name]}",
        ]
        if name in SENTINELS:
            return [
                *lines,
                f"sentinel monitor {MASTER_NAME} {primary} 2",
                f"sentinel down-after-milliseconds {MASTER_NAME} {DOWN_AFTER_MS}",
                # After a split vote, Sentinels retry after twice this time; by default, 6 minutes.
                f"sentinel failover-timeout {MASTER_NAME} {2 * DOWN_AFTER_MS}",
            ]
        lines += [f"{setting} {value}" for setting, value in self._plan.node.items()]
        lines += ["repl-diskless-sync-delay 0"]
        return lines if name == SERVERS[0] else [*lines, f"replicaof {primary}"]

    async def _replicate(self) -> bool:
        reply_text = await _ask(self._own[SERVERS[0]], "INFO", "replication")
        return str(reply_text).count("state=online") == len(SERVERS) - 1

    async def _know_all(self) -> bool:
        known = f"slaves={len(SERVERS) - 1},sentinels={len(SENTINELS)}"
        return all([known in str(await _ask(self._own[s], "INFO", "sentinel")) for s in SENTINELS])

    def redis_servers(self, client: ClientPlan) -> RedisServers:
        return self._servers(
            {name: self.address_of(Link(client.name, name)) for name in self._own},
            int(str(self._plan.parameters.get("wait", 0))),
        )

    def _servers(self, addresses: Mapping[str, Address], replicas_min: int = 0) -> RedisServers:
        announced = {port: name for name, port in self._announced.items()}
        return RedisServers(
            addresses=addresses, sentinels=SENTINELS, announced=announced, replicas_min=replicas_min
        )

    async def has_converged(self, nodes: Sequence[str]) -> bool:
        words = ("SENTINEL", "get-master-addr-by-name", MASTER_NAME)
        named = [await _ask(self._own[sentinel], *words) for sentinel in SENTINELS]
        return None not in named and named.count(named[0]) == len(named)

    async def read_every_key(
        self,
        places: Mapping[ObjectKey, ConsistencyMode],
        nodes: Sequence[str],
        history: TrialRequests,
        timeout_s: float,
    ) -> tuple[Operation, ...]:
        servers = self._servers({name: Address(HOST, port) for name, port in self._own.items()})
        async with LabClient("reader", "roaming", {}, history, timeout_s, redis=servers) as client:
            is_responding = True
            for (_, bucket, key), mode in places.items():
                target = LabRequestTarget(mode, "last reads", bucket, key, "")
                read = partial(send_to_master, client, Action.GET, target)
                is_responding = await (retry_until(read, bool) if is_responding else read())
        return history.operations()
