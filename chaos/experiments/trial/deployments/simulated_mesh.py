"""The links of a trial on the simulated network, replacing the Toxiproxy proxies.

As with proxies, each client connects to the nodes at a port of its own. The mesh opens that
connection from the client's simulated host, so that a fault can affect single clients, and does not
affect the lab's own monitoring requests.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, AsyncExitStack
from typing import Any, Final

from chaos.checkers.recordings.recording import TimeBounds
from chaos.faults.links import CutKind, Direction, Link, LinkEffect, all_links
from chaos.faults.plans import Cut, Disturbed
from chaos.simulation.connection import Endpoint, Host
from chaos.simulation.faults import FaultApplier
from chaos.simulation.patched_stdlib import replaced
from chaos.simulation.process import Process
from chaos.simulation.world import World
from dynamo.core.ids import Address, NodeId

_FIRST_PORT: Final = 20_000


class SimulatedMesh:
    """The simulated counterpart of the Toxiproxy `Mesh`. Its faults begin and end instantly."""

    def __init__(self, world: World, clients: Sequence[str], clock_s: Callable[[], float]) -> None:
        self.links = all_links(world.names, clients)
        self.node_links = all_links(world.names)
        self.client_links = self.links - self.node_links
        self._world = world
        self._ports = {name: port for port, name in enumerate(clients, start=_FIRST_PORT)}
        self._faults = FaultApplier(world)
        self._active_faults: dict[str, AsyncExitStack] = {}
        self._clock_s = clock_s

    def forwarding(self, to_ports: Mapping[str, int]) -> AbstractContextManager[None]:
        """Inside the block, forward clients' connections to each node's port in `to_ports`."""
        network, connect = self._world.network, self._world.network.connect
        hosts = {port: network.host(name) for name, port in self._ports.items()}
        for host in hosts.values():
            network.boot(Process(self._world.loop, host.name))

        async def forward(source: Host, address: Address, *more: Any) -> Endpoint:  # noqa: ANN401
            if address.port in hosts:
                source, address = hosts[address.port], Address(address.host, to_ports[address.host])
            return await connect(source, address, *more)

        return replaced(network, "connect", forward)

    def dialled(self, link: Link) -> Address:
        return Address(link.target, self._ports[link.source])

    def url(self, client: str, node: NodeId, scheme: str = "http") -> str:
        return f"{scheme}://{self.dialled(Link(client, node))}"

    async def cut(self, name: str, ways: Iterable[Direction], kind: CutKind) -> TimeBounds:
        return await self._begin(name, Cut(ways=frozenset(ways), kind=kind, said=name))

    async def apply(self, name: str, effect: LinkEffect) -> TimeBounds:
        toxics = {link: [*named.values()] for link, named in effect.toxics.items()}
        return await self._begin(name, Disturbed(kind=name, toxics=toxics, said=name))

    async def heal(self, name: str) -> TimeBounds:
        await self._active_faults.pop(name).aclose()
        return self._now()

    async def link_bytes(self) -> dict[str, int]:
        return {}

    async def _begin(self, name: str, fault: Cut | Disturbed) -> TimeBounds:
        self._active_faults[name] = AsyncExitStack()
        await self._active_faults[name].enter_async_context(self._faults.broken(fault))
        return self._now()

    def _now(self) -> TimeBounds:
        return TimeBounds(from_s=self._clock_s(), until_s=self._clock_s())
