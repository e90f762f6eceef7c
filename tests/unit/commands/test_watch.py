"""`dynamo watch`: its lines, its arguments and errors, and how it ends."""

import asyncio
import json
import os
import select
import signal
import sys
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from dynamo.client.values import Context, Found
from dynamo.client.watches.status import WatchStatus
from dynamo.core.values import Value
from dynamo.features.watches.commands.watch_lines import JsonLines, ReadableLines
from tests.unit.commands.asked import FakeNode, fake_node
from tests.unit.commands.running import run

MILK = {"key": "ann", "values": [{"value": "milk"}]}
SYNCED = {"synced": True}
REVOKED = {"ended": True, "code": "permission-denied", "error": "ann may not read b"}
TOMBSTONE = Value(body=b"", deleted=True)
UNPRINTABLE = "a\n\r\x1b[2J\x7f\x85\x9b\u2028\u202e"


def found(*values, ttl_s=None, **fields):
    siblings = [Value(body=value) if isinstance(value, bytes) else value for value in values]
    ttls_s = (ttl_s,) * len(values)
    return Found(siblings=tuple(siblings), ttls_s=ttls_s, context=Context(b"c"), **fields)


@pytest.mark.parametrize(
    ("key", "state", "line"),
    [
        ("k", found("thé".encode()), "k = 'thé'"),
        ("k", found(b""), "k = ''"),
        ("k", found(b"a", ttl_s=90), "k = 'a' (expires in 1 min 30 s)"),
        ("k", found(b"a", reached_primary=False), "k = 'a' (only stand-ins responded)"),
        ("k", found(b"a", TOMBSTONE), "k has 2 siblings: 'a', <deleted>"),
        ("k", found(*[b"a"] * 7), "k has 7 siblings: 'a', 'a', 'a', 'a', 'a' and 2 more"),
        ("k", found(b"x" * 81), f"k = '{'x' * 80}'... (81 bytes)"),
        ("k", found(Value(body=b"\xff\0", content_type="image/png")), "k = <2 bytes of image/png>"),
        ("k", found(), "k was deleted or has expired"),
        ("---", found(b"a"), "'---' = 'a'"),
        ("k = 1", found(b"a"), "'k = 1' = 'a'"),
        ("\udcff", found(b"a"), r"b'\xff' = 'a'"),
    ],
)
def test_change_is_one_readable_line(key, state, line):
    assert ReadableLines([]).format_change(key, state) == line


def test_named_key_is_reported_as_deleted_only_after_it_existed():
    lines = ReadableLines(["k"])
    printed = [lines.format_change("k", state) for state in (found(), found(b"a"), found())]
    assert printed == ["k was not found", "k = 'a'", "k was deleted or has expired"]


@pytest.mark.parametrize("lines", [ReadableLines([]), JsonLines()])
def test_untrusted_text_is_escaped(lines):
    text = UNPRINTABLE
    state = found(text.encode(), text.encode() * 50, Value(body=b"\xff", content_type=text))
    status = WatchStatus(unreachable=(text,), error=text, key_errors={text: text})
    printed = [lines.format_change(text, state), *lines.format_status(status)]
    assert [line for line in printed if not line.isprintable()] == []


def test_status_lines_report_each_difference_once():
    lines = ReadableLines([])
    partition = "--- partition or outage: cannot reach n3, n4"
    failing = WatchStatus(is_synced=True, unreachable=("n3", "n4"), key_errors={"k": "no quorum"})
    for status, expected in [
        (WatchStatus(unreachable=("n3",)), []),
        (WatchStatus(error="no quorum"), ["--- cannot list all keys: no quorum"]),
        (WatchStatus(is_synced=True), ["--- watching for changes"]),
        (WatchStatus(is_synced=True, unreachable=("n3", "n4")), [partition]),
        (failing, ["--- cannot read k: no quorum"]),
        # Without a connection, nothing shows that the nodes or the key have recovered.
        (WatchStatus(is_reconnecting=True, error="lost"), ["--- reconnecting: lost"]),
        (failing, ["--- cannot read k: no quorum", "--- watching for changes", partition]),
        (
            WatchStatus(is_synced=True),
            ["--- can read k again", "--- all nodes are reachable again"],
        ),
    ]:
        assert lines.format_status(status) == expected


def test_json_has_complete_keys_and_values():
    change = json.loads(JsonLines().format_change("\udcff", found(b"x" * 1000, b"\xff")))
    assert (change["key_base64"], change["exists"], change["context"]) == ("/w==", True, "Yw==")
    assert change["siblings"][0]["body"] == "x" * 1000
    assert change["siblings"][1]["body_base64"] == "/w=="
    assert json.loads(JsonLines().format_change("k", found()))["exists"] is False


