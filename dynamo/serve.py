"""Runs one node process until a signal ends it.

Here a `Node` gets the real disk, network, clock and randomness. The simulation runs the same `Node`
with other implementations.
"""

import asyncio
import gc
import inspect
import logging
import os
import random
import secrets
import signal
import time
import traceback
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager
from pathlib import Path

from dynamo.api.api import Api
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, NodeId
from dynamo.core.support.backoff import next_backoff_s
from dynamo.core.users.passwords import GENERATED_BYTES, generate_password
from dynamo.errors import DynamoError, NodeRemoved, StartupError
from dynamo.http.server.server import HttpServer, build_feature_servers
from dynamo.installed import FEATURES
from dynamo.local.processes import (
    REMOVED_STATUS,
    MachineProcess,
)
from dynamo.local.startup_checks import check_startup
from dynamo.net.listener import Listener
from dynamo.net.open_files import FILES_FOR_WATCHES, FILES_WANTED, ClientFileBudget, client_budget
from dynamo.net.ports import rpc_port
from dynamo.node.node import Node
from dynamo.node.placement.planner import PlacementComputeRunner
from dynamo.node.reports.machine import process_metrics
from dynamo.node.reports.pauses import pause_metrics
from dynamo.old_data import convert_old_data, require_current_seeds
from dynamo.process.idle_memory import RequestActivity, releasing_idle_memory
from dynamo.process.logs import log_to_stderr
from dynamo.process.missing_streams import open_missing_streams
from dynamo.process.signals import STOP_SIGNALS, install_signal_handlers
from dynamo.process.standard_streams import (
    call_at_end_of_input,
    install_background_writers,
    print_line,
)
from dynamo.rpc.messages.membership import Heartbeat
from dynamo.rpc.region_wire import RegionWire, region_wire
from dynamo.rpc.wire import TcpWire
from dynamo.settings import advice, variables
from dynamo.settings.repair_switches import RepairSwitches, SwitchFactory
from dynamo.settings.schema import NodeConfig
from dynamo.settings.toml_files import Settings
from dynamo.storage.disk import reserve
from dynamo.storage.disk.backup_file import read_backup
from dynamo.storage.disk.directory import FORMAT_FILE, DataDirectory
from dynamo.storage.disk.emptying import explain_how_to_empty
from dynamo.storage.disk.lmdb_check import DATA_FILE, mark_unreadable, require_intact
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.lmdb_faults import exit_on_unreadable_page
from dynamo.storage.disk.local_admin import write_local_admin
from dynamo.storage.disk.privacy import make_private
from dynamo.storage.disk.restarts import RestartHistory
from dynamo.system.allocator import share_heap_between_threads
from dynamo.system.degradation import warn_once
from dynamo.system.processes import raise_open_file_limit, signal_when_parent_dies
from dynamo.tls.certificates import NodeCertificates, certificates_of

log = logging.getLogger(__name__)

JOIN_WARNING_S = 10.0
JOIN_WARNING_S_MAX = 60.0
"""The pause between warnings of a node that cannot join yet doubles, since each asks all seeds."""

GARBAGE_OBJECTS_MIN = 50_000
"""The number of new objects that starts a garbage collection. Almost nothing here creates reference
cycles. With Python's default of 700, collections take a fifth of a PUT's CPU time. In a node with
thousands of connections they take half."""


