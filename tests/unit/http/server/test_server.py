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
from tests.support.http_client import PLAIN, connected, serving, serving_client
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
async def test_unknown_method_or_path_returns_html_error(client, method, path, status, allow):
    response = await client.ask(method, path)
    assert (await client.get("/ping")).status == 200
    assert (response.status, response.headers["content-type"]) == (status, "text/html")
    assert response.headers.get("allow") == allow
    assert response.text.startswith("<html>")


async def test_url_fragment_is_ignored(client):
    assert (await client.get("/ping#x?y")).status == 200


# -- errors --------------------------------------------------------------------------------------


async def test_unsatisfiable_write_quorum_returns_503(client):
    response = await client.put("/types/two/buckets/b/keys/k?pw=2")
    riaks, reason = response.text.splitlines()
    assert (response.status, riaks) == (503, "PW-value unsatisfied: 1/2")
    assert "n_val" in reason
    assert response.headers["retry-after"] == "1"
    assert (response.headers["x-dynamo-acks"], response.headers["x-dynamo-definite"]) == (
        "0",
        "true",
    )
    assert (await client.get(K)).status == 404


async def test_write_to_full_disk_returns_507():
    engine = MemoryEngine(SimulatedDisk())
    async with running(engine=engine) as node, serving_client(node) as client:
        engine.fail_next_commit(CommitFault.FULL)
        response = await client.put(K)
        assert response.status == 507
        assert "retry-after" not in response.headers
        assert response.headers["x-dynamo-acks"] == "0"
        assert (await client.put(K)).status == 204


async def test_only_internal_errors_are_logged(node, client, caplog, monkeypatch):
    assert (await client.get("/types/two/buckets/b/keys/k?pr=2")).status == 503
    assert (await client.get(f"{K}?r=x")).status == 400
    assert caplog.records == []
    monkeypatch.setattr(node.coordinator, "put", Mock(side_effect=RuntimeError("a slip")))
    response = await client.put(K)
    assert response.status == 500
    assert response.headers["x-dynamo-definite"] == "false"
    [record] = caplog.records
    assert record.exc_info


async def test_unexpected_stream_error_aborts_response(node, client, caplog, monkeypatch):
    async def one_page(*_, **__):
        yield [b"k"]
        raise RuntimeError("a slip")

    monkeypatch.setattr(node.key_lister, "list_keys", one_page)
    client.writer.write(b"GET /buckets/b/keys?keys=stream HTTP/1.1\r\nHost: x\r\n\r\n")
    answer = await client.reader.read()
    assert answer.endswith(b'{"keys":["k"]}\r\n')
    [record] = caplog.records
    assert record.exc_info


async def test_data_routes_return_503_before_join():
    async with running(joins=False) as node, serving_client(node) as client:
        for method, path in [
            ("GET", K),
            ("PUT", K),
            ("POST", "/buckets/b/keys"),
            ("GET", "/buckets/b/props"),
            ("GET", "/buckets?buckets=true"),
        ]:
            response = await client.ask(method, path, PLAIN, b"x")
            assert (response.status, response.headers["retry-after"]) == (503, "1")
        assert (await client.get("/stats")).status == 200


# -- bounds --------------------------------------------------------------------------------------


async def test_in_flight_requests_are_bounded():
    async with running(requests_in_flight_max=1) as node, serving(node) as server:
        reads = HeldReads(node)
        async with connected(server) as one, connected(server) as other:
            waiting = asyncio.create_task(one.get(K))
            await until(lambda: reads.waiting)
            response = await other.put(K)
            assert (response.status, response.headers["retry-after"]) == (503, "1")
            assert response.headers["x-dynamo-definite"] == "true"
            assert values_by_name(server.metrics)["http_refused_total"] == 1
            reads.let_go.set()
            assert (await waiting).status == 404
            assert (await other.put(K)).status == 204


@pytest.mark.parametrize("chunked", [False, True])
async def test_oversized_body_returns_413(chunked):
    async with running(object_bytes_max=2**20) as node, serving(node) as server:
        async with connected(server) as client:
            framing = "Transfer-Encoding: chunked" if chunked else "Content-Length: 3000000"
            client.writer.write(
                f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n{framing}\r\n\r\n".encode()
            )
            if chunked:
                client.writer.write(b"200000\r\n" + b"x" * 0x200000 + b"\r\n")
            response = await client.hear()
            assert response.status == 413
            assert response.headers["connection"] == "close"
        async with connected(server) as client:
            assert (await client.get(K)).status == 404


