"""Accepting connections."""

import asyncio
import errno
import socket
from contextlib import ExitStack

import pytest
import uvloop

from dynamo.core.ids import Address
from dynamo.net import listener
from tests.support.http_client import connected, serving
from tests.unit.http.nodes import running, until


@pytest.mark.slow
def test_connections_are_accepted_in_batches():
    async def accepted():
        async with running() as node, serving(node) as server:
            with ExitStack() as clients:
                for _ in range(100):
                    clients.enter_context(socket.create_connection(("127.0.0.1", server.port)))
                for _ in range(10):
                    await asyncio.sleep(0)
                return len(server.connections.open)

    assert uvloop.run(accepted()) == 100


async def test_accept_resumes_after_emfile(node, monkeypatch, caplog):
    def exhausted(_):
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(listener, "PAUSE_S", 0.01)
    monkeypatch.setattr(socket.socket, "accept", exhausted)
    async with serving(node) as server, connected(server) as client:
        await until(lambda: caplog.records)
        monkeypatch.undo()
        assert (await client.get("/ping")).status == 200


@pytest.mark.linux
async def test_keepalive_detects_dead_client_within_five_minutes():
    accepted = []

    class Accepting(asyncio.Protocol):
        def connection_made(self, transport):
            accepted.append(transport)

    port = listener.Listener(Accepting, backlog=8)
    await port.open(Address("127.0.0.1", 0))
    with socket.create_connection(port.sockets[0].getsockname()):
        await port.close()
        option = accepted[0].get_extra_info("socket").getsockopt
        is_on = option(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        idle_s, interval_s, probes = (
            option(socket.IPPROTO_TCP, name)
            for name in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
        )
        accepted[0].close()

    assert is_on
    assert idle_s + probes * interval_s <= 300
