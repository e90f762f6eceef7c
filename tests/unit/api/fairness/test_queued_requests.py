"""Requests of both protocols that wait for seats, on real sockets."""

import asyncio
import json
import socket
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest

from dynamo.api.api import Api
from dynamo.api.fairness.delayed_writes import NOTICEABLE_DELAY_S
from dynamo.api.fairness.workloads import LARGE, MULTI_KEY, SMALL
from dynamo.api.memory.buffers import Reservation
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.server.server import RespServer
from dynamo.http.body import ArrivingBody
from dynamo.http.server.server import HttpServer
from dynamo.node.requests.key_request import WriteRequest
from dynamo.system.sockets import LINGER_RESET
from tests.support import redis_client
from tests.support.http_client import connected
from tests.support.redis_client import encode_command
from tests.unit.http.nodes import STARTED_AT_MS, HeldKeyRequests, running, until

KEY = "/buckets/job/keys/k"
VALUE = b"x" * 400_000


def put(body=b"x", query="", header=""):
    head = f"PUT {KEY}{query} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n{header}"
    return f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body


WRITES = {
    "http": (put(), b"HTTP/1.1 204", b"X-Dynamo-Definite: true"),
    "http upload": (put(VALUE), b"HTTP/1.1 204", b"X-Dynamo-Definite: true"),
    "redis": (b"SET k x\r\n", b"+OK", b"-TRYAGAIN"),
    "redis upload": (
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$400000\r\n%b\r\n" % VALUE,
        b"+OK",
        b"-TRYAGAIN",
    ),
}
each_write = pytest.mark.parametrize("write", WRITES)


@asynccontextmanager
async def crowded(protocol="http", *, independent_keys=False):
    """A node on which an application is active, and the job's seats are taken. It has no beats."""
    clock = SimpleNamespace(stopwatch_s=0, wall_ms=STARTED_AT_MS)
    async with running(wall_ms=lambda: clock.wall_ms) as node:
        if independent_keys:
            await node.bucket_properties.change(DATABASES[0], {"independent_keys": True})
        node.stopwatch_s = lambda: clock.stopwatch_s
        api = Api(node)
        http = HttpServer(api)
        redis = RespServer(api, http.connections, backlog=16)
        await http.start()
        await redis.start()
        scheduler = api.gate.scheduler
        scheduler.resume(asyncio.get_running_loop().time())
        for _ in range(20):
            scheduler.finish(scheduler.admit((SMALL, b"default", b"app", ""), 1, is_write=False))
        bucket = (b"redis", b"0") if protocol.startswith("redis") else (b"default", b"job")
        blockers = [
            scheduler.admit((kind, *bucket, ""), seats, is_write=False)
            for kind, seats in [(SMALL, 10**6), (LARGE, 10**6), *[(MULTI_KEY, 0)] * 31]
        ]
        writes = HeldKeyRequests(node, lambda request: isinstance(request, WriteRequest))
        writes.let_go.set()

        def free_seats():
            while blockers:
                scheduler.finish(blockers.pop())

        async def queue(data, wait_s=0.1):
            client.writer.write(data)
            await until(lambda: any(workload.waiting for workload in scheduler.workloads.values()))
            await asyncio.sleep(wait_s)
            assert not writes.keys

        try:
            async with connected(redis if protocol.startswith("redis") else http) as client:
                await asyncio.sleep(0.01)
                yield SimpleNamespace(
                    api=api,
                    http=http,
                    redis=redis,
                    client=client,
                    clock=clock,
                    writes=writes,
                    queue=queue,
                    free_seats=free_seats,
                )
            free_seats()
            await until(lambda: api.admission.in_flight == 0)
            assert not any(workload.seats for workload in scheduler.workloads.values())
        finally:
            await redis.stop()
            await http.stop()
            http.dispatcher.stop()
            api.stop()


@each_write
async def test_queued_write_starts_when_seats_are_free(write):
    request, success, _ = WRITES[write]
    async with crowded(write) as node:
        await node.queue(request)
        async with connected(node.http) as application:
            assert (await application.put("/buckets/app/keys/k")).status == 204
        node.free_seats()
        assert success in await node.client.reader.read(1000)


