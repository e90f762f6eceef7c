"""Counting and summing up the results of requests."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from rich.console import Console

from dynamo.bench.plan import BenchPlan, NodeAddress
from dynamo.bench.report import to_json, to_table, to_table_by_second
from dynamo.bench.summary import AnswersInSecond, BenchSummary, CpuUse, summarize
from dynamo.bench.tally import BenchResults

NO_CPU = CpuUse(node_pids=(), nodes_s=None, unknown="not asked", load_s=0.0)


def sum_up(tally: BenchResults, *, duration_s: float = 2.0, cpu: CpuUse = NO_CPU) -> BenchSummary:
    return summarize(tally, duration_s=duration_s, never_sent=0, cpu=cpu, rss_bytes_max={7: 2**20})


def some_tally() -> BenchResults:
    tally = BenchResults(start_s=100.0)
    for latency_ms in range(1, 101):
        tally.record_answer(False, 200, 100.0, 100.0 + latency_ms / 1000)
    tally.record_answer(True, 204, 101.0, 101.5)
    tally.record_answer(True, 503, 101.0, 101.7)
    tally.record_no_answer(True, "timeout", 100.0, 101.9)
    tally.dials_failed["refused"] += 3
    return tally


def test_reads_and_writes_are_counted_separately() -> None:
    operations = sum_up(some_tally()).operations
    assert (operations["read"].ok, operations["read"].failed) == (100, 0)
    assert (operations["write"].ok, operations["write"].failed) == (1, 2)
    assert operations["write"].statuses == {204: 1, 503: 1}
    assert operations["write"].failures == {"timeout": 1}
    assert operations["read"].ok_per_s == 50.0


def test_percentiles_include_only_successful_requests() -> None:
    operations = sum_up(some_tally()).operations
    reads, writes = operations["read"].latencies, operations["write"].latencies
    assert reads is not None
    assert writes is not None
    assert reads.p50_ms == pytest.approx(50, abs=0.0011)
    assert reads.p99_ms == pytest.approx(99, abs=0.0011)
    assert reads.max_ms == pytest.approx(100, abs=0.0011)
    assert reads.mean_ms == pytest.approx(50.5, abs=0.0011)
    assert writes.p50_ms == pytest.approx(500, abs=0.0011)


def test_per_second_summary_includes_empty_seconds() -> None:
    tally = BenchResults(start_s=100.0)
    tally.record_answer(False, 200, 100.0, 100.9)
    tally.record_no_answer(True, "timeout", 100.0, 103.0)
    assert sum_up(tally, duration_s=2.0).seconds == (
        AnswersInSecond(second=0, ok=1, failed=0, p50_ms=900, p99_ms=900, max_ms=900),
        AnswersInSecond(second=1, ok=0, failed=0),
        AnswersInSecond(second=2, ok=0, failed=0),
        AnswersInSecond(second=3, ok=0, failed=1),
    )


def test_table_by_second_shows_the_percentiles_of_each_second() -> None:
    console = Console(width=80, force_terminal=False)
    with console.capture() as captured:
        console.print(to_table_by_second(sum_up(some_tally(), duration_s=3.0)))
    assert [line.split() for line in captured.get().splitlines()[1:]] == [
        ["0", "100", "0", "50.00", "99.00", "100.00"],
        ["1", "1", "2", "500.00", "500.00", "500.00"],
        ["2", "0", "0", "-", "-", "-"],
    ]


def test_response_after_deadline_is_counted_as_late() -> None:
    tally = BenchResults(start_s=100.0, deadline_s=0.5)
    tally.record_answer(True, 204, 100.0, 100.4)
    tally.record_answer(True, 204, 100.0, 100.6)
    tally.record_answer(True, 503, 100.0, 100.6)
    summary = sum_up(tally)
    writes = summary.operations["write"]
    assert (writes.ok, writes.late, writes.failed) == (1, 1, 1)
    assert (summary.ok, summary.late, summary.failed) == (1, 1, 1)
    assert writes.latencies is not None
    assert writes.latencies.max_ms == pytest.approx(400, rel=0.01)
    assert writes.statuses == {204: 2, 503: 1}


def test_requests_started_during_warmup_are_excluded() -> None:
    tally = BenchResults(start_s=100.0)
    tally.record_answer(False, 200, 99.9, 100.1)
    tally.record_answer(False, 503, 99.9, 100.1)
    tally.record_no_answer(False, "timeout", 99.9, 100.1)
    summary = sum_up(tally)
    assert (summary.ok, summary.failed) == (0, 0)
    assert summary.operations["read"].latencies is None
    assert tally.ok == 1


@pytest.mark.parametrize(
    ("is_write", "status", "ok"),
    [
        (False, 200, True),
        (False, 300, True),
        (False, 404, True),
        (False, 400, False),
        (False, 503, False),
        (True, 204, True),
        (True, 404, False),
        (True, 412, False),
        (True, 500, False),
    ],
)
def test_success_depends_on_operation_and_status(is_write: bool, status: int, ok: bool) -> None:
    tally = BenchResults(start_s=0.0)
    assert tally.record_answer(is_write, status, 1.0, 2.0) is ok
    summary = sum_up(tally)
    assert (summary.ok, summary.failed) == (int(ok), int(not ok))


@settings(deadline=None, max_examples=50)
@given(st.lists(st.integers(0, 5_000_000), min_size=1, max_size=60), st.integers(1, 20))
def test_histogram_merge_preserves_all_latencies(latencies_us: list[int], every: int) -> None:
    folded, plain = BenchResults(start_s=0.0), BenchResults(start_s=0.0)
    for number, latency_us in enumerate(latencies_us):
        for tally in (folded, plain):
            tally.record_answer(False, 200, 0.0, latency_us / 1e6)
        if number % every == 0:
            for _, answers in folded.tallies_by_request_kind():
                answers.merge_into_histogram()
    counts = [
        [answers.latency_counts() for _, answers in tally.tallies_by_request_kind()]
        for tally in (folded, plain)
    ]
    assert counts[0] == counts[1]
    assert sum(counts[0][0].values()) == len(latencies_us)


def test_histogram_merge_happens_only_above_threshold(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo.bench.tally._FOLD_AT", 3)
    tally = BenchResults(start_s=0.0)
    for _ in range(5):
        tally.record_answer(False, 200, 0.0, 0.001)
        tally.merge_into_histogram()
    reads = dict(tally.tallies_by_request_kind())
    assert [len(answers.latencies_us) for answers in reads.values()] == [1, 0]
    assert sum_up(tally).ok == 5


def test_cpu_time_is_reported_per_successful_operation() -> None:
    cpu = CpuUse(node_pids=(7, 8), nodes_s=0.0101, unknown="", load_s=0.00202)
    summary = sum_up(some_tally(), cpu=cpu).cpu
    assert summary.nodes_us == pytest.approx(100)
    assert summary.load_us == pytest.approx(20)
    assert summary.node_pids == (7, 8)


def test_failures_are_listed_by_frequency() -> None:
    assert some_tally().describe_failures() == "refused: 3, timeout: 1, status 503: 1"
    assert BenchResults(start_s=0.0).describe_failures() == ""


def test_empty_run_can_be_summarized() -> None:
    summary = sum_up(BenchResults(start_s=0.0))
    assert (summary.ok, summary.failed, summary.cpu.nodes_us) == (0, 0, None)


def a_plan() -> BenchPlan:
    return BenchPlan(
        nodes=(NodeAddress(host="a", port=1),),
        bucket_type="default",
        bucket="b",
        connections=32,
        rate=None,
        read_fraction=0.5,
        keys=10,
        value_bytes=4,
        contexts=False,
        n_val=3,
        quorums=(("r", "2"),),
        duration_s=2.0,
        warmup_s=0.0,
        timeout_s=1.0,
        deadline_s=None,
        preload=False,
        seed=7,
    )


def test_json_contains_plan_and_result() -> None:
    document = json.loads(to_json(a_plan(), sum_up(some_tally())))
    assert document["plan"]["connections"] == 32
    assert document["plan"]["quorums"] == [["r", "2"]]
    result = document["result"]
    assert result["operations"]["write"]["statuses"] == {"204": 1, "503": 1}
    assert result["seconds"][1] == {"second": 1, "ok": 1, "failed": 2} | dict.fromkeys(
        ("p50_ms", "p99_ms", "max_ms"), 500
    )
    assert result["cpu"]["unknown"] == "not asked"


def test_table_shows_results_and_failures() -> None:
    console = Console(width=60, record=True, quiet=False, file=None, force_terminal=False)
    with console.capture() as captured:
        console.print(to_table(sum_up(some_tally())), crop=False)
    text = captured.get()
    for figure in ("101 ok", "2 failed", "503: 1", "timeout: 1", "refused: 3", "1 MiB"):
        assert figure in text
    assert "deadline" not in text
    late = BenchResults(start_s=0.0, deadline_s=0.5)
    late.record_answer(True, 204, 0.0, 0.6)
    with console.capture() as captured:
        console.print(to_table(sum_up(late)), crop=False)
    assert "deadline: 1" in captured.get()


@pytest.mark.parametrize(
    ("status", "read_ok", "write_ok"),
    [(200, True, True), (204, True, True), (300, True, True), (404, True, False)]
    + [(status, False, False) for status in (301, 304, 400, 412, 500, 503)],
)
def test_record_answer_classifies_status_for_reads_and_writes(
    status: int, read_ok: bool, write_ok: bool
) -> None:
    tally = BenchResults(start_s=0.0)
    assert tally.record_answer(False, status, 1.0, 2.0) is read_ok
    assert tally.record_answer(True, status, 1.0, 2.0) is write_ok