def serve(
    path: Path,
    *,
    stop_on_eof: bool,
    process: MachineProcess | None = None,
    make_switches: SwitchFactory | None = None,
) -> bool:
    """Run a node in the foreground. Returns after one of `STOP_SIGNALS`, when it has shut down.

    Args:
        path: the settings file.
        stop_on_eof: also stop when standard input ends, so that the node does not outlive its
            parent process.
        process: this process's number on its machine, if `local/supervisor.py` has started it.
        make_switches: creates the repair switches; None to follow the settings.

    Returns:
        Whether it has stopped because the node has left its cluster.

    Raises:
        ConfigError: a setting is wrong.
        NodeRemoved: the node is no member any more.
        StartupError: the node cannot start.
    """
    share_heap_between_threads()
    open_missing_streams()
    if process is not None:
        signal_when_parent_dies(signal.SIGKILL)
    elif stop_on_eof:
        # Wake this process when its parent dies: if paused by SIGSTOP, it would not notice the end
        # of its input.
        signal_when_parent_dies(signal.SIGCONT)
    # Checked first, so that a node that cannot start leaves no data directory behind.
    number, among = process or (None, None)
    settings, warnings = check_startup(path, os.environ, processes=among, only_process=number)
    wall_ms = _wall_clock(settings.node.clock_offset_s)
    certificates = certificates_of(settings.node, settings.cluster.name, wall_ms)
    wire = TcpWire(
        certificates if settings.node.certs_dir else None, dials_tls=settings.node.dials_with_tls
    )
    if not os.path.exists(settings.node.data_dir / FORMAT_FILE):  # `Path.exists` can raise
        asyncio.run(require_current_seeds(settings.cluster, settings.node, wire))
    with explain_how_to_empty(settings.node.data_dir):
        directory = DataDirectory(
            settings.node.data_dir,
            cluster=settings.cluster.name,
            node_id=settings.node.node_id,
            partitions=settings.cluster.partitions,
        )
    with closing(directory), explain_how_to_empty(directory.path):
        drain_log = install_background_writers()
        log_to_stderr(settings.node.node_id, settings.node.log_level, settings.node.log_format)
        install_signal_handlers()
        gc.freeze()  # all objects up to here live as long as the process
        gc.set_threshold(GARBAGE_OBJECTS_MIN, 10, 10)
        _log_settings(warnings)
        _require_private(settings.node)
        require_intact(directory.engine_path)  # may take minutes; a stop signal interrupts it
        with (
            exit_on_unreadable_page(lambda: _report_unreadable(directory.engine_path, drain_log)),
            asyncio.Runner(loop_factory=_loop_factory()) as runner,
        ):
            runner.run(convert_old_data(settings.cluster, settings.node, directory, wire))
            repairs = (make_switches or RepairSwitches.from_config)(settings.node)
            return runner.run(
                _run(settings, directory, wire, certificates, repairs, stop_on_eof=stop_on_eof)
            )


def serve_supervised(path: Path, number: int, processes: int) -> int:
    """Run `serve` as child process `number` of a supervisor. Returns the exit status."""
    try:
        has_left = serve(path, stop_on_eof=True, process=MachineProcess(number, processes))
    except NodeRemoved:
        has_left = True
    return REMOVED_STATUS if has_left else 0


def _log_settings(warnings: list[str]) -> None:
    for sentence in warnings:
        log.warning(sentence)
    if given := variables.setting_variables_in(os.environ):
        log.info(
            "settings overridden by environment variables", extra={"variables": ",".join(given)}
        )


def _require_private(config: NodeConfig) -> None:
    if not (make_private(config.data_dir) or config.allow_open_access):
        raise StartupError(
            f"the data in {config.data_dir} is readable by all local users, and its file system"
            " does not let the node change that; mount it with umask=077 or, to accept the risk,"
            f" {advice.describe_how_to_allow('allow_open_access')}"
        )


def _report_unreadable(store: Path, drain_log: Callable[[], None]) -> None:
    mark_unreadable(store)
    log.critical(
        "store page cannot be read: the disk has failed, or a Btrfs file system is full; the whole"
        " store will be checked at the next startup",
        extra={"file": store / DATA_FILE, "stack": _describe_stack()},
    )
    drain_log()


def _describe_stack() -> str:
    """The current thread's stack. It omits source lines, which may be on the failing disk."""
    return "; ".join(
        f"{frame.f_code.co_filename}:{line} in {frame.f_code.co_name}"
        for frame, line in traceback.walk_stack(inspect.currentframe())
    )


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    try:
        import uvloop
    except ImportError as error:
        warn_once("cannot load uvloop, so requests use more CPU time", error, "install uvloop")
        return None
    return uvloop.new_event_loop


