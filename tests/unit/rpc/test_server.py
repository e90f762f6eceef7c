"""The RPC server: handshakes, requests and limits, on sockets and in memory."""

import asyncio
import logging

import msgpack
import pytest

from dynamo.core.ids import Address, NodeId
from dynamo.errors import BadRequest, HandshakeRefused, QuorumError
from dynamo.rpc.failures import FailureCode
from dynamo.rpc.frames import SENT_MS_MAX, FrameDecoder, FrameEncoder, encode_frame, parse_reply
from dynamo.rpc.handshake import (
    ClusterHandshakeParty,
    check_answer,
    encode_hello,
    encode_refusal,
)
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.messages.base import PROTOCOL_VERSION, Done, Failed, Reply, Request
from dynamo.rpc.messages.membership import Heartbeat
from dynamo.rpc.messages.replicas import CopyReply, ReplicaGet, ReplicaPut
from dynamo.rpc.server import Respond, RpcServer, ServerLimits
from dynamo.rpc.wire import ListeningPort, ProtocolFactory
from tests.unit.rpc import harness
from tests.unit.rpc.harness import (
    N1,
    N2,
    N3,
    SILENCE_S,
    MemoryTransport,
    answer_done,
    identity,
    serving,
    tick,
    until,
    welcome_of,
)

MIB = 2**20
ENCODER = FrameEncoder(MIB)


class MemoryWire:
    """A network that gives a server connections in memory."""

    factory: ProtocolFactory

    async def dial(self, address: Address, factory: ProtocolFactory) -> None:
        raise OSError("nobody is dialled from here")

    async def listen(self, address: Address, factory: ProtocolFactory) -> ListeningPort:
        self.factory = factory
        return self

    def close(self) -> None:
        pass

    def strange(self, data: bytes) -> MemoryTransport:
        transport = MemoryTransport(self.factory())
        transport.feed(data)
        return transport

    def connect(self, me: ClusterHandshakeParty | None = None) -> MemoryTransport:
        return self.strange(encode_hello(me or identity(N1), N2))


def request(
    call_id: int, message: Request | None = None, timeout_ms: int = 60_000, sent_ms: int = 0
) -> bytes:
    return ENCODER.encode(call_id, message or Heartbeat(), timeout_ms, sent_ms)


def replies(transport: MemoryTransport) -> list[tuple[int, Reply]]:
    """The replies after the handshake."""
    _, *bodies = FrameDecoder(2 * MIB).feed(b"".join(transport.writes))
    return [parse_reply(body) for body in bodies]


class World:
    """A server and connections to it, all in memory."""

    def __init__(self, handle: harness.Handle, limits: ServerLimits | None = None) -> None:
        self.wire = MemoryWire()
        self.server = RpcServer(
            self.wire,
            identity(N2),
            PeerProcessRegistry(SILENCE_S),
            harness.handlers_of(handle),
            limits=limits or ServerLimits(frame_bytes_max=MIB),
        )
        self.connect = self.wire.connect

    async def __aenter__(self) -> "World":
        await self.server.start(Address("127.0.0.1", 0))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.server.close()


# -- handshake --


async def test_server_sends_welcome_and_handles_requests() -> None:
    held = harness.Held()
    async with World(held) as world:
        line = world.connect()
        await tick()
        assert line.writes == [welcome_of(identity(N2))]
        now_s = asyncio.get_running_loop().time()
        line.feed(request(1, ReplicaGet(b"k", "", False), timeout_ms=2000))
        [(node, message, deadline_s)] = held.requests
        assert (node, message) == (N1, ReplicaGet(b"k", "", False))
        assert deadline_s == pytest.approx(now_s + 2.0, abs=0.5)
        held.answer_all()
        await tick()
        assert replies(line) == [(1, Done())]
        assert world.server.requests_in == 1


