"""One connection of the load generator, with a transport in memory and a manual clock."""

import asyncio
from typing import cast

import pytest

from dynamo.bench.connection import BenchConnection, ContextConnection, PhaseState
from dynamo.bench.plan import BenchPlan, NodeAddress
from dynamo.bench.requests import BenchRequestEncoder
from dynamo.bench.schedule import ClosedLoop, OpenLoop, PlannedRequest, RequestSchedule
from dynamo.bench.tally import BenchResults

NODE = NodeAddress(host="a", port=1)
PLAN = BenchPlan(
    nodes=(NODE,),
    bucket_type="default",
    bucket="b",
    connections=1,
    rate=None,
    read_fraction=0.5,
    keys=3,
    value_bytes=1,
    contexts=False,
    n_val=None,
    quorums=(),
    duration_s=1.0,
    warmup_s=0.0,
    timeout_s=1.0,
    deadline_s=None,
    preload=False,
    seed=1,
)
REQUESTS = BenchRequestEncoder(PLAN, NODE)
STORED = b"HTTP/1.1 204 No Content\r\n\r\n"
SHOWN = b"HTTP/1.1 200 OK\r\nX-Riak-Vclock: AQI=\r\nContent-Length: 2\r\n\r\nhi"
MISSING = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"
FAILED = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n"


class Wire:
    """A transport that records what is written."""

    def __init__(self) -> None:
        self.written: list[bytes] = []
        self.aborted = False

    def write(self, data: bytes) -> None:
        self.written.append(data)

    def is_closing(self) -> bool:
        return self.aborted

    def abort(self) -> None:
        self.aborted = True


class Script:
    """Given requests, and a record of those that failed."""

    def __init__(self, *choices: PlannedRequest) -> None:
        self.failures: list[PlannedRequest] = []
        self._choices = list(choices)

    def next(self) -> PlannedRequest | None:
        return self._choices.pop(0) if self._choices else None

    def record_failure(self, choice: PlannedRequest) -> None:
        self.failures.append(choice)


class Rig:
    """A new connection with its surroundings."""

    def __init__(self, work: Script, kind: type[BenchConnection], pace: RequestSchedule) -> None:
        self.now_s = 10.0
        self.work = work
        self.tally = BenchResults(start_s=0.0)
        self.wire = Wire()
        self.phase = PhaseState(
            pace=pace,
            work=work,
            tally=self.tally,
            keys=[b"k0", b"k1", b"k2"],
            now_s=lambda: self.now_s,
        )
        self.connection = kind(self.phase, REQUESTS)
        self.connection.connection_made(cast("asyncio.BaseTransport", self.wire))

    def answers(self) -> dict[str, tuple[dict[int, int], dict[str, int], dict[int, int]]]:
        return {
            str(operation): (
                {status: count for status, count in enumerate(tally.statuses) if count},
                dict(tally.failures),
                tally.latency_counts(),
            )
            for operation, tally in self.tally.tallies_by_request_kind()
        }


READ_0, READ_1 = PlannedRequest(False, 0), PlannedRequest(False, 1)
WRITE_0, WRITE_2 = PlannedRequest(True, 0), PlannedRequest(True, 2)


def rig(
    *choices: PlannedRequest,
    kind: type[BenchConnection] = BenchConnection,
    pace: RequestSchedule | None = None,
) -> Rig:
    return Rig(Script(*choices), kind, pace or ClosedLoop(end_s=100.0))


async def test_next_request_is_sent_after_complete_response() -> None:
    made = rig(READ_0, WRITE_2)
    assert made.wire.written == [REQUESTS.read(b"k0")]
    made.now_s = 10.001
    made.connection.data_received(SHOWN[:-1])
    assert len(made.wire.written) == 1
    made.now_s = 10.002
    made.connection.data_received(SHOWN[-1:])
    assert made.wire.written[1:] == [REQUESTS.write(b"k2")]
    made.now_s = 10.005
    made.connection.data_received(STORED)
    answers = made.answers()
    assert answers["read"][0] == {200: 1}
    assert list(answers["read"][2]) == [pytest.approx(2000, abs=1)]
    assert list(answers["write"][2]) == [pytest.approx(3000, abs=1)]


async def test_connection_without_work_joins_idle_pool() -> None:
    made = rig(READ_0)
    assert not made.phase.idle
    made.connection.data_received(SHOWN)
    assert made.phase.idle.pop() is made.connection
    assert made.connection.sent_s is None


async def test_nothing_is_sent_after_end_time() -> None:
    made = rig(READ_0, READ_1, pace=ClosedLoop(end_s=10.5))
    made.now_s = 10.6
    made.connection.data_received(SHOWN)
    assert len(made.wire.written) == 1


