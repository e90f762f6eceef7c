"""The memory budget for large responses, and the queue of responses waiting for it."""

import asyncio
import gc
import socket
import tracemalloc
from contextlib import asynccontextmanager, contextmanager

import pytest

from dynamo.api.memory import buffers, disconnects
from dynamo.core.support.metrics import values_by_name
from dynamo.http.flow import large_responses
from dynamo.http.server import connection
from tests.support.http_client import connected, memory_of, serving
from tests.unit.http.nodes import running, until

K = "/buckets/b/keys/k"
BODY = bytes(2**24)


@pytest.fixture(autouse=True)
def _deadlines(monkeypatch):
    """A read stays in line until it has room or its client leaves."""
    monkeypatch.setattr(large_responses, "WAIT_S_MAX", 600.0)
    monkeypatch.setattr(disconnects, "STALLED_READER_TICKS", 6000)
    monkeypatch.setattr(connection, "HALF_CLOSED_S_MAX", 0.0)


@asynccontextmanager
async def holding(*, room_for):
    """A server with a large value, and room for so many answers with it."""
    async with running(object_bytes_max=2**25) as node, serving(node) as server:
        memory_of(server).buffers.bytes_max = room_for * len(BODY) + 1000
        async with connected(server) as client:
            await client.put(K, BODY)
            await client.put(f"{K}small", b"small")
            yield server, client


@contextmanager
def deaf(server, head=""):
    """A client that asks for the value and does not read it."""
    with socket.create_connection(("127.0.0.1", server.port)) as client:
        client.sendall(f"GET {K} HTTP/1.1\r\nHost: x\r\n{head}\r\n".encode())
        yield client


def reserved(server):
    """Bytes of large answers."""
    return values_by_name(server.metrics)["http_large_answers_bytes"]


def in_line(server):
    """Requests whose answer waits for room: all others here are over."""
    return values_by_name(server.metrics)["http_requests_in_flight"]


async def test_unread_response_is_dropped_if_its_memory_is_needed(monkeypatch):
    monkeypatch.setattr(disconnects, "STALLED_READER_TICKS", 2)
    monkeypatch.setattr(disconnects, "READ_BYTES_PER_S_MIN", 10**9)
    async with holding(room_for=1) as (server, client):
        with deaf(server):
            await until(lambda: reserved(server) == len(BODY))
            assert (await client.get(K)).body == BODY
            await until(lambda: memory_of(server).reserved_bytes == 0)


async def test_unread_responses_share_memory_limit():
    async with holding(room_for=2) as (server, client):
        with deaf(server), deaf(server):
            await until(lambda: reserved(server) == 2 * len(BODY))
            response = await client.get(f"{K}?timeout=50")
            assert (response.status, response.headers["retry-after"]) == (503, "1")
            assert (await client.get(f"{K}small")).body == b"small"
            assert (await client.ask("HEAD", K)).headers["content-length"] == str(len(BODY))
        await until(lambda: reserved(server) == 0)
        assert (await client.get(K)).body == BODY
        await until(lambda: reserved(server) == 0)


async def test_large_response_waits_for_earlier_ones():
    async with holding(room_for=1) as (server, client):
        with deaf(server):
            await until(lambda: reserved(server) == len(BODY))
            answer = asyncio.create_task(client.get(K))
            await until(lambda: in_line(server))
        assert (await answer).body == BODY
        await until(lambda: reserved(server) == 0)


async def test_disconnected_waiter_is_removed_from_queue():
    async with holding(room_for=1) as (server, client):
        with deaf(server):
            await until(lambda: reserved(server) == len(BODY))
            with deaf(server):
                await until(lambda: in_line(server) == 1)
                answer = asyncio.create_task(client.get(K))
                await until(lambda: in_line(server) == 2)
            await until(lambda: in_line(server) == 1)
        assert (await answer).body == BODY
        await until(lambda: reserved(server) == 0)


async def test_write_reports_unknown_outcome_if_response_memory_is_exhausted():
    async with holding(room_for=1) as (server, client):
        with deaf(server):
            await until(lambda: reserved(server) == len(BODY))
            response = await client.put(f"{K}?returnbody=true", b"y" * 100_000)
            assert (response.status, response.headers["x-dynamo-definite"]) == (503, "false")
        with_siblings = await client.get(K, Accept="text/plain")
        assert with_siblings.status == 200


async def test_gzip_response_reserves_compressed_size():
    async with holding(room_for=1) as (server, client):
        assert (await client.get(K, Accept_Encoding="gzip")).status == 200
        await until(lambda: reserved(server) == 0)
        with deaf(server, "Accept-Encoding: gzip\r\n"):
            await until(lambda: reserved(server) == 0)
            assert (await client.get(K)).status == 200


async def test_idle_connection_does_not_retain_last_response():
    async with holding(room_for=1) as (server, client):
        tracemalloc.start()
        try:
            assert (await client.get(K)).status == 200
            await until(lambda: reserved(server) == 0)
            gc.collect()
            held_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert held_bytes < len(BODY) / 4


@pytest.mark.parametrize(("others_bytes", "status"), [(0, 200), (50_000, 503)])
async def test_reservation_uses_new_size_if_value_grows_while_waiting(node, others_bytes, status):
    async with serving(node) as server, connected(server) as client, connected(server) as writer:
        memory = memory_of(server)
        memory.buffers.bytes_max = 200_000
        others = buffers.Reservation(memory.buffers)
        await writer.put(K, bytes(100_000))
        assert others.try_output(150_000)
        answer = asyncio.create_task(client.get(K))
        await until(lambda: memory.waiting_count)
        await writer.put(K, bytes(250_000))
        others.resize_output(others_bytes)
        assert (await answer).status == status
        await until(lambda: reserved(server) == others_bytes)
