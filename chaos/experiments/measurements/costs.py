"""Measures what an experiment file's faults cost, and checks the file's expectations.

`impact.py` defines the costs. Some of them also occur without any fault, so they are reported next
to the results of a fault-free baseline trial.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from chaos.checkers.findings import Finding, Observation, Proportion, ReportTable, Unknown
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Operation, RecoveryOutcome, Trial
from chaos.checkers.recordings.windows import (
    TAIL_S,
    Window,
    detected_fault_window,
    fault_window,
    whole_fault_window,
)
from chaos.checkers.rules.staleness import reads_in_window
from chaos.checkers.support.messages import join_words
from chaos.checkers.support.missed_writes import acknowledged_writes
from chaos.checkers.support.objects import select_plain_objects
from chaos.experiments.file_format import UNLIMITED, Quorum
from chaos.experiments.measurements.availability import load_end_s
from chaos.experiments.measurements.impact import (
    check_conflicts,
    check_reads,
    check_writes,
    count_most_siblings,
)
from chaos.experiments.measurements.latency import measure_latency
from chaos.report.recovery import measure_recovery
from chaos.report.times import fault_spans, requests_under_load
from chaos.report.words import percent
from dynamo.core.reports.wording import pluralize


class _Cost(NamedTuple):
    """The wording of one cost.

    Attributes:
        subject: what is counted.
        clause: follows a count or percentage.
        affected: describes a request that incurred the cost.
        unaffected: describes a request that did not.
    """

    subject: str
    clause: str
    affected: str
    unaffected: str


_COSTS: Final = {
    "refused": _Cost("request", "requests fail", "failed", "succeeded"),
    "stale": _Cost("read", "reads are stale", "missed", "was not stale"),
    "lost": _Cost(
        "acknowledged write",
        "acknowledged writes are lost",
        "was acknowledged and then lost",
        "was not lost",
    ),
    "conflicts": _Cost("read", "reads return siblings", "returned siblings", "had no conflict"),
}
"""The costs that are percentages of requests."""

_AMOUNTS: Final = {
    "siblings": "the key with the most siblings has {range}",
    "convergence_s": "replicas converge in {range} s",
    "median_ms": "the median latency is {range} ms",
    "p99_ms": "the 99th percentile of latency is {range} ms",
}
"""The wording of the other costs."""


class _Case(NamedTuple):
    """A request, and whether it incurred a cost. `missed` is the write that a stale read missed."""

    request: Operation
    is_affected: bool
    missed: Operation | None = None


_CasesByCost = Mapping[str, Sequence[_Case]]


def describe_expectation(quorum: Quorum, cost: str) -> str:
    """An expectation in words, such as `with sloppy 3/2/2, at most 5% of reads are stale`."""
    least, most = quorum.expect.ranges()[cost]
    is_open = most == (100 if cost in _COSTS else UNLIMITED)
    allowed = f"at least {least:g}" if is_open else f"{least:g} to {most:g}"
    allowed = allowed if least else f"at most {most:g}"
    if cost in _AMOUNTS:
        return f"with {quorum.mode.name}, {_AMOUNTS[cost].format(range=allowed)}"
    return f"with {quorum.mode.name}, {allowed}% of {_COSTS[cost].clause}"


def measure_costs(
    trial: Trial, quorums: Sequence[Quorum], baseline: Trial | None
) -> Iterator[Finding]:
    """Report the costs during and after the fault, and check the expectations after detection."""
    whole = whole_fault_window(trial)
    assert whole is not None
    checked = _expectation_window(trial)
    excludes_start = checked.from_s != whole.from_s
    results = {window: _collect_cases(trial, window, quorums) for window in {checked, whole}}
    after = _collect_cases(
        trial, Window(fault_spans(trial)[-1].until_s, load_end_s(trial)), quorums
    )
    usual = _collect_baseline_cases(baseline, quorums)
    for number, quorum in enumerate(quorums):
        cases = results[checked][number]
        yield from _summarize(quorum, cases, results[whole][number], usual[number])
        for cost in quorum.expect.ranges():
            if cost in _AMOUNTS:
                yield _check_amount(trial, quorum, cost)
                continue
            is_partial = excludes_start and cost in ("refused", "stale")
            remark = "counted after detection" if is_partial else ""
            yield _check_expectation(trial, quorum, cost, cases[cost], remark)
            if is_partial:
                yield from _explain_window(quorum, cost, cases[cost], results[whole][number][cost])
    for quorum, cases in zip(quorums, after, strict=True):
        yield from _summarize_recovery(quorum, cases)
    yield _tabulate("What the faults cost", checked, quorums, results[checked], usual)
    if excludes_start:
        title = "What the faults cost, including the time before detection"
        yield _tabulate(title, whole, quorums, results[whole], usual)


def _expectation_window(trial: Trial) -> Window:
    """Like `steady_fault_window`, but it also covers a fault that is brief or never detected."""
    window = detected_fault_window(trial) or fault_window(trial)
    assert window is not None
    halfway_s = (window.from_s + window.until_s) / 2
    return Window(window.from_s, max(window.until_s - TAIL_S, halfway_s))


def _summarize(
    quorum: Quorum, checked: _CasesByCost, whole: _CasesByCost, baseline: _CasesByCost
) -> Iterator[Observation]:
    shares: dict[str, object] = {}
    for prefix, by_cost in (("", checked), ("whole_fault_", whole), ("baseline_", baseline)):
        for cost, cases in by_cost.items():
            shares[f"{prefix}{cost}_percent"] = _affected_percent(cases)
            shares[f"{prefix}{cost}"] = _count_affected(cases)
    clauses = [
        f"{{whole_fault_{cost}}} {_COSTS[cost].clause}"
        + (f" ({{baseline_{cost}}} without faults)" if baseline.get(cost) else "")
        for cost in whole
        if whole[cost]
    ]
    if clauses:
        template = f"With {{mode}}, {join_words(clauses)}."
        yield Observation(template, {"mode": quorum.mode.name, **shares}, is_detail=True)


def _explain_window(
    quorum: Quorum, cost: str, checked: Sequence[_Case], whole: Sequence[_Case]
) -> Iterator[Observation]:
    """Explain a verdict that the table, which covers the whole fault, seems to contradict."""
    least, most = quorum.expect.ranges()[cost]
    shares = (_affected_percent(checked), _affected_percent(whole))
    if len({least <= share <= most for share in shares if share is not None}) > 1:
        yield Observation(
            f"With {{mode}}, {{checked}} {_COSTS[cost].clause} after the fault is detected, and"
            " {whole} during the whole fault. The file's limit applies only after detection.",
            {
                "mode": quorum.mode.name,
                "checked": _count_affected(checked),
                "whole": _count_affected(whole),
            },
        )


def _summarize_recovery(quorum: Quorum, after: _CasesByCost) -> Iterator[Observation]:
    """Report the costs after the fault, prominently if they exceed a limit for the fault itself."""
    values: dict[str, object] = {"mode": quorum.mode.name}
    clauses = []
    exceeds_limit = False
    for cost in ("refused", "stale"):
        if (share := _affected_percent(after[cost])) is not None:
            values[f"after_fault_{cost}_percent"] = share
            values[f"after_fault_{cost}"] = _count_affected(after[cost])
            clauses.append(f"{{after_fault_{cost}}} {_COSTS[cost].clause}")
            _, most = quorum.expect.ranges().get(cost, (0, 100))
            exceeds_limit |= share > most
    if clauses:
        template = f"After the fault, {join_words(clauses)} with {{mode}}."
        if exceeds_limit:
            template += " This exceeds the file's limit, which applies only during the fault."
        yield Observation(template, values, is_detail=not exceeds_limit)


def _check_expectation(
    trial: Trial, quorum: Quorum, cost: str, cases: Sequence[_Case], remark: str
) -> RuleOutcome:
    """Check one expected range.

    Above the maximum, every affected request is a violation. Below the minimum no single request is
    to blame, so the last unaffected one serves as the example.
    """
    least, most = quorum.expect.ranges()[cost]
    share = _affected_percent(cases)
    examples = []
    if share is not None and share > most:
        examples = [case for case in cases if case.is_affected]
    elif share is not None and share < least:
        examples = [case for case in cases if not case.is_affected][-1:]
    rule = Rule(describe_expectation(quorum, cost), _COSTS[cost].subject, needs_cases=True)
    breaches = [_describe_example(case, _COSTS[cost]) for case in examples]
    numbers = {f"{cost}_percent": share}
    unknown = _describe_unchecked_writes(trial, quorum, cases) if cost == "lost" else ""
    return rule.judge(trial, len(cases), numbers, breaches=breaches, unknown=unknown, remark=remark)


def _describe_unchecked_writes(trial: Trial, quorum: Quorum, cases: Sequence[_Case]) -> str:
    """A limit on lost writes holds only if the fate of every acknowledged write is known."""
    writes = acknowledged_writes(select_plain_objects(trial).operations)
    unchecked = sum(write.mode == quorum.mode.name for write in writes) - len(cases)
    return f"{pluralize(unchecked, 'acknowledged write')} could not be checked" if unchecked else ""


def _check_amount(trial: Trial, quorum: Quorum, cost: str) -> RuleOutcome:
    """Check the expected number of siblings, the latency, or the time to converge."""
    least, most = quorum.expect.ranges()[cost]
    rule = Rule(describe_expectation(quorum, cost), "measurement", needs_cases=True)
    if cost == "siblings":
        siblings = count_most_siblings(trial, quorum.mode.name)
        if siblings is None:
            return rule.judge(trial)
        return rule.judge(trial, 1, {"most_siblings": siblings}, holds=least <= siblings <= most)
    if cost in ("median_ms", "p99_ms"):
        return _check_latency(trial, quorum, cost, rule)
    time = measure_recovery(trial, quorum.mode.name)
    if time is None:
        return rule.judge(trial, unknown="the time to converge was not measured")
    if isinstance(time, Unknown):
        return rule.judge(trial, unknown=time.reason)
    if time.is_upper_bound and (time.seconds > most or 0 < least <= time.seconds):
        return rule.judge(trial, unknown=f"the lab could only measure the time as {time}")
    if time.has_converged:
        numbers = {"time_to_converge_s": time.seconds}
        return rule.judge(trial, 1, numbers, holds=least <= time.seconds <= most)
    remark = f"the replicas had not converged after {time.seconds:.1f} s"
    if time.outcome is RecoveryOutcome.INTERRUPTED and time.seconds <= most:
        return rule.judge(trial, unknown=f"{remark}, when the next fault began")
    return rule.judge(trial, 1, holds=False, remark=remark)


def _check_latency(trial: Trial, quorum: Quorum, statistic: str, rule: Rule) -> RuleOutcome:
    """Check the latency of reads or of writes during the fault, whichever is higher."""
    least, most = quorum.expect.ranges()[statistic]
    times_ms = [
        getattr(latency, statistic)
        for row in measure_latency([trial])
        if row.mode == quorum.mode.name
        for latency in (row.reads_during_fault, row.writes_during_fault)
        if latency is not None
    ]
    if not times_ms:
        return rule.judge(trial, unknown="no request succeeded during the fault")
    return rule.judge(trial, 1, {statistic: max(times_ms)}, holds=least <= max(times_ms) <= most)


def _describe_example(case: _Case, cost: _Cost) -> Breach:
    text = f"{case.request.label} {cost.affected if case.is_affected else cost.unaffected}"
    if case.missed is None:
        return Breach(text, (case.request.index,))
    return Breach(f"{text} {case.missed.label}", (case.missed.index, case.request.index))


def _count_affected(cases: Sequence[_Case]) -> Proportion:
    return Proportion(sum(case.is_affected for case in cases), len(cases))


def _affected_percent(cases: Sequence[_Case]) -> float | None:
    return percent(sum(case.is_affected for case in cases), len(cases))


def _tabulate(
    title: str,
    window: Window,
    quorums: Sequence[Quorum],
    results: Sequence[_CasesByCost],
    baselines: Sequence[_CasesByCost],
) -> ReportTable:
    records = []
    for quorum, result, baseline in zip(quorums, results, baselines, strict=True):
        record: dict[str, object] = {"mode": quorum.mode.name}
        for cost in _COSTS:
            for column, by_cost in ((cost, result), (f"{cost}_without_faults", baseline)):
                if cost in by_cost:
                    record[column] = _affected_percent(by_cost[cost]), len(by_cost[cost])
        records.append(record)
    description = (
        f"Requests and successful reads are counted from {window.description}, and acknowledged"
        " writes over the whole trial. Conflicts are counted from the start of the fault."
    )
    if any(baselines):
        description += " The baseline trial ran the same load without faults."
    return ReportTable(title, description, records, "{}% of {}")


def _collect_baseline_cases(trial: Trial | None, quorums: Sequence[Quorum]) -> list[_CasesByCost]:
    sent_s = [request.invoked_s for request in requests_under_load(trial)] if trial else []
    if trial is None or not sent_s:
        return [{} for _ in quorums]
    return _collect_cases(
        trial, Window(min(sent_s), math.nextafter(max(sent_s), math.inf)), quorums
    )


def _collect_cases(trial: Trial, window: Window, quorums: Sequence[Quorum]) -> list[_CasesByCost]:
    """For each quorum setting, the requests that could have incurred each cost."""
    by_index = {op.index: op for op in trial.operations}
    reads = reads_in_window(check_reads(trial), *window)
    by_cost = {
        "refused": [_Case(op, not op.is_answered) for op in window.select(trial)],
        "stale": [
            _Case(by_index[read.operation], True, by_index[read.missed[-1]])
            if read.is_stale
            else _Case(by_index[read.operation], False)
            for read in reads
        ],
        "lost": [_Case(by_index[index], is_lost) for index, is_lost in sorted(check_writes(trial))],
        "conflicts": [
            _Case(by_index[index], has_siblings)
            for index, has_siblings in check_conflicts(trial).items()
        ],
    }
    return [
        {
            cost: [case for case in cases if case.request.mode == quorum.mode.name]
            for cost, cases in by_cost.items()
        }
        for quorum in quorums
    ]
