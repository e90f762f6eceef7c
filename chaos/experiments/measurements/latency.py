"""Measures the latency of each mode's reads and writes, with and without the fault."""

from collections.abc import Iterable, Iterator, Sequence

from chaos.checkers.findings import Latency, ModeLatency
from chaos.checkers.recordings.recording import Operation, Trial
from chaos.checkers.recordings.windows import fault_free_window, whole_fault_window
from chaos.report.times import modes_of, quantile, requests_under_load


def summarize_latency(requests: Iterable[Operation]) -> Latency | None:
    """The latency of the requests that were served; None if none was."""
    times_ms = [1000 * request.latency_s for request in requests if request.is_answered]
    median_ms = quantile(times_ms, 0.5)
    p99_ms = quantile(times_ms, 0.99)
    if median_ms is None or p99_ms is None:
        return None
    return Latency(median_ms, p99_ms, len(times_ms))


def measure_latency(trials: Sequence[Trial], workload: str = "") -> Iterator[ModeLatency]:
    """The latency of each mode under each fault. With `workload`, only its requests count.

    Trials with the same title are rounds of one measurement. The latency without the fault comes
    from the time before the fault, and from any fault-free trial with the same modes and settings.
    """
    rounds_by_title: dict[str, list[Trial]] = {}
    for trial in [trial for trial in trials if trial.head.faults] or trials:
        rounds_by_title.setdefault(trial.head.title, []).append(trial)
    for title, rounds in rounds_by_title.items():
        baselines = [trial for trial in trials if _is_baseline(trial, rounds[0])]
        without_fault = [op for trial in (*rounds, *baselines) for op in _before_fault(trial)]
        with_fault = [op for trial in rounds for op in _during_fault(trial)]
        for mode in modes_of(rounds[0]):
            reads, writes = _summarize_mode(without_fault, mode, workload)
            fault_reads, fault_writes = _summarize_mode(with_fault, mode, workload)
            if reads or writes or fault_reads or fault_writes:
                yield ModeLatency(title, mode, reads, fault_reads, writes, fault_writes)


def _is_baseline(candidate: Trial, trial: Trial) -> bool:
    if candidate.head.faults or not trial.head.faults:
        return False
    return (candidate.head.modes, candidate.head.settings) == (
        trial.head.modes,
        trial.head.settings,
    )


def _before_fault(trial: Trial) -> list[Operation]:
    """The requests that no fault can have delayed, because they had already returned."""
    window = fault_free_window(trial)
    return [op for op in requests_under_load(trial) if window.contains(op.returned_s)]


def _during_fault(trial: Trial) -> list[Operation]:
    window = whole_fault_window(trial)
    return [op for op in requests_under_load(trial) if window and window.contains(op.invoked_s)]


def _summarize_mode(
    requests: Sequence[Operation], mode: str, workload: str
) -> tuple[Latency | None, Latency | None]:
    """The latency of a mode's reads, and of its writes."""
    own = [op for op in requests if op.mode == mode and workload in ("", op.workload)]
    reads = summarize_latency(op for op in own if not op.is_write)
    return reads, summarize_latency(op for op in own if op.is_write)
