"""The result of a run: percentiles, rates, failures, CPU per operation. Pure."""

from bisect import bisect_left
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import accumulate
from math import ceil

from dynamo.bench.tally import BenchResults, OperationTally


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchLatencies:
    """Percentiles of successful requests, in milliseconds."""

    mean_ms: float
    p50_ms: float
    p90_ms: float
    p99_ms: float
    p999_ms: float
    max_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class OperationSummary:
    """The results of one kind of request.

    Attributes:
        ok: successes within the deadline.
        late: successes after the deadline.
        statuses: number of answers by HTTP status.
        failures: number of requests without an answer, by reason.
        latencies: None without successes.
    """

    ok: int
    late: int
    failed: int
    ok_per_s: float
    latencies: BenchLatencies | None
    statuses: Mapping[int, int]
    failures: Mapping[str, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class CpuUse:
    """The total CPU seconds of the nodes and of the load generator in the measured time.

    `nodes_s` is None if it could not be measured, and `unknown` then says why.
    """

    node_pids: tuple[int, ...]
    nodes_s: float | None
    unknown: str
    load_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class CpuPerOperation:
    """CPU time per successful operation, in the measured time.

    Attributes:
        node_pids: the node processes.
        nodes_us: CPU time of all nodes together; None if unknown.
        unknown: why `nodes_us` is unknown; "" if it is known.
        load_us: CPU time of the load generator.
    """

    node_pids: tuple[int, ...]
    nodes_us: float | None
    unknown: str
    load_us: float


@dataclass(frozen=True, slots=True, kw_only=True)
class AnswersInSecond:
    """The responses that arrived in one second. The latencies are None if none succeeded."""

    second: int
    ok: int
    failed: int
    p50_ms: float | None = None
    p99_ms: float | None = None
    max_ms: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchSummary:
    """The whole result of a run.

    Attributes:
        duration_s: the measured time.
        never_sent: requests of an open loop that were due while no connection was free.
        dials_failed: number of failed connection attempts, by reason.
        rss_bytes_max: peak memory by node process.
    """

    duration_s: float
    ok: int
    late: int
    failed: int
    never_sent: int
    ok_per_s: float
    operations: Mapping[str, OperationSummary]
    dials_failed: Mapping[str, int]
    cpu: CpuPerOperation
    rss_bytes_max: Mapping[int, int]
    seconds: tuple[AnswersInSecond, ...]


def summarize(
    tally: BenchResults,
    *,
    duration_s: float,
    never_sent: int,
    cpu: CpuUse,
    rss_bytes_max: Mapping[int, int],
) -> BenchSummary:
    """Compute the result from a tally and the CPU times of `duration_s` of load."""
    operations = {
        str(operation): _summarize_operation(answers, duration_s)
        for operation, answers in tally.tallies_by_request_kind()
    }
    ok = sum(operation.ok for operation in operations.values())
    us_per_operation = 1e6 / max(1, ok)
    return BenchSummary(
        duration_s=duration_s,
        ok=ok,
        late=sum(operation.late for operation in operations.values()),
        failed=sum(operation.failed for operation in operations.values()),
        never_sent=never_sent,
        ok_per_s=ok / duration_s,
        operations=operations,
        dials_failed=dict(tally.dials_failed),
        cpu=CpuPerOperation(
            node_pids=cpu.node_pids,
            nodes_us=None if cpu.nodes_s is None else cpu.nodes_s * us_per_operation,
            unknown=cpu.unknown,
            load_us=cpu.load_s * us_per_operation,
        ),
        rss_bytes_max=dict(rss_bytes_max),
        seconds=_counts_by_second(tally, duration_s),
    )


def _summarize_operation(answers: OperationTally, duration_s: float) -> OperationSummary:
    counts = answers.latency_counts()
    ok = sum(counts.values())
    statuses = {status: count for status, count in enumerate(answers.statuses) if count}
    return OperationSummary(
        ok=ok,
        late=answers.late,
        failed=sum(statuses.values()) - ok - answers.late + answers.failures.total(),
        ok_per_s=ok / duration_s,
        latencies=summarize_latencies(counts) if ok else None,
        statuses=statuses,
        failures=dict(answers.failures),
    )


def nearest_rank(count: int, percent: float) -> int:
    """The position of a percentile among `count` sorted values, counted from 1."""
    return ceil(round(count * percent / 100, 6))  # 99.9% of 1000 is not exact in floats


def summarize_latencies(counts: Mapping[int, int]) -> BenchLatencies:
    """Summarize a non-empty histogram of request counts by latency in microseconds."""
    latencies_us = sorted(counts)
    up_to = list(accumulate(counts[latency_us] for latency_us in latencies_us))
    total = up_to[-1]

    def percentile_ms(percent: float) -> float:
        return latencies_us[bisect_left(up_to, nearest_rank(total, percent))] / 1000

    return BenchLatencies(
        mean_ms=sum(latency_us * count for latency_us, count in counts.items()) / total / 1000,
        p50_ms=percentile_ms(50),
        p90_ms=percentile_ms(90),
        p99_ms=percentile_ms(99),
        p999_ms=percentile_ms(99.9),
        max_ms=max(counts) / 1000,
    )


def _counts_by_second(tally: BenchResults, duration_s: float) -> tuple[AnswersInSecond, ...]:
    # The last answers may arrive after the end, and count in the second of their arrival.
    last = max([ceil(duration_s) - 1, *tally.ok_by_second, *tally.failed_by_second])
    latencies = tally.latencies_by_second.summaries()
    return tuple(
        AnswersInSecond(
            second=second,
            ok=tally.ok_by_second[second],
            failed=tally.failed_by_second[second],
            **(latencies[second]._asdict() if second in latencies else {}),
        )
        for second in range(last + 1)
    )
