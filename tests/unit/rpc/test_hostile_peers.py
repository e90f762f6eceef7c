"""Malformed bytes, from diallers or listeners, do not affect other connections."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.core.ids import Address
from dynamo.errors import PeerError
from dynamo.rpc.frames import FrameEncoder, encode_frame
from dynamo.rpc.handshake import encode_hello
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.membership import Heartbeat
from dynamo.rpc.messages.replicas import CopyReply, ReplicaPut
from tests.unit.rpc.harness import (
    N1,
    N2,
    N3,
    PATIENCE_S,
    connect,
    identity,
    peering,
    serving,
    until,
    welcome_of,
)

ENCODER = FrameEncoder(2**20)
HELLO = encode_hello(identity(N3), N2)
PUT = ENCODER.encode(1, ReplicaPut(b"key", b"state" * 10, ""), 1000, 0)


def streams() -> st.SearchStrategy[bytes]:
    """Random bytes, random bytes after a hello, and damaged requests."""
    noise = st.binary(max_size=200)
    bodies = st.binary(max_size=60).map(encode_frame)
    damaged = st.tuples(st.integers(0, len(PUT) - 1), st.binary(max_size=3)).map(
        lambda change: PUT[: change[0]] + change[1] + PUT[change[0] + 1 :]
    )
    cut = st.integers(0, len(PUT)).map(lambda end: PUT[:end])
    after_hello = st.lists(st.one_of(noise, bodies, damaged, cut), min_size=1, max_size=4)
    return st.one_of(noise, bodies, after_hello.map(lambda parts: HELLO + b"".join(parts)))


async def throw(address: Address, data: bytes) -> None:
    """Send `data`, close the connection, and wait until the other side closes it too."""
    reader, writer = await asyncio.open_connection(*address)
    with contextlib.suppress(ConnectionError):
        writer.write(data)
        writer.write_eof()
        async with asyncio.timeout(PATIENCE_S):
            await reader.read()
    writer.close()
    with contextlib.suppress(ConnectionError):
        await writer.wait_closed()


@settings(max_examples=40, deadline=None)
@given(st.lists(streams(), min_size=5, max_size=15))
def test_garbage_input_does_not_affect_other_connections(thrown: list[bytes]) -> None:
    async def scenario() -> None:
        async with serving() as (server, wire), peering({N2: wire.address}) as peers:
            await connect(peers, N2)
            for data in thrown:
                await throw(wire.address, data)
                assert await peers.call(N2, Heartbeat(), PATIENCE_S) == Done()
            await until(lambda: server.connection_count == 1)
            assert peers.dials == 1
            assert len(asyncio.all_tasks()) == 2

    asyncio.run(scenario())


@asynccontextmanager
async def answering(data: bytes) -> AsyncIterator[Address]:
    """A listener that sends `data` to everyone who connects."""
    writers: list[asyncio.StreamWriter] = []

    def connected(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        writer.write(data)

    server = await asyncio.start_server(connected, "127.0.0.1", 0)
    try:
        yield Address(*server.sockets[0].getsockname()[:2])
    finally:
        server.close()
        for writer in writers:
            writer.close()
            with contextlib.suppress(ConnectionError):
                await writer.wait_closed()
        await server.wait_closed()


@settings(max_examples=40, deadline=None)
@given(
    st.booleans(),
    st.one_of(
        st.binary(max_size=100),
        st.binary(max_size=40).map(encode_frame),
        st.integers(0, 3).map(lambda call_id: ENCODER.encode(call_id, CopyReply(b"x"))),
    ),
)
def test_garbage_reply_does_not_affect_other_peers(greets: bool, data: bytes) -> None:
    async def scenario() -> None:
        payload = welcome_of(identity(N3)) + data if greets else data
        async with (
            serving() as (_, wire),
            answering(payload) as strange,
            peering({N2: wire.address, N3: strange}) as peers,
        ):
            await until(lambda: N2 in peers.connected_peers)
            with contextlib.suppress(PeerError):
                await peers.call(N3, Heartbeat(), 0.05)
            assert await peers.call(N2, Heartbeat(), PATIENCE_S) == Done()

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"GET / HTTP/1.1\r\nHost: n2\r\n\r\n", "http_port"),
        (b"*1\r\n$4\r\nPING\r\n", "redis_port"),
        (b"\x16\x03\x01\x02\x00", "the limit is 4096"),
    ],
)
async def test_wrong_protocol_client_is_logged_once(
    data: bytes, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with serving() as (server, wire):
        for _ in range(3):
            await throw(wire.address, data)
        await until(lambda: server.protocol_errors == 3)
    [record] = caplog.records
    assert record.__dict__["msg"] == "peer protocol violation"
    assert record.__dict__["address"].startswith("127.0.0.1:")
    assert reason in record.__dict__["reason"]


async def test_idle_connections_do_not_block_calls() -> None:
    async with serving() as (server, wire), peering({N2: wire.address}) as peers:
        silent = [await asyncio.open_connection(*wire.address) for _ in range(200)]
        assert await peers.call(N2, Heartbeat(), PATIENCE_S) == Done()
        await until(lambda: server.connection_count == 201)
        for _, writer in silent:
            writer.close()
            await writer.wait_closed()
        await until(lambda: server.connection_count == 1)


async def test_incomplete_frame_closes_only_its_connection() -> None:
    async with serving() as (server, wire), peering({N2: wire.address}, identity(N1)) as peers:
        for end in range(0, len(PUT), 7):
            await throw(wire.address, HELLO + PUT[:end])
        assert await peers.call(N2, Heartbeat(), PATIENCE_S) == Done()
        assert server.requests_in == 1
