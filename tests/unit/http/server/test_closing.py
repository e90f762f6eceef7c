"""A client gets its answer although one direction of the connection ends early."""

import pytest

from dynamo.http.server import connection
from tests.unit.http.nodes import HeldReads, running, until
from tests.unit.http.talk import talking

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
