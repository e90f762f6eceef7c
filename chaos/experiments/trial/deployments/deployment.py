"""The lab's view of a store: its links, its start, its processes, and where clients reach it."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Operation, TimeBounds
from chaos.clusters.observer import ObjectKey, Observer
from chaos.clusters.proxies.mesh import NodePorts, Route
from chaos.errors import PowerError
from chaos.experiments.trial.plan import ClientPlan, TrialPlan
from chaos.faults.links import CutKind, Direction, Link, LinkEffect
from chaos.workloads.clients.lab_client import History
from chaos.workloads.clients.redis import Servers
from dynamo.core.ids import Address, NodeId
from dynamo.credentials import NO_LOGIN
from dynamo.local.node_process import NodeProcess
from dynamo.local.server_process import ServerProcess


@dataclass(frozen=True, slots=True, kw_only=True)
class Wiring:
    """What a run changes about its clusters, for all its trials.

    Attributes:
        node_command: the program that is a node, if not the store's own.
        bypassed: links that lead past the mesh: a lab that is broken on purpose.
        secure: nodes and clients use TLS, and clients log in.
    """

    node_command: tuple[str, ...] = ()
    bypassed: frozenset[Link] = frozenset()
    secure: bool = False


class Links(Protocol):
    """The part of `Mesh` that a trial uses. `Mesh` documents each method."""

    links: frozenset[Link]

    @property
    def node_links(self) -> frozenset[Link]: ...
    @property
    def client_links(self) -> frozenset[Link]: ...
    def dialled(self, link: Link) -> Address: ...
    def url(self, client: str, node: NodeId, scheme: str = "http") -> str: ...
    async def cut(self, name: str, ways: Iterable[Direction], kind: CutKind) -> TimeBounds: ...
    async def apply(self, name: str, effect: LinkEffect) -> TimeBounds: ...
    async def heal(self, name: str) -> TimeBounds: ...
    async def link_bytes(self) -> dict[str, int]: ...


class Store(ABC):
    """The servers of one trial. Every server and every client dials every server at a proxy.

    Attributes:
        ports: of each server, behind its proxies.
        routes: the links that are unlike the others.
        mesh: the links; set before the start.
        processes: all servers, by name. They can be killed and paused.
        nodes: those that are nodes of dynamo. Their disks, clocks and members can be changed too.
        observer: sees into the `nodes`, past the proxies.
        login: the arguments with which clients log in.
    """

    mesh: Links

    def __init__(self, plan: TrialPlan, directory: Path, wiring: Wiring) -> None:
        self.ports: list[NodePorts] = []
        self.routes: dict[Link, Route] = {}
        self.processes: dict[str, ServerProcess] = {}
        self.nodes: dict[str, NodeProcess] = {}
        self.observer = Observer({})
        self.login = NO_LOGIN
        self._plan = plan
        self._directory = directory
        self._wiring = wiring

    @classmethod  # noqa: B027 - few need it
    def require(cls, wiring: Wiring) -> None:
        """Raise `SettingError` if it cannot run here, or not with this wiring."""

    @abstractmethod
    async def start(self, put_away: AsyncExitStack) -> None:
        """Start all servers, and wait until they replicate. `put_away` stops them.

        Raises:
            DynamoError: one does not start.
        """

    @abstractmethod
    def redis_servers(self, client: ClientPlan) -> Servers:
        """What a client must know to use the Redis protocol."""

    @abstractmethod
    async def has_converged(self, nodes: Sequence[str]) -> bool:
        """Whether the servers agree again. Of the `nodes`, only these are asked."""

    @abstractmethod
    async def read_all(
        self,
        places: Mapping[ObjectKey, ConsistencyMode],
        nodes: Sequence[str],
        history: History,
        timeout_s: float,
    ) -> tuple[Operation, ...]:
        """Read each object in its mode, past the proxies. Returns failed attempts too."""

    async def settles(self, within_s: float) -> bool:
        """Wait until no data moves between servers. Returns False after `within_s`."""
        return True

    async def wipe(self, node: str) -> None:
        """Delete the data of a node that is down. Raises `StartupError` if that fails."""
        await asyncio.to_thread(self.nodes[node].wipe)

    def lose_unsynced(self, node: str) -> int:
        """Undo a dead node's unsynced writes. Returns the number of files that changed.

        Raises:
            PowerError: nobody watched what it synced.
        """
        raise PowerError(f"the plan does not say that the power of {node} may fail")
