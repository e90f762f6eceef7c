"""Writes that wait in real sockets during a freeze, which is simulated by advancing a clock."""

import asyncio
import socket
import ssl
from contextlib import asynccontextmanager, closing
from unittest.mock import Mock

import pytest
import uvloop

from dynamo.system.sockets import LINGER_RESET
from tests.support.http_client import HttpClient, connected, serving
from tests.unit.http.nodes import running, until
from tests.unit.tls.certs import issued, loaded

PATH = "/buckets/b/keys/k"
PUT = (
    f"PUT {PATH} HTTP/1.1\r\nHost: x\r\nContent-Type: text/plain\r\nContent-Length: 3\r\n\r\nold"
).encode()


@pytest.fixture(
    params=[asyncio.run, pytest.param(uvloop.run, marks=pytest.mark.slow)],
    ids=["asyncio", "uvloop"],
)
def run(request):
    return request.param


@asynccontextmanager
async def freezable_server(**options):
    freezes_s = []
    async with running() as node:
        node.stopwatch_s = lambda: sum(freezes_s)
        async with serving(node, **options) as server:
            yield server, freezes_s.append


async def assert_rejected_and_retryable(client, count=1):
    for _ in range(count):
        response = await client.hear()
        assert (response.status, response.headers["x-dynamo-definite"]) == (503, "true")
    assert (await client.put(PATH, If_None_Match="*")).status == 204


def test_freeze_rejects_a_waiting_pipeline_but_not_idle_or_new_connections(run):
    async def main():
        async with (
            freezable_server() as (server, freeze),
            connected(server) as waiting,
            connected(server) as idle,
        ):
            await until(lambda: len(server.connections.open) == 2)
            waiting.writer.write(PUT * 100)
            freeze(11)
            assert (await waiting.hear()).status == 503
            assert (await idle.put(f"{PATH}2")).status == 204
            async with connected(server) as new:
                assert (await new.put(f"{PATH}3")).status == 204
            await assert_rejected_and_retryable(waiting, 99)

    run(main())


def test_freeze_rejects_a_write_in_the_accept_backlog(run):
    async def main():
        async with freezable_server() as (server, freeze):
            waiting = socket.create_connection(("127.0.0.1", server.port))
            waiting.sendall(PUT)
            freeze(11)
            server.dispatcher.freezes.check()
            client = HttpClient(*await asyncio.open_connection(sock=waiting))
            with closing(client.writer):
                await assert_rejected_and_retryable(client)

    run(main())


@pytest.mark.parametrize("is_established", [False, True])
def test_freeze_rejects_a_write_sent_over_tls(run, tmp_path, is_established):
    folder = issued(tmp_path, "n1")
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    context.check_hostname = False

    async def main():
        async with freezable_server(certificates=loaded(folder)) as (server, freeze):
            client = HttpClient(*await asyncio.open_connection("127.0.0.1", server.port))
            await client.writer.start_tls(context)
            if is_established:
                await client.get("/ping")
            client.writer.write(PUT)
            freeze(11)
            await assert_rejected_and_retryable(client)
            client.writer.close()
            await client.writer.wait_closed()

    run(main())


async def test_freeze_rejects_a_write_whose_body_is_still_arriving():
    async with freezable_server() as (server, freeze), connected(server) as client:
        client.writer.write(PUT[:-1])
        await until(lambda: server.dispatcher.admission.in_flight)
        client.writer.write(PUT[-1:])
        freeze(11)
        assert (await client.hear()).headers["x-dynamo-definite"] == "true"
        async with connected(server) as new:
            assert (await new.get(PATH)).status == 404
        assert server.dispatcher.admission.in_flight == 0


def test_write_on_a_reset_connection_does_not_start(run):
    async def main():
        async with freezable_server() as (server, _):
            admitted = server.dispatcher.admit_or_reply = Mock()
            with socket.create_connection(("127.0.0.1", server.port)) as abandoned:
                await until(lambda: server.connections.open)
                abandoned.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
                abandoned.sendall(PUT)
            await until(lambda: not server.connections.open)
            admitted.assert_not_called()

    run(main())


async def test_stale_connection_that_never_drains_is_closed():
    async with freezable_server() as (server, advance), connected(server) as client:
        client.writer.write(PUT + PUT[:5])
        advance(11)
        assert "connection" not in (await client.hear()).headers
        client.writer.write(PUT[5:] + PUT[:5])
        for _ in range(3):  # in one step, this would be another freeze
            advance(1)
            server.dispatcher.freezes.check()
        assert (await client.hear()).headers["connection"] == "close"
