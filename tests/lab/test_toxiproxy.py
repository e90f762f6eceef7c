"""Toxiproxy and the built-in relay: process lifecycle, API and effect on connections."""

import asyncio
import os
import random
import signal
import sys
from contextlib import closing
from pathlib import Path

import pytest

from chaos.clusters.local.ports import free_ports
from chaos.clusters.proxies import mesh
from chaos.clusters.proxies.probes import (
    ANSWER_S_MAX,
    PRIMITIVES,
    PROBE_NAMES,
    EchoServer,
    observe_fault,
    run_probes,
)
from chaos.clusters.proxies.toxiproxy import server
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient
from chaos.clusters.proxies.toxiproxy.messages import ProxySpec
from chaos.clusters.proxies.toxiproxy.server import VERSION, ProxyServer, ToxiproxyServer
from chaos.errors import MeshError
from chaos.faults.links import AddToxic, LinkEffect, RemoveToxic, Stream, latency
from dynamo.core.ids import Address
from tests.lab.conftest import NOWHERE
from tests.lab.tcp_server import HOST, listening
from tests.support.processes import eventually, is_alive

pytestmark = pytest.mark.chaos


# What it does to connections


async def test_all_fault_probes_pass(proxy_api: ToxiproxyClient) -> None:
    before = await proxy_api.proxies()
    probes = await run_probes(proxy_api)
    assert [probe.name for probe in probes] == list(PROBE_NAMES)
    assert [f"{probe.name}: {probe.description}" for probe in probes if not probe.passed] == []
    assert await proxy_api.proxies() == before


async def test_healthy_link_is_not_mistaken_for_any_fault_primitive(
    proxy_api: ToxiproxyClient,
) -> None:
    async with EchoServer().run_server(proxy_api) as echo:
        seen = await observe_fault(echo, LinkEffect(), ANSWER_S_MAX)
    assert not any(primitive.matches(seen) for primitive in PRIMITIVES)


