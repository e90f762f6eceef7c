"""Guarantees of the built-in relay beyond Toxiproxy's: half-close, backpressure, cleanup."""

import asyncio
import socket
from contextlib import asynccontextmanager, closing, suppress

import aiohttp
import pytest

from chaos.clusters.local.ports import HOST, free_ports
from chaos.clusters.proxies.choice import make_relay_server
from chaos.clusters.proxies.relay.proxy import Proxy
from chaos.clusters.proxies.toxiproxy.messages import ProxySpec
from chaos.faults.links import STALL_MS, Stream, latency, timeout
from dynamo.core.ids import Address
from tests.lab.tcp_server import listening
from tests.support.processes import eventually

pytestmark = pytest.mark.chaos


@asynccontextmanager
async def connected(serve):
    """A proxy before the server `serve`, and a connection through it."""
    ports = free_ports(2)
    async with asyncio.timeout(30), listening(ports[0], serve) as upstream:
        proxy = Proxy(ProxySpec("a", Address(HOST, ports[1]), upstream))
        await proxy.enable()
        reader, writer = await asyncio.open_connection(*proxy.spec.listen)
        try:
            yield proxy, reader, writer
        finally:
            writer.transport.abort()
            await proxy.disable()


async def test_relay_starts_with_other_chaos_package_on_path(tmp_path, monkeypatch):
    (tmp_path / "chaos").mkdir()
    (tmp_path / "chaos" / "__init__.py").touch()
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    async with make_relay_server(tmp_path) as server:
        assert await server.api.version()


async def echo_at_the_end(reader, writer):
    with closing(writer):
        writer.write(await reader.read())


async def until_only_these_tasks_run(tasks):
    await eventually(lambda: asyncio.all_tasks() == tasks, within_s=10, what="all tasks end")


async def test_half_closed_client_gets_full_reply():
    tasks, content = asyncio.all_tasks(), bytes(range(256)) * 20_000
    async with connected(echo_at_the_end) as (proxy, reader, writer):
        proxy.set_toxic("slow", latency(Stream.UPSTREAM, 50))
        writer.write(content)
        writer.write_eof()
        assert await reader.read() == content
        await until_only_these_tasks_run(tasks)


@pytest.mark.parametrize("linger", [b"\0" * 8, b"\1\0\0\0\0\0\0\0"], ids=["close", "reset"])
async def test_disconnecting_while_link_is_cut_does_not_leak_tasks(linger):
    tasks = asyncio.all_tasks()
    async with connected(echo_at_the_end) as (proxy, _, writer):
        for stream in Stream:
            proxy.set_toxic(stream, timeout(stream, 0))
        writer.write(b"lost")
        await eventually(lambda: len(asyncio.all_tasks()) > 5, within_s=10, what="it is relayed")
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        writer.close()
        await until_only_these_tasks_run(tasks)


async def test_stalled_link_applies_backpressure_without_data_loss():
    async def count(reader, writer):
        total = 0
        while content := await reader.read(1 << 20):
            total += len(content)
        writer.write(b"%d" % total)
        writer.close()

    async with connected(count) as (proxy, reader, writer):
        proxy.set_toxic("stall", latency(Stream.UPSTREAM, STALL_MS))
        sent_mib = 0
        with suppress(TimeoutError):
            while sent_mib < 128:
                writer.write(bytes(1 << 20))
                sent_mib += 1
                await asyncio.wait_for(writer.drain(), 0.3)
        assert sent_mib < 128  # the relay holds 16 MiB, and the kernel some more
        await proxy.remove_toxic("stall")
        writer.write_eof()
        assert int(await reader.read()) == sent_mib << 20


async def test_cross_site_and_malformed_requests_are_rejected(tmp_path):
    proxy = {"name": "a", "listen": f"{HOST}:70000", "upstream": "", "enabled": True}
    async with make_relay_server(tmp_path) as server:
        url, before = f"http://{server.api.address}/populate", await server.api.proxies()
        for status, request in [
            (
                403,
                {
                    "json": [proxy | {"enabled": False}],
                    "headers": {"Origin": "http://shop.example"},
                },
            ),
            (400, {"json": [proxy]}),
            (400, {"json": {}}),
            (400, {"data": b"\xff"}),
        ]:
            async with aiohttp.request("POST", url, **request) as response:
                assert response.status == status
        assert await server.api.proxies() == before
