"""Memory limits, timeouts and shutdown of Redis connections."""

import asyncio
import socket

import pytest

from dynamo.api.logins import ConnectionOrigin
from dynamo.api.memory import buffers, disconnects
from dynamo.features.redis.server import connection, input_memory
from dynamo.features.redis.server.commands.command import RedisClient
from dynamo.features.redis.server.session import WORDS_MAX, RedisSession
from dynamo.http.server import clients
from dynamo.system.sockets import LINGER_RESET
from tests.support.redis_client import CLOSED, HeldUpdates, encode_command, front_end
from tests.unit.http.nodes import until

MIB = 2**20
SMALL = {"object_bytes_max": MIB, "queued_bytes_max": MIB}
"""Then 4 MiB are there for input, and as much for answers."""

VALUE = bytes(MIB // 2)


@pytest.mark.parametrize(
    "head",
    [b"POST / HTTP/1.1\r\n", b"GET /x HTTP/1.1\r\nhost: x\r\n", b"MULTI\r\nPOST / HTTP/1.1\r\n"],
)
async def test_http_request_cannot_run_commands(head):
    async with front_end() as at, at.another() as page:
        page.writer.write(head + b"\r\nSET k v\r\nEXEC\r\n")
        assert (await page.reader.read()).endswith(b"not HTTP\r\n")
        assert await at.client.ask("EXISTS", "k") == 0


async def test_commands_before_eof_or_protocol_error_get_replies():
    async with front_end() as at:
        at.client.writer.write(b"INCR n\r\n" * 100 + b"*1\r\n$x\r\nINCR n\r\n")
        at.client.writer.write_eof()
        assert [await at.client.read() for _ in range(100)] == list(range(1, 101))
        assert "Protocol error" in await at.client.read()
        assert await at.client.read() == CLOSED


async def test_oversized_value_gets_error_reply():
    async with front_end(**SMALL) as at:
        at.client.send(("SET", "k", bytes(8 * MIB)))
        await at.client.writer.drain()
        assert str(MIB) in await at.client.read()


@pytest.mark.parametrize(
    ("settings", "command"), [(SMALL, ("SET", "k", VALUE)), ({}, ("DEL", *"k" * (WORDS_MAX // 2)))]
)
async def test_multi_size_is_bounded(settings, command):
    async with front_end(**settings) as at:
        replies = await at.client.pipeline(("MULTI",), command, command, ("EXEC",), ("DBSIZE",))
        assert [str(reply).split()[0] for reply in replies] == [
            "OK",
            "QUEUED",
            "UNSUPPORTED",
            "EXECABORT",
            "0",
        ]


async def test_connection_over_limit_gets_error():
    async with front_end(connections_max=1) as at:
        assert await at.client.ask("PING") == "PONG"
        async with at.another() as second:
            assert await second.read() == "ERR max number of clients reached"


async def test_concurrent_large_commands_wait_for_memory():
    async with front_end(**SMALL) as at:

        async def set_and_get(key):
            async with at.another() as client:
                return await client.ask("SET", key, VALUE), await client.ask("GET", key) == VALUE

        assert set(await asyncio.gather(*map(set_and_get, range(16)))) == {("OK", True)}
        await until(lambda: at.api.memory.reserved_bytes == 0)


@pytest.mark.parametrize(("size_bytes", "disconnected_count"), [(400_000, 0), (900_000, 1)])
async def test_stalled_command_is_dropped_only_if_its_memory_is_needed(
    monkeypatch, size_bytes, disconnected_count
):
    monkeypatch.setattr(disconnects, "STALLED_TICKS", 2)
    async with front_end(**SMALL) as at, at.another() as stalled:
        assert buffers.Reservation(at.api.memory.buffers).try_input("b", 3 * MIB, 3 * MIB)
        stalled.writer.write(encode_command("SET", "k", bytes(size_bytes))[:-9])
        await until(lambda: at.api.memory.reserved_bytes > 3 * MIB)
        assert await at.client.ask("SET", "k", bytes(size_bytes)) == "OK"
        assert at.api.memory.buffers.disconnected_count == disconnected_count


async def test_connections_share_input_memory_limit(monkeypatch):
    monkeypatch.setattr(input_memory, "WAIT_S_MAX", 0.01)
    async with front_end(**SMALL) as at:
        assert buffers.Reservation(at.api.memory.buffers).try_input("b", 4 * MIB, 4 * MIB)
        async with at.another() as large:
            large.send(("SET", "k", VALUE))
            assert (await large.read()).code == "TRYAGAIN"
        assert await at.client.ask("SET", "small", 1) == "OK"
        assert await at.client.ask("KEYS", "*") == [b"small"]
        assert at.api.memory.reserved_bytes == 4 * MIB


async def test_client_may_send_whole_pipeline_before_reading():
    async with front_end() as at:
        at.client.send(*[("ECHO", VALUE)] * 48)
        await at.client.writer.drain()
        assert all([await at.client.read() == VALUE for _ in range(48)])


@pytest.mark.parametrize(("others_bytes", "read_mib"), [(0, 8), (16 * MIB, 0)])
async def test_pipeline_is_read_ahead_into_spare_memory(others_bytes, read_mib):
    async with front_end(object_bytes_max=8 * MIB, queued_bytes_max=8 * MIB) as at:
        assert buffers.Reservation(at.api.memory.buffers).try_input("b", others_bytes, others_bytes)
        held = HeldUpdates(at)
        at.client.send(("INCR", "n"), *[("SET", "k", bytes(MIB // 8))] * 96)
        await until(lambda: held.keys and all(client._is_paused for client in at.clients.open))
        assert at.server.totals.received_bytes // MIB == read_mib
        held.let_go.set()
        assert [await at.client.read() for _ in range(97)] == [1, *["OK"] * 96]
        await until(lambda: at.api.memory.reserved_bytes == others_bytes)


async def test_client_that_does_not_read_uses_bounded_memory_and_is_disconnected(monkeypatch):
    monkeypatch.setattr(connection, "STALL_S_MAX", 0.3)
    async with front_end(**SMALL) as at:
        await at.client.ask("SET", "k", bytes(50_000))
        at.client.writer.write(encode_command("GET", "k") * 200_000)
        most = [0, 0]

        def has_ended():
            most[0] = max(most[0], at.api.memory.buffers.output_bytes)
            most[1] = max(most[1], at.server.totals.input_bytes)
            return not at.clients.open

        await until(has_ended)
        assert 0 < most[0] <= 4 * MIB
        assert 0 < most[1] <= 2 * MIB
        await until(lambda: at.server.totals.open_count == 0)
        assert at.api.memory.reserved_bytes == at.server.totals.input_bytes == 0


async def test_partial_command_times_out_but_idle_client_does_not(monkeypatch):
    monkeypatch.setattr(connection, "STALL_S_MAX", 0.05)
    async with front_end() as at, at.another() as slow:
        slow.writer.write(encode_command("SET", "k", VALUE)[:-9])
        assert await slow.read() == CLOSED
        assert await at.client.ask("EXISTS", "k") == 0


@pytest.mark.parametrize("command", [("MGET", *["k"] * 20), ("HMGET", "h", *["f"] * 20)])
async def test_oversized_reply_is_rejected(command):
    async with front_end(**SMALL) as at:
        await at.client.pipeline(("SET", "k", VALUE), ("HSET", "h", "f", VALUE))
        assert "request less" in await at.client.ask(*command)
        assert await at.client.ask("GET", "k") == VALUE


async def test_write_reports_unknown_outcome_if_reply_memory_is_exhausted():
    async with front_end(**SMALL) as at:
        await at.client.ask("SET", "k", bytes(100_000))
        at.api.new_answer_memory().add(4 * MIB)
        assert (await at.client.ask("GET", "k")).code == "TRYAGAIN"
        assert (await at.client.ask("GETDEL", "k")).startswith("ERR outcome unknown")


async def test_stop_replies_to_received_commands_and_closes(monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 0.01)
    async with front_end() as at:
        held = HeldUpdates(at)
        at.client.send(("INCR", "n"))
        await until(lambda: held.keys)
        at.client.send(("INCR", "n"))
        draining = asyncio.create_task(at.clients.drain())
        await until(lambda: at.clients.is_stopped)
        held.let_go.set()
        assert await at.client.read() == 1
        assert await at.client.read() == 2
        assert await at.client.read() == CLOSED
        await draining


async def test_stop_rejects_the_commands_of_a_pipeline_that_have_not_run(monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 0.01)
    monkeypatch.setattr(connection, "SHUTDOWN_GRACE_S", 0.0)
    async with front_end() as at:
        at.client.send(*[("INCR", number) for number in range(2_000)])
        replies = [await at.client.read()]
        draining = asyncio.create_task(at.clients.drain())
        while (reply := await at.client.read()) != CLOSED:
            replies.append(reply)
        at.client.writer.close()
        await draining
        origin = ConnectionOrigin("127.0.0.1", True, False)
        later = RedisSession(RedisClient(at.api, origin, at.api.new_answer_memory(), 2))
        later.feed(b"DBSIZE\r\n")
        count = int((await later.answer_next_batch())[1:])
        assert replies[:count] == [1] * count
        assert len(replies) == 2_000
        assert {reply.code for reply in replies[count:]} == {"TRYAGAIN"}


async def test_stop_closes_only_after_transaction_ends(monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 600.0)
    monkeypatch.setattr(connection, "SHUTDOWN_GRACE_S", 0.0)
    async with front_end() as at:
        await at.client.ask("PING")
        draining = asyncio.create_task(at.clients.drain())
        for command in [("WATCH", "n"), ("GET", "n"), ("MULTI",), ("INCR", "n")]:
            await at.client.ask(*command)
        assert [await at.client.ask("EXEC"), await at.client.read()] == [[1], CLOSED]
    await draining


async def test_abandoned_transaction_does_not_block_stop(monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 0.01)
    monkeypatch.setattr(clients, "STOP_S_MAX", 600.0)
    monkeypatch.setattr(connection, "SHUTDOWN_GRACE_S", 0.01)
    async with front_end() as at:
        await at.client.ask("MULTI")
        await asyncio.wait_for(at.clients.drain(), 5)
        assert await at.client.read() == CLOSED


@pytest.mark.parametrize("read_bytes", [MIB - 1, MIB])
async def test_reading_part_of_a_large_reply_renews_the_timeout(monkeypatch, read_bytes):
    on_timer = connection.RedisConnection._on_timer
    held = []

    def hold(self, data):
        held.append(data)
        self._writer.backlog_bytes = len(data)
        self.pause_writing()

    def read_before_the_timer(self, earlier_unsent_bytes):
        self._writer.backlog_bytes = max(self._writer.backlog_bytes - read_bytes, 0)
        if self._writer.backlog_bytes:
            on_timer(self, earlier_unsent_bytes)
        else:
            monkeypatch.undo()
            self._timer = None
            self.resume_writing()
            self.write(held.pop())

    value = bytes(7 * MIB // 2)
    async with front_end() as at:
        await at.client.ask("SET", "k", value)
        monkeypatch.setattr(connection, "STALL_S_MAX", 0.001)
        monkeypatch.setattr(connection.RedisConnection, "_send", hold)
        monkeypatch.setattr(connection.RedisConnection, "_on_timer", read_before_the_timer)
        assert await at.client.ask("GET", "k") == (value if read_bytes == MIB else CLOSED)


async def send_and_close(at, commands, *, after_s=0.0, resets=False):
    """Close a connection while its first write is held, and wait until the node has finished."""
    held = HeldUpdates(at)
    async with at.another() as leaving:
        leaving.send(*commands)
        await until(lambda: held.keys)
        await asyncio.sleep(after_s)
        if resets:
            own = leaving.writer.get_extra_info("socket")
            own.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
    await asyncio.sleep(0.05)
    held.let_go.set()
    await until(lambda: len(at.clients.tasks) == 1 == len(at.clients.open))


@pytest.mark.parametrize("resets", [False, True], ids=["close", "close with unread replies"])
async def test_commands_directly_before_a_close_take_effect(resets):
    increments = [("INCR", key) for key in "abcde"]
    sets = [("SET", number, 1) for number in range(10)]
    async with front_end() as at:
        await send_and_close(at, [*increments, *sets, ("MSET", "x", 1, "y", 1)], resets=resets)
        assert await at.client.ask("DBSIZE") == 17


@pytest.mark.parametrize("resets", [False, True])
async def test_client_that_gives_up_cancels_its_waiting_commands(resets):
    async with front_end() as at:
        await send_and_close(at, [("INCR", "a"), ("SET", "b", 1)], after_s=0.3, resets=resets)
        assert await at.client.ask("EXISTS", "b") == 0


async def test_blocking_pop_directly_before_a_close_takes_no_element():
    async with front_end() as at:
        await at.client.ask("RPUSH", "jobs", "job")
        await send_and_close(at, [*[("INCR", key) for key in "abc"], ("BLPOP", "jobs", 0)])
        assert await at.client.pipeline(("GET", "c"), ("LLEN", "jobs")) == [b"1", 1]


async def test_stop_reports_unknown_outcome_of_command_that_outlasts_it(monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 0.01)
    monkeypatch.setattr(clients, "STOP_S_MAX", 0.05)
    async with front_end() as at:
        held = HeldUpdates(at)
        at.client.send(("INCR", "a"), ("INCR", "b"))
        await until(lambda: held.keys)
        await at.clients.drain()
        held.let_go.set()
        assert (await at.client.read()).startswith("ERR outcome unknown")
        assert (await at.client.read()).code == "TRYAGAIN"
        assert await at.client.read() == CLOSED


@pytest.mark.parametrize(("database", "reply"), [(3, [1, "OK", 2]), (0, "EXECABORT")])
async def test_multi_may_select_only_the_current_database(database, reply):
    async with front_end() as at:
        queued = ("INCR", "n"), ("SELECT", database), ("INCR", "n")
        *_, executed = await at.client.pipeline(("SELECT", 3), ("MULTI",), *queued, ("EXEC",))
        assert getattr(executed, "code", executed) == reply
