"""Shared parts of these tests: identities, networks, a transport in memory, and waiting."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager

import msgpack

from dynamo.core.cluster.levels import LEVEL_MAX, ReleaseInfo
from dynamo.core.cluster.lineage import Lineage
from dynamo.core.cluster.membership import MemberRecord
from dynamo.core.cluster.peer_admission import MembershipStatement
from dynamo.core.ids import Address, NodeId
from dynamo.rpc.caller import OutgoingConnections, PeersLimits
from dynamo.rpc.frames import encode_frame
from dynamo.rpc.handshake import ClusterHandshakeParty, encode_welcome
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.messages.base import REQUESTS, Done, Reply, Request
from dynamo.rpc.messages.membership import GossipOffer
from dynamo.rpc.peers import Peers
from dynamo.rpc.server import Handlers, Respond, RpcServer, ServerLimits
from dynamo.rpc.wire import ListeningPort, ProtocolFactory, TcpWire, Wire

N1 = NodeId("n1")
N2 = NodeId("n2")
N3 = NodeId("n3")

RELEASE = ReleaseInfo("1.0.0", LEVEL_MAX, LEVEL_MAX)
EMPTY_NODE = MembershipStatement()

UNHANDLED = GossipOffer(b"")

SILENCE_S = 3.0
"""The silence after which a process loses its claim."""

PATIENCE_S = 10.0
"""The limit for everything that tests wait for; only reached if a test fails."""


def identity(
    node: NodeId,
    cluster: str = "books",
    fingerprint: str = "partitions=256",
    start: bytes = b"first___",
    directory: bytes = b"the disk",
    originals: tuple[bytes, ...] = (),
    known: Mapping[NodeId, MemberRecord] = {},
) -> ClusterHandshakeParty:
    return ClusterHandshakeParty(
        node_id=node,
        cluster=cluster,
        cluster_fingerprint=fingerprint,
        lineage=Lineage(directory=directory, originals=originals, starts=(start,)),
        address=f"{node}:9098",
        record_of=lambda node: known.get(node),
        gate=OpenGate(),
        program=lambda: RELEASE,
    )


class OpenGate:
    """Refuses nobody. By default it describes an empty node."""

    def __init__(self, says=EMPTY_NODE):
        self._says = says

    def membership_statement(self, peer):
        return self._says

    def why_unverified(self, peer, theirs, address, *, is_answer):
        return ""

    def why_refused(self, peer, theirs, *, is_answer):
        return ""


def welcome_of(listener: ClusterHandshakeParty, last_start: bytes = b"") -> bytes:
    return encode_welcome(listener, last_start, listener.gate.membership_statement(N1))


def hello_of_version(version: int) -> bytes:
    return encode_frame(msgpack.packb([version, "something", {"else": 1}]))


async def until(condition: Callable[[], object]) -> None:
    """Wait until a condition is true."""
    async with asyncio.timeout(PATIENCE_S):
        while not condition():  # noqa: ASYNC110 - what is waited for has no event
            await asyncio.sleep(0.002)


class PortWire(TcpWire):
    """Listens on a free port, and on the same one when it listens again."""

    def __init__(self) -> None:
        self.port = 0

    async def listen(self, address: Address, factory: ProtocolFactory) -> ListeningPort:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(factory, address.host, self.port)
        self.port = server.sockets[0].getsockname()[1]
        return server

    @property
    def address(self) -> Address:
        return Address("127.0.0.1", self.port)


Handle = Callable[[NodeId, Request, float, Respond], None]


def handlers_of(handle: Handle) -> Handlers:
    """Handlers that pass every type of request to `handle`, with its peer and its deadline."""
    return dict.fromkeys(
        REQUESTS.values(),
        lambda request, call: handle(call.node, request, call.deadline_s, call.respond),
    )


def answer_done(_node: NodeId, _request: Request, _deadline_s: float, respond: Respond) -> None:
    respond(Done())


class Held:
    """A handler that records requests and delays its replies until `answer_all` is called."""

    def __init__(self) -> None:
        self.requests: list[tuple[NodeId, Request, float]] = []
        self.responds: list[Respond] = []

    def __call__(self, node: NodeId, request: Request, deadline_s: float, respond: Respond) -> None:
        self.requests.append((node, request, deadline_s))
        self.responds.append(respond)

    def answer_all(self) -> None:
        responds, self.responds = self.responds, []
        for respond in responds:
            respond(Done())


class Outcomes:
    """An `on_reply` that remembers."""

    def __init__(self) -> None:
        self.all: list[Reply | Exception] = []

    def __call__(self, _node: NodeId, outcome: Reply | Exception) -> None:
        self.all.append(outcome)

    def __len__(self) -> int:
        return len(self.all)

    @property
    def kinds(self) -> list[type]:
        return [type(outcome) for outcome in self.all]


@asynccontextmanager
async def serving(
    handle: Handle = answer_done,
    me: ClusterHandshakeParty | None = None,
    wire: PortWire | None = None,
    limits: ServerLimits | None = None,
) -> AsyncIterator[tuple[RpcServer, PortWire]]:
    wire = wire or PortWire()
    instances = PeerProcessRegistry(SILENCE_S)
    server = RpcServer(
        wire, me or identity(N2), instances, handlers_of(handle), limits=limits or ServerLimits()
    )
    await server.start(Address("127.0.0.1", 0))
    try:
        yield server, wire
    finally:
        await server.close()


class Seen:
    """Records the calls to the hooks of a `Peers`, in order."""

    def __init__(self) -> None:
        self.events: list[tuple[str, NodeId]] = []

    def watch(self, connections: OutgoingConnections) -> None:
        connections.on_answer = lambda node, _now_s: self.events.append(("ok", node))
        connections.on_failure = lambda node: self.events.append(("bad", node))

    def connected(self, node: NodeId) -> None:
        self.events.append(("connected", node))

    def lost(self, node: NodeId) -> None:
        self.events.append(("lost", node))


@asynccontextmanager
async def peering(
    addresses: dict[NodeId, Address],
    me: ClusterHandshakeParty | None = None,
    seen: Seen | None = None,
    limits: PeersLimits | None = None,
    kind: type[Peers] = Peers,
    wire: Wire | None = None,
) -> AsyncIterator[Peers]:
    """Peers that hold connections to whoever has an address now."""
    seen = seen or Seen()
    peers = kind(
        wire or TcpWire(),
        me or identity(N1),
        PeerProcessRegistry(SILENCE_S),
        resolve=addresses.get,
        rng=random.Random(1),
        limits=limits or PeersLimits(),
    )
    seen.watch(peers)
    peers.on_connected = seen.connected
    peers.on_lost = seen.lost
    peers.keep_connected_to(addresses)
    try:
        yield peers
    finally:
        await peers.close()


async def connect(peers: Peers, *nodes: NodeId) -> None:
    peers.keep_connected_to(nodes)
    await until(lambda: peers.connected_peers == set(nodes))


class MemoryTransport(asyncio.Transport):
    """Keeps what is written; nothing is read from it by itself."""

    def __init__(self, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self.protocol = protocol
        self._loop = asyncio.get_running_loop()
        self._closing = False
        self.writes: list[bytes] = []
        self.unread_bytes = 0
        self.reading = True
        protocol.connection_made(self)

    def feed(self, data: bytes) -> None:
        """Bytes come from the peer."""
        self.protocol.data_received(data)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        assert not self._closing
        self.writes.append(bytes(data))

    def get_write_buffer_size(self) -> int:
        return self.unread_bytes

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def get_extra_info(self, name: str, default: object = None) -> object:
        return ("10.0.0.1", 4000) if name == "peername" else default

    def pause_reading(self) -> None:
        assert self.reading
        self.reading = False

    def resume_reading(self) -> None:
        assert not self.reading
        self.reading = True

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        if not self._closing:
            self._closing = True
            self._loop.call_soon(self.protocol.connection_lost, None)

    def abort(self) -> None:
        self.close()


async def tick() -> None:
    """One turn of the loop, and the one after it."""
    await asyncio.sleep(0)
    await asyncio.sleep(0)