async def test_refusal_is_sent_and_logged_once_per_minute(caplog: pytest.LogCaptureFixture) -> None:
    async with World(answer_done) as world:
        sentence = (
            "n2 belongs to cluster 'books', but n1 belongs to 'films':"
            " [cluster] name must be the same on all nodes"
        )
        for _ in range(3):
            line = world.connect(identity(N1, cluster="films"))
            assert line.writes == [encode_refusal(sentence, incompatible=True)]
            assert line.is_closing()
        world.connect(identity(N3, cluster="films"))
        await tick()
        assert world.server.refused == 4
        assert world.server.connection_count == 0
        logged = [record.__dict__ for record in caplog.records]
        assert [(r["msg"], r["address"]) for r in logged] == [
            ("handshake refused", "10.0.0.1:4000")
        ] * 2
        assert logged[0]["reason"] == sentence
        assert logged[1]["reason"] == sentence.replace("n1", "n3")


async def test_second_process_is_refused_until_first_disconnects() -> None:
    async with World(answer_done) as world:
        first = world.connect()
        first.feed(request(1))
        second = identity(N1, start=b"second__")
        refused = world.connect(second)
        assert refused.is_closing()
        with pytest.raises(HandshakeRefused) as why:
            check_answer(second, refused.writes[0][4:], N2)
        assert why.value.name_taken_at == identity(N1).address
        assert not first.is_closing()
        now_s = asyncio.get_running_loop().time()
        assert world.server.instances.duplicate_nodes(now_s) == {N1: second.address}
        # The first process may connect again. Its claim ends with its connections.
        again = world.connect()
        for line in (first, again):
            line.close()
        await tick()
        assert not world.connect(second).is_closing()


async def test_frames_after_a_refusal_are_ignored() -> None:
    held = harness.Held()
    async with World(held) as world:
        line = world.wire.strange(encode_hello(identity(N1), N3) + request(1))
        line.feed(request(2))
        assert held.requests == []


async def test_connection_without_hello_is_closed() -> None:
    limits = ServerLimits(handshake_timeout_s=0.02)
    async with serving(limits=limits) as (server, wire):
        reader, writer = await asyncio.open_connection(*wire.address)
        await until(lambda: server.connection_count == 1)
        async with asyncio.timeout(harness.PATIENCE_S):
            assert await reader.read() == b""
        await until(lambda: server.connection_count == 0)
        writer.close()
        await writer.wait_closed()


async def test_idle_connection_stays_open_after_hello() -> None:
    limits = ServerLimits(handshake_timeout_s=0.01)
    async with World(answer_done, limits) as world:
        line = world.connect()
        greeted_at = asyncio.get_running_loop().time()
        await until(lambda: asyncio.get_running_loop().time() > greeted_at + 0.05)
        assert not line.is_closing()


async def test_first_frame_size_is_limited() -> None:
    async with World(answer_done) as world:
        line = world.wire.strange((4097).to_bytes(4, "big"))
        assert line.is_closing()
        assert world.server.protocol_errors == 1


async def test_connections_are_bounded() -> None:
    async with World(answer_done, ServerLimits(connections_max=2)) as world:
        lines = [world.connect(identity(NodeId(f"c{number}"))) for number in range(3)]
        await tick()
        assert [line.is_closing() for line in lines] == [False, False, True]
        assert world.server.connection_count == 2


# -- requests --


async def test_reply_to_lone_request_is_sent_at_once() -> None:
    async with World(harness.answer_done) as world:
        line = world.connect()
        await tick()
        line.feed(request(1))
        assert replies(line) == [(1, Done())]
        line.feed(request(2) + request(3))
        assert replies(line) == [(1, Done())]


async def test_replies_in_one_tick_share_one_write() -> None:
    held = harness.Held()
    async with World(held) as world:
        line = world.connect()
        await tick()
        line.feed(request(1) + request(2) + request(3))
        await tick()
        held.answer_all()
        await tick()
        assert len(line.writes) == 2
        assert replies(line) == [(1, Done()), (2, Done()), (3, Done())]


