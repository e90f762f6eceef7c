"""The memory budget for large responses, and the queue of responses waiting for it."""

import asyncio
import gc
import socket
import tracemalloc
from contextlib import asynccontextmanager, contextmanager

import pytest

from dynamo.api import large_answers
from dynamo.api.large_answers import LargeAnswerBudget
from dynamo.core.support.metrics import values_by_name
from dynamo.errors import Overloaded
from dynamo.http.server import connection
from tests.support.http_client import connected, serving
from tests.unit.http.nodes import running, until

K = "/buckets/b/keys/k"
BODY = bytes(2**24)


@pytest.fixture(autouse=True)
def _deadlines(monkeypatch):
    """A read stays in line until it has room or its client leaves."""
    monkeypatch.setattr(large_answers, "WAIT_S_MAX", 600.0)
    monkeypatch.setattr(connection, "HALF_CLOSED_S_MAX", 0.0)


@asynccontextmanager
async def holding(*, room_for):
    """A server with a large value, and room for so many answers with it."""
    async with running(object_bytes_max=2**25) as node, serving(node) as server:
        server.dispatcher._api.large_answers = LargeAnswerBudget(room_for * len(BODY))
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
    return server.dispatcher._api.large_answers.reserved_bytes


def in_line(server):
    """Requests whose answer waits for room: all others here are over."""
    return values_by_name(server.metrics)["http_requests_in_flight"]


async def test_unread_responses_share_memory_limit(
    monkeypatch,
):
    monkeypatch.setattr(large_answers, "WAIT_S_MAX", 0.01)
    async with holding(room_for=2) as (server, client):
        with deaf(server), deaf(server):
            await until(lambda: reserved(server) == 2 * len(BODY))
            response = await client.get(K)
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


async def test_response_larger_than_budget_is_sent_alone():
    room = LargeAnswerBudget(100)
    assert room.reserve(300)
    assert not room.reserve(1)
    room.release(300)
    assert room.reserve(1)


async def test_simultaneous_timeouts_leak_no_reservation(monkeypatch):
    monkeypatch.setattr(large_answers, "WAIT_S_MAX", 0.0)  # both end in the next turn
    answers = LargeAnswerBudget(100)
    assert answers.reserve(80)
    ends = await asyncio.gather(
        answers.wait_to_reserve(90), answers.wait_to_reserve(20), return_exceptions=True
    )
    assert [type(end) for end in ends] == [Overloaded, Overloaded]
    answers.release(80)
    assert answers.reserved_bytes == 0


async def test_reservations_are_granted_in_order(monkeypatch):
    monkeypatch.setattr(large_answers, "WAIT_S_MAX", 0.01)
    room = LargeAnswerBudget(100)
    assert room.reserve(60)
    waiting = asyncio.create_task(room.wait_to_reserve(60))
    await asyncio.sleep(0)
    assert not room.reserve(40)
    with pytest.raises(Overloaded):
        await waiting
    assert room.reserve(40)
    assert room.reserved_bytes == 100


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
        room = server.dispatcher._api.large_answers = LargeAnswerBudget(200_000)
        await writer.put(K, bytes(100_000))
        assert room.reserve(150_000)
        answer = asyncio.create_task(client.get(K))
        await until(lambda: not room.reserve(0))  # it is in line
        await writer.put(K, bytes(300_000))
        room.release(150_000 - others_bytes)
        assert (await answer).status == status
        await until(lambda: reserved(server) == others_bytes)
