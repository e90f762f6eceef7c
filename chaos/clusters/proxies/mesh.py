"""The network of a cluster under test: a proxy for each directed link, and faults that compose.

    async with Mesh(api, nodes, clients, clock_s=...) as mesh:
        ... nodes dial mesh.peer_addresses(node), clients dial mesh.address_of(Link(client, node))
        edge = await mesh.apply("halves", cut(split(sides), CutKind.DROP, mesh.links))
        edge = await mesh.apply("halves", LinkEffect())

Faults have names and can overlap. A link that two faults break heals when both have ended. After
each change all proxies are read back, and any difference from the plan is a `MeshError`.
"""

import asyncio
import secrets
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Self

from chaos.checkers.recordings.recording import TimeBounds
from chaos.clusters.local.ports import HOST, free_ports
from chaos.clusters.proxies.outside_changes import OutsideChanges
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient, first_error_task_group
from chaos.clusters.proxies.toxiproxy.messages import ProxyJson, ProxySpec
from chaos.clusters.proxies.toxiproxy.traffic import ByteCounter, read_connection_traffic
from chaos.errors import MeshError, SettingError
from chaos.faults.links import (
    Link,
    LinkEffect,
    LinkState,
    Step,
    all_links,
    link_state_after,
    link_state_under_effects,
    plan_proxy_changes,
)
from dynamo.core.ids import Address, NodeId, is_node_id

_FLUSH_S: Final = 0.1
"""How long stalled bytes are given to drain before the stall is removed."""

_ROUNDS_MAX: Final = 4  # rounds of proxy changes; ending a stall usually takes two
_PORT_TRIES: Final = 3


class NodePorts(NamedTuple):
    """A node's own ports, behind its proxies."""

    node: NodeId
    rpc_port: int
    http_port: int


class LinkRoute(NamedTuple):
    """Overrides a link's target `port`, and optionally the address at which its proxy listens."""

    port: int
    listen: Address | None = None


