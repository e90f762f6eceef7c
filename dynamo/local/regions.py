"""Several local clusters that are linked as regions, for `dynamo up --regions`.

Each region has a directory named after it, and ports `PORTS_APART` above the previous region's.
Three ranges of `NODES_MAX` ports follow each other: the nodes' peer ports, their link ports (for
other regions), and the ports of the `DelayProxy` in front of each link port.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from itertools import permutations
from pathlib import Path
from typing import Final

from dynamo.client.client import Client
from dynamo.core.ids import Address
from dynamo.core.regions.region_config import ADDRESSES_MAX
from dynamo.errors import StartupError
from dynamo.files.private_files import DIRECTORY_MODE
from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import NodeProcess
from dynamo.net.ports import Port
from dynamo.settings.schema import NodeConfig

NODES_MAX: Final = ADDRESSES_MAX
PORTS_APART: Final = 25

NODES_DEFAULT: Final = 3

ASK_S_MAX: Final = 30.0

_PIECE_BYTES: Final = 256 * 1024
_PIECES_MAX: Final = 256


class DelayProxy:
    """A TCP proxy that delays the bytes in each direction."""

    def __init__(self, delay_s: float) -> None:
        self._delay_s = delay_s
        self._relay_tasks: set[asyncio.Task[object]] = set()

    @asynccontextmanager
    async def listen_for(self, target: Address, port: int) -> AsyncIterator[Address]:
        """Proxy `port` on the target's host to the target.

        Raises `StartupError` if the port is in use.
        """
        address = Address(target.host, port)
        try:
            server = await asyncio.start_server(lambda *ends: self._relay(target, *ends), *address)
        except OSError as error:
            raise Port(
                address, "the link delay proxy", "[node] rpc_host", "--base-port"
            ).explain_listen_error(error) from error
        try:
            yield address
        finally:
            server.close()
            for task in self._relay_tasks:
                task.cancel()
            await asyncio.gather(*self._relay_tasks, return_exceptions=True)

    async def _relay(
        self, target: Address, near: asyncio.StreamReader, back: asyncio.StreamWriter
    ) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._relay_tasks.add(task)
        task.add_done_callback(self._relay_tasks.discard)
        async with AsyncExitStack() as closing:
            closing.callback(back.close)
            closing.enter_context(suppress(OSError, ExceptionGroup, asyncio.CancelledError))
            far, onward = await asyncio.open_connection(*target)
            closing.callback(onward.close)
            async with asyncio.TaskGroup() as both:
                for reader, writer in ((near, onward), (far, back)):
                    pieces = asyncio.Queue[tuple[float, bytes]](_PIECES_MAX)
                    both.create_task(self._read(reader, pieces))
                    both.create_task(self._write(pieces, writer))

    async def _read(
        self, reader: asyncio.StreamReader, pieces: asyncio.Queue[tuple[float, bytes]]
    ) -> None:
        piece = b"?"
        while piece:
            piece = await reader.read(_PIECE_BYTES)
            await pieces.put((asyncio.get_running_loop().time() + self._delay_s, piece))

    async def _write(
        self, pieces: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter
    ) -> None:
        while True:
            due_s, piece = await pieces.get()
            await asyncio.sleep(due_s - asyncio.get_running_loop().time())
            if not piece:
                raise ConnectionResetError
            writer.write(piece)
            await writer.drain()


def with_link_port(config: NodeConfig) -> NodeConfig:
    """The node's settings with a `link_port`, on which it listens for other regions."""
    return replace(config, link_port=config.rpc_port + NODES_MAX)


def first_node_of(cluster: LocalCluster) -> NodeProcess:
    """The cluster's first node, to which admin requests are sent."""
    return next(iter(cluster.nodes.values()))


def admin_client_of(cluster: LocalCluster) -> Client:
    """A client that may change the regions of a running cluster."""
    return first_node_of(cluster).client(ASK_S_MAX, as_admin=True)


def _make_directory(data_dir: Path) -> None:
    try:
        data_dir.mkdir(DIRECTORY_MODE, exist_ok=True)
    except OSError as error:
        raise StartupError(f"cannot use {data_dir}: {error.strerror}") from error


@asynccontextmanager
async def run_local_regions(
    data_dir: Path,
    names: Sequence[str],
    base_port: int,
    cluster: Callable[..., LocalCluster],
    distance: DelayProxy,
) -> AsyncIterator[dict[str, LocalCluster]]:
    """Start and link regions, and stop them at the end. Buckets shared earlier stay shared.

    `cluster` is a `LocalCluster` factory that takes only the directory, `base_port` and `adjust`.

    Raises:
        DynamoError: a cluster does not start, or refuses to link with another.
    """
    _make_directory(data_dir)
    async with AsyncExitStack() as running:
        regions = {}
        cards = {}
        for index, name in enumerate(names):
            port = base_port + index * PORTS_APART
            region_cluster = cluster(data_dir / name, base_port=port, adjust=with_link_port)
            regions[name] = await running.enter_async_context(region_cluster)
            addresses = []
            for node in region_cluster.nodes.values():
                far_port = node.config.link_port + NODES_MAX
                far = distance.listen_for(node.config.link_address, far_port)
                addresses.append(str(await running.enter_async_context(far)))
            async with admin_client_of(region_cluster) as client:
                cards[name] = await client.regions.card(name, addresses)
        for name, other in permutations(names, 2):
            async with admin_client_of(regions[name]) as client:
                removed = {
                    r.name for r in (await client.regions.status()).regions if r.state == "removed"
                }
                if other not in removed:
                    await client.regions.add(cards[other])
        yield regions