async def _run(
    settings: Settings,
    directory: DataDirectory,
    wire: TcpWire,
    certificates: NodeCertificates | None,
    repairs: RepairSwitches,
    *,
    stop_on_eof: bool,
) -> bool:
    main = asyncio.current_task()
    assert main is not None

    def stop() -> None:
        if not main.cancelling():  # a second signal must not interrupt the shutdown
            main.cancel()

    def orphaned() -> None:
        log.info("standard input closed; shutting down")
        stop()

    loop = asyncio.get_running_loop()
    for number in STOP_SIGNALS:
        loop.add_signal_handler(number, stop)
    if stop_on_eof:
        call_at_end_of_input(orphaned)
    try:
        async with _serving(settings, directory, wire, certificates, repairs) as node:
            config = settings.node
            scheme = "https" if certificates else "http"
            print_line(
                f"node {config.node_id} serves HTTP on {scheme}://{config.http_address},"
                f" peers on {config.rpc_address}"
                + (f", Redis on {config.redis_address}" if config.redis_port else "")
            )
            await node.wait_until_removed()
            print_line(f"node {config.node_id} has transferred all its data and left the cluster")
    except asyncio.CancelledError:
        log.info("stopped")
        return False
    return True


def _client_budget() -> ClientFileBudget:
    files = raise_open_file_limit(FILES_WANTED + FILES_FOR_WATCHES)
    budget = client_budget(files)
    if files < FILES_WANTED:
        log.warning(
            "open file limit is low, which limits client connections; raise it with ulimit -n",
            extra={"files": files, "wanted": FILES_WANTED, "clients": budget.connections_max},
        )
    return budget


@asynccontextmanager
async def _serving(
    settings: Settings,
    directory: DataDirectory,
    wire: TcpWire,
    certificates: NodeCertificates | None,
    repairs: RepairSwitches,
) -> AsyncIterator[Node]:
    """Start a node, yield it once it has joined its cluster, and shut it down on exit."""
    config = settings.node
    clients = _client_budget()
    async with AsyncExitStack() as put_away:
        planning = ThreadPoolExecutor(1, "planning")
        put_away.callback(planning.shutdown, wait=False, cancel_futures=True)
        node = await _node(
            settings,
            directory,
            wire,
            region_wire(config, certificates),
            PlacementComputeRunner(planning),
            repairs=repairs,
        )
        put_away.push_async_callback(node.stop)
        put_away.enter_context(_raise_node_removed(node))
        gc.disable()  # starting loads the metadata history, which contains no garbage
        try:
            await node.start()
        except OSError as error:
            raise rpc_port(config).explain_listen_error(error) from error
        finally:
            gc.freeze()
            gc.enable()
        api = Api(
            node,
            cpu_s=time.process_time,
            local_password=_new_local_password(directory.path),
            certificates=certificates,
        )
        node.statistics.add([*process_metrics(), *put_away.enter_context(pause_metrics())])
        restarts = RestartHistory(directory.engine_path, _wall_clock(config.clock_offset_s))
        restarts.record_start()
        node.statistics.add(restarts.metrics())
        if certificates is not None:
            node.statistics.add(certificates.metrics())
            watching = asyncio.create_task(certificates.watch(), name="certificates")
            put_away.push_async_callback(_end, watching)
        api.start()
        put_away.callback(api.stop)
        http = HttpServer(api, clients)
        node.servers.append(http)
        node.servers += build_feature_servers(api, http.connections, clients.backlog, Listener)
        put_away.callback(http.dispatcher.stop)
        put_away.push_async_callback(node.drain)
        # Listen before joining, so that clients get a "joining" error instead of a closed port.
        for server in node.servers:
            await server.start()
        await _joined(node)
        put_away.enter_context(restarts.mark_serving())
        _warn_of_size(node)
        reserve.write_reserve_file(directory.engine_path, settings.cluster.partitions)
        async with releasing_idle_memory(lambda: _request_activity(node, api)):
            yield node


def _request_activity(node: Node, api: Api) -> RequestActivity:
    counters = node.ctx.counters
    coordinated = counters.node_gets + counters.node_puts + counters.coord_redirs
    served_as_replica = counters.vnode_gets + counters.vnode_puts
    return RequestActivity(coordinated + served_as_replica, api.admission.in_flight)


@contextmanager
def _raise_node_removed(node: Node) -> Iterator[None]:
    try:
        yield
    except StartupError as error:
        if node.view.is_removed(node.view.me):
            raise NodeRemoved(str(error)) from error
        raise


