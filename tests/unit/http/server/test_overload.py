"""More requests than the node can carry: who is let in, who is refused, and what that costs."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest

from dynamo.api import api
from dynamo.http.server import connection as connection_module
from dynamo.net.open_files import CLIENTS_MOST, ClientFileBudget
from tests.support.http_client import connected, serving
from tests.unit.http.nodes import HeldReads, running, until

K = "/buckets/b/keys/k"
WHOLE_PUT = (
    f"PUT {K} HTTP/1.1\r\nHost: x:1\r\nContent-Type: a/b\r\nContent-Length: 5\r\n\r\nhello".encode()
)


class Busy:
    """A server whose event loop is late, with reads that last until the test ends.

    Attributes:
        reads: those at work.
    """

    def __init__(self, server, reads, limit):
        self.server = server
        self.reads = reads
        self._tasks = []
        server.dispatcher.admission.limit = limit

    async def fill(self, talk):
        """Put one request to work on this connection."""
        waiting = self.reads.waiting
        self._tasks.append(asyncio.create_task(talk.get(K)))
        await until(lambda: self.reads.waiting == waiting + 1)

    async def connection(self, talk):
        """The server's end of the only connection, which waits for a request."""
        await talk.get("/buckets/b/props")
        [connection] = self.server.connections.open
        return connection

    def open(self):
        """The loop is in time again."""
        self.server.dispatcher.admission.limit = self.server.dispatcher.admission.in_flight_max

    def metric(self, name):
        """What the server counts."""
        return next(metric.read() for metric in self.server.metrics if metric.name == name)

    async def end(self):
        """Let the reads go."""
        self.reads.let_go.set()
        await asyncio.gather(*self._tasks, return_exceptions=True)


@asynccontextmanager
async def busy(monkeypatch, *, limit, clients=CLIENTS_MOST):
    """A server that takes `limit` requests at once."""
    monkeypatch.setattr(api, "BEAT_S", 3600.0)  # the limit stays as the test sets it
    monkeypatch.setattr(connection_module, "UNREAD_S_MAX", 600.0)  # a refused body may come late
    monkeypatch.setattr(connection_module, "HALF_CLOSED_S_MAX", 0.01)
    async with running() as node, serving(node, clients=clients) as server:
        there = Busy(server, HeldReads(node), limit)
        try:
            yield there
        finally:
            await there.end()


@pytest.mark.parametrize("body", [b"small", bytes(10_000)], ids=["at once", "the long way"])
async def test_a_refused_write_is_told_that_it_had_no_effect_and_when_to_come_again(
    monkeypatch, body
):
    async with busy(monkeypatch, limit=1) as there, connected(there.server) as first:
        await there.fill(first)
        async with connected(there.server) as talk:
            told = await talk.put(K, body)
            assert told.status == 503
            assert told.headers["retry-after"] == "1"
            assert told.headers["x-dynamo-definite"] == "true"
            assert told.headers["x-dynamo-acks"] == "0"
            assert told.headers["content-type"] == "text/plain"
            assert "date" in told.headers
            # The connection is as good as before.
            there.open()
            assert (await talk.put(K, body)).status == 204
        assert there.metric("http_shed") == 1
        assert there.metric("http_refused") == 1


async def test_refused_reads_are_told_in_every_form(monkeypatch):
    async with busy(monkeypatch, limit=1) as there, connected(there.server) as first:
        await there.fill(first)
        async with connected(there.server) as talk:
            for method in ("GET", "HEAD", "DELETE"):
                told = await talk.ask(method, K)
                assert told.status == 503
                assert told.headers["retry-after"] == "1"
                assert ("x-dynamo-definite" in told.headers) == (method == "DELETE")
        assert there.metric("node_get_fsm_rejected") == 2
        assert there.metric("node_put_fsm_rejected") == 1


@pytest.mark.parametrize("before", ["http://localhost", "/"])
async def test_data_is_refused_however_its_path_is_spelled(monkeypatch, before):
    async with busy(monkeypatch, limit=1) as there, connected(there.server) as first:
        await there.fill(first)
        async with connected(there.server) as talk:
            assert (await talk.put(before + K)).status == 503
            assert (await talk.get(f"{before}/ping")).status == 200


@pytest.mark.parametrize("path", ["/ping", "/stats", "/admin/members"])
async def test_questions_about_the_node_are_answered_however_long_the_queue(monkeypatch, path):
    async with busy(monkeypatch, limit=1) as there, connected(there.server) as first:
        await there.fill(first)
        async with connected(there.server) as talk:
            assert (await talk.get(path)).status == 200


async def test_no_more_are_let_in_than_fit_however_many_come_at_once(
    monkeypatch,
):
    async with busy(monkeypatch, limit=5) as there:
        talks = [await asyncio.open_connection("127.0.0.1", there.server.port) for _ in range(20)]
        for _, writer in talks:
            writer.write(f"GET {K} HTTP/1.1\r\nHost: x:1\r\n\r\n".encode())
        await until(lambda: there.metric("http_shed") == 15)
        await until(lambda: there.reads.waiting == 5)
        assert there.metric("http_requests_in_flight") == 5
        for _, writer in talks:
            writer.close()


