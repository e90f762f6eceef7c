"""A server that stops leaves no client in doubt about a request."""

import asyncio
import socket

import pytest

from dynamo.http.server import clients
from tests.support.http_client import Talk, connected, serving, talking
from tests.unit.http.nodes import until

K = "/buckets/b/keys/k"
PUT = f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\nContent-Length: 2\r\n\r\nhi".encode()


async def test_open_connections_are_served_once_more_and_new_ones_refused(node, monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 600.0)
    async with serving(node) as server:
        port = server.port
        async with connected(server) as talk:
            await talk.get("/ping")
            stopping = asyncio.create_task(server.stop())
            await until(lambda: server.connections.is_draining)
            with pytest.raises(ConnectionRefusedError):
                await asyncio.open_connection("127.0.0.1", port)
            talk.writer.write(PUT * 2)
            told = [await talk.hear(), await talk.hear()]
            ends = [(one.status, one.headers.get("connection")) for one in told]
            assert ends == [(204, None), (204, "close")]
        await stopping


async def test_a_request_that_crosses_the_end_of_its_connection_is_refused_definitely(
    node, monkeypatch
):
    monkeypatch.setattr(clients, "GRACE_S", 0.01)
    async with serving(node) as server:
        async with connected(server) as talk:
            await talk.get("/ping")
            stopping = asyncio.create_task(server.stop())
            await until(lambda: server.connections.is_stopped)
            told = await talk.put(K)
            assert (told.status, told.headers["x-dynamo-definite"]) == (503, "true")
            assert told.headers["connection"] == "close"
        await stopping
    async with talking(node) as talk:
        assert (await talk.get(K)).status == 404


async def test_a_body_that_is_arriving_is_waited_for(node, monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 0.01)
    async with serving(node) as server:
        async with connected(server) as talk:
            talk.writer.write(PUT[:-1])
            await until(lambda: server.dispatcher.admission.in_flight)
            stopping = asyncio.create_task(server.stop())
            await until(lambda: server.connections.is_stopped)
            talk.writer.write(PUT[-1:])
            assert (await talk.hear()).status == 204
        await stopping


async def test_a_connection_that_was_not_accepted_yet_is_served(node, monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 600.0)

    async def status(client):
        talk = Talk(*await asyncio.open_connection(sock=client))
        try:
            return (await talk.hear()).status
        finally:
            talk.writer.close()

    async with serving(node) as server:
        client = socket.create_connection(("127.0.0.1", server.port))  # without a turn of the loop
        client.sendall(PUT)
        hearing = asyncio.create_task(status(client))
    assert await hearing == 204
