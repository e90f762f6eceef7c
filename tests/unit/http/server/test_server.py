import asyncio
import socket
from unittest.mock import Mock

import pytest

from dynamo.api.api import Api
from dynamo.core.support.metrics import values_by_name
from dynamo.errors import StartupError
from dynamo.http.flow import bodies
from dynamo.http.server import clients, connection, sender
from dynamo.http.server.server import HttpServer
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from tests.support.http_client import PLAIN, connected, serving, talking
from tests.unit.http.nodes import HeldReads, running, until

K = "/buckets/b/keys/k"
HEAD = f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n"
UNFINISHED = f"{HEAD}Content-Length: 9\r\n\r\nx".encode()


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    """The rest of a request that is answered already may come late."""
    monkeypatch.setattr(connection, "UNREAD_S_MAX", 600.0)


# -- which handler -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("method", "path", "status", "allow"),
    [
        ("POST", "/ping", 405, "HEAD, GET"),
        ("OPTIONS", K, 405, "HEAD, GET, POST, PUT, DELETE"),
        ("TRACE", K, 405, "HEAD, GET, POST, PUT, DELETE"),
        ("PUT", "/buckets/b/keys", 405, "HEAD, GET"),
        ("POST", "/buckets/b/props", 405, "HEAD, GET, PUT, DELETE"),
        ("DELETE", "/riak/b", 405, "HEAD, GET, PUT"),
        ("DELETE", "/types/multi/props", 405, "HEAD, GET, PUT"),
        ("DELETE", "/admin/members", 405, "HEAD, GET"),
        ("PATCH", K, 501, None),
        ("PATCH", "/nosuch", 404, None),
        ("GET", "/nosuch", 404, None),
        ("GET", f"{K}/b,_,1", 404, None),
    ],
)
async def test_other_methods_and_paths_are_refused_with_a_page(talk, method, path, status, allow):
    told = await talk.ask(method, path)
    assert (await talk.get("/ping")).status == 200
    assert (told.status, told.headers["content-type"]) == (status, "text/html")
    assert told.headers.get("allow") == allow
    assert told.text.startswith("<html>")


async def test_a_fragment_is_no_part_of_a_path(talk):
    assert (await talk.get("/ping#x?y")).status == 200


# -- errors --------------------------------------------------------------------------------------


async def test_a_write_that_too_few_replicas_can_take_is_refused(talk):
    told = await talk.put("/types/two/buckets/b/keys/k?pw=2")
    riaks, reason = told.text.splitlines()
    assert (told.status, riaks) == (503, "PW-value unsatisfied: 1/2")
    assert "n_val" in reason
    assert told.headers["retry-after"] == "1"
    assert (told.headers["x-dynamo-acks"], told.headers["x-dynamo-definite"]) == ("0", "true")
    assert (await talk.get(K)).status == 404


async def test_a_write_that_finds_the_disk_full_is_refused():
    engine = MemoryEngine(SimulatedDisk())
    async with running(engine=engine) as node, talking(node) as talk:
        engine.fail_next_commit(CommitFault.FULL)
        told = await talk.put(K)
        assert told.status == 507
        assert "retry-after" not in told.headers
        assert told.headers["x-dynamo-acks"] == "0"
        assert (await talk.put(K)).status == 204


async def test_only_the_stores_own_faults_are_logged(node, talk, caplog, monkeypatch):
    assert (await talk.get("/types/two/buckets/b/keys/k?pr=2")).status == 503
    assert (await talk.get(f"{K}?r=x")).status == 400
    assert caplog.records == []
    monkeypatch.setattr(node.coordinator, "put", Mock(side_effect=RuntimeError("a slip")))
    told = await talk.put(K)
    assert told.status == 500
    assert told.headers["x-dynamo-definite"] == "false"
    [record] = caplog.records
    assert record.exc_info


async def test_a_stream_that_fails_for_no_known_reason_is_cut_off(node, talk, caplog, monkeypatch):
    async def one_page(*_, **__):
        yield [b"k"]
        raise RuntimeError("a slip")

    monkeypatch.setattr(node.key_lister, "list_keys", one_page)
    talk.writer.write(b"GET /buckets/b/keys?keys=stream HTTP/1.1\r\nHost: x\r\n\r\n")
    answer = await talk.reader.read()
    assert answer.endswith(b'{"keys":["k"]}\r\n')
    [record] = caplog.records
    assert record.exc_info


