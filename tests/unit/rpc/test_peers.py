"""The calling side with real servers on loopback sockets."""

import asyncio
import gc
import logging
import random
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from unittest.mock import Mock

import pytest

from chaos.simulation.loop import simulate
from dynamo.core.ids import Address, NodeId
from dynamo.errors import (
    BadRequest,
    DynamoError,
    HandshakeRefused,
    Overloaded,
    PeerLost,
    PeerUnreachable,
)
from dynamo.rpc.caller import PeersLimits
from dynamo.rpc.link import REDIAL_S_MAX, REDIAL_S_MIN, REDIALS_AT_ONCE
from dynamo.rpc.messages.base import PROTOCOL_VERSION, Done, Request
from dynamo.rpc.messages.membership import Heartbeat
from dynamo.rpc.messages.replicas import CopyReply, ReplicaGet, ReplicaPut
from dynamo.rpc.peers import Peers
from dynamo.rpc.server import Respond, ServerLimits
from dynamo.rpc.wire import ProtocolFactory, TcpWire
from tests.unit.rpc import harness
from tests.unit.rpc.harness import (
    N1,
    N2,
    N3,
    Outcomes,
    Seen,
    connect,
    identity,
    peering,
    serving,
    tick,
    until,
)


class HastyPeers(Peers):
    """Records the pauses between dials instead of waiting."""

    pauses_s: list[float]

    def redial_backoff_s(self, redial_s: float) -> float:
        self.__dict__.setdefault("pauses_s", []).append(redial_s)
        return 0.0


@asynccontextmanager
async def swallowing() -> AsyncIterator[Address]:
    """Connects and then stays silent, like a proxy in front of a dead link."""
    writers: list[asyncio.StreamWriter] = []
    server = await asyncio.start_server(lambda _r, writer: writers.append(writer), "127.0.0.1", 0)
    try:
        yield Address(*server.sockets[0].getsockname()[:2])
    finally:
        server.close()
        for writer in writers:
            writer.close()
            with suppress(ConnectionError):
                await writer.wait_closed()
        await server.wait_closed()


async def refused_address() -> Address:
    server = await asyncio.start_server(lambda _r, _w: None, "127.0.0.1", 0)
    address = Address(*server.sockets[0].getsockname()[:2])
    server.close()
    await server.wait_closed()
    return address


# -- calls --


async def test_call_dials_and_receives_reply() -> None:
    def handle(_node: NodeId, message: Request, _deadline_s: float, respond: Respond) -> None:
        assert isinstance(message, ReplicaGet)
        respond(CopyReply(message.key * 2))

    async with serving(handle) as (server, wire), peering({N2: wire.address}) as peers:
        assert await peers.call(N2, ReplicaGet(b"k", "", False), 5.0) == CopyReply(b"kk")
        assert peers.connected_peers == {N2}
        assert (peers.requests_out, server.requests_in) == (1, 1)
        assert (peers.connection_count, server.connection_count) == (1, 1)
        assert peers.bytes_out == server.bytes_in > 0
        assert peers.bytes_in == server.bytes_out > 0


async def test_concurrent_calls_share_one_connection() -> None:
    held = harness.Held()
    async with serving(held) as (server, wire), peering({N2: wire.address}) as peers:
        await connect(peers, N2)
        outcomes = Outcomes()
        for _ in range(500):
            peers.send(N2, ReplicaPut(b"k", bytes(1000), ""), 5.0, outcomes)
        await until(lambda: len(held.responds) == 500)
        held.responds.reverse()
        held.answer_all()
        await until(lambda: len(outcomes) == 500)
        assert set(outcomes.kinds) == {Done}
        assert server.connection_count == 1


async def test_failed_call_raises_peer_error() -> None:
    failed = BadRequest("no")
    async with (
        serving(lambda _n, _m, _d, respond: respond(failed)) as (_, wire),
        peering({N2: wire.address}) as peers,
    ):
        with pytest.raises(BadRequest, match="no"):
            await peers.call(N2, Heartbeat(), 5.0)