async def test_largest_object_is_accepted():
    body = (bytes(range(256)) * 4096)[:-100]
    async with running(object_bytes_max=2**20) as node, serving_client(node) as client:
        assert (await client.put(K, body)).status == 204
        assert (await client.get(K)).body == body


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
async def test_metadata_counts_toward_object_size(line):
    body = bytes(100_000) if line[0].startswith("X-Riak-Index") else bytes(2**20 - 500)
    async with running(object_bytes_max=2**20) as node, serving_client(node) as client:
        assert (await client.put(K, body)).status == 204
        response = await client.ask("PUT", K, [*PLAIN.items(), line], body)
        assert response.status == 413
        assert (await client.get(K)).body == body


async def test_expect_100_continue(client):
    head = f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\nExpect: 100-continue\r\n"
    client.writer.write(f"{head}Content-Length: 2\r\n\r\n".encode())
    assert (await client.hear()).status == 100
    client.writer.write(b"hi")
    assert (await client.hear()).status == 204
    assert (await client.get(K)).body == b"hi"


async def test_invalid_expect_request_is_rejected_before_body(client):
    head = f"PUT {K}?r=x HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\nExpect: 100-continue\r\n"
    client.writer.write(f"{head}Content-Length: 2\r\n\r\n".encode())
    assert (await client.hear()).status == 100
    response = await client.hear()
    assert (response.status, response.headers["connection"]) == (400, "close")


async def test_expect_100_continue_with_empty_body(client):
    for _ in range(2):
        client.writer.write(f"{HEAD}Expect: 100-continue\r\nContent-Length: 0\r\n\r\n".encode())
        assert [(await client.hear()).status for _ in range(2)] == [100, 204]


async def test_body_of_rejected_request_is_skipped(client):
    assert (await client.put(f"{K}?w=x", bytes(3_000_000))).status == 400
    assert (await client.get(K)).status == 404


async def test_malformed_chunk_after_continue_returns_400(client):
    client.writer.write(
        f"{HEAD}Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n".encode()
    )
    assert (await client.hear()).status == 100
    client.writer.write(b"3\r\nabc\r\nzz\r\n")
    assert (await client.hear()).status == 400
    assert await client.reader.read() == b""


async def test_pipelined_input_gets_backpressure(node, client):
    reads = HeldReads(node)
    put = f"{HEAD}Content-Length: {2**20}\r\n\r\n".encode() + bytes(2**20)
    client.writer.write(f"GET {K} HTTP/1.1\r\nHost: x\r\n\r\n".encode() + put * 24)
    for _ in range(1000):  # turns of the loop; a hundred would read it all
        await asyncio.sleep(0)
    assert client.writer.transport.get_write_buffer_size() > 2**23
    reads.let_go.set()
    assert [(await client.hear()).status for _ in range(25)] == [404] + [204] * 24


async def test_stalled_body_returns_408_and_closes_connection(
    client,
    monkeypatch,
):
    monkeypatch.setattr(bodies, "BODY_S_MAX", 0.01)
    client.writer.write(UNFINISHED)
    response = await client.hear()
    assert (response.status, response.headers["connection"]) == (408, "close")


async def test_disconnect_during_body_stores_and_logs_nothing(node, caplog):
    async with serving(node) as server:
        async with connected(server) as client:
            client.writer.write(UNFINISHED)
            await client.writer.drain()
        async with connected(server) as client:
            assert (await client.get(K)).status == 404
    assert caplog.records == []