class ProxyMesh:
    """Proxies between nodes, and between clients and nodes, on fixed ports.

    Proxy names are unique, so several meshes can share a proxy server.

    Attributes:
        links: all links.
        client_links: the links whose source is a client.
        bypassed: links that dial the node directly, to test that the lab detects a leak.
    """

    def __init__(
        self,
        api: ToxiproxyClient,
        nodes: Sequence[NodePorts],
        clients: Sequence[str] = (),
        *,
        clock_s: Callable[[], float],
        bypassed: Collection[Link] = (),
        routes: Mapping[Link, LinkRoute] | None = None,
        avoid: Collection[int] = (),
    ) -> None:
        """Configure the proxies without starting them.

        `nodes` includes the nodes that will join later. `clock_s` gives the faults' timestamps. No
        proxy listens on a port of `nodes`, or on a port in `avoid`.

        Raises:
            SettingError: a name is invalid or used twice, or a bypassed link does not exist.
        """
        self._ports = {node.node: node for node in nodes}
        _require_names([node.node for node in nodes], clients)
        self.links = all_links(self._ports, clients)
        self.client_links = self.links - all_links(self._ports)
        self.bypassed = frozenset(bypassed)
        self._require_links(self.bypassed)
        self._api = api
        self._taken = {
            *avoid,
            *(port for node in nodes for port in (node.rpc_port, node.http_port)),
        }
        self._routes = routes or {}
        self._clock_s = clock_s
        self._prefix = f"lab-{secrets.token_hex(4)}"
        self._specs: dict[Link, ProxySpec] = {}
        self._effects: dict[str, LinkEffect] = {}
        self._one_at_a_time = asyncio.Lock()
        self._carried = ByteCounter()

    def _require_links(self, links: frozenset[Link]) -> None:
        if unknown := links - self.links:
            raise SettingError(f"unknown links: {_listed(unknown)}")

    async def __aenter__(self) -> Self:
        for attempt in range(_PORT_TRIES):
            ports = free_ports(len(self.links), avoid=self._taken)
            specs = {
                link: self._spec(link, port)
                for link, port in zip(sorted(self.links), ports, strict=True)
            }
            try:
                await self._api.create_proxies(specs.values())
            except MeshError as error:  # another process may have taken a port meanwhile
                if "address already in use" not in str(error) or attempt == _PORT_TRIES - 1:
                    raise
            else:
                self._specs = specs
                break
        return self

    async def __aexit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        names = [spec.name for spec in self._specs.values()]
        self._specs = {}
        try:
            await self._api.delete_proxies(names)
        except MeshError:
            if exc_type is None:  # an earlier error is the more useful one
                raise

    def _spec(self, link: Link, port: int) -> ProxySpec:
        node = self._ports[NodeId(link.target)]
        usual = LinkRoute(node.http_port if link in self.client_links else node.rpc_port)
        upstream, listen = self._routes.get(link, usual)
        name = f"{self._prefix}.{link.source}~{link.target}"
        return ProxySpec(name, listen or Address(HOST, port), Address(HOST, upstream))

    def peer_addresses(self, node: NodeId) -> dict[NodeId, Address]:
        """The proxy addresses at which the node reaches the others."""
        return {other: self.address_of(Link(node, other)) for other in self._ports if other != node}

    def address_of(self, link: Link) -> Address:
        """The address that a link's source dials: its proxy's, or the node's if it is bypassed."""
        spec = self._specs[link]
        return spec.upstream if link in self.bypassed else spec.listen

    def proxy_name_of(self, link: Link) -> str:
        """The name of a link's proxy in the proxy server's API."""
        return self._specs[link].name

    async def apply(self, name: str, effect: LinkEffect) -> TimeBounds:
        """Inject a fault, or replace the fault with this name. An empty effect ends it.

        If a stall ends, its bytes are delivered before this returns.

        Raises:
            SettingError: the effect refers to links that do not exist.
            MeshError: the proxies did not reach the desired state.
        """
        self._require_links(effect.links)
        return await self._change(lambda: self._effects.update({name: effect}))

    async def reset(self) -> TimeBounds:
        """End all faults. Raises `MeshError` if that fails."""
        return await self._change(self._effects.clear)

    async def _change(self, edit: Callable[[], object]) -> TimeBounds:
        async with self._one_at_a_time:
            edit()
            wanted = self._wanted_states()
            edge, actual = await self._round(await self._read(), wanted)
            for _ in range(_ROUNDS_MAX):
                if not _plan(actual, wanted):
                    return edge
                await asyncio.sleep(_FLUSH_S)
                _, actual = await self._round(actual, wanted)
        raise MeshError(
            f"links did not reach the requested state: {_listed(_plan(actual, wanted))}"
        )

    def _wanted_states(self) -> dict[Link, LinkState]:
        effects = self._effects.values()
        return {link: link_state_under_effects(link, effects) for link in self._specs}

    async def _round(
        self, actual: Mapping[Link, LinkState], wanted: Mapping[Link, LinkState]
    ) -> tuple[TimeBounds, dict[Link, LinkState]]:
        """Apply the next round of changes to all proxies concurrently.

        Returns the interval in which they took effect, and the links' new states.
        """
        plan = _plan(actual, wanted)
        from_s = self._clock_s()
        async with first_error_task_group() as group:
            for link, its_steps in plan.items():
                group.create_task(self._apply_steps(link, its_steps))
        edge = TimeBounds(from_s=from_s, until_s=self._clock_s())
        seen = await self._read()
        wrong = [
            link
            for link in seen
            if seen[link] != link_state_after(actual[link], plan.get(link, ()))
        ]
        if wrong:
            raise MeshError(
                "the proxy server accepted the changes but reports a different state:"
                f" {_listed(wrong)}"
            )
        return edge, seen

    async def _apply_steps(self, link: Link, its_steps: Iterable[Step]) -> None:
        for step in its_steps:
            await self._api.apply_proxy_change(self._specs[link].name, step)

    async def _read(self) -> dict[Link, LinkState]:
        """The state of each link, read from the server."""
        return {link: proxy.state for link, proxy in (await self._read_proxies()).items()}

    async def _read_proxies(self) -> dict[Link, ProxyJson]:
        proxies = await self._api.proxies()
        for link, spec in self._specs.items():
            if spec.name not in proxies or proxies[spec.name].spec != spec:
                raise MeshError(f"the proxy for {link} was modified or removed by another process")
        return {link: proxies[spec.name] for link, spec in self._specs.items()}

    async def read_link_states(self) -> dict[Link, LinkState]:
        """The state of each link, read from the server.

        Raises:
            MeshError: the server cannot be queried, or proxies are missing.
        """
        async with self._one_at_a_time:
            return await self._read()

    async def read_outside_changes(self, nodes: Collection[str]) -> OutsideChanges:
        """What other clients of the server have changed on the links between these nodes.

        Raises:
            MeshError: the server cannot be queried, or proxies are missing.
        """
        async with self._one_at_a_time:
            proxies = await self._read_proxies()
            between = {link: proxies[link] for link in all_links(nodes) & self.links}
            return OutsideChanges.between(self._wanted_states(), between)

    async def count_bytes_by_link(self) -> dict[str, int]:
        """For each link, the bytes of replies that reached its source since the start.

        If this count stops growing, the link is delivering no replies, however much is sent into
        it. Where the system does not report open connections, only closed connections are counted.

        Raises:
            MeshError: the server cannot be queried.
        """
        ended = await self._api.sent_bytes()
        ports = {link: spec.listen.port for link, spec in self._specs.items()}
        of_port = {ports[link]: ended.get(spec.name, 0) for link, spec in self._specs.items()}
        carried = self._carried.update(read_connection_traffic(of_port), of_port)
        return {str(link): carried[ports[link]] for link in sorted(ports)}


def _plan(
    actual: Mapping[Link, LinkState], wanted: Mapping[Link, LinkState]
) -> dict[Link, tuple[Step, ...]]:
    found = ((link, plan_proxy_changes(actual[link], wanted[link])) for link in sorted(wanted))
    return {link: its_steps for link, its_steps in found if its_steps}


def _require_names(nodes: Sequence[str], clients: Sequence[str]) -> None:
    names = [*nodes, *clients]
    wrong = [name for name in names if not is_node_id(name)]
    if wrong:
        raise SettingError(f"invalid node or client names: {', '.join(wrong)}")
    if len(set(names)) < len(names):
        raise SettingError(f"node and client names must be unique, got {', '.join(names)}")


def _listed(links: Iterable[Link]) -> str:
    return ", ".join(map(str, sorted(links)))