async def test_large_value_round_trips() -> None:
    value = random.Random(1).randbytes(20 * 2**20)

    def handle(_node: NodeId, message: Request, _deadline_s: float, respond: Respond) -> None:
        respond(CopyReply(message.key))

    async with serving(handle) as (_, wire), peering({N2: wire.address}) as peers:
        assert await peers.call(N2, ReplicaGet(value, "", False), 10.0) == CopyReply(value)


async def test_send_without_connection_fails_on_next_tick() -> None:
    async with serving() as (_, wire), peering({N2: wire.address}) as peers:
        outcomes = Outcomes()
        peers.send(N2, Heartbeat(), 5.0, outcomes)
        assert outcomes.all == []
        await tick()
        assert outcomes.kinds == [PeerUnreachable]
        assert str(outcomes.all[0]) == "still connecting to n2"
        await until(lambda: peers.connected_peers == {N2})


async def test_call_times_out_during_dial() -> None:
    async with swallowing() as address, peering({N2: address}) as peers:
        with pytest.raises(PeerUnreachable):
            await peers.call(N2, Heartbeat(), 0.02)


async def test_cancelled_call_does_not_affect_later_calls(caplog: pytest.LogCaptureFixture) -> None:
    held = harness.Held()
    async with serving(held) as (_, wire), peering({N2: wire.address}) as peers:
        await connect(peers, N2)
        call = asyncio.ensure_future(peers.call(N2, Heartbeat(), 5.0))
        await until(lambda: held.responds)
        call.cancel()
        await asyncio.wait([call])
        held.answer_all()
        other = asyncio.ensure_future(peers.call(N2, Heartbeat(), 5.0))
        await until(lambda: held.responds)
        held.answer_all()
        assert await other == Done()
    assert caplog.records == []


async def test_unanswered_call_raises_peer_lost_at_deadline() -> None:
    seen = Seen()
    async with (
        serving(harness.Held()) as (_, wire),
        peering({N2: wire.address}, seen=seen) as peers,
    ):
        await connect(peers, N2)
        with pytest.raises(PeerLost):
            await peers.call(N2, Heartbeat(), 0.02)
        assert peers.connected_peers == {N2}
        assert seen.events == [("connected", N2), ("bad", N2)]


async def test_too_many_calls_raise_overloaded() -> None:
    limits = PeersLimits(calls_in_flight_max=3)
    async with (
        serving(harness.Held()) as (_, wire),
        peering({N2: wire.address}, limits=limits) as peers,
    ):
        await connect(peers, N2)
        for _ in range(3):
            peers.send(N2, Heartbeat(), 5.0, Outcomes())
        with pytest.raises(Overloaded):
            await peers.call(N2, Heartbeat(), 5.0)


# -- directions --


async def test_requests_use_only_outgoing_connections() -> None:
    asked: list[tuple[str, NodeId]] = []

    def handler(me: str) -> Callable[[NodeId, Request, float, Respond], None]:
        def handle(node: NodeId, _message: Request, _deadline_s: float, respond: Respond) -> None:
            asked.append((me, node))
            respond(Done())

        return handle

    nowhere = await refused_address()
    async with (
        serving(handler("n1"), identity(N1)) as (server1, _),
        serving(handler("n2"), identity(N2)) as (server2, wire2),
        # n1 can dial n2, n2 cannot dial n1.
        peering({N2: wire2.address}, identity(N1)) as peers1,
        peering({N1: nowhere}, identity(N2)) as peers2,
    ):
        await connect(peers1, N2)
        assert await peers1.call(N2, Heartbeat(), 5.0) == Done()
        with pytest.raises(PeerUnreachable):
            await peers2.call(N1, Heartbeat(), 5.0)
        assert asked == [("n2", N1)]
        assert (server1.requests_in, server2.requests_in) == (0, 1)
        assert server1.connection_count == 0


# -- handshakes --


