"""A delayed write never starts after its client has left, whatever it was waiting for.

In each case, a client sends an old value, which has to wait. The client then ends its request in
some way, another client writes a newer value, and the wait ends. The newer value must survive.

A close is not always visible. It can be behind megabytes of further requests (a *backlog*), and a
TLS client can announce it without closing its socket.

The nodes run in this process, so that the test can withhold their resources, but they use real
sockets, real time and the event loop of production.
"""

import asyncio
import json
import re
import shutil
import socket
import ssl
import subprocess
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import NamedTuple

import pytest
import uvloop

from dynamo.api.api import Api
from dynamo.api.fairness import delayed_writes, waits
from dynamo.api.fairness.workloads import LARGE, MULTI_KEY, SMALL
from dynamo.api.memory.buffers import Reservation
from dynamo.commands.samples import read_sample
from dynamo.features.redis.server import plans, session
from dynamo.features.redis.server.commands.command import TIMEOUT_S
from dynamo.features.redis.server.server import RespServer
from dynamo.http.server.connection import HALF_CLOSED_S_MAX
from dynamo.http.server.server import HttpServer
from dynamo.node.requests.key_request import WriteRequest
from dynamo.system.sockets import LINGER_RESET, has_hung_up
from tests.support import http_client, redis_client
from tests.support.processes import eventually
from tests.unit.http.nodes import STARTED_AT_MS, HeldKeyRequests, running
from tests.unit.tls.certs import issued, loaded

pytestmark = [pytest.mark.cluster, pytest.mark.linux]

PATIENCE_S = 0.2
"""How long a client waits before it ends its request."""

STEP_S_MAX = 20.0

ENDINGS = ("none", "close", "half-close", "reset", "freeze")
DISCONNECTS = ("close", "orderly close", "half-close", "reset")

each_route = pytest.mark.parametrize(
    "route", ["direct", "haproxy", pytest.param("tls", marks=pytest.mark.thorough)]
)


class Wait(NamedTuple):
    """What the node withholds, and the request that this delays."""

    resource: str
    old_bytes: int = 3
    new_bytes: int = 3  # the newer write must not need the withheld resource
    follows_read: bool = False
    other_keys: int = 0
    patience_s: float = PATIENCE_S
    has_backlog: bool = False


WAITS = {
    "seats": Wait("small seats", new_bytes=70_000),
    "seats after an upload": Wait("large seats", old_bytes=300_000),
    "key window": Wait("key window", other_keys=60),
    "input memory": Wait("input", old_bytes=300_000),
    "work queue": Wait("work", old_bytes=300_000),
    "read that waits for memory": Wait("output", follows_read=True),
    "upload behind such a read": Wait("output", old_bytes=300_000, follows_read=True),
    "read that waits for replicas": Wait("replicas", follows_read=True, patience_s=1.2),
}


BACKLOG_VALUES = [bytes(500_000)] * 8


class Http:
    bucket = (b"default", b"job")
    sample_port = 8098
    _PATH = "/buckets/job/keys/k"

    def __init__(self, server):
        self.server = server

    def encode(self, wait, value):
        """The delayed request, with its deadline."""
        line = f"PUT {self._PATH}"
        if wait.other_keys:
            line = "POST /buckets/job/bulk/put"
            keys = [*(f"other{number}" for number in range(wait.other_keys)), "k"]
            entries = [{"key": key, "value": value.decode()} for key in keys]
            value = json.dumps({"keys": entries}).encode()
        head = (
            f"{line} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"
            f"X-Dynamo-Deadline: {STARTED_AT_MS + 30_000}\r\nContent-Length: {len(value)}\r\n\r\n"
        )
        read = f"GET {self._PATH} HTTP/1.1\r\nHost: x\r\n\r\n" if wait.follows_read else ""
        return (read + head).encode() + value

    def encode_backlog(self):
        head = b"PUT /buckets/job/keys/later HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n"
        return b"".join(
            b"%bContent-Length: %d\r\n\r\n%b" % (head, len(value), value)
            for value in BACKLOG_VALUES
        )

    async def read_outcome(self, wait, reader, writer):
        client = http_client.HttpClient(reader, writer)
        if wait.follows_read:
            await client.hear()
        response = await client.hear()
        status = response.status
        is_definite = response.headers.get("x-dynamo-definite") == "true"
        if status == 200:
            last = json.loads(response.body)["results"][-1]
            status = last["status"]
            is_definite = last.get("definite")
        if status < 300:
            return "stored"
        return "rejected" if is_definite else "unknown"

    async def put(self, value):
        async with http_client.connected(self.server) as client:
            assert (await client.put(self._PATH, value)).status == 204

    async def get(self):
        async with http_client.connected(self.server) as client:
            return (await client.get(self._PATH)).body