async def _end(task: asyncio.Task[None]) -> None:
    """Cancel a task, and wait for it. If it has failed before, log why."""
    task.cancel()
    await asyncio.wait([task])
    if not task.cancelled():
        log.error(
            "background task failed", exc_info=task.exception(), extra={"task": task.get_name()}
        )


async def _node(
    settings: Settings,
    directory: DataDirectory,
    wire: TcpWire,
    to_regions: RegionWire,
    planner: PlacementComputeRunner,
    *,
    repairs: RepairSwitches,
) -> Node:
    reserve.delete_reserve_file(directory.engine_path)
    engine = LmdbEngine(
        directory.engine_path,
        durability=settings.node.durability,
        map_bytes_max=settings.node.map_bytes_max,
        partitions=settings.cluster.partitions,
        queued_bytes_max=settings.node.queued_bytes_max,
    )
    try:
        node = Node(
            settings.cluster,
            settings.node,
            engine=engine,
            lineage=directory.lineage,
            level_lock=directory,
            wire=wire,
            region_wire=to_regions,
            rng=random.Random(),
            wall_ms=_wall_clock(settings.node.clock_offset_s),
            stopwatch_s=time.perf_counter,
            backup=read_backup(directory.path),
            planner=planner,
            repairs=repairs,
            features=FEATURES,
        )
    except BaseException:
        await engine.close()
        raise
    node.statistics.add(engine.metrics())
    return node


def _new_local_password(directory: Path) -> str:
    password = generate_password(secrets.token_bytes(GENERATED_BYTES))
    try:
        write_local_admin(directory, password)
    except OSError as error:  # a full disk must not keep the node from serving reads
        log.warning(
            "local-admin authentication is unavailable on this node", extra={"reason": str(error)}
        )
        return ""
    return password


def _wall_clock(offset_s: float) -> Callable[[], int]:
    """The wall clock in milliseconds, plus an offset for experiments."""
    offset_ms = round(offset_s * 1000)
    return lambda: time.time_ns() // 1_000_000 + offset_ms


async def _joined(node: Node) -> None:
    """Wait until the node has joined its cluster, and log a warning from time to time."""
    pause_s = JOIN_WARNING_S
    while True:
        try:
            async with asyncio.timeout(pause_s):
                return await node.wait_until_joined()
        except TimeoutError:
            await log_why_not_joined(node)
            pause_s = next_backoff_s(pause_s, JOIN_WARNING_S, JOIN_WARNING_S_MAX)


async def log_why_not_joined(node: Node) -> None:
    """Log why a node has not joined: whether each seed answers, and which must start first."""
    me = node.config.node_id
    seeds = sorted(node.config.named_seeds)
    answers = await asyncio.gather(*(_try_seed(node, seed) for seed in seeds if seed != me))
    discovery = node.links.discovery
    answers += await asyncio.gather(*(_try_seed(node, seed) for seed in discovery.seeds))
    answers += discovery.failures.values()
    message = "still waiting to join the cluster"
    if node.view.ring.placement is None and seeds and seeds[0] != me:
        message += (
            f": start a seed node or correct [node] seeds; a new cluster requires {seeds[0]},"
            " because the seed with the lowest ID creates it"
        )
    elif node.view.ring.placement is None and node.config.seeds and not seeds:
        message += ": seeds without a node ID can only be used to join a running cluster"
    log.warning(message, extra={"seeds": "; ".join(answers)})


async def _try_seed(node: Node, seed: NodeId) -> str:
    try:
        await node.links.peers.call(seed, Heartbeat(), node.config.replica_timeout_s)
    except DynamoError as error:
        return str(error)
    return f"{seed} is reachable"


def _warn_of_size(node: Node) -> None:
    nodes = {node.view.me, *node.view.peers(), *node.config.named_seeds}
    defaults = node.view.properties.properties_of((DEFAULT_BUCKET_TYPE, b""))
    assert defaults is not None, "the default type always exists"
    for sentence in advice.warnings_about_cluster_size(len(nodes), defaults):
        log.warning(sentence)
