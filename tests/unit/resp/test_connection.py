"""What a connection may hold, and how it ends."""

import asyncio

import pytest

from dynamo.http.server import clients
from dynamo.resp import connection
from dynamo.resp.session import WORDS_MAX
from tests.support.redis_client import CLOSED, HeldUpdates, encoded, front_end
from tests.unit.http.nodes import until

MIB = 2**20
SMALL = {"object_bytes_max": MIB, "queued_bytes_max": MIB}
"""Then 4 MiB are there for input, and as much for answers."""

VALUE = bytes(MIB // 2)


@pytest.mark.parametrize(
    "head",
    [b"POST / HTTP/1.1\r\n", b"GET /x HTTP/1.1\r\nhost: x\r\n", b"MULTI\r\nPOST / HTTP/1.1\r\n"],
)
async def test_a_web_page_cannot_send_commands(head):
    async with front_end() as at, at.another() as page:
        page.writer.write(head + b"\r\nSET k v\r\nEXEC\r\n")
        assert (await page.reader.read()).endswith(b"not HTTP\r\n")
        assert await at.talk.ask("EXISTS", "k") == 0


async def test_commands_before_the_end_of_input_or_an_error_are_answered():
    async with front_end() as at:
        at.talk.writer.write(b"INCR n\r\n" * 100 + b"*1\r\n$x\r\nINCR n\r\n")
        at.talk.writer.write_eof()
        assert [await at.talk.read() for _ in range(100)] == list(range(1, 101))
        assert "Protocol error" in await at.talk.read()
        assert await at.talk.read() == CLOSED


async def test_a_client_that_sends_too_large_a_value_gets_the_error():
    async with front_end(**SMALL) as at:
        at.talk.send(("SET", "k", bytes(8 * MIB)))
        await at.talk.writer.drain()
        assert str(MIB) in await at.talk.read()


@pytest.mark.parametrize(
    ("settings", "command"), [(SMALL, ("SET", "k", VALUE)), ({}, ("DEL", *"k" * (WORDS_MAX // 2)))]
)
async def test_a_multi_is_bounded(settings, command):
    async with front_end(**settings) as at:
        replies = await at.talk.pipeline(("MULTI",), command, command, ("EXEC",), ("DBSIZE",))
        assert [str(reply).split()[0] for reply in replies] == [
            "OK",
            "QUEUED",
            "UNSUPPORTED",
            "EXECABORT",
            "0",
        ]


async def test_connections_beyond_the_limit_are_told_so():
    async with front_end(connections_max=1) as at:
        assert await at.talk.ask("PING") == "PONG"
        async with at.another() as second:
            assert await second.read() == "ERR max number of clients reached"


async def test_the_input_of_all_connections_is_bounded():
    async with front_end(**SMALL) as at:
        at.server.totals.input_bytes += 4 * MIB
        async with at.another() as large:
            large.send(("SET", "k", VALUE))
            assert (await large.read()).code == "TRYAGAIN"
        assert await at.talk.ask("SET", "small", 1) == "OK"
        assert await at.talk.ask("KEYS", "*") == [b"small"]
        assert at.server.totals.input_bytes == 4 * MIB


async def test_a_client_may_send_a_whole_pipeline_before_it_reads():
    async with front_end() as at:
        at.talk.send(*[("ECHO", VALUE)] * 48)
        await at.talk.writer.drain()
        assert all([await at.talk.read() == VALUE for _ in range(48)])


async def test_a_client_that_does_not_read_holds_bounded_memory_for_a_bounded_time(monkeypatch):
    monkeypatch.setattr(connection, "STALL_S_MAX", 0.3)
    async with front_end(**SMALL) as at:
        await at.talk.ask("SET", "k", bytes(50_000))
        at.talk.writer.write(encoded("GET", "k") * 200_000)
        most = [0, 0]

        def has_ended():
            most[0] = max(most[0], at.api.large_answers.reserved_bytes)
            most[1] = max(most[1], at.server.totals.input_bytes)
            return not at.clients.open

        await until(has_ended)
        assert 0 < most[0] <= 4 * MIB
        assert 0 < most[1] <= 2 * MIB
        await until(lambda: at.server.totals.open_count == 0)
        assert at.api.large_answers.reserved_bytes == at.server.totals.input_bytes == 0


async def test_half_a_large_command_has_a_deadline_and_an_idle_client_has_none(monkeypatch):
    monkeypatch.setattr(connection, "STALL_S_MAX", 0.05)
    async with front_end() as at, at.another() as slow:
        slow.writer.write(encoded("SET", "k", VALUE)[:-9])
        assert await slow.read() == CLOSED
        assert await at.talk.ask("EXISTS", "k") == 0


@pytest.mark.parametrize("command", [("MGET", *["k"] * 20), ("HMGET", "h", *["f"] * 20)])
async def test_a_small_command_cannot_ask_for_a_huge_answer(command):
    async with front_end(**SMALL) as at:
        await at.talk.pipeline(("SET", "k", VALUE), ("HSET", "h", "f", VALUE))
        assert "ask for less" in await at.talk.ask(*command)
        assert await at.talk.ask("GET", "k") == VALUE


async def test_without_room_for_its_answer_a_write_is_not_called_undone():
    async with front_end(**SMALL) as at:
        await at.talk.ask("SET", "k", VALUE)
        assert at.api.large_answers.reserve(4 * MIB)
        assert (await at.talk.ask("GET", "k")).code == "TRYAGAIN"
        assert (await at.talk.ask("GETDEL", "k")).startswith("ERR outcome unknown")


async def test_a_stopping_node_answers_what_has_arrived_and_closes(monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 0.01)
    async with front_end() as at:
        held = HeldUpdates(at)
        at.talk.send(("INCR", "n"))
        await until(lambda: held.keys)
        at.talk.send(("INCR", "n"))
        draining = asyncio.create_task(at.clients.drain())
        await until(lambda: at.clients.is_stopped)
        held.let_go.set()
        assert await at.talk.read() == 1
        assert await at.talk.read() == 2
        assert await at.talk.read() == CLOSED
        await draining


async def test_a_stopping_node_closes_after_a_reply_but_not_within_a_transaction(monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 600.0)
    monkeypatch.setattr(connection, "SHUTDOWN_GRACE_S", 0.0)
    async with front_end() as at:
        await at.talk.ask("PING")
        draining = asyncio.create_task(at.clients.drain())
        for command in [("WATCH", "n"), ("GET", "n"), ("MULTI",), ("INCR", "n")]:
            await at.talk.ask(*command)
        assert [await at.talk.ask("EXEC"), await at.talk.read()] == [[1], CLOSED]
    await draining


async def test_a_transaction_that_is_left_open_does_not_hold_up_a_stop(monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 0.01)
    monkeypatch.setattr(clients, "STOP_S_MAX", 600.0)
    monkeypatch.setattr(connection, "SHUTDOWN_GRACE_S", 0.01)
    async with front_end() as at:
        await at.talk.ask("MULTI")
        await asyncio.wait_for(at.clients.drain(), 5)
        assert await at.talk.read() == CLOSED
