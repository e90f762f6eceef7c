"""One dialled connection over a transport in memory."""

import asyncio
import itertools
from collections.abc import Callable

import msgpack
import pytest

from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, HandshakeRefused, Overloaded, PeerLost, PeerUnreachable
from dynamo.rpc.caller import OutgoingConnection, OutgoingConnections, PeersLimits
from dynamo.rpc.frames import FrameDecoder, FrameEncoder, encode_frame, parse_request
from dynamo.rpc.handshake import HANDSHAKE_S_MAX, encode_hello, encode_refusal
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.membership import Heartbeat
from dynamo.rpc.messages.replicas import CopyReply, ReplicaGet, ReplicaPut
from tests.unit.rpc.harness import (
    N1,
    N2,
    SILENCE_S,
    MemoryTransport,
    Outcomes,
    Seen,
    identity,
    tick,
    until,
    welcome_of,
)

MIB = 2**20
ENCODER = FrameEncoder(MIB)


class Owner(OutgoingConnections):
    def __init__(self, limits: PeersLimits) -> None:
        self.seen = Seen()
        super().__init__(identity(N1), PeerProcessRegistry(SILENCE_S), limits)
        self.seen.watch(self)

    def on_connection_lost(self, caller: OutgoingConnection) -> None:
        self.seen.lost(caller.node)


Line = tuple[OutgoingConnection, MemoryTransport, Owner]


def dialled(limits: PeersLimits | None = None) -> Line:
    owner = Owner(limits or PeersLimits())
    caller = OutgoingConnection(asyncio.get_running_loop(), owner, N2)
    return caller, MemoryTransport(caller), owner


def connected(limits: PeersLimits | None = None) -> Line:
    caller, transport, owner = dialled(limits)
    caller.data_received(welcome_of(identity(N2)))
    transport.writes.clear()
    return caller, transport, owner


def sent(transport: MemoryTransport) -> list[int]:
    """Ids of the calls that were written."""
    return [parse_request(body)[0] for body in FrameDecoder(MIB).feed(b"".join(transport.writes))]


def reply(call_id: int) -> bytes:
    return ENCODER.encode(call_id, Done())


async def test_caller_sends_hello_and_waits_for_welcome() -> None:
    caller, transport, _ = dialled()
    assert transport.writes == [encode_hello(identity(N1), N2)]
    assert not caller.handshake_done.done()
    caller.data_received(welcome_of(identity(N2)))
    assert caller.handshake_done.result() is None
    caller.abort()


async def test_refusal_is_reported_and_closes_connection() -> None:
    caller, transport, _ = dialled()
    caller.data_received(encode_refusal("n2 is of cluster 'books', n1 of 'films'"))
    error = caller.handshake_done.result()
    assert isinstance(error, HandshakeRefused)
    assert str(error) == "n2 is of cluster 'books', n1 of 'films'"
    assert transport.is_closing()


async def test_data_after_refusal_is_ignored() -> None:
    caller, _, owner = dialled()
    caller.data_received(encode_refusal("no") + encode_frame(b"\x05"))
    assert isinstance(caller.handshake_done.result(), HandshakeRefused)
    assert owner.protocol_errors == 0


async def test_abort_before_connect_closes_transport() -> None:
    caller = OutgoingConnection(asyncio.get_running_loop(), Owner(PeersLimits()), N2)
    caller.abort()
    transport = MemoryTransport(caller)
    assert transport.is_closing()
    assert transport.writes == []
    await caller.lost


@pytest.mark.parametrize(
    "answer", [encode_frame(b"\x05"), b"HTTP/1.1 400 Bad Request\r\n", bytes(8)]
)
async def test_malformed_welcome_closes_connection(answer: bytes) -> None:
    caller, transport, owner = dialled()
    caller.data_received(answer)
    error = caller.handshake_done.result()
    assert isinstance(error, PeerUnreachable)
    assert transport.is_closing()
    assert owner.protocol_errors == 1


async def test_eof_during_handshake_is_reported() -> None:
    caller, transport, _ = dialled()
    caller.eof_received()
    await tick()
    assert isinstance(caller.handshake_done.result(), PeerUnreachable)
    assert transport.is_closing()