@pytest.mark.parametrize("split", range(1, len(WHOLE_PUT), 7))
async def test_a_request_that_comes_in_two_reads_is_refused_as_one(monkeypatch, split):
    async with busy(monkeypatch, limit=0) as there, connected(there.server) as talk:
        connection = await there.connection(talk)
        for _ in range(2):
            connection.data_received(WHOLE_PUT[:split])
            connection.data_received(WHOLE_PUT[split:])
            assert (await talk.hear()).status == 503
        talk.writer.write(WHOLE_PUT * 3)
        for _ in range(3):
            assert (await talk.hear()).status == 503
        talk.writer.write(WHOLE_PUT)
        assert (await talk.hear()).status == 503
        there.open()
        talk.writer.write(WHOLE_PUT)
        assert (await talk.hear()).status == 204
        assert there.metric("http_requests_in_flight") == 0


async def test_nobody_works_for_a_client_that_has_gone(monkeypatch):
    async with busy(monkeypatch, limit=5) as there:
        async with connected(there.server) as talk:
            await there.fill(talk)
        await until(lambda: there.reads.cancelled == 1)
        await until(lambda: there.metric("http_requests_in_flight") == 0)


async def test_a_client_that_goes_before_its_request_begins_leaves_no_trace(
    monkeypatch,
):
    async with busy(monkeypatch, limit=5) as there, connected(there.server) as talk:
        connection = await there.connection(talk)
        connection.data_received(WHOLE_PUT)
        assert there.metric("http_requests_in_flight") == 1
        connection.abort()
        connection.connection_lost(None)
        assert there.metric("http_requests_in_flight") == 0
        await asyncio.sleep(0)
        assert there.metric("http_requests_in_flight") == 0
        async with connected(there.server) as other:
            there.reads.let_go.set()
            assert (await other.get(K)).status == 404


async def test_the_rest_of_a_request_that_looks_like_another_is_not_taken_for_one(
    monkeypatch,
):
    async with busy(monkeypatch, limit=0) as there, connected(there.server) as talk:
        connection = await there.connection(talk)
        connection.data_received(f"PUT {K} HTTP/1.1\r\nHost: x:1\r\nX-Note: ".encode())
        connection.data_received(f"GET {K} HTTP/1.1\r\nHost-Of: x:1\r\n\r\n".encode())
        told = await talk.hear()
        assert told.status == 503
        assert "x-dynamo-definite" in told.headers  # it was a PUT


async def test_a_body_that_looks_like_a_request_is_not_taken_for_one(monkeypatch):
    async with busy(monkeypatch, limit=0) as there, connected(there.server) as talk:
        connection = await there.connection(talk)
        head = f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(WHOLE_PUT)}\r\n\r\n"
        connection.data_received(head.encode())
        connection.data_received(WHOLE_PUT)
        assert (await talk.hear()).status == 503
        assert (await talk.get("/ping")).status == 200


async def test_a_refusal_does_not_overtake_the_answer_before_it(monkeypatch):
    async with busy(monkeypatch, limit=1) as there, connected(there.server) as talk:
        connection = await there.connection(talk)
        connection.data_received(f"GET {K} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        connection.data_received(WHOLE_PUT)
        there.reads.let_go.set()
        assert (await talk.hear()).status == 404


async def test_refusals_wait_for_a_client_that_does_not_read(monkeypatch):
    async with busy(monkeypatch, limit=0) as there, connected(there.server) as talk:
        connection = await there.connection(talk)
        before = there.metric("http_shed")
        connection.pause_writing()
        connection.data_received(WHOLE_PUT)
        assert there.metric("http_shed") == before
        connection.resume_writing()
        assert (await talk.hear()).status == 503


@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "DELETE"])
async def test_a_refusal_is_the_same_with_and_without_the_parser(monkeypatch, method):
    async with busy(monkeypatch, limit=0) as there, connected(there.server) as talk:
        plain = await talk.ask(method, K)
        parsed = await talk.ask(method, K, {"X-Note": "ä"})
        del plain.headers["date"], parsed.headers["date"]
        assert plain == parsed
        assert there.metric("http_requests") == there.metric("http_shed") == 2


async def test_connections_are_bounded(monkeypatch):
    clients = ClientFileBudget(connections_max=1, backlog=10)
    async with (
        busy(monkeypatch, limit=5, clients=clients) as there,
        connected(there.server) as talk,
    ):
        assert (await talk.get("/ping")).status == 200
        async with connected(there.server) as other:
            with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
                await other.get("/ping")
        assert (await talk.get("/ping")).status == 200
        assert there.metric("http_connections_turned_away") == 1


# -- deadlines -----------------------------------------------------------------------------------


async def test_a_named_timeout_runs_while_the_body_comes(node, talk, monkeypatch):
    put = Mock(wraps=node.coordinator.put)
    monkeypatch.setattr(node.coordinator, "put", put)
    loop = asyncio.get_running_loop()
    clock_s, skipped_s = loop.time, 0
    monkeypatch.setattr(loop, "time", lambda: clock_s() + skipped_s)
    head = f"PUT {K}?timeout=60000 HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n"
    talk.writer.write(f"{head}Expect: 100-continue\r\nContent-Length: 1\r\n\r\n".encode())
    assert (await talk.hear()).status == 100
    skipped_s = 1
    talk.writer.write(b"x")
    assert (await talk.hear()).status == 204
    assert 0 < put.call_args.kwargs["timeout_s"] <= 59


async def test_a_body_that_takes_longer_than_the_named_timeout_is_not_waited_for(talk, monkeypatch):
    monkeypatch.setattr(connection_module, "UNREAD_S_MAX", 0.01)
    head = f"PUT {K}?timeout=20 HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n"
    talk.writer.write(f"{head}Content-Length: 2\r\n\r\nx".encode())
    assert (await talk.hear()).status == 408
