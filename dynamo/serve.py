"""Runs one node process until a signal ends it.

Here a `Node` gets the real disk, network, clock and randomness. The simulation runs the same `Node`
with other implementations.
"""

import asyncio
import ctypes
import errno
import faulthandler
import gc
import logging
import random
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from pathlib import Path

from dynamo.errors import StartupError
from dynamo.http.server.server import HttpServer
from dynamo.local.ports import require_free
from dynamo.logs import log_to_stderr
from dynamo.node.node import Node
from dynamo.open_files import FILES_WANTED, Share, client_share, raise_limit
from dynamo.rpc.wire import TcpWire
from dynamo.settings import Settings, load
from dynamo.standard_streams import call_at_end_of_input, open_missing, say
from dynamo.storage.disk import reserve
from dynamo.storage.disk.directory import DataDirectory
from dynamo.storage.disk.lmdb_check import DATA_FILE, mark_unreadable, require_whole
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.lmdb_faults import last_words
from dynamo.storage.disk.mounts import MOUNTS, network_file_system

log = logging.getLogger(__name__)

JOIN_WARNING_S = 10.0
"""Seconds between warnings of a node that cannot join yet."""

_PR_SET_PDEATHSIG = 1  # sys/prctl.h

GARBAGE_OBJECTS_MIN = 50_000
"""The number of new objects that starts a garbage collection. Almost nothing here creates reference
cycles. With Python's default of 700, collections took a fifth of a PUT's CPU time, and half of it
in a node with thousands of connections."""


def serve(path: Path, *, stop_on_eof: bool) -> None:
    """Run a node in the foreground. Returns after SIGTERM or SIGINT, when it has shut down.

    Args:
        path: the settings file.
        stop_on_eof: also stop when standard input ends, so that the node does not outlive its
            parent process.

    Raises:
        ConfigError: a setting is wrong.
        StartupError: the node cannot start.
    """
    open_missing()
    settings = load(path)
    # Checked first, so that a node that cannot listen leaves no data directory behind.
    require_free(settings.node.http_address, "for HTTP")
    require_free(settings.node.rpc_address, "for peers")
    log_to_stderr(settings.node.node_id, settings.node.log_level, settings.node.log_format)
    faulthandler.enable()
    gc.freeze()  # all objects up to here live as long as the process
    gc.set_threshold(GARBAGE_OBJECTS_MIN, 10, 10)
    directory = DataDirectory(
        settings.node.data_dir,
        cluster=settings.cluster.name,
        node_id=settings.node.node_id,
        partitions=settings.cluster.partitions,
    )
    with closing(directory):
        _warn_of_network(directory.engine_path)
        require_whole(directory.engine_path)  # may take minutes; a signal ends it at once
        with (
            last_words(lambda: _report_unreadable(directory.engine_path)),
            asyncio.Runner(loop_factory=_loop_factory()) as runner,
        ):
            directory.migrate(map_bytes_max=settings.node.map_bytes_max)
            runner.run(_run(settings, directory, stop_on_eof=stop_on_eof))


def _warn_of_network(store: Path) -> None:
    with suppress(OSError):  # not every system has this file
        mounts = MOUNTS.read_text("utf-8", "surrogateescape")
        if (kind := network_file_system(store.resolve(), mounts)) is not None:
            log.warning(
                "the store lies on a network file system, which can damage it; use a local disk",
                extra={"directory": store, "file_system": kind},
            )


def _report_unreadable(store: Path) -> None:
    mark_unreadable(store)
    log.critical(
        "a page of the store cannot be read; the next start reads all of it first",
        extra={"file": store / DATA_FILE},
    )


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    try:
        import uvloop
    except ImportError:  # not available on every system; asyncio's own loop is slower
        return None
    return uvloop.new_event_loop


async def _run(settings: Settings, directory: DataDirectory, *, stop_on_eof: bool) -> None:
    main = asyncio.current_task()
    assert main is not None

    def stop() -> None:
        if not main.cancelling():  # a second signal must not interrupt the shutdown
            main.cancel()

    def orphaned() -> None:
        log.info("standard input ended")
        stop()

    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop)
    if stop_on_eof:
        _wake_when_parent_dies()
        call_at_end_of_input(orphaned)
    try:
        async with _serving(settings, directory) as node:
            config = settings.node
            say(
                f"node {config.node_id} serves HTTP on http://{config.http_address},"
                f" peers on {config.rpc_address}"
            )
            await node.until_unfit()
            say(f"node {config.node_id} holds nothing any more and has left the cluster")
    except asyncio.CancelledError:
        log.info("stopped")


def _wake_when_parent_dies() -> None:
    """Ask the system to send SIGCONT to this process when its parent dies.

    A process paused by SIGSTOP does not notice that its input has ended, and would stay for ever.
    Only Linux offers this; on other systems, such a node must be killed by hand.
    """
    if sys.platform == "linux":
        with suppress(OSError, AttributeError):  # not every C library has it
            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGCONT)


def _client_share() -> Share:
    files = raise_limit(FILES_WANTED)
    share = client_share(files)
    if files < FILES_WANTED:
        log.warning(
            "the system allows few open files, so fewer clients can connect (ulimit -n)",
            extra={"files": files, "wanted": FILES_WANTED, "clients": share.connections_max},
        )
    return share


@asynccontextmanager
async def _serving(settings: Settings, directory: DataDirectory) -> AsyncIterator[Node]:
    """A serving node, which is shut down at the end of the context."""
    config = settings.node
    clients = _client_share()
    async with AsyncExitStack() as put_away:
        node = await _node(settings, directory)
        put_away.push_async_callback(node.stop)
        try:
            await node.start()
        except OSError as error:
            taken = error.errno == errno.EADDRINUSE
            why = "another process has it" if taken else error.strerror
            raise StartupError(f"cannot listen on {config.rpc_address} for peers: {why}") from error
        http = HttpServer(node, clients)
        put_away.push_async_callback(node.drain)
        put_away.push_async_callback(http.stop)
        # Before the node has joined: clients then get an error that says so, not a closed port.
        await http.start()
        await _joined(node)
        reserve.keep(directory.engine_path)
        yield node


async def _node(settings: Settings, directory: DataDirectory) -> Node:
    reserve.release(directory.engine_path)
    engine = LmdbEngine(
        directory.engine_path,
        durability=settings.node.durability,
        map_bytes_max=settings.node.map_bytes_max,
        queued_bytes_max=settings.node.queued_bytes_max,
    )
    try:
        return Node(
            settings.cluster,
            settings.node,
            engine=engine,
            lineage=directory.lineage,
            level_lock=directory,
            wire=TcpWire(),
            rng=random.Random(),
            wall_ms=_wall_clock(settings.node.clock_offset_s),
            stopwatch_s=time.perf_counter,
        )
    except BaseException:
        await engine.close()
        raise


def _wall_clock(offset_s: float) -> Callable[[], int]:
    """The wall clock in milliseconds, plus an offset for experiments."""
    offset_ms = round(offset_s * 1000)
    return lambda: time.time_ns() // 1_000_000 + offset_ms


async def _joined(node: Node) -> None:
    """Wait until the node has joined its cluster, and log a warning from time to time."""
    while True:
        try:
            async with asyncio.timeout(JOIN_WARNING_S):
                return await node.joined()
        except TimeoutError:
            seeds = " ".join(f"{seed.node_id}@{seed.address}" for seed in node.config.seeds)
            log.warning("still waiting to join the cluster", extra={"seeds": seeds})