async def test_a_node_that_has_not_joined_serves_no_data():
    async with running(joins=False) as node, talking(node) as talk:
        for method, path in [
            ("GET", K),
            ("PUT", K),
            ("POST", "/buckets/b/keys"),
            ("GET", "/buckets/b/props"),
            ("GET", "/buckets?buckets=true"),
        ]:
            told = await talk.ask(method, path, PLAIN, b"x")
            assert (told.status, told.headers["retry-after"]) == (503, "1")
        assert (await talk.get("/stats")).status == 200


# -- bounds --------------------------------------------------------------------------------------


async def test_requests_at_work_are_bounded():
    async with running(requests_in_flight_max=1) as node, serving(node) as server:
        reads = HeldReads(node)
        async with connected(server) as one, connected(server) as other:
            waiting = asyncio.create_task(one.get(K))
            await until(lambda: reads.waiting)
            told = await other.put(K)
            assert (told.status, told.headers["retry-after"]) == (503, "1")
            assert told.headers["x-dynamo-definite"] == "true"
            assert values_by_name(server.metrics)["http_refused_total"] == 1
            reads.let_go.set()
            assert (await waiting).status == 404
            assert (await other.put(K)).status == 204


@pytest.mark.parametrize("chunked", [False, True])
async def test_a_body_that_is_too_large_is_refused(chunked):
    async with running(object_bytes_max=2**20) as node, serving(node) as server:
        async with connected(server) as talk:
            framing = "Transfer-Encoding: chunked" if chunked else "Content-Length: 3000000"
            talk.writer.write(
                f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n{framing}\r\n\r\n".encode()
            )
            if chunked:
                talk.writer.write(b"200000\r\n" + b"x" * 0x200000 + b"\r\n")
            told = await talk.hear()
            assert told.status == 413
            assert told.headers["connection"] == "close"
        async with connected(server) as talk:
            assert (await talk.get(K)).status == 404


async def test_the_largest_object_is_taken():
    body = (bytes(range(256)) * 4096)[:-100]
    async with running(object_bytes_max=2**20) as node, talking(node) as talk:
        assert (await talk.put(K, body)).status == 204
        assert (await talk.get(K)).body == body


@pytest.mark.parametrize(
    "line",
    [
        ("X-Riak-Meta-M", "x" * 1000),
        ("Link", ", ".join(f'</buckets/b/keys/{i}>; riaktag="{"t" * 99}"' for i in range(10))),
        # Each term is stored with its field.
        ("X-Riak-Index-" + "f" * 1000 + "_bin", ", ".join(map(str, range(1000)))),
    ],
    ids=["meta", "links", "indexes"],
)
async def test_what_is_stored_along_with_a_body_counts_as_it_does(line):
    body = bytes(100_000) if line[0].startswith("X-Riak-Index") else bytes(2**20 - 500)
    async with running(object_bytes_max=2**20) as node, talking(node) as talk:
        assert (await talk.put(K, body)).status == 204
        told = await talk.ask("PUT", K, [*PLAIN.items(), line], body)
        assert told.status == 413
        assert (await talk.get(K)).body == body


async def test_a_client_may_wait_for_leave_to_send_its_body(talk):
    head = f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\nExpect: 100-continue\r\n"
    talk.writer.write(f"{head}Content-Length: 2\r\n\r\n".encode())
    assert (await talk.hear()).status == 100
    talk.writer.write(b"hi")
    assert (await talk.hear()).status == 204
    assert (await talk.get(K)).body == b"hi"


async def test_a_client_that_waits_is_refused_without_sending_its_body(talk):
    head = f"PUT {K}?r=x HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\nExpect: 100-continue\r\n"
    talk.writer.write(f"{head}Content-Length: 2\r\n\r\n".encode())
    assert (await talk.hear()).status == 100
    told = await talk.hear()
    assert (told.status, told.headers["connection"]) == (400, "close")


async def test_a_client_that_waits_without_a_body_is_told_to_continue_too(talk):
    for _ in range(2):
        talk.writer.write(f"{HEAD}Expect: 100-continue\r\nContent-Length: 0\r\n\r\n".encode())
        assert [(await talk.hear()).status for _ in range(2)] == [100, 204]


async def test_a_large_body_that_nobody_wants_is_skipped(talk):
    assert (await talk.put(f"{K}?w=x", bytes(3_000_000))).status == 400
    assert (await talk.get(K)).status == 404


