"""A client gets its answer although one direction of the connection ends early."""

import asyncio

import pytest

from dynamo.http.server import connection
from tests.support.http_client import connected, serving, talking
from tests.unit.http.nodes import HeldReads, running, until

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
async def test_whole_requests_of_a_half_closed_client_are_answered(talk, sent, statuses):
    talk.writer.write(sent)
    talk.writer.write_eof()
    assert [(await talk.hear()).status for _ in statuses] == statuses
    assert await talk.reader.read() == b""


async def test_work_for_a_half_closed_client_has_a_deadline(node, talk, monkeypatch):
    monkeypatch.setattr(connection, "HALF_CLOSED_S_MAX", 0.01)
    reads = HeldReads(node)
    talk.writer.write(GET)
    await until(lambda: reads.waiting)
    talk.writer.write_eof()
    await until(lambda: reads.cancelled)
    assert await talk.reader.read() == b""


async def test_an_overloaded_node_does_not_work_for_a_half_closed_client():
    async with running(requests_in_flight_max=1) as node, talking(node) as talk:
        reads = HeldReads(node)
        talk.writer.write(GET)
        await until(lambda: reads.waiting)
        talk.writer.write_eof()
        await until(lambda: reads.cancelled)


@pytest.mark.parametrize(("query", "status"), [("?w=x", 400), ("", 413)])
@pytest.mark.parametrize(("piece", "open_s"), [(b"x", 2000), (b"", 800)], ids=["slow", "silent"])
async def test_a_refused_body_is_read_while_it_keeps_coming_but_not_for_ever(
    node, monkeypatch, query, status, piece, open_s
):
    monkeypatch.setattr(connection, "LINGER_S_MAX", 1900.0)
    loop = asyncio.get_running_loop()
    clock_s, skipped_s = loop.time, 0
    monkeypatch.setattr(loop, "time", lambda: clock_s() + skipped_s)
    async with serving(node) as server, connected(server) as talk:
        headers = {"Content-Type": "a/b", "Content-Length": 2**30}
        assert (await talk.ask("PUT", K + query, headers)).status == status
        [client] = server.connections.open
        while server.connections.open and skipped_s <= open_s:
            client.data_received(piece)
            skipped_s += 400
            for _ in range(5):  # turns of the loop, for the timer and the close
                await asyncio.sleep(0)
        assert skipped_s == open_s