class StreamingNode(FakeNode):
    """Sends one list of events on each connection, and keeps the last connection open."""

    def __init__(self, *connections):
        super().__init__()
        self.connections = list(connections)
        self.is_stopping = asyncio.Event()

    async def answer(self, request):
        if not request.path.endswith("/watch"):
            return web.Response()
        self.asked.append(request.path_qs)
        if not self.connections:
            # Otherwise, a command that reconnects by mistake would never end.
            return web.Response(status=400, headers={"X-Dynamo-Error": "bad-request"})
        if isinstance(self.connections[0], web.Response):
            return self.connections.pop(0)
        response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson"})
        await response.prepare(request)
        events = self.connections.pop(0)
        await response.write("".join(json.dumps(event) + "\n" for event in events).encode())
        if not self.connections:
            await self.is_stopping.wait()
        return response


@asynccontextmanager
async def streaming_node(*connections):
    async with fake_node(StreamingNode(*connections)) as node:
        try:
            yield node
        finally:
            node.is_stopping.set()


@pytest.mark.parametrize(
    ("arguments", "path"),
    [
        ("b", "/buckets/b/watch?prefix="),
        ("b --prefix a", "/buckets/b/watch?prefix=a"),
        ("b ann bob --type t", "/types/t/buckets/b/watch?key=ann&key=bob"),
        ("b --start a --end c", "/buckets/b/watch?start=a&end=c"),
        ("b --prefix a --start an", "/buckets/b/watch?prefix=a&start=an"),
    ],
)
async def test_arguments_select_the_keys(arguments, path):
    async with streaming_node([MILK, REVOKED]) as node:
        result = await run(node, "watch", *arguments.split())
    assert [asked[: len(path)] for asked in node.asked] == [path]
    assert (result.exit_code, result.stdout) == (1, "ann = 'milk'\n")
    assert REVOKED["error"] in result.stderr
    assert "dynamo grant" in result.stderr


@pytest.mark.parametrize("arguments", [["k", "--prefix", ""], list(map(str, range(257)))])
async def test_invalid_selection_is_a_usage_error(node, arguments):
    result = await run(node, "watch", "b", *arguments)
    assert (result.exit_code, "--prefix" in result.stderr, node.asked) == (2, True, [])


async def test_keys_with_bounds_are_a_usage_error(node):
    result = await run(node, "watch", "b", "k", "--end", "z")
    assert (result.exit_code, "--end" in result.stderr, node.asked) == (2, True, [])


async def test_unknown_bucket_type_gets_advice_to_activate_it(node):
    node.says("GET /types/t/buckets/b/watch", status=404, code="unknown-bucket-type")
    result = await run(node, "watch", "b", "--type", "t")
    assert (result.exit_code, "bucket-type activate" in result.stderr) == (1, True)


@pytest.mark.parametrize("status", [400, 401, 403, 404])
async def test_rejection_by_a_proxy_does_not_end_a_running_watch(status):
    tea = {"key": "bob", "values": [{"value": "tea"}]}
    async with streaming_node([MILK], web.Response(status=status), [tea, REVOKED]) as node:
        result = await run(node, "watch", "b")
    assert f"{status} came from a proxy" in result.stdout
    assert "bob = 'tea'" in result.stdout


async def test_reconnect_is_reported_and_repeats_no_state():
    tea = {"key": "bob", "values": [{"value": "tea"}]}
    async with streaming_node([MILK, SYNCED], [MILK, tea, REVOKED]) as node:
        result = await run(node, "watch", "b", "--json")
    first, *statuses, last = map(json.loads, result.stdout.splitlines())
    assert (first["key"], last["key"]) == ("ann", "bob")
    flags = [(line["status"]["synced"], line["status"]["reconnecting"]) for line in statuses]
    assert flags[:2] == [(True, False), (False, True)]


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["interrupt", "reader leaves"])
@pytest.mark.parametrize("is_pipe_full", [False, True])
async def test_command_flushes_into_a_pipe_and_ends_quietly(ending, is_pipe_full):
    large = {"key": "bob", "values": [{"value": "x" * 500_000}]}
    events = [MILK, large] if is_pipe_full else [MILK]
    read_end, write_end = os.pipe()
    async with streaming_node(events) as node, asyncio.timeout(30):
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "dynamo", "watch", "b", "--json", "--node", node.url),
            env={**os.environ, "PYTHONUNBUFFERED": ""},
            stdout=write_end,
            stderr=asyncio.subprocess.PIPE,
            # A test run in the background inherits an ignored SIGINT.
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        )
        os.close(write_end)
        try:
            with os.fdopen(read_end, "rb", buffering=0) as pipe:
                assert json.loads(await asyncio.to_thread(pipe.readline))["key"] == "ann"
                if is_pipe_full:
                    await asyncio.to_thread(select.select, [pipe], [], [], 30)
                if ending == "interrupt":
                    process.send_signal(signal.SIGINT)
                else:
                    pipe.close()
                _, errors = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
    assert (process.returncode, errors) == (0, b"")
