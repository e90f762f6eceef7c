"""The servers of one trial: how they start, where clients reach them, and how they are read."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Operation
from chaos.clusters.cluster import Cluster
from chaos.clusters.observer import ObjectKey, Observer
from chaos.clusters.proxies.mesh import LinkRoute, NodePorts, ProxyMesh
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient
from chaos.errors import MeshError
from chaos.experiments.trial.last_reads import read_every_key
from chaos.experiments.trial.plan import ClientPlan, TrialPlan
from chaos.faults.links import Link
from chaos.workloads.clients.lab_client import TrialRequests
from chaos.workloads.clients.redis import RedisServers
from dynamo.core.ids import Address
from dynamo.credentials import NO_LOGIN


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterOverrides:
    """A run's overrides for the clusters of all its trials.

    Attributes:
        node_command: the command that runs a node, if it is not the default.
        bypassed: links that skip the proxies, to break the lab on purpose.
        secure: nodes and clients use TLS, and clients log in.
    """

    node_command: tuple[str, ...] = ()
    bypassed: frozenset[Link] = frozenset()
    secure: bool = False


class Deployment(ABC):
    """The servers of one trial. The attributes are set by `start`.

    Attributes:
        cluster: all servers, as the target of faults.
        nodes: the names of the servers that are dynamo nodes.
        observer: reads the state of the `nodes` directly, unaffected by network faults.
        login: the clients' credentials.
        directory: contains a log directory for each server.
        recovery_keys_max: the most keys of a bucket whose recovery is observed. More would delay
            the load, and the measurement itself.
    """

    cluster: Cluster
    recovery_keys_max = 64

    def __init__(self, plan: TrialPlan, directory: Path, clock_s: Callable[[], float]) -> None:
        self.nodes: tuple[str, ...] = ()
        self.observer = Observer({})
        self.login = NO_LOGIN
        self.directory = directory
        self._plan = plan
        self._clock_s = clock_s

    @abstractmethod
    async def start(self, cleanup: AsyncExitStack) -> None:
        """Start all servers, and wait until they replicate. `cleanup` stops them.

        Raises:
            DynamoError: a server failed to start.
        """

    @abstractmethod
    def address_of(self, link: Link) -> Address:
        """The address that a client dials to reach a server."""

    @abstractmethod
    def redis_servers(self, client: ClientPlan) -> RedisServers:
        """The configuration that a client needs to use the Redis protocol."""

    async def has_converged(self, nodes: Sequence[str]) -> bool:
        """Whether the servers have converged after the faults. For dynamo, only `nodes` count."""
        return await self.observer.are_replicas_equal(nodes)

    async def read_every_key(
        self,
        places: Mapping[ObjectKey, ConsistencyMode],
        nodes: Sequence[str],
        history: TrialRequests,
        timeout_s: float,
    ) -> tuple[Operation, ...]:
        """Read each object in its mode, bypassing the proxies. Returns failed attempts too."""
        urls = {node: self.cluster.url(node) for node in nodes}
        once = self._plan.light_sampling
        return await read_every_key(places, urls, history, timeout_s, self.login, once=once)

    async def wait_for_moves(self, within_s: float) -> bool:
        """Wait until no data moves between servers. Returns False after `within_s`."""
        return True

    async def wait_for_checkpoint(self, node: str, within_s: float) -> bool:
        """Wait until a node writes to its store file. Returns False after `within_s`."""
        return False

    async def count_link_bytes(self) -> Mapping[str, int]:
        """The bytes that each link between two nodes has carried; empty if unknown."""
        return {}


class ProxiedDeployment(Deployment):
    """A deployment of real processes, in which every connection to a server is proxied."""

    def __init__(
        self,
        plan: TrialPlan,
        directory: Path,
        clock_s: Callable[[], float],
        api: ToxiproxyClient,
        wiring: ClusterOverrides,
    ) -> None:
        super().__init__(plan, directory, clock_s)
        self._api = api
        self._wiring = wiring

    @classmethod
    def require_runnable(cls, wiring: ClusterOverrides) -> None:
        """Raise `SettingError` if it cannot run on this machine, or not with these overrides."""

    async def _start_proxies(
        self, cleanup: AsyncExitStack, ports: Sequence[NodePorts], routes: Mapping[Link, LinkRoute]
    ) -> None:
        clients = [client.name for client in self._plan.clients]
        bypassed = self._wiring.bypassed
        self._mesh = ProxyMesh(
            self._api, ports, clients, clock_s=self._clock_s, bypassed=bypassed, routes=routes
        )
        if self._plan.direct:
            self._mesh.bypassed = self._mesh.links
        await cleanup.enter_async_context(self._mesh)

    def address_of(self, link: Link) -> Address:
        return self._mesh.address_of(link)

    async def count_link_bytes(self) -> Mapping[str, int]:
        try:
            return await self._mesh.count_bytes_by_link()
        except MeshError:
            return {}  # a sample without byte counts is better than no sample