async def test_open_loop_latency_starts_at_scheduled_time() -> None:
    made = rig(READ_0, READ_1, pace=OpenLoop(rate=1.0, start_s=8.0, end_s=100.0))
    made.now_s = 10.25
    made.connection.data_received(SHOWN)
    assert made.answers()["read"][2] == {2_250_000: 1}


async def test_failed_write_is_reported_to_workload() -> None:
    made = rig(WRITE_0, WRITE_2)
    made.connection.data_received(FAILED)
    made.connection.data_received(STORED)
    assert made.work.failures == [WRITE_0]
    assert made.answers()["write"][0] == {204: 1, 503: 1}


async def test_lost_connection_fails_only_in_flight_request() -> None:
    made = rig(WRITE_0)
    made.connection.connection_lost(None)
    assert made.answers()["write"][1] == {"connection lost": 1}
    assert made.work.failures == [WRITE_0]
    assert made.connection.ended.is_set()

    idle = rig(READ_0)
    idle.connection.data_received(SHOWN)
    idle.connection.connection_lost(None)
    assert idle.answers()["read"][1] == {}
    assert not idle.phase.idle


async def test_aborted_request_records_reason() -> None:
    made = rig(READ_0)
    made.connection.abort_request("timeout")
    assert made.wire.aborted
    made.connection.connection_lost(None)
    assert made.answers()["read"][1] == {"timeout": 1}
    assert not made.connection.left


@pytest.mark.parametrize("data", [b"220 mail ESMTP\r\n", SHOWN + SHOWN])
async def test_malformed_response_aborts_connection(data: bytes) -> None:
    made = rig(READ_0)
    made.connection.data_received(data)
    assert made.wire.aborted
    assert not made.connection.left


async def test_connection_close_header_closes_after_response() -> None:
    made = rig(READ_0, READ_1)
    made.connection.data_received(MISSING.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"))
    assert made.wire.aborted
    assert made.connection.left
    assert made.connection.has_worked
    assert len(made.wire.written) == 1


async def test_graceful_close_waits_for_in_flight_request() -> None:
    made = rig(READ_0, READ_1)
    made.connection.leave = True
    assert not made.wire.aborted
    made.connection.data_received(SHOWN)
    assert made.wire.aborted
    made.connection.connection_lost(None)
    assert made.answers()["read"][1] == {}


async def test_closed_connection_is_removed_from_idle_pool() -> None:
    made = rig(READ_0)
    made.connection.data_received(SHOWN)
    made.connection.close()
    assert not made.phase.idle


async def test_write_with_context_reads_key_first() -> None:
    made = rig(WRITE_2, READ_1, kind=ContextConnection)
    assert made.wire.written == [REQUESTS.read(b"k2")]
    made.connection.data_received(SHOWN)
    assert made.wire.written[1:] == [REQUESTS.write_with_context(b"k2", b"AQI=")]
    made.connection.data_received(STORED)
    assert made.wire.written[2:] == [REQUESTS.read(b"k1")]
    made.connection.data_received(SHOWN)
    answers = made.answers()
    assert (answers["read"][0], answers["write"][0]) == ({200: 2}, {204: 1})


async def test_write_has_no_context_after_not_found_read() -> None:
    made = rig(WRITE_0, WRITE_2, kind=ContextConnection)
    made.connection.data_received(SHOWN)
    made.connection.data_received(STORED)
    made.connection.data_received(MISSING)
    assert made.wire.written[3:] == [REQUESTS.write(b"k2")]


async def test_write_sends_context_of_missing_key() -> None:
    made = rig(WRITE_2, kind=ContextConnection)
    made.connection.data_received(MISSING.replace(b"\r\n", b"\r\nX-Dynamo-Context: AQA=\r\n", 1))
    assert made.wire.written[1:] == [REQUESTS.write_with_context(b"k2", b"AQA=")]


async def test_write_is_skipped_if_its_read_fails() -> None:
    made = rig(WRITE_0, READ_1, kind=ContextConnection)
    made.connection.data_received(FAILED)
    assert made.wire.written[1:] == [REQUESTS.read(b"k1")]


def test_nothing_is_written_to_closing_connection() -> None:
    pace = OpenLoop(rate=1.0, start_s=20.0, end_s=30.0)
    rig = Rig(Script(PlannedRequest(True, 0)), BenchConnection, pace)
    rig.wire.abort()
    rig.connection.send_next_request(20.0, 20.0)
    rig.connection.connection_lost(None)
    assert (rig.wire.written, rig.work.failures) == ([], [PlannedRequest(True, 0)])
