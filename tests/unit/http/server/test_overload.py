"""Admission and load shedding of HTTP requests under overload."""

import asyncio
import json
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

    async def fill(self, client):
        """Put one request to work on this connection."""
        waiting = self.reads.waiting
        self._tasks.append(asyncio.create_task(client.get(K)))
        await until(lambda: self.reads.waiting == waiting + 1)

    async def connection(self, client):
        """The server's end of the only connection, which waits for a request."""
        await client.get("/buckets/b/props")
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
async def test_shed_write_is_definite_and_has_retry_after(monkeypatch, body):
    async with busy(monkeypatch, limit=1) as there, connected(there.server) as first:
        await there.fill(first)
        async with connected(there.server) as client:
            response = await client.put(K, body)
            assert response.status == 503
            assert response.headers["retry-after"] == "1"
            assert response.headers["x-dynamo-definite"] == "true"
            assert response.headers["x-dynamo-acks"] == "0"
            assert response.headers["content-type"] == "text/plain"
            assert "date" in response.headers
            # The connection is as good as before.
            there.open()
            assert (await client.put(K, body)).status == 204
        assert there.metric("http_shed") == 1
        assert there.metric("http_refused") == 1


@pytest.mark.parametrize("headers", [{}, {"Origin": "http://x"}], ids=["unparsed", "parsed"])
async def test_versions_route_is_shed_in_the_same_workload_with_a_json_error(monkeypatch, headers):
    async with busy(monkeypatch, limit=1) as there, connected(there.server) as first:
        await there.fill(first)
        async with connected(there.server) as client:
            await client.get("/ping")
            ordinary = await client.put(K, b"", **headers)
            response = await client.put(f"{K}/versions", b"", **headers)
            assert json.loads(response.body) == {
                "code": "overloaded",
                "error": ordinary.text.strip(),
                "definite": True,
                "retry_after_s": 1,
            }
            assert (await client.put(K, b"", **headers)).body == ordinary.body


async def test_shed_get_head_and_delete_return_503(monkeypatch):
    async with busy(monkeypatch, limit=1) as there, connected(there.server) as first:
        await there.fill(first)
        async with connected(there.server) as client:
            for method in ("GET", "HEAD", "DELETE"):
                response = await client.ask(method, K)
                assert response.status == 503
                assert response.headers["retry-after"] == "1"
                assert ("x-dynamo-definite" in response.headers) == (method == "DELETE")
        assert there.metric("node_get_fsm_rejected") == 2
        assert there.metric("node_put_fsm_rejected") == 1


@pytest.mark.parametrize("before", ["http://localhost", "/"])
async def test_shedding_applies_to_any_data_path_spelling(monkeypatch, before):
    async with busy(monkeypatch, limit=1) as there, connected(there.server) as first:
        await there.fill(first)
        async with connected(there.server) as client:
            assert (await client.put(before + K)).status == 503
            assert (await client.get(f"{before}/ping")).status == 200


@pytest.mark.parametrize("path", ["/ping", "/stats", "/admin/members"])
async def test_status_routes_are_never_shed(monkeypatch, path):
    async with busy(monkeypatch, limit=1) as there, connected(there.server) as first:
        await there.fill(first)
        async with connected(there.server) as client:
            assert (await client.get(path)).status == 200


async def test_admission_limit_holds_for_simultaneous_requests(
    monkeypatch,
):
    async with busy(monkeypatch, limit=5) as there:
        streams = [await asyncio.open_connection("127.0.0.1", there.server.port) for _ in range(20)]
        for _, writer in streams:
            writer.write(f"GET {K} HTTP/1.1\r\nHost: x:1\r\n\r\n".encode())
        await until(lambda: there.metric("http_shed") == 15)
        await until(lambda: there.reads.waiting == 5)
        assert there.metric("http_requests_in_flight") == 5
        for _, writer in streams:
            writer.close()


@pytest.mark.parametrize("split", range(1, len(WHOLE_PUT), 7))
async def test_request_split_across_reads_is_shed_once(monkeypatch, split):
    async with busy(monkeypatch, limit=0) as there, connected(there.server) as client:
        connection = await there.connection(client)
        for _ in range(2):
            connection.data_received(WHOLE_PUT[:split])
            connection.data_received(WHOLE_PUT[split:])
            assert (await client.hear()).status == 503
        client.writer.write(WHOLE_PUT * 3)
        for _ in range(3):
            assert (await client.hear()).status == 503
        client.writer.write(WHOLE_PUT)
        assert (await client.hear()).status == 503
        there.open()
        client.writer.write(WHOLE_PUT)
        assert (await client.hear()).status == 204
        assert there.metric("http_requests_in_flight") == 0


