"""Whole benchmark runs against small servers."""

import asyncio
import json
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer, unused_port
from click.testing import CliRunner

from dynamo.bench import command
from dynamo.bench.cluster import find_node_processes
from dynamo.bench.command import bench
from dynamo.bench.plan import BenchPlan, HeaderProfile, NodeAddress
from dynamo.bench.report import describe_optimisations
from dynamo.bench.run import BenchEnvironment, BenchFailed, run_benchmark
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import Key, encode_key
from dynamo.errors import ConfigError

Answers = Callable[[web.Request], web.Response]


@asynccontextmanager
async def server(answer: Answers) -> AsyncIterator[NodeAddress]:
    async def handler(request: web.Request) -> web.Response:
        await request.read()
        return answer(request)

    application = web.Application()
    application.router.add_route("*", "/{path:.*}", handler)
    made = TestServer(application)
    await made.start_server()
    assert made.port is not None
    try:
        yield NodeAddress(host="127.0.0.1", port=made.port)
    finally:
        await made.close()


def a_plan(*nodes: NodeAddress) -> BenchPlan:
    return BenchPlan(
        nodes=nodes,
        bucket_type="default",
        bucket="b",
        connections=4,
        rate=None,
        read_fraction=0.5,
        keys=10,
        value_bytes=16,
        contexts=False,
        n_val=None,
        quorums=(),
        duration_s=0.3,
        warmup_s=0.0,
        timeout_s=5.0,
        deadline_s=None,
        preload=False,
        seed=1,
    )


def environment(phases: set[str] | None = None) -> BenchEnvironment:
    def progress(phase: str, part: float, ok: int) -> None:
        assert 0 <= part <= 1
        if phases is not None:
            phases.add(phase)

    return BenchEnvironment(now_s=time.perf_counter, own_cpu_s=time.process_time, progress=progress)


class Store:
    """A minimal store that records its requests."""

    def __init__(self) -> None:
        self.held: set[str] = set()
        self.requests: list[tuple[str, str]] = []

    def __call__(self, request: web.Request) -> web.Response:
        self.requests.append((request.method, request.path_qs))
        if request.method == "PUT":
            self.held.add(request.path)
            return web.Response(status=204)
        return web.Response(status=200 if request.path in self.held else 404)


async def test_run_preloads_keys_then_mixes_reads_and_writes() -> None:
    store, phases = Store(), set[str]()
    async with server(store) as node:
        summary = await run_benchmark(replace(a_plan(node), preload=True), environment(phases), ())
    assert {f"/buckets/b/keys/key{number:08d}" for number in range(10)} == store.held
    assert summary.failed == 0
    assert summary.operations["read"].statuses.keys() == {200}
    assert summary.operations["write"].ok > 0
    assert summary.ok == sum(second.ok for second in summary.seconds)
    assert phases == {"preload", "load"}


async def test_open_loop_does_not_exceed_rate() -> None:
    async with server(Store()) as node:
        summary = await run_benchmark(replace(a_plan(node), rate=100.0), environment(), ())
    assert summary.ok > 8  # more than each connection sends by itself
    assert summary.ok + summary.never_sent == 30


async def test_preload_retries_failed_writes() -> None:
    store, refused = Store(), iter(range(7))

    def balky(request: web.Request) -> web.Response:
        if request.method == "PUT" and next(refused, None) is not None:
            return web.Response(status=503)
        return store(request)

    async with server(balky) as node:
        await run_benchmark(
            replace(a_plan(node), preload=True, read_fraction=1.0), environment(), ()
        )
    assert len(store.held) == 10


@pytest.mark.parametrize("headers", HeaderProfile)
async def test_rejected_preload_fails_immediately_with_server_message(
    headers: HeaderProfile,
) -> None:
    def refuse(request: web.Request) -> web.Response:
        response = web.Response(status=404, text="Unknown bucket type: nope\n")
        if headers != HeaderProfile.BARE:
            response.enable_compression(web.ContentCoding.gzip)
        return response

    async with server(refuse) as node:
        plan = replace(a_plan(node), preload=True, headers=headers, timeout_s=600.0)
        with pytest.raises(BenchFailed) as caught:
            await run_benchmark(plan, environment(), ())
    assert "404: Unknown bucket type: nope" in str(caught.value)


async def test_preload_fails_if_nodes_disconnect() -> None:
    store = Store()

    def going_away(request: web.Request) -> web.Response:
        if len(store.held) < 5:
            return store(request)
        assert request.transport is not None
        request.transport.abort()
        return web.Response()

    async with server(going_away) as node:
        plan = replace(a_plan(node), preload=True, timeout_s=0.5)
        with pytest.raises(BenchFailed):
            await run_benchmark(plan, environment(), ())


