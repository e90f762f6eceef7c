"""The client resets the connection of a write that it abandons."""

import asyncio
import socket

import pytest

from dynamo import Client
from dynamo.system.sockets import is_reset
from tests.unit.http.nodes import until


@pytest.mark.parametrize("size", [1, 8 << 20], ids=["sent", "partly buffered"])
async def test_cancelled_write_resets_its_connection(size):
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        async with Client(f"http://127.0.0.1:{server.getsockname()[1]}") as client:
            write = asyncio.create_task(client.bucket("b").put("k", bytes(size)))
            connection, _ = await loop.sock_accept(server)
            with connection:
                while (await loop.sock_recv(connection, 4096)).startswith(b"GET"):
                    connection.sendall(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
                for _ in range(200):  # lets the body fill the socket buffers
                    await asyncio.sleep(0)
                write.cancel()
                await asyncio.wait([write])
                await until(lambda: is_reset(connection.fileno()))
