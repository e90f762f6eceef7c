"""How many large answers are sent at once, and what becomes of the others."""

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
        server.dispatcher.large_answers = LargeAnswerBudget(room_for * len(BODY))
        async with connected(server) as talk:
            await talk.put(K, BODY)
            await talk.put(f"{K}small", b"small")
            yield server, talk


@contextmanager
def deaf(server, head=""):
    """A client that asks for the value and does not read it."""
    with socket.create_connection(("127.0.0.1", server.port)) as client:
        client.sendall(f"GET {K} HTTP/1.1\r\nHost: x\r\n{head}\r\n".encode())
        yield client


def reserved(server):
    """Bytes of large answers."""
    return server.dispatcher.large_answers.reserved_bytes


def in_line(server):
    """Requests whose answer waits for room: all others here are over."""
    return values_by_name(server.metrics)["http_requests_in_flight"]


async def test_answers_that_nobody_reads_are_bounded_together(
    monkeypatch,
):
    monkeypatch.setattr(large_answers, "WAIT_S_MAX", 0.01)
    async with holding(room_for=2) as (server, talk):
        with deaf(server), deaf(server):
            await until(lambda: reserved(server) == 2 * len(BODY))
            told = await talk.get(K)
            assert (told.status, told.headers["retry-after"]) == (503, "1")
            assert (await talk.get(f"{K}small")).body == b"small"
            assert (await talk.ask("HEAD", K)).headers["content-length"] == str(len(BODY))
        await until(lambda: reserved(server) == 0)
        assert (await talk.get(K)).body == BODY
        await until(lambda: reserved(server) == 0)


async def test_a_large_answer_waits_for_those_before_it():
    async with holding(room_for=1) as (server, talk):
        with deaf(server):
            await until(lambda: reserved(server) == len(BODY))
            answer = asyncio.create_task(talk.get(K))
            await until(lambda: in_line(server))
        assert (await answer).body == BODY
        await until(lambda: reserved(server) == 0)


async def test_a_client_that_leaves_while_it_waits_leaves_no_gap_in_the_line():
    async with holding(room_for=1) as (server, talk):
        with deaf(server):
            await until(lambda: reserved(server) == len(BODY))
            with deaf(server):
                await until(lambda: in_line(server) == 1)
                answer = asyncio.create_task(talk.get(K))
                await until(lambda: in_line(server) == 2)
            await until(lambda: in_line(server) == 1)
        assert (await answer).body == BODY
        await until(lambda: reserved(server) == 0)


async def test_a_write_whose_large_answer_finds_no_room_is_done_once_and_in_doubt():
    async with holding(room_for=1) as (server, talk):
        with deaf(server):
            await until(lambda: reserved(server) == len(BODY))
            told = await talk.put(f"{K}?returnbody=true", b"y" * 100_000)
            assert (told.status, told.headers["x-dynamo-definite"]) == (503, "false")
        with_siblings = await talk.get(K, Accept="text/plain")
        assert with_siblings.status == 200


async def test_an_answer_with_gzip_counts_as_large_as_it_is_sent():
    async with holding(room_for=1) as (server, talk):
        assert (await talk.get(K, Accept_Encoding="gzip")).status == 200
        await until(lambda: reserved(server) == 0)
        with deaf(server, "Accept-Encoding: gzip\r\n"):
            await until(lambda: reserved(server) == 0)
            assert (await talk.get(K)).status == 200


async def test_an_answer_larger_than_the_bound_goes_alone():
    room = LargeAnswerBudget(100)
    assert room.reserve(300)
    assert not room.reserve(1)
    room.release(300)
    assert room.reserve(1)


async def test_waits_that_end_in_the_same_moment_leave_nothing_reserved(monkeypatch):
    monkeypatch.setattr(large_answers, "WAIT_S_MAX", 0.0)  # both end in the next turn
    answers = LargeAnswerBudget(100)
    assert answers.reserve(80)
    ends = await asyncio.gather(
        answers.wait_to_reserve(90), answers.wait_to_reserve(20), return_exceptions=True
    )
    assert [type(end) for end in ends] == [Overloaded, Overloaded]
    answers.release(80)
    assert answers.reserved_bytes == 0


async def test_who_comes_later_does_not_overtake(monkeypatch):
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


async def test_an_idle_connection_does_not_hold_what_was_sent_on_it():
    async with holding(room_for=1) as (server, talk):
        tracemalloc.start()
        try:
            assert (await talk.get(K)).status == 200
            await until(lambda: reserved(server) == 0)
            gc.collect()
            held_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert held_bytes < len(BODY) / 4


@pytest.mark.parametrize(("others_bytes", "status"), [(0, 200), (50_000, 503)])
async def test_a_value_that_grew_while_its_read_waited_needs_room_for_all_of_it(
    node, others_bytes, status
):
    async with serving(node) as server, connected(server) as talk, connected(server) as writer:
        room = server.dispatcher.large_answers = LargeAnswerBudget(200_000)
        await writer.put(K, bytes(100_000))
        assert room.reserve(150_000)
        answer = asyncio.create_task(talk.get(K))
        await until(lambda: not room.reserve(0))  # it is in line
        await writer.put(K, bytes(300_000))
        room.release(150_000 - others_bytes)
        assert (await answer).status == status
        await until(lambda: reserved(server) == others_bytes)
