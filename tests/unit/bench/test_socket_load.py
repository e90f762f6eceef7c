"""The load generator of the benchmark beside Cassandra, against a mock HTTP server."""

import json
import socket
import threading
from contextlib import contextmanager, suppress

import pytest

from dynamo.bench.schedule import PlannedRequest
from tests.benchmarks.http_store import HttpStore
from tests.benchmarks.socket_load import VALUE_BYTES, Clients, WrongReply, value_of

READ = PlannedRequest(False, 7)


def reply(status, body):
    return b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body)


@contextmanager
def one_client(answer):
    """A client of a server that replies to each request with `answer()`."""

    def serve():
        with listener.accept()[0] as link, suppress(ConnectionError):
            while link.recv(4096):
                link.sendall(answer())

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = threading.Thread(target=serve, daemon=True)
        server.start()
        with Clients(HttpStore([listener.getsockname()[1]]), 1, [0]) as clients:
            yield clients
        server.join(10)


def test_latency_during_stall_is_measured_from_scheduled_time():
    resumed = threading.Event()

    def answer():
        resumed.wait(10)
        return reply(200, value_of(READ.key))

    with one_client(answer) as clients:
        outcome = clients.run([READ] * 99, duration_s=0.1, rate=200, events=[(0.2, resumed.set)])
    # All were due in the first 0.1 s. From its sending, only the first would be slow.
    assert len(outcome.latencies_s) == 20
    assert min(outcome.latencies_s) >= 0.1
    assert outcome.percentile_ms(99.9) >= 200


@pytest.mark.parametrize("wrong", [reply(200, value_of(8)), reply(404, b"")], ids=["value", "404"])
def test_wrong_reply_aborts_run(wrong):
    with one_client(lambda: wrong) as clients, pytest.raises(WrongReply):
        clients.run([READ])


def test_error_response_is_counted_and_run_continues():
    replies = iter([reply(503, b"busy"), reply(200, value_of(READ.key))])
    with one_client(replies.__next__) as clients:
        outcome = clients.run([READ, READ])
    assert [request for request, _ in outcome.failures] == [READ]
    assert len(outcome.latencies_s) == 1


def test_values_are_fixed_size_json_and_differ_by_key():
    assert {len(value_of(key)) for key in range(100)} == {VALUE_BYTES}
    assert len({json.loads(value_of(key))[0]["sku"] for key in range(100)}) == 100