async def test_handler_errors_are_sent_without_closing_connection(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def handle(_node: NodeId, message: Request, _deadline_s: float, respond: Respond) -> None:
        match message:
            case ReplicaPut():
                raise QuorumError("W", needed=2, got=1, definite=False)
            case ReplicaGet():
                raise BadRequest("no such thing")
            case Heartbeat():
                respond(Done())
                raise RuntimeError("after the answer")
            case _:
                raise RuntimeError("secret")

    async with World(handle) as world:
        line = world.connect()
        line.feed(request(1, ReplicaPut(b"", b"", "")) + request(2, ReplicaGet(b"", "", False)))
        line.feed(request(3, harness.UNHANDLED) + request(4))
        await tick()
        assert replies(line) == [
            (1, Failed(FailureCode.QUORUM, "W-value unsatisfied: 1/2", "W", 2, 1, False)),
            (2, Failed(FailureCode.BAD_REQUEST, "no such thing", "", 0, 0, True)),
            (
                3,
                Failed(
                    FailureCode.OTHER, "n2 failed to handle a GossipOffer request", "", 0, 0, False
                ),
            ),
            (4, Done()),
        ]
        assert not line.is_closing()
    # Errors of the store are sent as replies; others are bugs and are logged with a traceback.
    assert [record.levelno for record in caplog.records] == [logging.ERROR] * 2
    assert "RuntimeError: secret" in caplog.text


async def test_unknown_request_fails_without_closing_connection() -> None:
    async with World(lambda _node, _request, _deadline_s, respond: respond(Done())) as world:
        line = world.connect()
        line.feed(
            encode_frame(msgpack.packb([1, 63, 1000, 0, [b"from a later version"]])) + request(2)
        )
        await tick()
        (_, refusal), second = replies(line)
        assert (refusal.code, refusal.definite) == (FailureCode.NOT_READY, True)
        assert second == (2, Done())
        assert not line.is_closing()


async def test_unsendable_reply_becomes_failure() -> None:
    def handle(_node: NodeId, message: Request, _deadline_s: float, respond: Respond) -> None:
        too_large = isinstance(message, Heartbeat)
        respond(CopyReply(bytes(2 * MIB)) if too_large else Failed(0, "\udc80", "", 0, 0, True))

    async with World(handle) as world:
        line = world.connect()
        line.feed(request(1) + request(2, ReplicaGet(b"", "", False)))
        await tick()
        [(_, first), (_, second)] = replies(line)
        assert isinstance(first, Failed)
        assert first.text.startswith("n2 failed to send its reply: CopyReply is too large")
        assert isinstance(second, Failed)
        assert not first.definite
        assert not second.definite


async def test_oversized_reply_is_logged_once_per_minute(caplog: pytest.LogCaptureFixture) -> None:
    def handle(_node: NodeId, _message: Request, _deadline_s: float, respond: Respond) -> None:
        respond(CopyReply(bytes(2 * MIB)))

    async with World(handle) as world:
        line = world.connect()
        line.feed(request(1) + request(2) + request(3))
        await tick()
        assert len(replies(line)) == 3
    [record] = caplog.records
    assert (record.levelno, record.getMessage()) == (logging.WARNING, "failed to send a reply")
    assert record.__dict__["reason"].startswith("CopyReply is too large")
    assert record.exc_info is None


async def test_second_reply_is_logged_and_not_sent(caplog: pytest.LogCaptureFixture) -> None:
    def handle(_node: NodeId, _message: Request, _deadline_s: float, respond: Respond) -> None:
        respond(Done())
        respond(CopyReply(b"again"))

    async with World(handle) as world:
        line = world.connect()
        line.feed(request(1))
        await tick()
        assert replies(line) == [(1, Done())]
    assert "a request was answered twice" in caplog.text


async def test_reply_after_disconnect_is_ignored() -> None:
    held = harness.Held()
    async with World(held) as world:
        line = world.connect()
        await tick()
        line.feed(request(1) + request(2))
        line.close()
        held.responds.pop()(Done())
        await tick()
        held.answer_all()
        await tick()
        assert line.writes == [welcome_of(identity(N2))]


async def test_expired_request_is_not_handled() -> None:
    held = harness.Held()
    async with World(held) as world:
        line = world.connect()
        line.feed(request(1, timeout_ms=0) + request(2))
        assert len(held.requests) == 1
        held.answer_all()
        await tick()
        assert replies(line) == [(2, Done())]
        assert world.server.requests_expired == 1


async def test_a_request_that_expires_in_the_backlog_is_dropped() -> None:
    held = harness.Held()
    async with World(held, ServerLimits(requests_in_flight_max=1)) as world:
        line = world.connect()
        line.feed(request(1) + request(2, timeout_ms=1) + request(3))
        came_at = asyncio.get_running_loop().time()
        await until(lambda: asyncio.get_running_loop().time() > came_at + 0.01)
        held.answer_all()
        await until(lambda: held.responds)
        assert len(held.requests) == 2
        assert world.server.requests_expired == 1
        held.answer_all()
        await tick()
        assert [call_id for call_id, _ in replies(line)] == [1, 3]


async def test_a_request_that_was_delayed_in_transit_is_dropped() -> None:
    held = harness.Held()
    async with World(held) as world:
        line = world.connect()
        greeted_at = asyncio.get_running_loop().time()
        await until(lambda: asyncio.get_running_loop().time() > greeted_at + 0.02)
        # Both claim to have been sent with the hello, 20 ms ago.
        line.feed(request(1, timeout_ms=10, sent_ms=0) + request(2, timeout_ms=60_000, sent_ms=0))
        [(_, _, deadline_s)] = held.requests
        assert deadline_s <= greeted_at + 60.0 + 0.01
        assert world.server.requests_expired == 1


async def test_fast_sender_clock_does_not_extend_deadline() -> None:
    held = harness.Held()
    async with World(held) as world:
        line = world.connect()
        line.feed(request(1, timeout_ms=1000, sent_ms=SENT_MS_MAX))
        [(_, _, deadline_s)] = held.requests
        assert deadline_s <= asyncio.get_running_loop().time() + 1.001


async def test_duplicate_call_id_closes_connection() -> None:
    held = harness.Held()
    async with World(held) as world:
        line = world.connect()
        line.feed(request(1))
        held.answer_all()
        line.feed(request(1))
        assert not line.is_closing()
        line.feed(request(1))
        assert line.is_closing()
        assert world.server.protocol_errors == 1


async def test_reply_frame_closes_connection() -> None:
    async with World(answer_done) as world:
        line = world.connect()
        line.feed(ENCODER.encode(1, Done()))
        assert line.is_closing()


# -- bounds --


async def test_reading_pauses_at_in_flight_limit_and_resumes_at_half_the_limit() -> None:
    held = harness.Held()
    async with World(held, ServerLimits(requests_in_flight_max=4)) as world:
        line = world.connect()
        line.feed(b"".join(request(number) for number in range(1, 8)))
        assert len(held.requests) == 4
        assert not line.reading
        held.responds.pop(0)(Done())
        await tick()
        assert len(held.requests) == 4
        held.responds.pop(0)(Done())
        await tick()
        # Half of the slots were free, and the backlog filled them, so nothing new is read.
        assert len(held.requests) == 6
        assert not line.reading
        held.answer_all()
        await tick()
        assert len(held.requests) == 7
        assert line.reading
        held.answer_all()
        await tick()
        assert sorted(call_id for call_id, _ in replies(line)) == list(range(1, 8))


async def test_long_backlog_is_drained() -> None:
    gate: list[Respond] = []

    def handle(_node: NodeId, message: Request, _deadline_s: float, respond: Respond) -> None:
        if isinstance(message, ReplicaPut):
            gate.append(respond)
        else:
            respond(Done())

    async with World(handle, ServerLimits(requests_in_flight_max=1)) as world:
        line = world.connect()
        line.feed(request(1, ReplicaPut(b"", b"", "")))
        line.feed(b"".join(request(number) for number in range(2, 3000)))
        assert not line.reading
        gate.pop()(Done())
        await tick()
        await tick()
        assert len(replies(line)) == 2999
        assert line.reading


async def test_reading_pauses_while_writing_is_paused() -> None:
    handled: list[Request] = []

    def handle(_node: NodeId, message: Request, _deadline_s: float, respond: Respond) -> None:
        handled.append(message)
        respond(Done())

    async with World(handle) as world:
        line = world.connect()
        line.protocol.pause_writing()
        line.feed(request(1))
        await tick()
        assert line.reading, "the unread replies are still within the limit"
        line.unread_bytes = ServerLimits().reply_buffer_bytes_max + 1
        line.feed(request(2))
        await tick()
        assert not line.reading
        handled.clear()
        line.feed(request(3) + request(4))
        await tick()
        assert handled == []
        line.unread_bytes = 0
        line.protocol.resume_writing()
        await tick()
        await tick()
        assert len(handled) == 2
        assert line.reading


async def test_reply_bytes_per_tick_are_bounded() -> None:
    handled: list[Request] = []

    def handle(_node: NodeId, message: Request, _deadline_s: float, respond: Respond) -> None:
        handled.append(message)
        respond(CopyReply(bytes(1000)))

    limits = ServerLimits(frame_bytes_max=MIB, reply_buffer_bytes_max=10_000)
    async with World(handle, limits) as world:
        line = world.connect()
        await tick()
        line.feed(b"".join(request(number) for number in range(1, 101)))
        assert len(handled) == 10
        assert not line.reading
        await until(lambda: len(replies(line)) == 100)
        assert max(map(len, line.writes)) < 11_000
        await until(lambda: line.reading)
        assert [call_id for call_id, _ in replies(line)] == list(range(1, 101))


async def test_unread_bytes_reduce_reply_budget() -> None:
    handled: list[Request] = []

    def handle(_node: NodeId, message: Request, _deadline_s: float, respond: Respond) -> None:
        handled.append(message)
        respond(CopyReply(bytes(1000)))

    limits = ServerLimits(frame_bytes_max=MIB, reply_buffer_bytes_max=10_000)
    async with World(handle, limits) as world:
        line = world.connect()
        line.unread_bytes = 8_000
        await tick()
        line.feed(b"".join(request(number) for number in range(1, 11)))
        assert len(handled) == 2
        line.unread_bytes = 10_000
        await until(lambda: len(replies(line)) == 10)
        await until(lambda: line.reading)


async def test_malformed_frame_in_backlog_closes_connection() -> None:
    held = harness.Held()
    async with World(held, ServerLimits(requests_in_flight_max=1)) as world:
        line = world.connect()
        line.feed(request(1) + encode_frame(b"\xc1") + request(2))
        assert not line.is_closing()
        held.answer_all()
        await tick()
        assert line.is_closing()
        assert len(held.requests) == 1


# -- one connection for a node --


async def test_new_connection_replaces_old_on_first_request() -> None:
    async with World(answer_done) as world:
        old = world.connect()
        old.feed(request(1))
        late_hello = world.connect()
        new = world.connect()
        other = world.connect(identity(N3))
        other.feed(request(1))
        assert not old.is_closing()
        new.feed(request(1))
        assert old.is_closing()
        await tick()
        assert not any(line.is_closing() for line in (late_hello, new, other))
        new.feed(request(2))
        await tick()
        assert [call_id for call_id, _ in replies(new)] == [1, 2]


async def test_connection_after_close_is_rejected() -> None:
    async with World(answer_done) as world:
        await world.server.close()
        assert world.connect().is_closing()
        await tick()
        assert world.server.connection_count == 0


async def test_close_flushes_replies_and_closes_connections() -> None:
    held = harness.Held()
    async with serving(held) as (server, wire):
        reader, writer = await asyncio.open_connection(*wire.address)
        writer.write(encode_hello(identity(N1), N2))
        await reader.readexactly(len(welcome_of(identity(N2))))
        writer.write(request(1))
        await until(lambda: held.responds)
        held.answer_all()
        await server.close()
        assert await reader.read() == ENCODER.encode(1, Done())
        assert server.connection_count == 0
        writer.close()
        await writer.wait_closed()


def test_hello_starts_with_protocol_version() -> None:
    assert msgpack.unpackb(encode_hello(identity(N1), N2)[4:])[0] == PROTOCOL_VERSION