async def test_late_welcome_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    caller, transport, _ = dialled()
    loop = asyncio.get_running_loop()
    later_s = loop.time() + HANDSHAKE_S_MAX + 0.1
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: later_s)
        caller.data_received(welcome_of(identity(N2)))
    error = caller.handshake_done.result()
    assert isinstance(error, PeerUnreachable)
    assert transport.is_closing()


async def test_request_includes_time_since_hello(monkeypatch: pytest.MonkeyPatch) -> None:
    caller, transport, _ = connected()
    loop = asyncio.get_running_loop()
    later_s = loop.time() + 5.0
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: later_s)
        caller.send(Heartbeat(), 5.0, Outcomes())
    await tick()
    [body] = FrameDecoder(MIB).feed(b"".join(transport.writes))
    _, timeout_ms, sent_ms, _ = parse_request(body)
    assert timeout_ms == 5000
    assert sent_ms == pytest.approx(5000, abs=1000)
    caller.abort()


async def test_a_reply_read_after_the_deadline_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    caller, _, owner = connected()
    outcomes = Outcomes()
    caller.send(Heartbeat(), 5.0, outcomes)
    await tick()
    loop = asyncio.get_running_loop()
    later_s = loop.time() + 6.0
    with monkeypatch.context() as patch:
        # The process was paused, so it handles the reply before the timer.
        patch.setattr(loop, "time", lambda: later_s)
        caller.data_received(reply(1))
    assert outcomes.kinds == [PeerLost]
    assert owner.replies_late == 1
    caller.abort()


async def test_calls_are_sent_at_once_only_while_they_do_not_overlap() -> None:
    caller, transport, _ = connected()
    call_ids = itertools.count(1)
    sent_at_once = []
    for call_count in (1, 1, 1, 2, 2, 1, 1):
        transport.writes.clear()
        for _ in range(call_count):
            caller.send(Heartbeat(), 5.0, Outcomes())
        sent_at_once.append(len(sent(transport)))
        await tick()
        for _ in range(call_count):
            caller.data_received(reply(next(call_ids)))
    assert sent_at_once == [0, 1, 1, 1, 0, 0, 1]
    caller.abort()


async def test_calls_in_one_tick_share_one_write() -> None:
    caller, transport, owner = connected()
    outcomes = Outcomes()
    for _ in range(5):
        caller.send(Heartbeat(), 5.0, outcomes)
    assert transport.writes == []
    await tick()
    assert len(transport.writes) == 1
    assert sent(transport) == [1, 2, 3, 4, 5]
    caller.send(Heartbeat(), 5.0, outcomes)
    await tick()
    assert len(transport.writes) == 2
    assert owner.requests_out == 6
    assert owner.bytes_out == sum(map(len, transport.writes)) + len(encode_hello(identity(N1), N2))
    caller.abort()


async def test_replies_match_calls_in_any_order() -> None:
    caller, _, owner = connected()
    got: list[tuple[int, object]] = []

    def note(number: int) -> Callable[[NodeId, object], None]:
        return lambda _node, outcome: got.append((number, outcome))

    for number in (1, 2):
        caller.send(Heartbeat(), 5.0, note(number))
    caller.send(ReplicaGet(b"k", "", False), 5.0, note(3))
    await tick()
    caller.data_received(ENCODER.encode(3, CopyReply(b"x")) + reply(1))
    caller.data_received(reply(2))
    assert got == [(3, CopyReply(b"x")), (1, Done()), (2, Done())]
    # One outcome for all replies that arrive together.
    assert owner.seen.events == [("ok", N2), ("ok", N2)]
    caller.abort()


@pytest.mark.parametrize("answer", [[1, 65, [b"x", False]], [1, 99, []]], ids=["other", "unknown"])
async def test_invalid_reply_fails_only_its_call(answer) -> None:
    caller, _, _ = connected()
    got = []
    for _ in range(2):
        caller.send(Heartbeat(), 5.0, lambda _node, outcome: got.append(outcome))
    await tick()
    caller.data_received(encode_frame(msgpack.packb(answer)) + reply(2))
    assert [*map(type, got)] == [PeerLost, Done]
    assert not got[0].definite
    caller.abort()


