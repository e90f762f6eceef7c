"""Peers must present their own certificate, signed by the cluster's CA."""

import asyncio
import random
from contextlib import asynccontextmanager, closing
from dataclasses import replace

import pytest

from dynamo.core.cluster.peer_admission import MembershipStatement
from dynamo.core.ids import Address
from dynamo.errors import PeerError
from dynamo.net.writer import PIECE_BYTES, PacedWriter
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import CopyReply, ReplicaGet, ReplicaPut
from dynamo.rpc.server import RpcServer
from dynamo.rpc.wire import TcpWire
from tests.support.processes import free_base_port
from tests.unit.rpc.harness import (
    N1,
    N2,
    SILENCE_S,
    OpenGate,
    answer_done,
    handlers_of,
    identity,
    peering,
    until,
)
from tests.unit.tls.certs import issued, loaded

GATE = OpenGate(MembershipStatement())
PUT = ReplicaPut(b"k", b"a value that nobody may see", "")


@asynccontextmanager
async def listening(certificates, *, requires_tls=True, handle=answer_done):
    me, address = (
        replace(identity(N2), gate=GATE, requires_tls=requires_tls),
        Address("127.0.0.1", free_base_port(1)),
    )
    server = RpcServer(
        TcpWire(certificates), me, PeerProcessRegistry(SILENCE_S), handlers_of(handle)
    )
    await server.start(address)
    try:
        yield server, address
    finally:
        await server.close()


async def put(address, certificates, request=PUT):
    wire = TcpWire(certificates, dials_tls=certificates is not None)
    async with peering({N2: address}, replace(identity(N1), gate=GATE), wire=wire) as peers:
        return await peers.call(N2, request, 5.0)


@asynccontextmanager
async def tapped(address, passed):
    """The address of a relay, which sends on what `passed` makes of each piece."""
    relays = []

    async def copy(reader, writer):
        with closing(writer):
            while data := await reader.read(65536):
                writer.write(passed(data))

    async def relay(reader, writer):
        relays.append(asyncio.current_task())
        from_there, there = await asyncio.open_connection(*address)
        await asyncio.gather(copy(reader, there), copy(from_there, writer), return_exceptions=True)

    async with await asyncio.start_server(relay, "127.0.0.1") as tap:
        yield Address(*tap.sockets[0].getsockname())
        await asyncio.wait(relays)


@pytest.mark.parametrize("with_tls", [False, True])
async def test_tls_encrypts_values_and_optional_tls_also_accepts_plaintext(tmp_path, with_tls):
    captured = bytearray()
    mine = loaded(issued(tmp_path, "n1")) if with_tls else None
    async with (
        listening(loaded(issued(tmp_path, "n2")), requires_tls=False) as (_, address),
        tapped(address, lambda data: captured.extend(data) or data) as tap,
    ):
        assert await put(tap, mine) == Done()
    assert (PUT.state in captured) != with_tls


async def test_tampered_request_is_not_handled(tmp_path):
    def changed_after_the_handshake(data):
        is_request = server.instances.nodes() and len(data) > len(large.state)
        return data[:5000] + bytes([data[5000] ^ 1]) + data[5001:] if is_request else data

    large = ReplicaPut(b"k", bytes(8000), "")
    async with (
        listening(loaded(issued(tmp_path, "n2"))) as (server, address),
        tapped(address, changed_after_the_handshake) as tap,
    ):
        mine = loaded(issued(tmp_path, "n1"))
        assert await put(tap, mine) == Done()
        with pytest.raises(PeerError):
            await put(tap, mine, large)
        assert server.requests_in == 1


@pytest.mark.parametrize("who", ["no certificate", "another authority", "another node"])
async def test_unauthenticated_dialler_is_rejected_and_logged_once(tmp_path, caplog, who):
    theirs = loaded(issued(tmp_path / "certs", "n2"))
    mine = loaded(issued(tmp_path / "certs", "n3")) if who == "another node" else None
    if who == "another authority":  # it trusts the listener, so only the listener can refuse
        mine = loaded(issued(tmp_path / "other", "n1"))
        mine.contexts.to_peers.load_verify_locations(tmp_path / "certs/ca.pem")

    def logged():
        records = [one for one in caplog.records if getattr(one, "peer", "") != "n2"]
        return [one.name for one in records if "handshake" in one.getMessage()]

    async with listening(theirs) as (server, address):
        for _ in range(3):
            with pytest.raises(PeerError, match=r"TLS|certificate") as refused:
                await put(address, mine)
            assert refused.value.definite
        await until(logged)
        assert (server.requests_in, len(logged())) == (0, 1)


@pytest.mark.parametrize("who", ["no certificate", "another authority", "another node"])
async def test_unauthenticated_listener_receives_nothing(tmp_path, who):
    mine = loaded(issued(tmp_path / "certs", "n1"))
    directory, node = ("other", "n2") if who == "another authority" else ("certs", "n3")
    theirs = None if who == "no certificate" else loaded(issued(tmp_path / directory, node))
    async with listening(theirs, requires_tls=False) as (server, address):
        with pytest.raises(PeerError):
            await put(address, mine)
        assert server.requests_in == server.refused == 0
        assert not server.instances.nodes()


async def test_large_frames_pass_through_a_small_tls_buffer(tmp_path, monkeypatch):
    buffered_bytes = []
    pause = PacedWriter.pause

    def record_pause(writer):
        buffered_bytes.append(writer.unsent_bytes - writer.backlog_bytes)
        pause(writer)

    def return_value(_node, request, _deadline_s, respond):
        if isinstance(request, ReplicaGet):
            respond(CopyReply(values[int(request.key)]))
        else:
            assert request.state == values[0]
            respond(Done())

    monkeypatch.setattr(PacedWriter, "pause", record_pause)
    values = [random.Random(0).randbytes(size) for size in (20 * 2**20, 10, 2**17)]
    wire = TcpWire(loaded(issued(tmp_path, N1)), dials_tls=True)
    async with (
        listening(loaded(issued(tmp_path, N2)), handle=return_value) as (_, address),
        peering({N2: address}, replace(identity(N1), gate=GATE), wire=wire) as peers,
    ):
        await peers.call(N2, ReplicaPut(b"k", values[0], ""), 60.0)
        gets = [ReplicaGet(b"%d" % index, "", False) for index in range(len(values))]
        calls = [peers.call(N2, get, 60.0) for get in gets]
        assert await asyncio.gather(*calls) == [CopyReply(value) for value in values]
    assert 0 < max(buffered_bytes) < 3 * PIECE_BYTES
