"""Graceful shutdown: every request is either served or definitely rejected."""

import asyncio
import socket

import pytest

from dynamo.http.server import clients
from tests.support.http_client import HttpClient, connected, serving, serving_client
from tests.unit.http.nodes import until

K = "/buckets/b/keys/k"
PUT = f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\nContent-Length: 2\r\n\r\nhi".encode()


async def test_stop_drains_open_connections_and_refuses_new_ones(node, monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 600.0)
    async with serving(node) as server:
        port = server.port
        async with connected(server) as client:
            await client.get("/ping")
            stopping = asyncio.create_task(server.stop())
            await until(lambda: server.connections.is_draining)
            with pytest.raises(ConnectionRefusedError):
                await asyncio.open_connection("127.0.0.1", port)
            client.writer.write(PUT * 2)
            responses = [await client.hear(), await client.hear()]
            ends = [(one.status, one.headers.get("connection")) for one in responses]
            assert ends == [(204, None), (204, "close")]
        await stopping


async def test_request_after_stop_is_rejected_as_definite_failure(node, monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 0.01)
    async with serving(node) as server:
        async with connected(server) as client:
            await client.get("/ping")
            stopping = asyncio.create_task(server.stop())
            await until(lambda: server.connections.is_stopped)
            response = await client.put(K)
            assert (response.status, response.headers["x-dynamo-definite"]) == (503, "true")
            assert response.headers["connection"] == "close"
        await stopping
    async with serving_client(node) as client:
        assert (await client.get(K)).status == 404


async def test_stop_waits_for_incoming_body(node, monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 0.01)
    async with serving(node) as server:
        async with connected(server) as client:
            client.writer.write(PUT[:-1])
            await until(lambda: server.dispatcher.admission.in_flight)
            stopping = asyncio.create_task(server.stop())
            await until(lambda: server.connections.is_stopped)
            client.writer.write(PUT[-1:])
            assert (await client.hear()).status == 204
        await stopping


async def test_stop_serves_connections_in_backlog(node, monkeypatch):
    monkeypatch.setattr(clients, "GRACE_S", 600.0)

    async def status(sock):
        client = HttpClient(*await asyncio.open_connection(sock=sock))
        try:
            return (await client.hear()).status
        finally:
            client.writer.close()

    async with serving(node) as server:
        sock = socket.create_connection(("127.0.0.1", server.port))  # without a turn of the loop
        sock.sendall(PUT)
        hearing = asyncio.create_task(status(sock))
    assert await hearing == 204