async def test_a_failing_callback_does_not_affect_other_calls(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caller, _, _ = connected()
    outcomes = Outcomes()

    def broken(_node: NodeId, _outcome: object) -> None:
        raise RuntimeError("bug")

    caller.send(Heartbeat(), 5.0, broken)
    caller.send(Heartbeat(), 5.0, outcomes)
    await tick()
    caller.data_received(reply(1) + reply(2))
    assert outcomes.all == [Done()]
    assert "reply callback failed" in caplog.text
    caller.abort()


async def test_expired_call_fails_and_late_reply_is_dropped() -> None:
    caller, _, owner = connected()
    short, long = Outcomes(), Outcomes()
    caller.send(Heartbeat(), 30.0, long)
    caller.send(Heartbeat(), 0.01, short)
    await until(lambda: short.all)
    assert short.kinds == [PeerLost]
    assert str(short.all[0]) == "n2 did not reply in time"
    assert owner.seen.events == [("bad", N2)]
    caller.data_received(reply(2) + reply(1))
    assert len(short) == 1
    assert long.all == [Done()]
    assert owner.replies_late == 1
    caller.abort()


async def test_calls_expire_in_deadline_order() -> None:
    caller, _, _ = connected()
    order: list[float] = []

    def note(timeout_s: float) -> Callable[[NodeId, object], None]:
        return lambda _node, _outcome: order.append(timeout_s)

    for timeout_s in (0.15, 0.01, 0.08):
        caller.send(Heartbeat(), timeout_s, note(timeout_s))
    await until(lambda: len(order) == 3)
    assert order == [0.01, 0.08, 0.15]
    caller.abort()


async def test_one_timer_serves_all_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    caller, _, _ = connected()
    loop = asyncio.get_running_loop()
    armed: list[float] = []
    call_at = loop.call_at

    def counted(when: float, callback: Callable[[], object]) -> asyncio.TimerHandle:
        armed.append(when)
        return call_at(when, callback)

    outcomes = Outcomes()
    with monkeypatch.context() as patch:
        patch.setattr(loop, "call_at", counted)
        for _ in range(100):
            caller.send(Heartbeat(), 0.05, outcomes)
    assert len(armed) == 1
    await until(lambda: len(outcomes) == 100)
    caller.abort()


async def test_disconnect_fails_sent_calls_as_lost_and_unsent_calls_as_unreachable() -> None:
    caller, transport, owner = connected()
    written, kept = Outcomes(), Outcomes()
    caller.send(Heartbeat(), 5.0, written)
    await tick()
    caller.send(Heartbeat(), 5.0, kept)
    caller.eof_received()
    await tick()
    assert len(transport.writes) == 1
    assert written.kinds == [PeerLost]
    assert kept.kinds == [PeerUnreachable]
    # The loss of the peer is reported before the calls fail.
    assert owner.seen.events == [("lost", N2), ("bad", N2)]


async def test_send_never_invokes_callback_synchronously() -> None:
    caller, _, _ = connected(PeersLimits(calls_in_flight_max=1, frame_bytes_max=1000))
    outcomes = Outcomes()
    caller.send(Heartbeat(), 0.0, outcomes)
    caller.send(ReplicaPut(b"k", bytes(70_000), ""), 5.0, outcomes)
    caller.send(Heartbeat(), 5.0, Outcomes())
    caller.send(Heartbeat(), 5.0, outcomes)
    caller.abort()
    caller.send(Heartbeat(), 5.0, outcomes)
    assert outcomes.all == []
    await tick()
    assert outcomes.kinds == [PeerUnreachable, BadRequest, Overloaded, PeerUnreachable]
    assert all(error.definite for error in outcomes.all)  # type: ignore[union-attr]


async def test_calls_in_flight_are_bounded() -> None:
    caller, transport, _ = connected(PeersLimits(calls_in_flight_max=2))
    outcomes = Outcomes()
    for _ in range(3):
        caller.send(Heartbeat(), 5.0, outcomes)
    await tick()
    assert sent(transport) == [1, 2]
    assert str(outcomes.all[0]).startswith("too many pending requests to n2: 2 awaiting")
    caller.data_received(reply(1))
    caller.send(Heartbeat(), 5.0, outcomes)
    await tick()
    assert sent(transport) == [1, 2, 3]
    caller.abort()


async def test_write_buffer_is_bounded() -> None:
    caller, transport, _ = connected(PeersLimits(write_buffer_bytes_max=1000))
    outcomes = Outcomes()
    put = ReplicaPut(b"k", bytes(600), "")
    for _ in range(3):
        caller.send(put, 5.0, outcomes)
    await tick()
    assert sent(transport) == [1, 2]
    assert outcomes.kinds == [Overloaded]
    transport.unread_bytes = 1200
    caller.send(put, 5.0, outcomes)
    await tick()
    caller.send(put, 5.0, outcomes)
    await tick()
    # The first call used the limit from the last flush; then the transport was checked.
    assert outcomes.kinds == [Overloaded, Overloaded]
    transport.unread_bytes = 0
    caller.send(put, 5.0, outcomes)
    await tick()
    assert sent(transport) == [1, 2, 3, 4]
    caller.abort()


async def test_large_frames_leave_bounded_room_for_small_requests() -> None:
    caller, transport, _ = connected(PeersLimits(write_buffer_bytes_max=4000))
    outcomes = Outcomes()
    for size in (2**18, 2**18, 600, 600, 600):
        caller.send(ReplicaPut(b"k", bytes(size), ""), 5.0, outcomes)
    await tick()
    assert (sent(transport), outcomes.kinds) == ([1, 2, 3], [Overloaded, Overloaded])
    caller.abort()


async def test_single_frame_may_exceed_write_buffer_limit() -> None:
    caller, transport, _ = connected(PeersLimits(write_buffer_bytes_max=1000))
    caller.send(ReplicaPut(b"k", bytes(5000), ""), 5.0, Outcomes())
    await tick()
    assert sent(transport) == [1]
    caller.abort()


@pytest.mark.parametrize("call_id", [0, -1, 2, 2**63])
async def test_reply_to_unknown_call_closes_connection(call_id: int) -> None:
    caller, transport, owner = connected()
    outcomes = Outcomes()
    caller.send(Heartbeat(), 5.0, outcomes)
    await tick()
    caller.data_received(reply(call_id))
    assert transport.is_closing()
    assert owner.protocol_errors == 1
    await tick()
    assert outcomes.kinds == [PeerLost]


async def test_only_replies_before_malformed_frame_are_delivered() -> None:
    caller, transport, _ = connected()
    outcomes = Outcomes()
    for _ in range(3):
        caller.send(Heartbeat(), 5.0, outcomes)
    await tick()
    caller.data_received(reply(1) + encode_frame(b"\xc1") + reply(2))
    caller.data_received(reply(3))
    await tick()
    assert outcomes.kinds == [Done, PeerLost, PeerLost]
    assert transport.is_closing()


async def test_callback_may_send_and_abort() -> None:
    caller, transport, _ = connected()
    outcomes = Outcomes()

    def again(_node: NodeId, _outcome: object) -> None:
        caller.send(Heartbeat(), 5.0, outcomes)
        caller.abort()
        caller.send(Heartbeat(), 5.0, outcomes)

    caller.send(Heartbeat(), 5.0, again)
    await tick()
    caller.data_received(reply(1))
    await tick()
    assert outcomes.kinds == [PeerLost, PeerUnreachable]
    assert sent(transport) == [1, 2]


async def test_abort_cancels_timer(monkeypatch) -> None:
    loop = asyncio.get_running_loop()
    timers = []
    call_at = loop.call_at
    monkeypatch.setattr(loop, "call_at", lambda *args: timers.append(call_at(*args)) or timers[-1])
    caller, _, _ = connected()
    assert timers == []
    caller.send(Heartbeat(), 1000.0, Outcomes())
    caller.abort()
    await tick()
    assert [timer.cancelled() for timer in timers] == [True]
