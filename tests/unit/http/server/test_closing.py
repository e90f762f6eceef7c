"""Responses and deadlines for half-closed connections."""

import asyncio

import pytest

from dynamo.http.server import connection
from dynamo.node.requests.key_request import WriteRequest
from tests.support.http_client import connected, serving, serving_client
from tests.unit.http.nodes import HeldKeyRequests, HeldReads, running, until

K = "/buckets/b/keys/k"
GET = f"GET {K} HTTP/1.1\r\nHost: x\r\n\r\n".encode()
PUT = f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\nContent-Length: 2\r\n\r\nhi".encode()


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    """No connection ends because time ran out, unless its test says so."""
    for name in ("IDLE_S_MAX", "UNREAD_S_MAX", "HALF_CLOSED_S_MAX"):
        monkeypatch.setattr(connection, name, 600.0)


@pytest.mark.parametrize(
    ("sent", "statuses"),
    [
        (PUT, [204]),
        (PUT.replace(b"1.1", b"1.0"), [204]),
        ((PUT + GET) * 50, [204, 200] * 50),
        (PUT + GET[:-1], [204]),
        (PUT[:-1], []),
    ],
    ids=["one", "old client", "pipeline", "part of a head", "part of a body"],
)
async def test_half_closed_client_gets_responses_to_complete_requests(client, sent, statuses):
    client.writer.write(sent)
    client.writer.write_eof()
    assert [(await client.hear()).status for _ in statuses] == statuses
    assert await client.reader.read() == b""


async def test_half_closed_request_is_cancelled_at_deadline(node, client, monkeypatch):
    monkeypatch.setattr(connection, "HALF_CLOSED_S_MAX", 0.01)
    reads = HeldReads(node)
    client.writer.write(GET)
    await until(lambda: reads.waiting)
    client.writer.write_eof()
    await until(lambda: reads.cancelled)
    assert await client.reader.read() == b""


@pytest.mark.parametrize("is_half_close", [True, False])
async def test_only_a_full_close_cancels_a_running_write(node, client, is_half_close):
    held = HeldKeyRequests(node, lambda request: isinstance(request, WriteRequest))
    client.writer.write(PUT)
    await until(lambda: held.keys)
    await asyncio.sleep(0.1)
    if is_half_close:
        client.writer.write_eof()
        assert await client.reader.readexactly(4) == b"HTTP"
        held.let_go.set()
        assert (await client.reader.read()).startswith(b"/1.1 204 ")
    else:
        client.writer.close()
        await until(lambda: held.cancelled)


async def test_overloaded_node_cancels_half_closed_request():
    async with running(requests_in_flight_max=1) as node, serving_client(node) as client:
        reads = HeldReads(node)
        client.writer.write(GET)
        await until(lambda: reads.waiting)
        client.writer.write_eof()
        await until(lambda: reads.cancelled)


@pytest.mark.parametrize(("query", "status"), [("?w=x", 400), ("", 413)])
@pytest.mark.parametrize(("piece", "open_s"), [(b"x", 2000), (b"", 800)], ids=["slow", "silent"])
async def test_rejected_body_is_drained_until_linger_limit(
    node, monkeypatch, query, status, piece, open_s
):
    monkeypatch.setattr(connection, "LINGER_S_MAX", 1900.0)
    loop = asyncio.get_running_loop()
    clock_s, skipped_s = loop.time, 0
    monkeypatch.setattr(loop, "time", lambda: clock_s() + skipped_s)
    async with serving(node) as server, connected(server) as client:
        headers = {"Content-Type": "a/b", "Content-Length": 2**30}
        assert (await client.ask("PUT", K + query, headers)).status == status
        [accepted] = server.connections.open
        while server.connections.open and skipped_s <= open_s:
            accepted.data_received(piece)
            skipped_s += 400
            for _ in range(5):  # turns of the loop, for the timer and the close
                await asyncio.sleep(0)
        assert skipped_s == open_s