@pytest.mark.core
@each_write
@pytest.mark.parametrize("how", ["close", "reset"])
@pytest.mark.parametrize("is_noticed", [True, False])
async def test_abandoned_write_never_starts(write, how, is_noticed):
    async with crowded(write) as node:
        await node.queue(WRITES[write][0])
        if not is_noticed:
            for connection in node.http.connections.open:
                connection._transport.pause_reading()
        if how == "reset":
            own = node.client.writer.get_extra_info("socket")
            own.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
        node.client.writer.transport.abort()
        await asyncio.sleep(0.01)
    assert not node.writes.keys


@each_write
async def test_half_closed_connection_is_served_without_waiting(write):
    request, success, _ = WRITES[write]
    async with crowded(write) as node:
        node.client.writer.write(request)
        await asyncio.sleep(0.005)
        node.client.writer.write_eof()
        assert success in await node.client.reader.read(1000)


@each_write
async def test_write_that_was_queued_during_a_freeze_is_rejected(write):
    request, _, rejection = WRITES[write]
    async with crowded(write) as node:
        await node.queue(request)
        node.clock.stopwatch_s += 30
        node.free_seats()
        assert rejection in await node.client.reader.read(1000)
    assert not node.writes.keys


@pytest.mark.parametrize("body", [b"x", VALUE], ids=["small", "large"])
async def test_deadline_is_checked_after_the_wait(body):
    async with crowded() as node:
        await node.queue(put(body, header=f"X-Dynamo-Deadline: {STARTED_AT_MS + 1000}\r\n"))
        node.clock.wall_ms += 2000
        node.free_seats()
        assert (await node.client.hear()).headers["x-dynamo-definite"] == "true"
    assert not node.writes.keys


@pytest.mark.parametrize("body", [b"x", VALUE], ids=["small", "large"])
async def test_wait_counts_towards_the_timeout(body):
    async with crowded() as node:
        await node.queue(put(body, "?timeout=500"))
        await asyncio.sleep(1)
        node.free_seats()
        assert (await node.client.hear()).headers["x-dynamo-definite"] == "true"


@pytest.mark.parametrize(("query", "wait_s"), [("?timeout=500", 1), ("", 61)])
@pytest.mark.parametrize("is_body_late", [False, True])
@pytest.mark.parametrize("path", [KEY, "/buckets/job/counters/k"])
async def test_wait_counts_towards_any_timeout(path, is_body_late, query, wait_s):
    head = (
        f"POST {path}{query} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\nContent-Length: 1\r\n\r\n"
    )
    async with crowded() as node:
        properties = b'{"props": {"allow_mult": true}}'
        await node.client.put("/buckets/job/props", properties, Content_Type="application/json")
        node.client.writer.write(head.encode())
        if is_body_late:
            await asyncio.sleep(0.01)
        await node.queue(b"1")
        await asyncio.sleep(wait_s)
        node.free_seats()
        assert (await node.client.hear()).status == 503


@each_write
async def test_request_starts_after_half_of_its_timeout(write):
    request, success, _ = WRITES[write]
    timeout_s = 4 if write.startswith("redis") else 60
    async with crowded(write) as node:
        sent_s = asyncio.get_running_loop().time()
        await node.queue(request)
        node.api.gate.on_beat(sent_s + 0.4 * timeout_s, lag_s=0.05)
        await asyncio.sleep(0.01)
        assert not node.writes.keys
        node.api.gate.on_beat(sent_s + 0.5 * timeout_s, lag_s=0.05)
        assert success in await node.client.reader.read(1000)


@each_write
async def test_stopping_node_answers_queued_requests(write):
    request, success, _ = WRITES[write]
    async with crowded(write) as node:
        await node.queue(request)
        await node.http.stop()
        assert success in await node.client.reader.read(1000)