async def test_a_body_that_breaks_while_it_is_read_is_a_bad_request(talk):
    talk.writer.write(f"{HEAD}Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n".encode())
    assert (await talk.hear()).status == 100
    talk.writer.write(b"3\r\nabc\r\nzz\r\n")
    assert (await talk.hear()).status == 400
    assert await talk.reader.read() == b""


async def test_input_behind_a_request_at_work_stays_with_its_sender(node, talk):
    reads = HeldReads(node)
    put = f"{HEAD}Content-Length: {2**20}\r\n\r\n".encode() + bytes(2**20)
    talk.writer.write(f"GET {K} HTTP/1.1\r\nHost: x\r\n\r\n".encode() + put * 24)
    for _ in range(1000):  # turns of the loop; a hundred would read it all
        await asyncio.sleep(0)
    assert talk.writer.transport.get_write_buffer_size() > 2**23
    reads.let_go.set()
    assert [(await talk.hear()).status for _ in range(25)] == [404] + [204] * 24


async def test_a_body_that_does_not_come_ends_the_connection(
    talk,
    monkeypatch,
):
    monkeypatch.setattr(bodies, "BODY_S_MAX", 0.01)
    talk.writer.write(UNFINISHED)
    told = await talk.hear()
    assert (told.status, told.headers["connection"]) == (408, "close")


async def test_a_client_that_leaves_in_the_middle_of_a_body_harms_nobody(node, caplog):
    async with serving(node) as server:
        async with connected(server) as talk:
            talk.writer.write(UNFINISHED)
            await talk.writer.drain()
        async with connected(server) as talk:
            assert (await talk.get(K)).status == 404
    assert caplog.records == []


async def test_a_client_that_does_not_read_is_cut_off(monkeypatch):
    cut_off = asyncio.Event()
    monkeypatch.setattr(sender, "SEND_S_MAX", 0.01)
    monkeypatch.setattr(sender.log, "info", lambda *_, **__: cut_off.set())
    async with running(object_bytes_max=2**26) as node, serving(node) as server:
        async with connected(server) as talk:
            await talk.put(K, bytes(2**25))
        with socket.create_connection(("127.0.0.1", server.port)) as deaf:
            deaf.sendall(f"GET {K} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
            await cut_off.wait()


async def test_header_lines_and_counts_are_bounded_generously(node):
    links = ", ".join(f'</buckets/b/keys/{i:04}>; riaktag="t"' for i in range(1500))
    many = [(f"X-Riak-Meta-{i}", "x") for i in range(900)]
    async with talking(node) as talk:
        assert 48_000 < len(links) < 64_000
        assert (await talk.ask("PUT", K, {**PLAIN, "Link": links}, b"x")).status == 204
        assert (await talk.get(K)).headers["link"].count("riaktag") == 1500
        assert (await talk.ask("PUT", K, [*PLAIN.items(), *many], b"x")).status == 204
        assert (await talk.get(K)).headers["x-riak-meta-899"] == "x"
    for headers in ([("Link", "x" * 70_000)], [(f"A{i}", "x") for i in range(1100)]):
        async with talking(node) as talk:
            told = await talk.ask("GET", K, headers)
            assert (told.status, told.headers["connection"]) == (400, "close")


# -- connections ---------------------------------------------------------------------------------


async def test_requests_sent_ahead_are_answered_in_order(talk):
    for i in range(50):
        talk.writer.write(
            f"PUT /buckets/b/keys/{i}?returnbody=true HTTP/1.1\r\nHost: x\r\n"
            f"Content-Type: a/b\r\nContent-Length: {len(str(i))}\r\n\r\n{i}".encode()
        )
    assert [(await talk.hear()).text for _ in range(50)] == [str(i) for i in range(50)]


@pytest.mark.parametrize(
    ("line", "connection"),
    [("HTTP/1.0\r\n", "close"), ("HTTP/1.0\r\nConnection: keep-alive\r\n", "keep-alive")],
)
async def test_old_clients_are_told_what_becomes_of_the_connection(talk, line, connection):
    talk.writer.write(f"GET /ping {line}\r\n".encode())
    assert (await talk.hear()).headers["connection"] == connection


async def test_answers_bear_the_date(node, talk):
    assert (await talk.get("/ping")).headers["date"] == "Wed, 18 Nov 2026 11:06:40 GMT"
    now_ms = node.wall_ms() + 1000
    node.wall_ms = lambda: now_ms
    assert (await talk.get("/ping")).headers["date"] == "Wed, 18 Nov 2026 11:06:41 GMT"


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"FOO /ping HTTP/1.1\r\nHost: x\r\n\r\n", 501),
        (b"\x16\x03\x01\x02\x00\x01\x00\r\n\r\n", 501),
        (b"GET /ping HTTP/9.9\r\nHost: x\r\n\r\n", 400),
        (b"GET /ping HTTP/1.1\r\n\r\n", 400),
        (b"GET /a b HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"GET /\xff HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"GET http://[x/ping HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"GET /ping HTTP/1.1\r\nHost: x\r\nA: \0\r\n\r\n", 400),
        (b"PUT /x HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n", 400),
        (b"GET /ping HTTP/1.1\r\nHost: a b\r\n\r\n", 400),
        (b"GET /ping HTTP/1.1\r\nHost: a/b\r\n\r\n", 400),
        (b"GET /ping HTTP/1.1\r\nHost: [::1]:8098\r\n\r\n", 200),
        (b"GET http://localhost/ping HTTP/1.1\r\nHost: other.test\r\n\r\n", 200),
        (b"GET http://other.test/ping HTTP/1.1\r\nHost: localhost\r\n\r\n", 403),
        pytest.param(b"GET /%b HTTP/1.1\r\nHost: x\r\n\r\n" % (b"a" * 70_000), 414, id="long"),
        (b"PUT /x HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip, chunked\r\n\r\n", 501),
        (b"OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n", 404),
        (b"CONNECT x:1 HTTP/1.1\r\nHost: x\r\n\r\n", 404),
        (b"GET http://x/ping HTTP/1.1\r\nHost: x\r\n\r\n", 200),
    ],
)
async def test_odd_requests_are_answered_and_not_logged(talk, data, status, caplog):
    talk.writer.write(data)
    told = await talk.hear()
    assert told.status == status
    assert "Traceback" not in told.text
    assert caplog.records == []


