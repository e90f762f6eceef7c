"""A forked child neither keeps its parent's connections open nor ends them."""

import asyncio
import os
import socket
from contextlib import contextmanager

import pytest

from dynamo import Client
from dynamo.system.sockets import is_reset
from tests.unit.http.nodes import until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")]

NOT_FOUND = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"


@contextmanager
def idle_child():
    parent_end, child_end = socket.socketpair()
    with parent_end, child_end:
        if (pid := os.fork()) == 0:
            try:
                parent_end.close()
                child_end.send(b".")
                child_end.recv(1)
            finally:
                os._exit(0)
        try:
            parent_end.recv(1)
            yield
        finally:
            parent_end.close()
            os.waitpid(pid, 0)


@pytest.mark.parametrize("library", ["asyncio", "uvloop"])
def test_inherited_connection_still_works_and_can_be_reset(library):
    async def main(server):
        loop = asyncio.get_running_loop()
        async with Client(f"http://127.0.0.1:{server.getsockname()[1]}") as client:
            ping = asyncio.create_task(client.ping())
            connection, _ = await loop.sock_accept(server)
            await loop.sock_recv(connection, 4096)
            with connection, idle_child():
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nOK")
                await ping
                write = asyncio.create_task(client.bucket("b").put("k", b"v"))
                while (await loop.sock_recv(connection, 4096)).startswith(b"GET"):
                    connection.sendall(NOT_FOUND)
                write.cancel()
                await asyncio.wait([write])
                await until(lambda: is_reset(connection.fileno()))

    runner = asyncio.Runner(loop_factory=pytest.importorskip(library).new_event_loop)
    with runner, socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        runner.run(asyncio.wait_for(main(server), 20))
