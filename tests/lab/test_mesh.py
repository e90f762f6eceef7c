"""The proxy mesh: routing, overlapping faults, error detection and cleanup."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

import pytest

from chaos.checkers.recordings.recording import TimeBounds
from chaos.clusters.local.ports import HOST, free_base_port, free_ports
from chaos.clusters.proxies.mesh import NodePorts, ProxyMesh
from chaos.clusters.proxies.probes import ECHO_FRAME, ProbeAnswer, ProbeConnection
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient
from chaos.clusters.proxies.toxiproxy.messages import ProxySpec
from chaos.errors import MeshError, SettingError
from chaos.faults.links import (
    AddToxic,
    CutKind,
    Link,
    LinkEffect,
    LinkState,
    Step,
    Stream,
    all_links,
    bandwidth,
    cut,
    latency,
    one_way,
    same_toxics_on_links,
    split,
)
from dynamo.core.ids import Address, NodeId
from tests.support.processes import eventually
from tests.unit.chaos.directions import between, isolate, replies_only, requests_only

pytestmark = pytest.mark.chaos

NODES = [NodeId(f"n{i}") for i in range(1, 5)]
N1, N2, N3, N4 = NODES
UP, DOWN = Stream.UPSTREAM, Stream.DOWNSTREAM


@dataclass
class Network:
    """A mesh between nodes that send back what they get.

    Attributes:
        got: for each node, the bytes that it got.
    """

    mesh: ProxyMesh
    got: dict[str, int] = field(default_factory=dict)
    listeners: list[asyncio.Server] = field(default_factory=list)
    writers: list[asyncio.StreamWriter] = field(default_factory=list)
    connections: list[ProbeConnection] = field(default_factory=list)

    async def listen(self, node: str, port: int) -> None:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self.writers.append(writer)
            with suppress(ConnectionError):
                while piece := await reader.read(65_536):
                    self.got[node] += len(piece)
                    writer.write(piece)
                    await writer.drain()
            writer.close()

        self.got[node] = 0
        self.listeners.append(await asyncio.start_server(serve, HOST, port))

    async def dial(self, source: NodeId, target: NodeId) -> ProbeConnection:
        connection = await ProbeConnection.open(self.mesh.peer_addresses(source)[target])
        self.connections.append(connection)
        return connection

    async def ask(self, source: NodeId, target: NodeId) -> ProbeAnswer:
        """What comes of a request on a new connection."""
        try:
            connection = await self.dial(source, target)
        except ConnectionRefusedError:
            return ProbeAnswer.REFUSED
        return await connection.request_echo()

    async def reached(self) -> set[tuple[str, str]]:
        """Who has answers from whom."""
        pairs = [(a, b) for a in NODES for b in NODES if a != b]
        answers = await asyncio.gather(*(self.ask(a, b) for a, b in pairs))
        return {
            pair for pair, answer in zip(pairs, answers, strict=True) if answer is ProbeAnswer.OK
        }

    async def cut(self, name, directions, kind):
        return await self.mesh.apply(name, cut(directions, kind, self.mesh.links))

    async def heal(self, name):
        await self.mesh.apply(name, LinkEffect())

    async def broken(self) -> list[Link]:
        """Links that are not as they should be."""
        return [
            link
            for link, found in (await self.mesh.read_link_states()).items()
            if found != LinkState()
        ]

    async def close(self) -> None:
        for connection in self.connections:
            connection.close()
        for listener in self.listeners:
            listener.close()
        for writer in self.writers:
            writer.transport.abort()
        for listener in self.listeners:
            await listener.wait_closed()


@asynccontextmanager
async def network(
    api: ToxiproxyClient,
    *,
    bypassed: Collection[Link] = (),
    clock_s: Callable[[], float] | None = None,
) -> AsyncIterator[Network]:
    base_port = free_base_port(len(NODES))
    ports = [NodePorts(node, base_port + 1000 + i, base_port + i) for i, node in enumerate(NODES)]
    clock_s = clock_s or asyncio.get_running_loop().time
    async with ProxyMesh(api, ports, ["c1"], clock_s=clock_s, bypassed=bypassed) as mesh:
        made = Network(mesh)
        try:
            for node in ports:
                await made.listen(node.node, node.rpc_port)
            await made.listen("http of n2", ports[1].http_port)
            yield made
        finally:
            await made.close()


async def toxify(mesh, name, links, *toxics):
    return await mesh.apply(name, same_toxics_on_links(name, links, toxics))


@pytest.fixture
async def net(proxy_api: ToxiproxyClient) -> AsyncIterator[Network]:
    async with network(proxy_api) as made:
        yield made


EVERYBODY = {(a, b) for a in NODES for b in NODES if a != b}

# Wiring


async def test_each_link_has_unique_address_routed_to_target(net: Network) -> None:
    addresses = [a for node in NODES for a in net.mesh.peer_addresses(node).values()]
    assert len(set(addresses)) == len(addresses) == 12
    assert all(address.port < 32_768 for address in addresses)
    for target in NODES:
        before = net.got[target]
        for source in NODES:
            if source != target:
                assert await net.ask(source, target) is ProbeAnswer.OK
        assert net.got[target] == before + 3 * len(ECHO_FRAME)


async def test_client_link_reaches_http_port(net: Network) -> None:
    connection = await ProbeConnection.open(net.mesh.address_of(Link("c1", N2)))
    net.connections.append(connection)
    assert await connection.request_echo() is ProbeAnswer.OK
    assert net.got["http of n2"] == len(ECHO_FRAME)


# Cuts


@pytest.mark.parametrize("kind", CutKind)
async def test_network_partition_blocks_only_links_between_groups(
    net: Network, kind: CutKind
) -> None:
    within = {(N1, N2), (N2, N1), (N3, N4), (N4, N3)}
    await net.cut("halves", split(([N1, N2], [N3, N4])), kind)
    assert await net.reached() == within
    await net.heal("halves")
    assert await net.reached() == EVERYBODY
    assert await net.broken() == []


@pytest.mark.parametrize("kind", [CutKind.DROP, CutKind.STALL])
async def test_one_way_fault_blocks_both_requests_and_replies_from_source_node(
    net: Network, kind: CutKind
) -> None:
    await net.cut("deaf", one_way([N1], [N2]), kind)
    assert await net.ask(N1, N2) is ProbeAnswer.SILENCE
    assert await net.ask(N2, N1) is ProbeAnswer.SILENCE
    assert (net.got[N1], net.got[N2]) == (len(ECHO_FRAME), 0)
    assert await net.ask(N1, N3) is ProbeAnswer.OK


async def test_requests_and_replies_can_be_dropped_separately(net: Network) -> None:
    await net.cut("asked", requests_only(one_way([N1], [N2])), CutKind.DROP)
    await net.cut("said", replies_only(one_way([N1], [N3])), CutKind.DROP)
    assert await net.ask(N1, N2) is ProbeAnswer.SILENCE
    assert await net.ask(N2, N1) is ProbeAnswer.OK
    assert await net.ask(N1, N3) is ProbeAnswer.OK
    before = net.got[N1]
    assert await net.ask(N3, N1) is ProbeAnswer.SILENCE
    assert net.got[N1] == before + len(ECHO_FRAME), "it was asked, and only the reply was lost"


async def test_cutting_client_links_does_not_affect_node_links(net: Network) -> None:
    await net.cut("lonely", between("c1", N2), CutKind.REFUSE)
    with pytest.raises(ConnectionRefusedError):
        await ProbeConnection.open(net.mesh.address_of(Link("c1", N2)))
    assert await net.reached() == EVERYBODY


# Faults beside each other


@pytest.mark.parametrize("kind", CutKind)
async def test_latency_fault_persists_after_link_is_cut_and_healed(
    net: Network, kind: CutKind
) -> None:
    slow = latency(UP, 20, 5)
    await toxify(net.mesh, "wan", all_links(NODES), slow)
    before = await net.mesh.read_link_states()
    await net.cut("pair", between(N1, N2), kind)
    assert await net.ask(N1, N2) is not ProbeAnswer.OK
    await net.heal("pair")
    assert await net.mesh.read_link_states() == before
    assert before[Link(N1, N2)] == LinkState(toxics={"wan.latency_upstream": slow})
    assert before[Link("c1", N2)] == LinkState()
    assert await net.ask(N1, N2) is ProbeAnswer.OK


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (CutKind.REFUSE, CutKind.DROP),
        (CutKind.DROP, CutKind.DROP),
        (CutKind.DROP, CutKind.STALL),
        (CutKind.STALL, CutKind.DROP),
        (CutKind.STALL, CutKind.REFUSE),
    ],
)
async def test_link_with_overlapping_faults_recovers_only_when_all_are_healed(
    net: Network, first: CutKind, second: CutKind
) -> None:
    await net.cut("pair", between(N1, N2), first)
    await net.cut("alone", isolate(N1, NODES), second)
    await net.heal("pair")
    answers = await asyncio.gather(net.ask(N1, N2), net.ask(N1, N3), net.ask(N2, N3))
    assert [answer is ProbeAnswer.OK for answer in answers] == [False, False, True]
    await net.heal("alone")
    assert await net.broken() == []
    assert await net.ask(N1, N2) is ProbeAnswer.OK


async def test_concurrent_faults_are_all_applied(net: Network) -> None:
    await asyncio.gather(
        toxify(net.mesh, "wan", all_links(NODES), latency(UP, 1)),
        net.cut("one", between(N1, N2), CutKind.DROP),
        net.cut("two", between(N1, N2), CutKind.REFUSE),
        toxify(net.mesh, "thin", [Link(N4, N3)], bandwidth(DOWN, 50)),
    )
    states = await net.mesh.read_link_states()
    assert not states[Link(N1, N2)].enabled
    assert set(states[Link(N1, N2)].toxics) == {
        "wan.latency_upstream",
        "drop_upstream",
        "drop_downstream",
    }
    assert set(states[Link(N4, N3)].toxics) == {"wan.latency_upstream", "thin.bandwidth_downstream"}
    await net.mesh.reset()
    assert await net.broken() == []


async def test_fault_with_same_name_replaces_previous(net: Network) -> None:
    link = Link(N1, N2)
    await toxify(net.mesh, "wan", [link], latency(UP, 5), latency(DOWN, 5))
    await toxify(net.mesh, "wan", [link], latency(UP, 9))
    assert (await net.mesh.read_link_states())[link].toxics == {
        "wan.latency_upstream": latency(UP, 9)
    }


# Stalls: what was seen to block the server for good, or to let bytes slip through


async def test_stalled_link_delivers_all_bytes_after_other_faults_change(
    net: Network,
) -> None:
    links = [Link(N1, N2)]
    await toxify(net.mesh, "wan", links, latency(UP, 5))
    connection = await net.dial(N1, N2)
    assert await connection.request_echo() is ProbeAnswer.OK
    await net.cut("pair", one_way([N1], [N2]), CutKind.STALL)
    before = net.got[N2]
    for _ in range(5):
        await connection.send(ECHO_FRAME)
        await asyncio.sleep(0.02)  # so that they go in pieces of their own
    async with asyncio.timeout(10):
        await toxify(net.mesh, "wan", links, latency(UP, 9))
        await toxify(net.mesh, "thin", links, bandwidth(UP, 50))
        await net.heal("wan")
        assert net.got[N2] == before, "nothing slipped through"
        await net.heal("pair")
    assert await connection.receive(5 * len(ECHO_FRAME), 5) is ProbeAnswer.OK
    assert net.got[N2] == before + 5 * len(ECHO_FRAME)
    assert (await net.mesh.read_link_states())[links[0]].toxics == {
        "thin.bandwidth_upstream": bandwidth(UP, 50)
    }


async def test_throttled_link_accepts_only_what_socket_buffers_hold(net: Network) -> None:
    connection = await net.dial(N1, N2)
    throttle = bandwidth(Stream.UPSTREAM, 50)
    await net.mesh.apply("slow", same_toxics_on_links("slow", [Link(N1, N2)], [throttle]))
    sent_mib = 0
    with suppress(TimeoutError):
        while sent_mib < 16:  # what the queue of a latency toxic holds
            await asyncio.wait_for(connection.send(bytes(2**20)), 0.5)
            sent_mib += 1
    connection.close()
    assert sent_mib < 16


async def test_stalled_link_heals_promptly_after_clients_disconnect(net: Network) -> None:
    connections = [await net.dial(N1, N2) for _ in range(4)]
    for connection in connections:
        assert await connection.request_echo() is ProbeAnswer.OK
    await net.cut("mute", replies_only(one_way([N2], [N1])), CutKind.STALL)
    before = net.got[N2]
    for _ in range(8):
        for connection in connections:
            await connection.send(ECHO_FRAME)
        await asyncio.sleep(0.01)
    await eventually(
        lambda: net.got[N2] == before + 32 * len(ECHO_FRAME), within_s=5, what="all was asked"
    )
    for connection in connections:
        connection.close()
    async with asyncio.timeout(4):  # 5 s and more, where the toxic is simply removed
        await net.heal("mute")
        assert await net.ask(N1, N2) is ProbeAnswer.OK


# Honesty


async def test_fault_time_bounds_span_all_proxy_api_calls(
    proxy_api: ToxiproxyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    ticks = itertools.count()
    taken: list[int] = []
    apply = ToxiproxyClient.apply_proxy_change

    async def noted(self: ToxiproxyClient, proxy: str, step: Step) -> None:
        taken.append(next(ticks))
        await apply(self, proxy, step)
        taken.append(next(ticks))

    monkeypatch.setattr(ToxiproxyClient, "apply_proxy_change", noted)
    async with network(proxy_api, clock_s=lambda: float(next(ticks))) as net:
        edge = await net.cut("pair", between(N1, N2), CutKind.DROP)
    assert edge == TimeBounds(from_s=min(taken) - 1.0, until_s=max(taken) + 1.0)
    assert len(taken) == 8


async def test_unapplied_change_raises_mesh_error(
    net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    apply = ToxiproxyClient.apply_proxy_change

    async def forgetful(self: ToxiproxyClient, proxy: str, step: Step) -> None:
        if not (proxy.endswith("n1~n2") and isinstance(step, AddToxic)):
            await apply(self, proxy, step)

    monkeypatch.setattr(ToxiproxyClient, "apply_proxy_change", forgetful)
    with pytest.raises(MeshError, match=r"different state: n1>n2$"):
        await net.cut("halves", split(([N1, N2], [N3, N4])) | between(N1, N2), CutKind.DROP)


async def test_externally_deleted_proxy_raises_mesh_error(
    net: Network, proxy_api: ToxiproxyClient
) -> None:
    name = next(name for name in await proxy_api.proxies() if name.endswith("n3~n1"))
    await proxy_api.delete_proxies([name])
    with pytest.raises(MeshError, match="n3>n1"):
        await net.cut("pair", between(N1, N2), CutKind.REFUSE)


async def test_unrelated_proxies_are_not_modified(proxy_api: ToxiproxyClient) -> None:
    theirs = ProxySpec("theirs", Address(HOST, *free_ports(1)), Address(HOST, 1))
    slow = AddToxic("slow", latency(UP, 5))
    await proxy_api.create_proxies([theirs])
    await proxy_api.apply_proxy_change("theirs", slow)
    before = await proxy_api.proxies()
    async with network(proxy_api) as net:
        await net.cut("pair", between(N1, N2), CutKind.REFUSE)
        await net.mesh.reset()
    assert await proxy_api.proxies() == before


async def test_proxies_are_removed_when_block_raises(proxy_api: ToxiproxyClient) -> None:
    before = await proxy_api.proxies()

    async def fail() -> None:
        async with network(proxy_api) as net:
            await net.cut("pair", between(N1, N2), CutKind.STALL)
            raise RuntimeError("an experiment's own")

    with pytest.raises(RuntimeError, match="an experiment's own"):
        await fail()
    assert await proxy_api.proxies() == before


async def test_bypassed_link_silently_ignores_faults(
    proxy_api: ToxiproxyClient,
) -> None:
    async with network(proxy_api, bypassed=[Link(N1, N3)]) as net:
        await net.cut("halves", split(([N1, N2], [N3, N4])), CutKind.DROP)
        assert await net.reached() == {(N1, N2), (N2, N1), (N3, N4), (N4, N3), (N1, N3)}


async def test_unknown_links_and_invalid_names_are_rejected(
    net: Network, proxy_api: ToxiproxyClient
) -> None:
    with pytest.raises(SettingError, match="n1>n9"):
        await toxify(net.mesh, "wan", [Link(N1, "n9")], latency(UP, 5))
    for nodes, clients in (([N1, N1], []), ([N1], ["n1"]), ([NodeId("a/b")], [])):
        with pytest.raises(SettingError):
            ProxyMesh(proxy_api, [NodePorts(n, 1, 2) for n in nodes], clients, clock_s=float)
    with pytest.raises(SettingError, match="n1>n9"):
        ProxyMesh(proxy_api, [NodePorts(N1, 1, 2)], clock_s=float, bypassed=[Link(N1, "n9")])


@pytest.mark.linux
async def test_link_byte_count_includes_only_replies(net: Network) -> None:
    connection = await net.dial(N1, N2)
    assert await connection.request_echo() is ProbeAnswer.OK

    async def carried(link: str) -> int:
        return (await net.mesh.count_bytes_by_link())[link]

    await eventually_is(lambda: carried("n1>n2"), len(ECHO_FRAME))
    await net.cut("mute", replies_only(one_way([N2], [N1])), CutKind.DROP)
    assert await connection.request_echo() is ProbeAnswer.SILENCE
    assert await carried("n1>n2") == len(ECHO_FRAME)
    connection.close()
    await net.heal("mute")
    assert await net.ask(N1, N2) is ProbeAnswer.OK
    await eventually_is(lambda: carried("n1>n2"), 2 * len(ECHO_FRAME))
    assert await carried("n2>n1") == 0


async def eventually_is(carried: Callable[[], Awaitable[int]], count: int) -> None:
    async def is_so() -> bool:
        return await carried() == count

    await eventually(is_so, within_s=5, what=f"{count} bytes were carried")