@pytest.mark.parametrize(
    ("cluster", "fingerprint", "listener"),
    [
        ("films", "partitions=256", N2),
        ("books", "partitions=64", N2),
        ("books", "partitions=256", NodeId("n9")),
    ],
)
async def test_both_sides_log_refusal_reason(cluster, fingerprint, listener, caplog) -> None:
    me = identity(N1, cluster, fingerprint)
    seen = Seen()
    async with (
        serving(me=identity(listener)) as (server, wire),
        peering({N2: wire.address}, me, seen, kind=HastyPeers) as peers,
    ):
        with pytest.raises(HandshakeRefused) as refused:
            await peers.call(N2, Heartbeat(), 5.0)
        assert refused.value.definite
        await until(lambda: peers.dials_failed > 3)
        outcomes = Outcomes()
        peers.send(N2, Heartbeat(), 5.0, outcomes)
        await tick()
        assert outcomes.kinds == [HandshakeRefused]
        assert set(seen.events) == {("bad", N2)}
        assert server.requests_in == 0
        assert server.refused > 3
    logged = {(record.name, record.__dict__["reason"]) for record in caplog.records}
    assert logged == {("dynamo.rpc.connection", str(refused.value))}
    assert len(caplog.records) == 2
    assert {record.levelno for record in caplog.records} == {logging.WARNING}