async def test_broken_primitive_fails_probe(
    proxy_api: ToxiproxyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lazy(self: ToxiproxyClient, proxy: str, step: object) -> None:
        del self, proxy, step

    monkeypatch.setattr(ToxiproxyClient, "apply_proxy_change", lazy)
    with pytest.raises(MeshError, match="reports a different state"):
        await run_probes(proxy_api, ["refuse"])


async def test_probes_retry_when_port_is_taken(proxy_api, monkeypatch):
    (taken,), asked = free_ports(1), []
    monkeypatch.setattr(mesh, "free_ports", lambda count, avoid: asked.append(count) or (taken,))
    async with listening(taken, lambda _r, _w: asyncio.sleep(0)):
        with pytest.raises(MeshError, match=r"link self-test could not run: .*already in use"):
            await run_probes(proxy_api, ["refuse"])
    assert asked == [1, 1, 1]


async def test_latency_preserves_order_and_throughput(proxy_api):
    content, ports = random.Random(1).randbytes(4 << 20), free_ports(2)

    async def send_all(_, writer):
        writer.write(content)
        writer.close()

    async with listening(ports[0], send_all) as upstream:
        spec = ProxySpec("a", Address(HOST, ports[1]), upstream)
        await proxy_api.create_proxies([spec])
        await proxy_api.apply_proxy_change(
            "a", AddToxic("slow", latency(Stream.DOWNSTREAM, 300, 100))
        )
        reader, writer = await asyncio.open_connection(*spec.listen)
        with closing(writer):
            async with asyncio.timeout(15):  # 38 s and more, if each chunk waited by itself
                assert await reader.read() == content


async def test_connection_closes_when_upstream_is_down(proxy_api):
    listen, upstream = (Address(HOST, port) for port in free_ports(2))
    await proxy_api.create_proxies([ProxySpec("a", listen, upstream)])
    reader, writer = await asyncio.open_connection(*listen)
    with closing(writer):
        assert await asyncio.wait_for(reader.read(), 10) == b""


# The interface


async def test_api_errors_include_cause(proxy_api: ToxiproxyClient) -> None:
    (port,) = free_ports(1)
    spec = ProxySpec("a", Address(HOST, port), Address(HOST, 1))
    slow = AddToxic("slow", latency(Stream.UPSTREAM, 5))
    await proxy_api.create_proxies([spec])
    await proxy_api.apply_proxy_change("a", slow)
    with pytest.raises(MeshError, match="toxic already exists"):
        await proxy_api.apply_proxy_change("a", slow)
    with pytest.raises(MeshError, match="toxic not found"):
        await proxy_api.apply_proxy_change("a", RemoveToxic("other"))
    with pytest.raises(MeshError, match="proxy not found"):
        await proxy_api.apply_proxy_change("b", slow)
    with pytest.raises(MeshError, match="address already in use"):
        await proxy_api.create_proxies([replace_name(spec, "c")])
    with pytest.raises(MeshError, match="invalid proxy or toxic name 'a/b'"):
        await proxy_api.create_proxies([replace_name(spec, "a/b")])


def replace_name(spec: ProxySpec, name: str) -> ProxySpec:
    return spec._replace(name=name)


async def test_create_proxies_is_atomic(proxy_api: ToxiproxyClient) -> None:
    free, taken = free_ports(2)
    upstream = Address(HOST, 1)
    before = set(await proxy_api.proxies())
    async with listening(taken, lambda _r, _w: asyncio.sleep(0)):
        with pytest.raises(MeshError, match="address already in use"):
            await proxy_api.create_proxies(
                [
                    ProxySpec("a", Address(HOST, free), upstream),
                    ProxySpec("b", Address(HOST, taken), upstream),
                ]
            )
    assert set(await proxy_api.proxies()) == before


async def test_client_ignores_proxy_environment_variables(
    proxy_api: ToxiproxyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"):
        monkeypatch.setenv(name, NOWHERE)
    monkeypatch.delenv("no_proxy", raising=False)
    monkeypatch.delenv("NO_PROXY", raising=False)
    assert await proxy_api.version()


async def test_silent_server_times_out() -> None:
    async def silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()

    async with (
        asyncio.timeout(5),
        listening(free_ports(1)[0], silent) as address,
        ToxiproxyClient(address, call_s_max=0.1) as api,
    ):
        with pytest.raises(MeshError, match=r"no response within"):
            await api.version()


async def test_endless_response_times_out() -> None:
    async def trickle(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 10000\r\n\r\n")
        while True:
            writer.write(b"x")
            await writer.drain()
            await asyncio.sleep(0.02)

    async with (
        asyncio.timeout(5),
        listening(free_ports(1)[0], trickle) as address,
        ToxiproxyClient(address, call_s_max=0.1) as api,
    ):
        with pytest.raises(MeshError, match=r"no response within 0.1 s"):
            await api.version()


async def test_non_toxiproxy_response_is_rejected() -> None:
    async def other(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nConnection: close\r\n\r\nhello")
        writer.close()

    async with listening(free_ports(1)[0], other) as address, ToxiproxyClient(address) as api:
        with pytest.raises(MeshError, match="invalid response from Toxiproxy: b'hello'"):
            await api.proxies()


async def test_connection_refused_raises_mesh_error() -> None:
    async with ToxiproxyClient(Address(HOST, *free_ports(1))) as api:
        with pytest.raises(MeshError, match="connection refused"):
            await api.version()


# The process


async def test_two_servers_are_independent(toxiproxy_bin: Path, tmp_path: Path) -> None:
    async with (
        ToxiproxyServer(toxiproxy_bin, tmp_path / "a") as a,
        ToxiproxyServer(toxiproxy_bin, tmp_path / "b") as b,
    ):
        assert a.version == b.version == VERSION
        spec = ProxySpec("only-a", Address(HOST, *free_ports(1)), Address(HOST, 1))
        await a.api.create_proxies([spec])
        assert "only-a" in await a.api.proxies()
        assert "only-a" not in await b.api.proxies()


async def test_server_stops_on_exit(proxy_server: ProxyServer) -> None:
    async with proxy_server as running:
        address = running.api.address
    async with ToxiproxyClient(address) as api:
        with pytest.raises(MeshError, match="connection refused"):
            await api.version()


async def test_stopping_killed_server_does_not_raise(proxy_server: ProxyServer) -> None:
    async with proxy_server as running:
        assert running.pid is not None
        os.kill(running.pid, signal.SIGKILL)
        await eventually(lambda: running.pid is None, within_s=5, what="it has ended")


STARTS_ONE = """
import asyncio, sys
from pathlib import Path
from chaos.clusters.proxies.toxiproxy.server import ToxiproxyServer
async def main():
    async with ToxiproxyServer(Path(sys.argv[1]), Path(sys.argv[2])) as server:
        print(server.pid, flush=True)
        await asyncio.sleep(60)
asyncio.run(main())
"""


async def test_server_exits_with_parent_process(toxiproxy_bin: Path, tmp_path: Path) -> None:
    parent = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", STARTS_ONE, str(toxiproxy_bin), str(tmp_path)),
        stdout=asyncio.subprocess.PIPE,
    )
    assert parent.stdout is not None
    async with asyncio.timeout(30):
        pid = int(await parent.stdout.readline())
    assert is_alive(pid)
    parent.kill()
    await parent.wait()
    await eventually(lambda: not is_alive(pid), within_s=5, what="it died with its parent")


async def test_startup_fails_if_other_server_owns_port(
    toxiproxy_bin: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "READY_S_MAX", 0.3)
    async with ToxiproxyServer(toxiproxy_bin, tmp_path / "a") as first:
        monkeypatch.setattr(server, "free_ports", lambda _: (first.api.address.port,))
        with pytest.raises(MeshError, match="address already in use"):
            async with ToxiproxyServer(toxiproxy_bin, tmp_path / "b"):
                pass
