"""Compares the `lose-packets` fault with packets that the kernel really drops.

    unshare --net python -m tests.benchmarks.packet_loss

A client sends small requests to an echo server at random times and without waiting for replies, as
a node does on a peer connection. Each direction loses the same percentage of packets: in nftables,
in the built-in relay or in Toxiproxy. All cases run at once, with the same gaps between requests.

It needs root, `ip` and `nft`, and runs only in a new network namespace, whose loopback it changes.
"""

import argparse
import asyncio
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing, suppress
from itertools import product
from pathlib import Path
from random import Random

from chaos.clusters.local.ports import HOST
from chaos.clusters.proxies.choice import PROXY_VARIABLE, run_proxy_server
from chaos.clusters.proxies.mesh import NodePorts, ProxyMesh
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient
from chaos.faults import links
from chaos.faults.links import Link, Stream
from dynamo.core.ids import Address, NodeId

PERCENTS = (1, 5, 20)
RATES_HZ = (2, 20, 100)
CONNECTIONS = {2: 10, 20: 3, 100: 1}
"""The number of connections at each rate. Slow rates need several to collect enough samples."""

REQUEST = bytes(200)
SLOW_MS = 100
LINK = Link("client", "echo")


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")


def set_up_namespace() -> None:
    shown = subprocess.run(["ip", "-o", "link", "show", "up"], capture_output=True, check=True)
    if shown.stdout or len(socket.if_nameindex()) > 1:
        sys.exit("this is not a new network namespace; run the benchmark under `unshare --net`")
    subprocess.run(["ip", "link", "set", "lo", "mtu", "1500", "up"], check=True)
    run_nft("add table inet loss; add chain inet loss input { type filter hook input priority 0; }")


def run_nft(commands: str) -> None:
    subprocess.run(["nft", commands], check=True)


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(ConnectionError):
        while content := await reader.read(65_536):
            writer.write(content)


async def open_case(
    stack: AsyncExitStack, api: ToxiproxyClient | None, percent: int, count: int
) -> list[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Connect to a new echo server, and then begin to lose packets: in nftables without `api`."""
    server = await asyncio.start_server(echo, HOST, 0)
    stack.callback(server.close)
    port = server.sockets[0].getsockname()[1]
    address = Address(HOST, port)
    if api:
        ports = NodePorts(NodeId(LINK.target), port, port)
        mesh = ProxyMesh(api, [ports], [LINK.source], clock_s=time.monotonic)
        await stack.enter_async_context(mesh)
        toxics = [links.packet_loss(stream, percent) for stream in Stream]
        await mesh.apply("loss", links.same_toxics_on_links("loss", [LINK], toxics))
        address = mesh.address_of(LINK)
    connections = [await asyncio.open_connection(*address) for _ in range(count)]
    if not api:
        for end in ("sport", "dport"):
            run_nft(
                f"add rule inet loss input tcp {end} {port} numgen random mod 100 < {percent} drop"
            )
    return connections


async def measure_round_trips_ms(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, gaps_s: Sequence[float]
) -> list[float]:
    sent_s = []

    async def send() -> None:
        for gap_s in gaps_s:
            await asyncio.sleep(gap_s)
            sent_s.append(time.monotonic())
            writer.write(REQUEST)

    round_trips_ms = []
    with closing(writer):
        async with asyncio.TaskGroup() as group:
            group.create_task(send())
            for number in range(len(gaps_s)):
                await reader.readexactly(len(REQUEST))
                round_trips_ms.append(1000 * (time.monotonic() - sent_s[number]))
    return round_trips_ms


async def measure_case(
    connections: Sequence[tuple[asyncio.StreamReader, asyncio.StreamWriter]],
    rate_hz: int,
    seconds: int,
) -> str:
    runs = []
    for seed, connection in enumerate(connections):
        rng = Random(seed)
        gaps_s = [rng.expovariate(rate_hz) for _ in range(rate_hz * seconds)]
        runs.append(measure_round_trips_ms(*connection, gaps_s))
    round_trips_ms = [ms for run in await asyncio.gather(*runs) for ms in run]
    slow_share = sum(ms > SLOW_MS for ms in round_trips_ms) / len(round_trips_ms)
    return f"{slow_share:.1%}, {statistics.quantiles(round_trips_ms, n=100)[98]:.0f} ms"


async def main(seconds: int) -> None:
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        apis: list[ToxiproxyClient | None] = [None]
        for name in ("relay", "toxiproxy"):
            proxy = run_proxy_server(directory, say, {**os.environ, PROXY_VARIABLE: name})
            apis.append((await stack.enter_async_context(proxy)).api)
        rows = list(product(PERCENTS, RATES_HZ))
        cases = [
            (await open_case(stack, api, percent, CONNECTIONS[rate_hz]), rate_hz)
            for (percent, rate_hz), api in product(rows, apis)
        ]
        cells = iter(await asyncio.gather(*(measure_case(*case, seconds) for case in cases)))
    say(f"Round trips over {SLOW_MS} ms, and the 99th percentile:")
    say("| Loss | Requests per second | Real drops | Built-in relay | Toxiproxy |")
    say("|---|---|---|---|---|")
    for percent, rate_hz in rows:
        say(f"| {percent}% | {rate_hz} | {' | '.join(next(cells) for _ in apis)} |")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Compare `lose-packets` with real packet loss.")
    parser.add_argument("--seconds", type=int, default=120, help="duration of the load")
    options = parser.parse_args()
    set_up_namespace()
    control = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()
    say(f"Linux {os.uname().release}, congestion control {control}")
    asyncio.run(main(options.seconds))
