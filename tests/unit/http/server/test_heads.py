"""Size and memory limits for large, numerous or incomplete request heads."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from dynamo.http.server import connection, heads
from dynamo.http.server.heads import HEAD_BYTES_COMMON, HEAD_BYTES_MAX
from tests.support.http_client import PLAIN, connected, serving, serving_client
from tests.unit.http.nodes import running, until

K = "/buckets/b/keys/k"
BEGINNING = f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n".encode()
READ_BYTES_MAX = 256 * 1024
"""What asyncio reads at once."""


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    """The rest of a request that is answered already may come late."""
    monkeypatch.setattr(connection, "UNREAD_S_MAX", 600.0)


def lines(size, name="X-Riak-Meta-M"):
    """Header lines of so many bytes."""
    count, rest = divmod(size, 50_000)
    sizes = [50_000] * count + [rest]
    return b"".join(
        f"{name}{i}: ".encode() + b"x" * (n - len(name) - 10) + b"\r\n"
        for i, n in enumerate(sizes)
        if n > len(name) + 10
    )


@pytest.fixture
async def server(node):
    """The HTTP interface of a node."""
    async with serving(node) as server:
        yield server


def held(server):
    """Bytes of large heads."""
    return server.connections.heads.held_bytes


# -- one -----------------------------------------------------------------------------------------


async def test_oversized_head_returns_431_and_closes_connection(server):
    async with connected(server) as client:
        client.writer.write(BEGINNING + lines(HEAD_BYTES_MAX + READ_BYTES_MAX))
        response = await client.hear()
        assert (response.status, response.headers["connection"]) == (431, "close")
        assert await client.reader.read() == b""
        await until(lambda: held(server) == 0)


async def test_head_limit_applies_across_reads(client):
    client.writer.write(BEGINNING)
    answer = asyncio.create_task(client.hear())
    for i in range(2 * (HEAD_BYTES_MAX + READ_BYTES_MAX) // 1000):
        client.writer.write(f"X-Riak-Meta-{i}: ".encode() + b"x" * 900 + b"\r\n")
        await asyncio.sleep(0)
        if answer.done():
            break
    assert (await answer).status == 431


async def test_head_near_limit_is_accepted_and_released(server):
    async with connected(server) as client:
        large = lines(HEAD_BYTES_MAX - 1000)
        client.writer.write(BEGINNING + large + b"Content-Length: 1\r\n\r\nx")
        response = await client.hear()
        assert (response.status, response.headers.get("connection")) == (204, None)
        await until(lambda: held(server) == 0)


async def test_common_head_size_keeps_connection_open(server):
    links = ", ".join(f'</buckets/b/keys/{i:030}>; riaktag="t"' for i in range(300))
    assert 15_000 < len(links) < HEAD_BYTES_COMMON
    async with connected(server) as client:
        for _ in range(50):
            response = await client.ask("PUT", K, {**PLAIN, "Link": links}, b"x" * 10_000)
            assert (response.status, response.headers.get("connection")) == (204, None)
        assert held(server) == 0


@pytest.mark.parametrize("chunked", [False, True])
async def test_body_does_not_count_toward_head_limit(chunked):
    body = b"x\r\n\r\n" * 200_000
    async with running(object_bytes_max=2**21) as node, serving_client(node) as client:
        for _ in range(3):
            if chunked:
                pieces = [body[i : i + 70_000] for i in range(0, len(body), 70_000)]
                framed = b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces)
                client.writer.write(BEGINNING + b"Transfer-Encoding: chunked\r\n\r\n" + framed)
                client.writer.write(b"0\r\n\r\n")
                response = await client.hear()
            else:
                response = await client.put(K, body)
            assert (response.status, response.headers.get("connection")) == (204, None)


async def test_head_limit_applies_after_pipelined_body():
    async with running(object_bytes_max=2**21) as node, serving_client(node) as client:
        put = BEGINNING + b"Content-Length: 1000000\r\n\r\n" + bytes(1_000_000)
        client.writer.write(put + put + BEGINNING + lines(HEAD_BYTES_MAX + 2 * READ_BYTES_MAX))
        assert [(await client.hear()).status for _ in range(3)] == [204, 204, 431]


async def test_pipelined_requests_keep_connection_open(server):
    one = BEGINNING + b"X-Riak-Meta-M: " + b"x" * 900 + b"\r\nContent-Length: 1\r\n\r\nx"
    async with connected(server) as client:
        for _ in range(3):
            client.writer.write(one * 100)
            for _ in range(100):
                response = await client.hear()
                assert (response.status, response.headers.get("connection")) == (204, None)


# -- all -----------------------------------------------------------------------------------------


async def _begin(stack, server, beginning):
    client = await stack.enter_async_context(connected(server))
    client.writer.write(beginning)
    return client


async def test_incomplete_heads_share_memory_limit(
    server,
    monkeypatch,
):
    monkeypatch.setattr(heads, "HEADS_BYTES_MAX", 500_000)
    async with AsyncExitStack() as stack:
        beginning = BEGINNING + lines(150_000)
        first = await _begin(stack, server, beginning)
        for i in (1, 2, 3):
            await until(lambda i=i: held(server) > i * 140_000)
            if i < 3:
                await _begin(stack, server, beginning)
        beyond = await _begin(stack, server, beginning)
        response = await beyond.hear()
        assert (response.status, response.headers["connection"]) == (503, "close")
        assert (response.headers["retry-after"], response.headers["x-dynamo-definite"]) == (
            "1",
            "true",
        )
        # What is common is let in all the same, in whatever pieces it comes.
        common = await _begin(stack, server, BEGINNING + lines(20_000))
        common.writer.write(b"Content-Length: 1\r\n\r\nx")
        assert (await common.hear()).status == 204
        first.writer.write(b"Content-Length: 1\r\n\r\nx")
        assert (await first.hear()).status == 204


async def test_complete_heads_count_toward_memory_limit_until_request_ends(server, monkeypatch):
    monkeypatch.setattr(heads, "HEADS_BYTES_MAX", 500_000)
    async with AsyncExitStack() as stack:
        unfinished = BEGINNING + lines(150_000) + b"Content-Length: 2\r\n\r\nx"
        waiting = []
        for i in (1, 2, 3):
            waiting.append(await _begin(stack, server, unfinished))
            await until(lambda i=i: held(server) > i * 140_000)
        beyond = await _begin(stack, server, unfinished)
        assert (await beyond.hear()).status == 503
        for client in waiting:
            client.writer.write(b"x")
            assert (await client.hear()).status == 204
        await until(lambda: held(server) == 0)


async def test_per_line_overhead_counts_toward_head_memory_limit(
    server,
    monkeypatch,
):
    monkeypatch.setattr(heads, "HEADS_BYTES_MAX", 600_000)
    async with AsyncExitStack() as stack:
        many = BEGINNING + b"".join(b"a%d: x\r\n" % i for i in range(990))
        for i in (1, 2):
            await _begin(stack, server, many)
            await until(lambda i=i: held(server) > i * 200_000)
        assert (await (await _begin(stack, server, many)).hear()).status == 503


async def test_head_memory_is_released_on_disconnect(server):
    async with connected(server) as client:
        client.writer.write(BEGINNING + lines(200_000))
        await until(lambda: held(server) > 150_000)
    await until(lambda: held(server) == 0)


UPGRADE = b"GET /ping HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: websocket\r\nHost: x:1\r\n\r\n"


@pytest.mark.parametrize("body_bytes", [1, 100, 300_000])
@pytest.mark.parametrize("in_one", [True, False])
async def test_requests_after_upgrade_request_are_served(client, in_one, body_bytes):
    put = (
        f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\nContent-Length: {body_bytes}\r\n\r\n"
    )
    for _ in range(2):
        client.writer.write(UPGRADE + (put.encode() if in_one else b""))
        assert (await client.hear()).status == 200
        client.writer.write((b"" if in_one else put.encode()) + b"x" * body_bytes)
        assert (await client.hear()).status == 204
        client.writer.write(f"GET {K} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        assert len((await client.hear()).body) == body_bytes