class Redis:
    bucket = (b"redis", b"0")
    sample_port = 6379

    def __init__(self, server):
        self.server = server

    def encode(self, wait, value):
        commands = [("SET", f"other{number}", "x") for number in range(wait.other_keys)]
        if wait.follows_read:
            commands.append(("GET", "k"))
        commands.append(("SET", "k", value))
        return b"".join(redis_client.encode_command(*words) for words in commands)

    def encode_backlog(self):
        return b"".join(
            redis_client.encode_command("SET", "later", value) for value in BACKLOG_VALUES
        )

    async def read_outcome(self, wait, reader, writer):
        client = redis_client.RespClient(reader, writer)
        for _ in range(1 if wait.follows_read else wait.other_keys):
            await client.read()
        reply = await client.read()
        if reply.startswith("TRYAGAIN"):
            return "rejected"
        return {"OK": "stored", redis_client.CLOSED: "no response"}.get(reply, reply)

    async def put(self, value):
        async with redis_client.connected(self.server.port) as client:
            assert await client.ask("SET", "k", value) == "OK"

    async def get(self):
        async with redis_client.connected(self.server.port) as client:
            return await client.ask("GET", "k")


@dataclass
class Clocks:
    """They stand still, so that a busy machine causes neither a freeze nor a passed deadline."""

    stopwatch_s: float = 0.0
    wall_ms: int = STARTED_AT_MS


@asynccontextmanager
async def serving(protocol_name, clocks, certificates):
    """Yield a node, its `Api` and a front end. It has no beats, so seats do not expire."""
    async with running(wall_ms=lambda: clocks.wall_ms) as node:
        node.stopwatch_s = lambda: clocks.stopwatch_s
        api = Api(node, certificates=certificates)
        http = HttpServer(api)
        redis = RespServer(api, http.connections, backlog=16)
        await http.start()
        await redis.start()
        try:
            yield node, api, Http(http) if protocol_name == "http" else Redis(redis)
        finally:
            await redis.stop()
            await http.stop()
            http.dispatcher.stop()
            api.stop()


@asynccontextmanager
async def withholding(resource, node, api, bucket):
    """Withhold a resource within the block. Yields a test of whether a request waits for it."""
    scheduler = api.gate.scheduler
    memory = api.memory
    others = Reservation(memory.buffers)

    def is_held(request):
        if isinstance(request, WriteRequest):
            return resource == "key window" and request.key.key.startswith(b"other")
        return resource == "replicas" and not held.keys

    def is_waiting():
        queues = [workload.waiting for workload in scheduler.workloads.values()]
        return bool(memory.waiting_count or held.waiting or any(queues))

    def occupy(kind, seats):
        stack.callback(scheduler.finish, scheduler.admit((kind, *bucket, ""), seats, False))

    async with AsyncExitStack() as stack:
        held = HeldKeyRequests(node, is_held)
        stack.callback(held.let_go.set)
        stack.callback(others.release)
        scheduler.resume(asyncio.get_running_loop().time())
        scheduler.finish(scheduler.admit((SMALL, b"default", b"application", ""), 1, False))
        match resource:
            case "small seats":
                occupy(SMALL, 10**6)
            case "large seats":
                occupy(LARGE, 10**6)
            case "key window":
                for _ in range(127):
                    occupy(MULTI_KEY, 0)
            case "input":
                assert others.try_input("others", 2**30, 2**30)
            case "output":
                others.resize_output(2**30)
            case "work":
                stack.callback(memory.work.release, memory.work.charge("others", 2**30))
        yield is_waiting