async def test_chunks_that_are_broken_are_a_bad_request(talk, caplog):
    talk.writer.write(
        f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n"
        "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n".encode()
    )
    await talk.writer.drain()
    talk.writer.write(b"zz\r\n")
    assert (await talk.hear()).status == 400
    assert caplog.records == []


# -- life cycle ----------------------------------------------------------------------------------


async def test_a_taken_port_is_named():
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        async with running(http_port=port) as node:
            with pytest.raises(StartupError, match=f"127.0.0.1:{port}"):
                await HttpServer(Api(node)).start()


async def test_a_server_that_never_started_can_be_stopped(node):
    await HttpServer(Api(node)).stop()


async def test_a_request_at_work_ends_before_the_server_stops(node, monkeypatch):
    monkeypatch.setattr(clients, "STOP_S_MAX", 600.0)  # so nothing here ends because time ran out
    reads = HeldReads(node)
    async with (
        serving(node) as server,
        connected(server) as talk,
        connected(server) as idle,
    ):
        await idle.get("/ping")
        waiting = asyncio.create_task(talk.get(K))
        await until(lambda: reads.waiting)
        stopping = asyncio.create_task(server.stop())
        assert (await idle.hear()).status == 503
        assert await idle.reader.read() == b""
        reads.let_go.set()
        assert (await waiting).status == 404
        idle.writer.close()
        talk.writer.close()
        await stopping


async def test_a_request_that_does_not_end_is_cut_off(node, monkeypatch):
    monkeypatch.setattr(clients, "STOP_S_MAX", 0.02)
    reads = HeldReads(node)
    async with serving(node) as server, connected(server) as talk:
        waiting = asyncio.create_task(talk.get(K))
        await until(lambda: reads.waiting)
        await server.stop()
        with pytest.raises(asyncio.IncompleteReadError):
            await waiting
    assert reads.cancelled == 1


@pytest.mark.parametrize("rest", [b"", b"GET /ping HTTP/1.1\r\nHo"])
async def test_an_idle_connection_is_closed(talk, monkeypatch, rest):
    talk.writer.write(b"GET /ping HTTP/1.1\r\nHost: x\r\n\r\n" + rest)
    assert (await talk.hear()).status == 200
    loop = asyncio.get_running_loop()
    clock_s = loop.time
    monkeypatch.setattr(loop, "time", lambda: clock_s() + connection.IDLE_S_MAX)
    assert await talk.reader.read() == b""