@pytest.mark.parametrize(("write", "bucket"), [("http", "job"), ("redis", "0")])
async def test_waiting_delayed_and_rejected_requests_are_reported(write, bucket):
    request, success, _ = WRITES[write]
    async with crowded(write) as node, connected(node.http) as operator:
        await node.queue(request)
        assert 'admission_waiting{kind="small"} 1.0' in (await operator.get("/metrics")).text
        node.api.gate.record_rejection((LARGE, b"default", b"other", ""))
        queued, rejected = json.loads((await operator.get("/admin/traffic")).body)["workloads"]
        assert (queued["kind"], queued["bucket"], queued["waiting"]) == ("small", bucket, 1)
        assert (rejected["bucket"], rejected["rejected"]) == ("other", 1)
        node.free_seats()
        assert success in await node.client.reader.read(1000)
        metrics = (await operator.get("/metrics")).text
        assert 'admission_waiting{kind="small"} 0.0' in metrics
        assert 'admission_delayed_total{kind="small"} 1.0' in metrics
        assert 'admission_rejected_total{kind="large"} 1.0' in metrics
        assert json.loads((await operator.get("/stats")).body)["admission_wait_seconds_total"] > 0


async def test_pipelined_read_follows_a_queued_write():
    async with crowded() as node:
        await node.queue(put(b"new") + f"GET {KEY} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        node.free_seats()
        assert (await node.client.hear()).status == 204
        assert (await node.client.hear()).body == b"new"


async def test_stalled_upload_holds_no_seats():
    async with crowded() as node:
        node.free_seats()
        node.client.writer.write(put(VALUE)[:-1])
        await until(lambda: node.api.admission.in_flight)
        assert not any(workload.seats for workload in node.api.gate.scheduler.workloads.values())


@pytest.mark.parametrize("note", ["shed early", "parsed: ä"])
async def test_shared_connection_rejects_only_the_overloaded_workload(note):
    async with crowded() as node:
        node.api.admission.limit = node.api.admission.in_flight_max = 20
        job = node.api.gate.scheduler.workloads[SMALL, b"default", b"job", ""]
        node.api.gate.scheduler.set_weight(next(iter(job.seated)), 6)
        rejected = await node.client.get(KEY, X_Note=note)
        assert rejected.status == 503
        assert b"small requests to bucket default/job" in rejected.body
        assert (await node.client.get("/buckets/app/keys/k", X_Note=note)).status == 404


def many_writes(protocol):
    if protocol == "redis":
        return b"".join(b"SET k%d x\r\n" % number for number in range(40))
    body = json.dumps({"keys": [{"key": f"k{number}", "value": "x"} for number in range(40)]})
    head = f"POST /buckets/job/bulk/put HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}"
    return f"{head}\r\n\r\n{body}".encode()


@pytest.mark.parametrize("protocol", ["http", "redis"])
async def test_multi_key_requests_divide_their_window_and_pass_stalled_keys(protocol):
    async with crowded(protocol, independent_keys=True) as node:
        node.writes.let_go.clear()
        node.client.writer.write(many_writes(protocol))
        await asyncio.sleep(0.1)
        assert node.writes.waiting == 4
        await asyncio.sleep(0.25)
        assert node.writes.waiting == 8
        node.writes.let_go.set()
        await node.client.reader.read(1000)
        assert len(node.writes.keys) == 40


@pytest.mark.parametrize("protocol", ["http", "redis"])
@pytest.mark.parametrize("event", ["close", "freeze"])
async def test_keys_that_were_held_back_are_not_written_late(protocol, event):
    async with crowded(protocol, independent_keys=True) as node:
        node.writes.let_go.clear()
        node.client.writer.write(many_writes(protocol))
        await asyncio.sleep(0.1)
        if event == "close":
            node.client.writer.close()
        else:
            node.clock.stopwatch_s += 30
        await asyncio.sleep(0.01)
        node.writes.let_go.set()
        await asyncio.sleep(0.1)
    assert len(node.writes.keys) == 4


async def test_keys_that_were_held_back_are_not_written_after_the_deadline():
    header = f"X-Dynamo-Deadline: {STARTED_AT_MS + 10_000}\r\nHost:".encode()
    async with crowded() as node:
        node.writes.let_go.clear()
        node.client.writer.write(many_writes("http").replace(b"Host:", header))
        await until(lambda: node.writes.waiting)
        node.clock.wall_ms += 20_000
        node.writes.let_go.set()
        results = json.loads((await node.client.hear()).body)["results"]
    assert len(node.writes.keys) == 4
    assert {(result["status"], result["definite"]) for result in results[4:]} == {(503, True)}


async def is_stored(node, write):
    if write.startswith("http"):
        async with connected(node.http) as client:
            return (await client.get(KEY)).status == 200
    async with redis_client.connected(node.redis.port) as client:
        return await client.ask("EXISTS", "k") == 1


@asynccontextmanager
async def waiting_for_memory(node, request, stage="input"):
    """Send a request, and withhold the memory for one of its stages until the block ends."""
    node.free_seats()
    memory = node.api.memory
    others = Reservation(memory.buffers)
    lease = memory.work.charge("others", 2**30)
    if stage == "input":
        assert others.try_input("others", 2**30, 2**30)
    node.client.writer.write(request)
    await until(lambda: memory.waiting_count)
    yield
    others.release()
    memory.work.release(lease)


@pytest.mark.parametrize("write", ["http upload", "redis upload"])
@pytest.mark.parametrize("stage", ["input", "work"])
@pytest.mark.parametrize("wait_s", [0.005, 0.1, 1.5])
async def test_half_closed_upload_is_served_only_after_an_unnoticeable_wait(write, stage, wait_s):
    request, success, rejection = WRITES[write]
    async with crowded(write) as node:
        async with waiting_for_memory(node, request, stage):
            node.client.writer.write_eof()
            await asyncio.sleep(wait_s)
        is_served = wait_s < NOTICEABLE_DELAY_S
        assert (success if is_served else rejection) in await node.client.reader.read(1000)
        assert await is_stored(node, write) == is_served


@pytest.mark.parametrize("write", ["http upload", "redis upload"])
async def test_half_close_ends_the_wait_for_the_work_window(write):
    request, success, _ = WRITES[write]
    async with crowded(write) as node:
        node.free_seats()
        work = node.api.memory.work
        leases = [work.charge("others", 30 * 2**20), work.try_acquire("small", 2 * 2**20)]
        leases += iter(partial(work.try_acquire, "express", 2**17), None)
        leases += iter(partial(work.try_acquire, "more", 2**17), None)
        node.client.writer.write(request)
        await until(lambda: work.waiting_count)
        node.client.writer.write_eof()
        assert success in await node.client.reader.read(1000)
        for lease in leases:
            work.release(lease)


@pytest.mark.parametrize("write", ["http upload", "redis upload"])
async def test_delay_is_forgotten_once_the_connection_is_drained(write):
    request, success, _ = WRITES[write]
    async with crowded(write) as node:
        async with waiting_for_memory(node, request):
            await asyncio.sleep(0.1)
        assert success in await node.client.reader.read(1000)
        node.client.writer.write(request)
        node.client.writer.write_eof()
        assert success in await node.client.reader.read(1000)


async def test_overloaded_node_rejects_a_half_closed_write_that_was_queued():
    async with crowded() as node:
        await node.queue(put())
        node.api.admission.limit = node.api.admission.in_flight_max = 1
        node.client.writer.write_eof()
        assert (await node.client.hear()).headers["x-dynamo-definite"] == "true"


@pytest.mark.parametrize("command", ["SET k x", "RENAME a b", "LPOP list"])
async def test_redis_write_behind_a_slow_batch_is_rejected_after_a_half_close(command):
    async with crowded("redis") as node:
        node.free_seats()
        node.writes.let_go.clear()
        node.client.writer.write(b"SET first x\r\n")
        await until(lambda: node.writes.waiting)
        node.client.writer.write(f"{command}\r\n".encode())
        await asyncio.sleep(1.5)
        node.client.writer.write_eof()
        node.writes.let_go.set()
        assert (await node.client.reader.read()).startswith(b"+OK\r\n-TRYAGAIN")


@pytest.mark.parametrize("behind", [b"GET k\r\nSET k y", b"RENAME k b", b"DBSIZE\r\nSET k y"])
async def test_late_write_is_rejected_if_it_arrived_with_the_slow_command(behind):
    async with crowded("redis") as node:
        node.free_seats()
        node.writes.let_go.clear()
        node.client.writer.write(b"SET k x\r\n%b\r\n" % behind)
        await asyncio.sleep(1.5)
        node.client.writer.write_eof()
        node.writes.let_go.set()
        first, *_, last = (await node.client.reader.read()).splitlines()
    assert first == b"+OK"
    assert last.startswith(b"-TRYAGAIN")


@pytest.mark.parametrize("write", ["http", "redis"])
@pytest.mark.parametrize("place", ["buffer", "partly in the buffer", "socket"])
async def test_late_write_inherits_the_wait_of_the_read_before_it(write, place):
    request, _, rejection = WRITES[write]
    read = f"GET {KEY} HTTP/1.1\r\nHost: x\r\n\r\n".encode() if write == "http" else b"GET k\r\n"
    async with crowded(write) as node:
        [connection] = node.http.connections.open
        writer = node.client.writer
        await node.queue(read)
        if place == "socket":
            connection._transport.pause_reading()
        writer.write(request[:-1] if place == "partly in the buffer" else request)
        await asyncio.sleep(0.01)
        if place != "buffer":
            node.free_seats()
            await asyncio.sleep(0.01)
        if place == "partly in the buffer":
            writer.write(request[-1:])
        writer.write_eof()
        connection._transport.resume_reading()
        assert rejection in await node.client.reader.read()
    assert not node.writes.keys


@each_write
@pytest.mark.parametrize("is_noticed", [True, False])
async def test_late_write_never_starts_after_a_reset_however_short_its_wait(write, is_noticed):
    async with crowded(write) as node:
        [connection] = node.http.connections.open
        await node.queue(WRITES[write][0], wait_s=0)
        if not is_noticed:
            connection._transport.pause_reading()
        own = node.client.writer.get_extra_info("socket")
        own.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
        node.client.writer.transport.abort()
        await asyncio.sleep(0.001)
        node.free_seats()
        await asyncio.sleep(0.1)
    assert not node.writes.keys


@pytest.mark.parametrize("write", ["http upload", "redis upload"])
async def test_late_write_adds_up_its_short_waits(write):
    request, _, rejection = WRITES[write]
    async with crowded(write) as node:
        lease = node.api.memory.work.charge("others", 2**30)
        await node.queue(request, wait_s=0.7 * NOTICEABLE_DELAY_S)
        node.client.writer.write_eof()
        await asyncio.sleep(0.7 * NOTICEABLE_DELAY_S)
        node.api.memory.work.release(lease)
        assert rejection in await node.client.reader.read(1000)
        node.free_seats()
        assert not await is_stored(node, write)


async def test_late_write_is_rejected_behind_a_slow_http_request():
    async with crowded() as node:
        node.free_seats()
        node.writes.let_go.clear()
        node.client.writer.write(put() + put())
        await asyncio.sleep(1.5)
        node.client.writer.write_eof()
        node.writes.let_go.set()
        assert (await node.client.hear()).status == 204  # the first write had started
        response = await node.client.hear()
        assert (response.status, response.headers["x-dynamo-definite"]) == (503, "true")
        assert await node.client.reader.read() == b""
    assert len(node.writes.keys) == 1


async def test_late_write_does_not_join_the_update_of_a_command_that_has_started():
    increments = [("INCR", f"k{number}") for number in range(40)]
    commands = [("MULTI",), *increments, ("EXEC",), increments[-1]]
    async with crowded("redis", independent_keys=True) as node:
        node.writes.let_go.clear()
        node.client.writer.write(b"".join(encode_command(*words) for words in commands))
        await asyncio.sleep(0.1)
        node.client.writer.write_eof()
        await asyncio.sleep(0.01)
        node.writes.let_go.set()
        assert (await node.client.reader.read()).splitlines()[-1].startswith(b"-TRYAGAIN")
        node.free_seats()
        async with redis_client.connected(node.redis.port) as client:
            assert await client.ask("GET", "k39") == b"1"


@pytest.mark.parametrize("is_multi", [False, True], ids=["MSET", "MULTI"])
async def test_command_that_has_started_finishes_after_a_disconnect(is_multi):
    names = [f"k{number}" for number in range(40)]
    commands = [("MSET", *(word for name in names for word in (name, "x")))]
    if is_multi:
        commands = [("MULTI",), *(("SET", name, "x") for name in names), ("EXEC",)]
    commands += [("INCR", "k39"), ("MSET", "later1", "x", "later2", "x")]
    async with crowded("redis", independent_keys=True) as node:
        node.writes.let_go.clear()
        node.client.writer.write(b"".join(encode_command(*words) for words in commands))
        await asyncio.sleep(0.1)
        node.client.writer.write_eof()
        await asyncio.sleep(0.01)
        node.writes.let_go.set()
        assert (await node.client.reader.read()).count(b"-TRYAGAIN") == 2
    assert sorted(key.key.decode() for key in node.writes.keys) == sorted(names)


@pytest.mark.parametrize(
    ("first", "independent_keys", "reply"),
    [("small", True, b"+OK"), ("large1", True, b"-TRYAGAIN"), ("small", False, b"-TRYAGAIN")],
)
async def test_abandoned_mset_that_waits_for_memory_is_not_left_half_done(
    first, independent_keys, reply
):
    async with crowded("redis", independent_keys=independent_keys) as node:
        node.free_seats()
        for name in ("large1", "large2"):
            node.client.writer.write(encode_command("SET", name, VALUE))
            assert await node.client.reader.readline() == b"+OK\r\n"
        request = encode_command("MSET", first, "x", "large2", "x")
        async with waiting_for_memory(node, request, "work"):
            await asyncio.sleep(0.1)
            node.client.writer.write_eof()
            await asyncio.sleep(0.01)
        assert (await node.client.reader.read()).startswith(reply)


@pytest.mark.parametrize("write", ["http upload", "redis upload"])
async def test_upload_that_was_abandoned_while_waiting_for_memory_never_starts(write):
    async with crowded(write) as node:
        async with waiting_for_memory(node, WRITES[write][0]):
            await asyncio.sleep(1)
            node.client.writer.close()
            await asyncio.sleep(20)
        await until(lambda: not node.http.connections.open)
    assert not node.writes.keys


async def read_successes(node, write, count):
    """For each of the next responses, whether it reports a success."""
    if write.startswith("http"):
        return [(await node.client.hear()).status < 300 for _ in range(count)]
    return [not (await node.client.reader.readline()).startswith(b"-") for _ in range(count)]


@asynccontextmanager
async def repeating(action, period_s):
    async def repeat():
        while True:
            await asyncio.sleep(period_s)
            action()

    task = asyncio.create_task(repeat())
    try:
        yield
    finally:
        task.cancel()


each_upload = pytest.mark.parametrize("write", ["http upload", "redis upload"])


@each_upload
@pytest.mark.parametrize(("wait_s", "is_served"), [(3.5, True), (4.5, False)])
async def test_pipeline_with_unread_input_is_rejected_after_a_long_stall(write, wait_s, is_served):
    request = WRITES[write][0]
    async with crowded(write, independent_keys=True) as node:
        async with waiting_for_memory(node, 8 * request):
            await asyncio.sleep(wait_s)
        *suspect, last = await read_successes(node, write, 8)
        assert suspect[:6] == [is_served] * 6
        assert last, "nothing is unread behind it"
        node.client.writer.write(8 * request)
        assert all(await read_successes(node, write, 8))


@each_upload
async def test_pipeline_resumes_once_a_closed_client_would_have_sent_a_reset(write):
    request = WRITES[write][0]
    async with crowded(write, independent_keys=True) as node:
        async with waiting_for_memory(node, 3 * request + request[:100]):
            await asyncio.sleep(5)
        assert not any(await read_successes(node, write, 2))
        await read_successes(node, write, 1)
        await asyncio.sleep(1.1)
        node.client.writer.write(request[100:] + 7 * request)
        assert all(await read_successes(node, write, 8))


async def test_arrival_of_a_part_of_a_command_does_not_end_a_stall():
    first = encode_command("MSET", "a", VALUE, "b", VALUE, "c", VALUE)
    async with crowded("redis") as node:
        async with waiting_for_memory(node, first[:900_000]):
            await asyncio.sleep(5)
        await asyncio.sleep(1.5)
        node.client.writer.write(first[900_000:] + 4 * WRITES["redis upload"][0])
        assert await read_successes(node, "redis", 1) == [False]


@each_upload
@pytest.mark.parametrize("size_bytes", [400_000, 5_000_000])
async def test_upload_whose_own_body_is_unread_may_wait_for_long(write, size_bytes):
    value = bytes(size_bytes)
    request = put(value) if write == "http upload" else encode_command("SET", "k", value)
    async with crowded(write) as node:
        async with waiting_for_memory(node, request):
            await asyncio.sleep(20)
        assert await read_successes(node, write, 1) == [True]


async def test_command_that_arrives_completely_during_a_second_wait_is_served(monkeypatch):
    request = WRITES["redis upload"][0]
    async with crowded("redis") as node:
        async with waiting_for_memory(node, request[:-100]):
            await asyncio.sleep(5)
        await asyncio.sleep(0.01)
        monkeypatch.setattr(Reservation, "try_input", lambda *_, **__: False)
        monkeypatch.setattr(Reservation, "wait_for_input", lambda *_, **__: asyncio.sleep(10))
        node.client.writer.write(request[-100:])
        assert await read_successes(node, "redis", 1) == [True]


@each_upload
async def test_stalled_write_is_rejected_while_held_back_input_is_still_on_its_way(write):
    request = WRITES[write][0]
    async with crowded(write) as node:
        async with waiting_for_memory(node, request + request[:100]):
            await asyncio.sleep(5)
        assert await read_successes(node, write, 1) == [False]


async def test_wait_for_memory_and_a_slow_command_add_up_to_a_stall():
    upload = WRITES["redis upload"][0]
    async with crowded("redis") as node:
        node.writes.let_go.clear()
        async with waiting_for_memory(node, upload + b"STRLEN k\r\nSET k y\r\n" + 4 * upload):
            await asyncio.sleep(3)
        await asyncio.sleep(2)
        node.writes.let_go.set()
        assert await read_successes(node, "redis", 3) == [True, True, False]


@pytest.mark.parametrize(
    ("behind", "expected"),
    [
        ([put(bytes(5_000_000))], [True]),
        ([put()] * 3, [True] * 3),
        ([put(), put(bytes(5_000_000))], [False, True]),
    ],
    ids=["its own body", "input that was read", "unread input"],
)
async def test_write_behind_a_long_request_is_rejected_only_for_unread_input(behind, expected):
    async with crowded() as node:
        node.free_seats()
        node.writes.let_go.clear()
        node.client.writer.write(put() + b"".join(behind))
        await asyncio.sleep(5)
        node.writes.let_go.set()
        assert await read_successes(node, "http", 1 + len(behind)) == [True, *expected]


@pytest.mark.parametrize("count", [1, 600])
async def test_pipeline_behind_a_long_pop_runs(count):
    """The node reads during a pop's wait, so that wait cannot hide a close, and is not a stall."""
    async with crowded("redis") as node:
        node.free_seats()
        node.client.writer.write(b"BLPOP list 5\r\n" + count * (b"SET k %b\r\n" % (b"x" * 1000)))
        assert all(await read_successes(node, "redis", 1 + count))


async def test_write_behind_a_long_pop_does_not_start_after_a_close():
    async with crowded("redis") as node:
        node.free_seats()
        node.client.writer.write(b"BLPOP list 5\r\n" + 600 * (b"SET k %b\r\n" % (b"x" * 1000)))
        await asyncio.sleep(4.5)
        node.client.writer.close()
        await asyncio.sleep(2)
        assert {key.key for key in node.writes.keys} == {b"list"}


@each_upload
async def test_open_pipeline_that_makes_progress_may_wait_for_long_in_total(write):
    async with crowded(write) as node:
        node.free_seats()
        work = node.api.memory.work
        leases = [work.charge("others", 2**30)]

        def admit_the_waiting_writes():
            work.release(leases.pop())
            leases.append(work.charge("others", 2**30))

        began_s = asyncio.get_running_loop().time()
        async with repeating(admit_the_waiting_writes, 0.7):
            node.client.writer.write(20 * WRITES[write][0])
            assert all(await read_successes(node, write, 20))
        assert asyncio.get_running_loop().time() - began_s > 8
        work.release(leases.pop())


@each_upload
async def test_client_that_reads_slowly_does_not_stall_its_pipeline(write):
    value = bytes(8_000_000)
    if write == "http upload":
        store = put(value)
        read = f"GET {KEY} HTTP/1.1\r\nHost: x\r\n\r\n".encode()
    else:
        store = encode_command("SET", "k", value)
        read = b"GET k\r\n"
    async with crowded(write) as node:
        node.free_seats()
        node.client.writer.write(store)
        assert await read_successes(node, write, 1) == [True]
        node.client.writer.write(read + 8 * WRITES[write][0])
        await asyncio.sleep(10)
        assert await read_successes(node, write, 1) == [True]
        if write == "redis upload":
            await node.client.reader.readexactly(len(value) + 2)
        assert all(await read_successes(node, write, 8))


async def test_half_closed_pipeline_of_fast_commands_runs_to_its_end():
    async with crowded("redis") as node:
        node.free_seats()
        node.writes.let_go.clear()

        def finish_the_running_writes():
            node.writes.let_go.set()
            node.writes.let_go.clear()

        async with repeating(finish_the_running_writes, 0.025):
            for number in range(150):
                node.client.writer.write(b"RPUSH list%d job\r\n" % (number % 4))
            node.client.writer.write_eof()
            assert all(await read_successes(node, "redis", 150))
    assert len(node.writes.keys) >= 150


async def test_bulk_request_that_makes_progress_finishes_in_front_of_unread_input():
    async with crowded() as node:
        node.writes.let_go.clear()

        def finish_the_running_writes():
            node.writes.let_go.set()
            node.writes.let_go.clear()

        body = json.dumps({"keys": [{"key": f"k{number}", "value": "x"} for number in range(200)]})
        head = f"POST /buckets/job/bulk/put HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}"
        began_s = asyncio.get_running_loop().time()
        async with repeating(finish_the_running_writes, 0.2):
            node.client.writer.write(f"{head}\r\n\r\n{body}".encode() + put(VALUE))
            results = json.loads((await node.client.hear()).body)["results"]
        assert asyncio.get_running_loop().time() - began_s > 6
        assert {result["status"] for result in results} == {204}
        node.writes.let_go.set()


async def test_lag_after_upload_does_not_count_as_a_wait(monkeypatch):
    read = ArrivingBody.readany

    async def read_with_lag(body):
        piece = await read(body)
        if not piece:
            await asyncio.sleep(0.05)
            node.client.writer.write_eof()
            await asyncio.sleep(0.01)
        return piece

    monkeypatch.setattr(ArrivingBody, "readany", read_with_lag)
    async with crowded() as node:
        async with waiting_for_memory(node, put(4 * VALUE)):
            await asyncio.sleep(0.005)
        assert (await node.client.hear()).status == 204


@pytest.mark.parametrize("stage", ["input", "work"])
@pytest.mark.parametrize(("write", "bucket"), [("http upload", "job"), ("redis upload", "0")])
async def test_waits_for_memory_are_reported(write, bucket, stage):
    request, success, _ = WRITES[write]
    async with crowded(write) as node, connected(node.http) as operator:

        async def reported():
            [row] = json.loads((await operator.get("/admin/traffic")).body)["workloads"]
            return row["kind"], row["bucket"], row["waiting"], row["delayed"]

        async with waiting_for_memory(node, request, stage):
            assert (await reported())[:3] == ("large", bucket, 1)
        assert success in await node.client.reader.read(1000)
        await asyncio.sleep(5)  # the report is cached
        assert await reported() == ("large", bucket, 0, 1)