async def test_disconnect_cancels_request(monkeypatch):
    async with busy(monkeypatch, limit=5) as there:
        async with connected(there.server) as client:
            await there.fill(client)
        await until(lambda: there.reads.cancelled == 1)
        await until(lambda: there.metric("http_requests_in_flight") == 0)


async def test_disconnect_before_start_has_no_effect(
    monkeypatch,
):
    async with busy(monkeypatch, limit=5) as there, connected(there.server) as client:
        connection = await there.connection(client)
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


async def test_header_resembling_request_is_not_parsed_as_one(
    monkeypatch,
):
    async with busy(monkeypatch, limit=0) as there, connected(there.server) as client:
        connection = await there.connection(client)
        connection.data_received(f"PUT {K} HTTP/1.1\r\nHost: x:1\r\nX-Note: ".encode())
        connection.data_received(f"GET {K} HTTP/1.1\r\nHost-Of: x:1\r\n\r\n".encode())
        response = await client.hear()
        assert response.status == 503
        assert "x-dynamo-definite" in response.headers  # it was a PUT


async def test_body_resembling_request_is_not_parsed_as_one(monkeypatch):
    async with busy(monkeypatch, limit=0) as there, connected(there.server) as client:
        connection = await there.connection(client)
        head = f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(WHOLE_PUT)}\r\n\r\n"
        connection.data_received(head.encode())
        connection.data_received(WHOLE_PUT)
        assert (await client.hear()).status == 503
        assert (await client.get("/ping")).status == 200


async def test_rejection_does_not_overtake_earlier_response(monkeypatch):
    async with busy(monkeypatch, limit=1) as there, connected(there.server) as client:
        connection = await there.connection(client)
        connection.data_received(f"GET {K} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        connection.data_received(WHOLE_PUT)
        there.reads.let_go.set()
        assert (await client.hear()).status == 404


async def test_rejection_waits_while_writing_is_paused(monkeypatch):
    async with busy(monkeypatch, limit=0) as there, connected(there.server) as client:
        connection = await there.connection(client)
        before = there.metric("http_shed")
        connection.pause_writing()
        connection.data_received(WHOLE_PUT)
        assert there.metric("http_shed") == before
        connection.resume_writing()
        assert (await client.hear()).status == 503


@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "DELETE"])
async def test_fast_path_and_parser_send_identical_rejections(monkeypatch, method):
    async with busy(monkeypatch, limit=0) as there, connected(there.server) as client:
        plain = await client.ask(method, K)
        parsed = await client.ask(method, K, {"X-Note": "ä"})
        del plain.headers["date"], parsed.headers["date"]
        assert plain == parsed
        assert there.metric("http_requests") == there.metric("http_shed") == 2


async def test_connections_are_bounded(monkeypatch):
    clients = ClientFileBudget(connections_max=1, backlog=10)
    async with (
        busy(monkeypatch, limit=5, clients=clients) as there,
        connected(there.server) as client,
    ):
        assert (await client.get("/ping")).status == 200
        async with connected(there.server) as other:
            with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
                await other.get("/ping")
        assert (await client.get("/ping")).status == 200
        assert there.metric("http_connections_turned_away") == 1


# -- deadlines -----------------------------------------------------------------------------------


async def test_timeout_includes_body_upload(node, client, monkeypatch):
    put = Mock(wraps=node.coordinator.put)
    monkeypatch.setattr(node.coordinator, "put", put)
    loop = asyncio.get_running_loop()
    clock_s, skipped_s = loop.time, 0
    monkeypatch.setattr(loop, "time", lambda: clock_s() + skipped_s)
    head = f"PUT {K}?timeout=60000 HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n"
    client.writer.write(f"{head}Expect: 100-continue\r\nContent-Length: 1\r\n\r\n".encode())
    assert (await client.hear()).status == 100
    skipped_s = 1
    client.writer.write(b"x")
    assert (await client.hear()).status == 204
    assert 0 < put.call_args.args[-1].timeout_s <= 59


async def test_body_slower_than_timeout_returns_408(client, monkeypatch):
    monkeypatch.setattr(connection_module, "UNREAD_S_MAX", 0.01)
    head = f"PUT {K}?timeout=20 HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n"
    client.writer.write(f"{head}Content-Length: 2\r\n\r\nx".encode())
    assert (await client.hear()).status == 408