async def test_client_that_does_not_read_is_disconnected(monkeypatch):
    cut_off = asyncio.Event()
    monkeypatch.setattr(sender, "SEND_S_MAX", 0.01)
    monkeypatch.setattr(sender.log, "info", lambda *_, **__: cut_off.set())
    async with running(object_bytes_max=2**26) as node, serving(node) as server:
        async with connected(server) as client:
            await client.put(K, bytes(2**25))
        with socket.create_connection(("127.0.0.1", server.port)) as deaf:
            deaf.sendall(f"GET {K} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
            await cut_off.wait()


async def test_header_size_and_count_limits(node):
    links = ", ".join(f'</buckets/b/keys/{i:04}>; riaktag="t"' for i in range(1500))
    many = [(f"X-Riak-Meta-{i}", "x") for i in range(900)]
    async with serving_client(node) as client:
        assert 48_000 < len(links) < 64_000
        assert (await client.ask("PUT", K, {**PLAIN, "Link": links}, b"x")).status == 204
        assert (await client.get(K)).headers["link"].count("riaktag") == 1500
        assert (await client.ask("PUT", K, [*PLAIN.items(), *many], b"x")).status == 204
        assert (await client.get(K)).headers["x-riak-meta-899"] == "x"
    for headers in ([("Link", "x" * 70_000)], [(f"A{i}", "x") for i in range(1100)]):
        async with serving_client(node) as client:
            response = await client.ask("GET", K, headers)
            assert (response.status, response.headers["connection"]) == (400, "close")


# -- connections ---------------------------------------------------------------------------------


async def test_pipelined_responses_are_in_order(client):
    for i in range(50):
        client.writer.write(
            f"PUT /buckets/b/keys/{i}?returnbody=true HTTP/1.1\r\nHost: x\r\n"
            f"Content-Type: a/b\r\nContent-Length: {len(str(i))}\r\n\r\n{i}".encode()
        )
    assert [(await client.hear()).text for _ in range(50)] == [str(i) for i in range(50)]


@pytest.mark.parametrize(
    ("line", "connection"),
    [("HTTP/1.0\r\n", "close"), ("HTTP/1.0\r\nConnection: keep-alive\r\n", "keep-alive")],
)
async def test_connection_header_reflects_keep_alive(client, line, connection):
    client.writer.write(f"GET /ping {line}\r\n".encode())
    assert (await client.hear()).headers["connection"] == connection


async def test_responses_have_current_date_header(node):
    now_ms = node.wall_ms()
    node.wall_ms = lambda: now_ms
    async with serving(node) as server, connected(server) as client:
        assert (await client.get("/ping")).headers["date"] == "Wed, 18 Nov 2026 11:06:40 GMT"
        now_ms += 1000
        assert (await client.get("/ping")).headers["date"] == "Wed, 18 Nov 2026 11:06:41 GMT"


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
async def test_unusual_requests_get_response_without_logging(client, data, status, caplog):
    client.writer.write(data)
    response = await client.hear()
    assert response.status == status
    assert "Traceback" not in response.text
    assert caplog.records == []


async def test_malformed_chunk_returns_400(client, caplog):
    client.writer.write(
        f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n"
        "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n".encode()
    )
    await client.writer.drain()
    client.writer.write(b"zz\r\n")
    assert (await client.hear()).status == 400
    assert caplog.records == []


# -- life cycle ----------------------------------------------------------------------------------


async def test_startup_error_names_port_in_use():
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        async with running(http_port=port) as node:
            with pytest.raises(StartupError, match=f"127.0.0.1:{port}"):
                await HttpServer(Api(node)).start()


async def test_stop_without_start(node):
    await HttpServer(Api(node)).stop()


async def test_stop_waits_for_in_flight_request(node, monkeypatch):
    monkeypatch.setattr(clients, "STOP_S_MAX", 600.0)  # so nothing here ends because time ran out
    reads = HeldReads(node)
    async with (
        serving(node) as server,
        connected(server) as client,
        connected(server) as idle,
    ):
        await idle.get("/ping")
        waiting = asyncio.create_task(client.get(K))
        await until(lambda: reads.waiting)
        stopping = asyncio.create_task(server.stop())
        assert (await idle.hear()).status == 503
        assert await idle.reader.read() == b""
        reads.let_go.set()
        assert (await waiting).status == 404
        idle.writer.close()
        client.writer.close()
        await stopping


async def test_stop_cancels_request_after_deadline(node, monkeypatch):
    monkeypatch.setattr(clients, "STOP_S_MAX", 0.02)
    reads = HeldReads(node)
    async with serving(node) as server, connected(server) as client:
        waiting = asyncio.create_task(client.get(K))
        await until(lambda: reads.waiting)
        await server.stop()
        with pytest.raises(asyncio.IncompleteReadError):
            await waiting
    assert reads.cancelled == 1


@pytest.mark.parametrize("rest", [b"", b"GET /ping HTTP/1.1\r\nHo"])
async def test_idle_connection_is_closed(client, monkeypatch, rest):
    client.writer.write(b"GET /ping HTTP/1.1\r\nHost: x\r\n\r\n" + rest)
    assert (await client.hear()).status == 200
    loop = asyncio.get_running_loop()
    clock_s = loop.time
    monkeypatch.setattr(loop, "time", lambda: clock_s() + connection.IDLE_S_MAX)
    assert await client.reader.read() == b""