@asynccontextmanager
async def sample_haproxy(home, protocol):
    """Run the sample configuration without health checks in front of a port, and yield its own."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        text = read_sample("haproxy.cfg")
        text = text.replace("global\n", "global\n    maxconn 450\n    nbthread 1\n")
        text = text.replace(f"bind :{protocol.sample_port}", f"bind fd@{listener.fileno()}")
        text = re.sub(r"bind :\d+", "disabled", text)
        text = re.sub(r"(?m)^ +(user|group) .*| check$| track .*", "", text)
        text = re.sub(r"10\.0\.0\.\d:\d+", f"127.0.0.1:{protocol.server.port}", text)
        config = home / f"haproxy-{protocol.server.port}.cfg"
        config.write_text(text)
        words = [shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", config]
        with subprocess.Popen(words, pass_fds=[listener.fileno()]) as process:  # noqa: ASYNC220
            try:
                yield listener.getsockname()[1]
            finally:
                process.kill()


async def end_request(ending, protocol_name, writer, clocks):
    if ending == "freeze":
        clocks.stopwatch_s += 30
    elif ending == "deadline":
        clocks.wall_ms += 60_000
        if protocol_name == "redis":
            await asyncio.sleep(TIMEOUT_S)
    elif ending == "orderly close":
        writer.close()  # sends the buffered data first, and then a TLS client's `close_notify`
    elif ending != "none":
        with writer.get_extra_info("socket").dup() as own:
            if ending == "half-close":
                own.shutdown(socket.SHUT_WR)
                return
            if ending == "reset":
                own.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
        writer.transport.abort()


def have_all_clients_left(api):
    return all(
        transport.is_closing() or has_hung_up(transport.get_extra_info("socket").fileno())
        for transport in api.freezes._transports.values()
    )


async def run_case(wait, route, protocol_name, ending, home, certificates):
    """Return what the client was told, and which value the key has in the end."""
    clocks = Clocks()
    async with AsyncExitStack() as stack:
        node, api, protocol = await stack.enter_async_context(
            serving(protocol_name, clocks, certificates)
        )
        port = protocol.server.port
        if route == "haproxy":
            port = await stack.enter_async_context(sample_haproxy(home, protocol))
        options = {}
        if route != "direct":
            tls = ssl.create_default_context(cafile=home / "ca.pem")
            options = {"ssl": tls, "server_hostname": "localhost"}
        reader, writer = await asyncio.open_connection("127.0.0.1", port, **options)
        stack.callback(writer.transport.abort)
        await protocol.put(bytes(300_000 if wait.resource == "output" else 1))

        async with withholding(wait.resource, node, api, protocol.bucket) as is_waiting:
            writer.write(protocol.encode(wait, b"old".ljust(wait.old_bytes)))
            if wait.has_backlog:
                writer.write(protocol.encode_backlog())
            await eventually(is_waiting, within_s=STEP_S_MAX, what="the request waits")
            await asyncio.sleep(wait.patience_s)
            await end_request(ending, protocol_name, writer, clocks)
            if route == "haproxy" and ending in DISCONNECTS and not wait.has_backlog:
                await eventually(
                    lambda: have_all_clients_left(api),
                    within_s=STEP_S_MAX,
                    what="the proxy forwards the disconnect",
                )
            api.freezes.check()  # so that the newer write arrives after a freeze
            clocks.wall_ms += 1
            await protocol.put(b"new".ljust(wait.new_bytes))
            await asyncio.sleep(0.1)
            if ending == "half-close" and wait.resource != "key window":
                await asyncio.sleep(HALF_CLOSED_S_MAX)  # only requests that have started end then
            clocks.wall_ms += 1

        outcome = "no response"
        if ending == "orderly close":
            with suppress(OSError):
                async with asyncio.timeout(STEP_S_MAX):
                    await writer.wait_closed()
        elif ending not in ("close", "reset"):
            with suppress(asyncio.IncompleteReadError, ConnectionError, ssl.SSLError):
                async with asyncio.timeout(STEP_S_MAX):
                    outcome = await protocol.read_outcome(wait, reader, writer)
        writer.transport.abort()
        await eventually(
            lambda: not api.freezes._transports, within_s=STEP_S_MAX, what="all connections end"
        )
        return outcome, (await protocol.get())[:3].decode()


def expected_result(route, name, protocol_name, ending):
    if ending == "none":
        return "stored", "old"  # the writes are concurrent; this shows that the old one waited
    if ending in DISCONNECTS and (ending != "half-close" or route != "direct"):
        return "no response", "new"  # neither TLS nor the sample HAProxy supports a half-close
    if (name, protocol_name, ending) == ("key window", "redis", "half-close"):
        return "stored", "old"  # it has only followed its pipeline, whose client is still reading
    if ending == "freeze" and protocol_name == "http" and name in ("key window", "work queue"):
        return "unknown", "new"  # the request's handler was already running
    return "rejected", "new"


def check_cases(home, route, cases, **changes):
    """Run cases of the form (name of the wait, protocol, ending) concurrently.

    `changes` replaces fields of each `Wait`.
    """
    certificates = loaded(issued(home, "n1"))

    async def run_all():
        runs = [
            run_case(WAITS[name]._replace(**changes), route, *rest, home, certificates)
            for name, *rest in cases
        ]
        return await asyncio.gather(*runs, return_exceptions=True)

    wrong = [
        f"{case}: {result!r}"
        for case, result in zip(cases, uvloop.run(run_all()), strict=True)
        if result != expected_result(route, *case)
    ]
    assert not wrong, "\n".join(wrong)


def extend_timeouts(monkeypatch, name):
    for module in (plans, session):
        monkeypatch.setattr(module, "TIMEOUT_S", 60.0)  # it must not expire on a busy machine
    if name == "key window":
        # Otherwise the window would pass one held key every 250 ms, and finally reach the last.
        monkeypatch.setattr("dynamo.api.keys.SEAT_S", 60.0)
        # The first keys have started, and would be cancelled.
        monkeypatch.setattr("dynamo.http.server.connection.HALF_CLOSED_S_MAX", 60.0)


@pytest.mark.parametrize("name", WAITS)
@each_route
def test_newer_write_survives_a_delayed_one(tmp_path, monkeypatch, name, route):
    extend_timeouts(monkeypatch, name)
    cases = [(name, "http", ending) for ending in (*ENDINGS, "deadline")]
    cases += [(name, "redis", ending) for ending in ENDINGS]
    check_cases(tmp_path, route, cases)


@pytest.mark.parametrize("name", WAITS)
@pytest.mark.parametrize("has_backlog", [False, True], ids=["alone", "backlog"])
@pytest.mark.parametrize("route", ["direct", "tls"])
@pytest.mark.sample_combinations
def test_newer_write_survives_a_hidden_close(tmp_path, monkeypatch, name, has_backlog, route):
    """The client waits for longer than the manual asks, which is shortened here."""
    extend_timeouts(monkeypatch, name)
    for module in (delayed_writes, waits):
        monkeypatch.setattr(module, "CLIENT_PATIENCE_S", PATIENCE_S / 2)
    endings = ("close", "orderly close") if has_backlog else ("none", "orderly close")
    cases = [(name, protocol, ending) for protocol in ("http", "redis") for ending in endings]
    check_cases(tmp_path, route, cases, has_backlog=has_backlog)


@pytest.mark.parametrize("old_bytes", [100_000, 200_000, 1_000_000])
def test_tls_close_is_seen_after_reading_was_paused(tmp_path, monkeypatch, old_bytes):
    """The transport may still hold the close when the last byte of the upload has been parsed."""
    name = "upload behind such a read"
    extend_timeouts(monkeypatch, name)
    cases = [(name, protocol, "orderly close") for protocol in ("http", "redis")]
    check_cases(tmp_path, "tls", cases, old_bytes=old_bytes)


@each_route
def test_newer_write_survives_a_redis_command_that_has_timed_out(tmp_path, route):
    """The timeout starts with a command's batch, and a key window opens after half of it."""
    names = WAITS.keys() - {"input memory", "upload behind such a read", "key window"}
    check_cases(tmp_path, route, [(name, "redis", "deadline") for name in sorted(names)])