async def test_process_discovery_times_out_on_unresponsive_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("dynamo.bench.cluster.ANSWERS_S", 0.05)
    hung_up = asyncio.Event()

    async def swallow(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()
        await writer.wait_closed()
        hung_up.set()

    silent = await asyncio.start_server(swallow, "127.0.0.1", 0)
    node = NodeAddress(host="127.0.0.1", port=silent.sockets[0].getsockname()[1])
    async with silent:
        found = await find_node_processes(a_plan(node))
        await hung_up.wait()
    assert found.pids == ()
    assert found.unknown


async def test_run_finishes_if_connection_lost_is_never_called(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("dynamo.bench.load.CLOSE_S", 0.05)
    monkeypatch.setattr("dynamo.bench.connection.BenchConnection.connection_lost", lambda *_: None)
    async with server(Store()) as node, asyncio.timeout(30):
        summary = await run_benchmark(a_plan(node), environment(), (os.getpid(),))
    assert summary.ok > 0


async def test_stalled_preload_reports_cause() -> None:
    plan = replace(
        a_plan(NodeAddress(host="127.0.0.1", port=unused_port())), preload=True, timeout_s=0.1
    )
    with pytest.raises(BenchFailed, match=rf"0 of {plan.keys} keys.*refused"):
        await run_benchmark(plan, environment(), ())


async def test_dead_node_causes_connection_errors_but_no_failed_requests() -> None:
    async with server(Store()) as node:
        dead = NodeAddress(host="127.0.0.1", port=unused_port())
        summary = await run_benchmark(a_plan(dead, node), environment(), ())
    assert summary.failed == 0
    assert summary.ok > 0
    assert summary.dials_failed["refused"] > 0


async def test_unresponsive_node_causes_timeouts() -> None:
    silent = await asyncio.start_server(_swallow, "127.0.0.1", 0)
    node = NodeAddress(host="127.0.0.1", port=silent.sockets[0].getsockname()[1])
    async with silent:
        summary = await run_benchmark(
            replace(a_plan(node), timeout_s=0.05), environment(), (os.getpid(),)
        )
    failures = [operation.failures for operation in summary.operations.values()]
    assert {reason for failure in failures for reason in failure} == {"timeout"}
    assert summary.ok == 0


async def test_disconnecting_node_triggers_backoff() -> None:
    def hang_up(request: web.Request) -> web.Response:
        assert request.transport is not None
        request.transport.abort()
        return web.Response()

    async with server(hang_up) as node:
        summary = await run_benchmark(a_plan(node), environment(), (os.getpid(),))
    failed = sum(each.failures["connection lost"] for each in summary.operations.values())
    assert 0 < failed < 40


async def _swallow(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.read()
    writer.close()


async def test_n_val_is_set_before_anything_else() -> None:
    store = Store()
    async with server(store) as node:
        await run_benchmark(replace(a_plan(node), n_val=5), environment(), ())
    assert store.requests[0] == ("PUT", "/buckets/b/props")


async def test_failure_to_set_n_val_raises_config_error() -> None:
    def refuse(request: web.Request) -> web.Response:
        return web.Response(status=400, text="not this one")

    async with server(refuse) as node:
        dead = NodeAddress(host="127.0.0.1", port=unused_port())
        with pytest.raises(ConfigError):
            await run_benchmark(replace(a_plan(dead, node), n_val=5), environment(), ())


async def test_process_discovery_requires_pids_of_all_members(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    members: list[dict[str, str]] = []
    pids = {"one": 100, "two": 200}
    monkeypatch.setattr("dynamo.bench.cluster.cpu_s", lambda pids: 1.0)

    def node_named(name: str) -> Answers:
        def answer(request: web.Request) -> web.Response:
            if request.path == "/admin/members":
                return web.json_response({"members": members})
            return web.json_response({"os_pid": pids[name]} if name in pids else {})

        return answer

    async with server(node_named("one")) as one, server(node_named("two")) as two:
        members.extend({"http": str(node)} for node in (one, two))
        assert (await find_node_processes(a_plan(one))).pids == (100, 200)

        members.append({"http": f"127.0.0.1:{unused_port()}"})
        assert (await find_node_processes(a_plan(one))).pids == (100, 200)

        pids.pop("two")
        found = await find_node_processes(a_plan(one))
        assert found.pids == ()
        assert str(two) in found.unknown

        members.insert(0, {"http": "192.0.2.1:8098"})
        found = await find_node_processes(a_plan(one))
        assert found.pids == ()
        assert "192.0.2.1:8098" in found.unknown


async def test_process_discovery_finds_nothing_without_member_list() -> None:
    async with server(Store()) as node:
        found = await find_node_processes(a_plan(node))
    assert found.pids == ()
    assert found.unknown


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.send_response(404)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


@contextmanager
def server_in_a_thread() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


SHORT = ["--connections=2", "--duration-s=0.2", "--warmup-s=0", "--keys=5"]


@pytest.mark.slow
def test_command_prints_json_and_table() -> None:
    with server_in_a_thread() as url:
        result = CliRunner().invoke(bench, ["--node", url, *SHORT, "--r=1", "--json", "-"])
    assert result.exit_code == 0, result.output
    document = json.loads(result.stdout)
    assert document["plan"]["quorums"] == [["r", "1"]]
    assert document["result"]["ok"] > 0
    assert "CPU per operation" in result.stderr


@pytest.mark.parametrize("where", ["none/result.json", ""])
def test_unwritable_json_path_fails_before_run(tmp_path: Path, where: str) -> None:
    path = tmp_path / where
    url = f"http://127.0.0.1:{unused_port()}"
    result = CliRunner().invoke(bench, ["--node", url, *SHORT, "--json", str(path)])
    assert result.exit_code == 1
    assert result.stderr.startswith(f"Error: cannot write {path}: ")
    assert result.stderr.count("\n") == 1


def test_connections_above_open_file_limit_are_rejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(command, "raise_open_file_limit", lambda wanted: 100)
    url = f"http://127.0.0.1:{unused_port()}"
    result = CliRunner().invoke(bench, ["--node", url, *SHORT, "--connections", "200"])
    assert result.exit_code == 1
    assert "100" in result.stderr
    assert result.stderr.count("\n") == 1


@pytest.mark.slow
def test_nodes_can_be_set_by_environment_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    with server_in_a_thread() as url:
        monkeypatch.setenv("DYNAMO_NODES", f"{url},{url}")
        result = CliRunner().invoke(bench, [*SHORT, "--json", "-"])
    assert len(json.loads(result.stdout)["plan"]["nodes"]) == 2


@pytest.mark.slow
def test_command_fails_if_no_request_succeeds() -> None:
    url = f"http://127.0.0.1:{unused_port()}"
    options = ["--node", url, *SHORT, "--timeout-s=0.2"]
    result = CliRunner().invoke(bench, [*options, "--no-preload"])
    assert result.exit_code == 1
    result = CliRunner().invoke(bench, options)
    assert result.exit_code == 1


@pytest.mark.slow
def test_command_accepts_node_lists() -> None:
    with server_in_a_thread() as one, server_in_a_thread() as two:
        nodes = ["--node", f"{one},{two}", "--node", one]
        result = CliRunner().invoke(bench, [*nodes, *SHORT, "--json", "-"])
    assert len(json.loads(result.stdout)["plan"]["nodes"]) == 3


@pytest.mark.parametrize(
    "options",
    [
        ["--node", "here"],
        ["--cpu-of", "x"],
        ["--read-fraction", "2"],
        ["--rate", "0"],
        ["--rate", "nan"],
        ["--duration-s", "inf"],
        ["--warmup-s", "nan"],
        ["--timeout-s", "inf"],
        ["--read-fraction", "nan"],
        ["--node", ""],
        ["--node", ","],
        ["--node", "http://a:1,,http://b:1"],
        ["--cpu-of", "1,,2"],
        ["--cpu-of", "-1"],
        ["--r", "most"],
        ["--node-confirms", "-1"],
    ],
)
def test_invalid_option_is_named_in_error(options) -> None:
    result = CliRunner().invoke(bench, options)
    assert result.exit_code == 2
    assert options[0] in result.stderr


@pytest.mark.parametrize("rate", [None, 300.0])
async def test_direct_run_sends_each_key_to_first_primary(rate):
    stores = Store(), Store()
    table = {"node": "c", "epoch": 1, "moving": 0, "replicas": [["a", "b"], ["b", "a"]]}
    async with (
        server(stores[0]) as a,
        server(stores[1]) as b,
        server(lambda _: web.json_response(table)) as asked,
    ):
        table["members"] = {"a": str(a), "b": str(b)}
        plan = replace(a_plan(asked), direct=True, preload=True, rate=rate)
        await run_benchmark(plan, environment(), (os.getpid(),))
        with pytest.raises(ConfigError, match="2 nodes, got 1"):
            await run_benchmark(replace(plan, connections=1), environment(), ())
    assert sum(len(store.held) for store in stores) == plan.keys
    for partition, store in enumerate(stores):
        keys = {Key(b"default", b"b", path.split("/")[-1].encode()) for _, path in store.requests}
        assert {Ring(2).partition_of(encode_key(key)) for key in keys} == {partition}
        assert len(store.requests) > len(store.held)


async def test_direct_run_requires_placement_endpoint():
    async with server(Store()) as node:
        with pytest.raises(ConfigError, match="/admin/placement"):
            await run_benchmark(replace(a_plan(node), direct=True), environment(), ())


@pytest.mark.parametrize(
    ("configured", "expected"),
    [
        ("'--enable-optimizations' '--with-lto=full'", "(PGO, LTO)"),
        ("'--enable-optimizations' '--with-lto=no'", "(PGO)"),
        ("'--enable-optimizations=no'", "without"),
        ("", "without"),
        (None, "unknown"),
    ],
)
def test_interpreter_optimisations_are_described(configured, expected):
    assert expected in describe_optimisations(configured)