async def test_another_protocol_version_is_refused_on_both_sides(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    old = harness.hello_of_version(PROTOCOL_VERSION - 1)
    async with serving() as (server, wire):
        monkeypatch.setattr("dynamo.rpc.handshake.encode_hello", lambda _me, _wanted: old)
        async with peering({N2: wire.address}) as peers:
            with pytest.raises(HandshakeRefused) as refused:
                await peers.call(N2, Heartbeat(), 5.0)
            assert refused.value.incompatible
        assert server.refused >= 1


# -- losing and regaining a connection --


async def test_disconnect_fails_pending_calls_immediately() -> None:
    held, seen = harness.Held(), Seen()
    async with serving(held) as (server, wire), peering({N2: wire.address}, seen=seen) as peers:
        await connect(peers, N2)
        outcomes = Outcomes()
        for _ in range(10):
            peers.send(N2, Heartbeat(), 600.0, outcomes)
        await until(lambda: len(held.responds) == 10)
        await server.close()
        await until(lambda: len(outcomes) == 10)
        assert set(outcomes.kinds) == {PeerLost}
        assert not any(
            outcome.definite for outcome in outcomes.all if isinstance(outcome, DynamoError)
        )
        assert N2 not in peers.connected_peers
        assert seen.events[:3] == [("connected", N2), ("lost", N2), ("bad", N2)]


async def test_peer_is_reconnected_after_restart() -> None:
    seen = Seen()
    async with serving() as (_, wire), peering({N2: wire.address}, seen=seen) as peers:
        await connect(peers, N2)
    assert wire.port
    async with peering({N2: wire.address}, seen=seen) as peers:
        peers.keep_connected_to([N2])
        await until(lambda: peers.dials_failed >= 2)
        async with serving(wire=wire):
            await until(lambda: peers.connected_peers == {N2})
            assert await peers.call(N2, Heartbeat(), 5.0) == Done()
        await until(lambda: not peers.connected_peers)
        async with serving(wire=wire):
            await until(lambda: peers.connected_peers == {N2})
            assert await peers.call(N2, Heartbeat(), 5.0) == Done()


async def test_redial_backoff_grows_to_one_second() -> None:
    async with peering({N2: await refused_address()}, kind=HastyPeers) as peers:
        assert isinstance(peers, HastyPeers)
        peers.keep_connected_to([N2])
        await until(lambda: peers.dials_failed >= 8)
        assert peers.pauses_s[:7] == [0.05, 0.1, 0.2, 0.4, 0.8, REDIAL_S_MAX, REDIAL_S_MAX]


async def test_short_lived_connection_does_not_reset_backoff() -> None:
    async with serving() as (_, wire), peering({N2: wire.address}, kind=HastyPeers) as peers:
        assert isinstance(peers, HastyPeers)
        for _ in range(4):
            await connect(peers, N2)
            peers.reset_connection(N2)
        assert peers.pauses_s[:3] == [0.05, 0.1, 0.2]


def test_unresponsive_peers_do_not_delay_dials_to_restarting_or_urgent_peers() -> None:
    silent, dials_s = [NodeId(f"p{number}") for number in range(40)], defaultdict(list)

    class FailingPeers(Peers):
        async def dial(self, node):
            dials_s[node].append(asyncio.get_running_loop().time())
            await asyncio.sleep(0 if node == N2 else 1.0)
            raise PeerUnreachable(node)

    async def dial_for_ten_seconds(_loop):
        async with peering({}, kind=FailingPeers) as peers:
            peers.urgent = {N3}
            peers.keep_connected_to([N2, N3, *silent])
            await asyncio.sleep(10)

    simulate(dial_for_ten_seconds, limit_s=20)
    redials = [len(dials_s[node]) - 1 for node in silent]
    assert all(redials)
    assert sum(redials) <= 10 * REDIALS_AT_ONCE
    assert len(dials_s[N2]) >= 10 / REDIAL_S_MAX
    assert len(dials_s[N3]) >= 10 / (1.0 + REDIAL_S_MAX)


async def test_redial_backoff_has_jitter() -> None:
    async with peering({}) as peers:
        pauses = {peers.redial_backoff_s(REDIAL_S_MIN) for _ in range(20)}
        assert len(pauses) == 20
        assert all(REDIAL_S_MIN / 2 <= pause_s <= REDIAL_S_MIN for pause_s in pauses)


async def test_reset_fails_pending_calls_and_redials() -> None:
    held, seen = harness.Held(), Seen()
    async with serving(held) as (_, wire), peering({N2: wire.address}, seen=seen) as peers:
        await connect(peers, N2)
        outcomes = Outcomes()
        peers.send(N2, Heartbeat(), 600.0, outcomes)
        await until(lambda: held.responds)
        peers.reset_connection(N2)
        assert peers.connected_peers == set()
        await until(lambda: outcomes.all)
        assert outcomes.kinds == [PeerLost]
        await until(lambda: peers.connected_peers == {N2})
        assert [event for event in seen.events if event[0] != "bad"] == [
            ("connected", N2),
            ("lost", N2),
            ("connected", N2),
        ]
        peers.reset_connection(N3)


async def test_error_reports_lost_connection() -> None:
    addresses = {N2: await refused_address()}
    async with serving() as (_, wire), peering(addresses) as peers:
        with pytest.raises(PeerUnreachable):
            await peers.call(N2, Heartbeat(), 5.0)
        addresses[N2] = wire.address
        await until(lambda: peers.connected_peers == {N2})
        peers.reset_connection(N2)
        outcomes = Outcomes()
        peers.send(N2, Heartbeat(), 5.0, outcomes)
        await tick()
        assert str(outcomes.all[0]) == "connection to n2 is closed"


async def test_dial_times_out() -> None:
    limits = PeersLimits(dial_timeout_s=0.05)
    async with swallowing() as address, peering({N2: address}, limits=limits) as peers:
        with pytest.raises(PeerUnreachable):
            await peers.call(N2, Heartbeat(), 5.0)
        await until(lambda: peers.dials >= 3)
        assert peers.connection_count <= 1


async def test_the_address_is_looked_up_for_every_dial() -> None:
    addresses: dict[NodeId, Address] = {}
    async with serving() as (_, wire), peering(addresses) as peers:
        peers.keep_connected_to([N2])
        with pytest.raises(PeerUnreachable):
            await peers.call(N2, Heartbeat(), 5.0)
        addresses[N2] = await refused_address()
        await until(lambda: peers.dials_failed >= 3)
        addresses[N2] = wire.address
        await until(lambda: peers.connected_peers == {N2})


async def test_a_malformed_address_only_fails_the_dial(caplog: pytest.LogCaptureFixture) -> None:
    class PickyWire(TcpWire):
        async def dial(self, address: Address, factory: ProtocolFactory) -> None:
            if address.port > 65535:
                raise OverflowError("port must be 0-65535")
            await super().dial(address, factory)

    addresses = {N2: Address("127.0.0.1", 70_000)}
    async with serving() as (_, wire), peering(addresses, wire=PickyWire()) as peers:
        with pytest.raises(PeerUnreachable):
            await peers.call(N2, Heartbeat(), 5.0)
        addresses[N2] = wire.address
        await until(lambda: peers.connected_peers == {N2})
    assert "connection attempt failed" in caplog.text


# -- which connections there are --


async def test_keep_connected_to_closes_other_connections() -> None:
    seen = Seen()
    async with (
        serving(me=identity(N2)) as (_, wire2),
        serving(me=identity(N3)) as (server3, wire3),
        peering({N2: wire2.address, N3: wire3.address}, seen=seen, kind=HastyPeers) as peers,
    ):
        peers.keep_connected_to([N1, N2, N3])
        await until(lambda: peers.connected_peers == {N2, N3})
        outcomes = Outcomes()
        peers.send(N3, Heartbeat(), 5.0, outcomes)
        peers.keep_connected_to([N2])
        assert peers.connected_peers == {N2}
        await until(lambda: server3.connection_count == 0)
        assert outcomes.kinds == [PeerUnreachable]
        assert ("lost", N3) in seen.events
        assert peers.connection_count == 1
        for _ in range(10):
            assert await peers.call(N2, Heartbeat(), 5.0) == Done()
        assert peers.dials == 2


async def test_call_to_dropped_peer_fails_without_dialling() -> None:
    async with serving() as (_, wire), peering({N2: wire.address}) as peers:
        await connect(peers, N2)
        peers.keep_connected_to([])
        outcomes = Outcomes()
        peers.send(N2, Heartbeat(), 5.0, outcomes)
        with pytest.raises(PeerUnreachable):
            await peers.call(N2, Heartbeat(), 5.0)
        assert outcomes.kinds == [PeerUnreachable]
        await until(lambda: peers.connection_count == 0)
        assert peers.dials == 1
        await connect(peers, N2)


async def test_node_dropped_during_dial_is_not_redialled() -> None:
    async with swallowing() as address, peering({N2: address}) as peers:
        peers.keep_connected_to([N2])
        peers.keep_connected_to([])
        peers.keep_connected_to([N2])
        await until(lambda: peers.connection_count == 1)
        peers.keep_connected_to([])
        await until(lambda: peers.connection_count == 0)
        assert peers.dials == 1


async def test_connected_peers_is_live_view() -> None:
    async with serving() as (_, wire), peering({N2: wire.address}) as peers:
        view = peers.connected_peers
        assert N2 not in view
        await connect(peers, N2)
        assert N2 in view


async def test_a_failing_hook_does_not_end_the_link(caplog: pytest.LogCaptureFixture) -> None:
    class Failing(Seen):
        def connected(self, node: NodeId) -> None:
            super().connected(node)
            raise RuntimeError("bug")

        def lost(self, node: NodeId) -> None:
            super().lost(node)
            raise RuntimeError("bug")

    seen = Failing()
    async with serving() as (_, wire), peering({N2: wire.address}, seen=seen) as peers:
        await connect(peers, N2)
        peers.reset_connection(N2)
        await until(lambda: len(seen.events) == 3)
        assert await peers.call(N2, Heartbeat(), 5.0) == Done()
    assert "connection hook failed" in caplog.text


async def test_failed_link_is_recreated_by_next_call(caplog: pytest.LogCaptureFixture) -> None:
    addresses: dict[NodeId, Address] = {}
    async with serving() as (_, wire), peering(addresses) as peers:
        peers.on_failure = Mock(side_effect=RuntimeError("bug"))
        peers.keep_connected_to([N2])
        await until(lambda: "peer link failed" in caplog.text)
        addresses[N2] = wire.address
        assert await peers.call(N2, Heartbeat(), 5.0) == Done()


# -- closing --


async def test_close_stops_links_and_fails_later_calls() -> None:
    held, outcomes = harness.Held(), Outcomes()
    async with (
        serving(held) as (_, wire),
        peering({N2: wire.address, N3: await refused_address()}) as peers,
    ):
        peers.keep_connected_to([N2, N3])
        await until(lambda: peers.connected_peers == {N2})
        peers.send(N2, Heartbeat(), 600.0, outcomes)
        await until(lambda: held.responds)
        await peers.close()
        assert outcomes.kinds == [PeerLost]
        assert peers.connection_count == 0
        assert peers.connected_peers == set()
        with pytest.raises(PeerUnreachable):
            await peers.call(N2, Heartbeat(), 5.0)
        peers.keep_connected_to([N2])
        await tick()
        assert [t for t in asyncio.all_tasks() if t.get_name().startswith("link")] == []


async def test_close_during_dial_leaks_no_connection() -> None:
    class SlowWire(TcpWire):
        async def dial(self, address: Address, factory: ProtocolFactory) -> None:
            await super().dial(address, factory)
            await asyncio.Event().wait()

    async with serving() as (server, wire):
        async with peering({N2: wire.address}, wire=SlowWire()) as peers:
            peers.keep_connected_to([N2])
            await until(lambda: server.connection_count == 1)
        await until(lambda: peers.connection_count == 0)
        await until(lambda: server.connection_count == 0)


async def test_dial_cancelled_on_connect_leaks_no_connection(monkeypatch):
    async with serving() as (_, wire), peering({}) as peers:
        opened = peers.on_opened

        def opened_and_cancelled(connection):
            opened(connection)
            dial.cancel()

        monkeypatch.setattr(peers, "on_opened", opened_and_cancelled)
        dial = asyncio.create_task(peers.connect_to(N2, wire.address))
        await until(dial.cancelled)
        await until(lambda: peers.connection_count == 0)


async def test_slow_reader_causes_overloaded_error() -> None:
    held = harness.Held()
    limits = PeersLimits(write_buffer_bytes_max=2**20)
    async with (
        serving(held, limits=ServerLimits(requests_in_flight_max=1)) as (_, wire),
        peering({N2: wire.address}, limits=limits) as peers,
    ):
        await connect(peers, N2)
        outcomes = Outcomes()
        put = ReplicaPut(b"k", bytes(2**18), "")
        for _ in range(200):
            peers.send(N2, put, 600.0, outcomes)
            await tick()
            if outcomes.all:
                break
        assert outcomes.kinds == [Overloaded]


async def test_replies_exceeding_server_buffer_all_arrive() -> None:
    def handle(_node: NodeId, _message: Request, _deadline_s: float, respond: Respond) -> None:
        respond(CopyReply(bytes(2**17)))

    limits = ServerLimits(reply_buffer_bytes_max=2**20)
    async with serving(handle, limits=limits) as (_, wire), peering({N2: wire.address}) as peers:
        await connect(peers, N2)
        outcomes = Outcomes()
        for _ in range(300):
            peers.send(N2, ReplicaGet(b"k", "", False), 600.0, outcomes)
        await until(lambda: len(outcomes) == 300)
        assert set(outcomes.kinds) == {CopyReply}


async def test_error_does_not_keep_oversized_request_alive() -> None:
    kept = [bytes(2 * 2**20)]  # from 3.14 on, reading a local may or may not count as a reference
    limits = PeersLimits(frame_bytes_max=2**20)
    gc.disable()  # nobody is to have to look for it
    try:
        async with serving() as (_, wire), peering({N2: wire.address}, limits=limits) as peers:
            await connect(peers, N2)
            holders = sys.getrefcount(kept[0])
            with suppress(BadRequest):
                await peers.call(N2, ReplicaPut(b"k", kept[0], ""), 10.0)
                raise AssertionError("it was sent")
            await tick()
            after = sys.getrefcount(kept[0])  # an assertion would hold a reference too
            assert after == holders
    finally:
        gc.enable()
