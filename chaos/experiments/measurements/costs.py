"""Measures what an experiment file's faults cost, and checks the file's expectations.

The costs are failed requests, stale reads and lost writes. Some of them also occur without any
fault, so they are reported next to the results of a fault-free baseline trial.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from chaos.checkers.findings import Finding, Observation, Proportion, Table
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Operation, Trial
from chaos.checkers.recordings.windows import (
    TAIL_S,
    Window,
    detected_fault_window,
    fault_window,
    whole_fault_window,
)
from chaos.checkers.rules import lost_writes
from chaos.checkers.rules.last_write_wins import find_lost_updates
from chaos.checkers.rules.staleness import check_reads_for_staleness, reads_in_window
from chaos.checkers.support.messages import join_words
from chaos.checkers.support.missed_writes import acknowledged_writes
from chaos.checkers.support.objects import select_by_conflict_mode
from chaos.experiments.file_format import Quorum
from chaos.experiments.measurements.availability import load_end_s
from chaos.report.times import fault_spans, requests_under_load
from chaos.report.words import percent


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
}


class _Case(NamedTuple):
    """A request, and whether it incurred a cost. `missed` is the write that a stale read missed."""

    request: Operation
    is_affected: bool
    missed: Operation | None = None


_CasesByCost = Mapping[str, Sequence[_Case]]


def describe_expectation(quorum: Quorum, cost: str) -> str:
    """An expectation in words, such as `with sloppy 2/2, at most 5% of reads are stale`."""
    least, most = quorum.expect.ranges()[cost]
    share = f"at least {least:g}" if most == 100 else f"{least:g} to {most:g}"
    share = share if least else f"at most {most:g}"
    return f"with {quorum.mode.name}, {share}% of {_COSTS[cost].clause}"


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
            remark = "counted after detection" if excludes_start and cost != "lost" else ""
            yield _check_expectation(trial, quorum, cost, cases[cost], remark)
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
    return rule.judge(trial, len(cases), numbers, breaches=breaches, remark=remark)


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
) -> Table:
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
        " writes over the whole trial."
    )
    if any(baselines):
        description += " The baseline trial ran the same load without faults."
    return Table(title, description, records, "{}% of {}")


def _collect_baseline_cases(trial: Trial | None, quorums: Sequence[Quorum]) -> list[_CasesByCost]:
    sent_s = [request.invoked_s for request in requests_under_load(trial)] if trial else []
    if trial is None or not sent_s:
        return [{} for _ in quorums]
    return _collect_cases(trial, Window(min(sent_s), max(sent_s)), quorums)


def _collect_cases(trial: Trial, window: Window, quorums: Sequence[Quorum]) -> list[_CasesByCost]:
    """For each quorum setting, the requests that could have incurred each cost."""
    values = select_by_conflict_mode(trial, Conflicts.SIBLINGS, Conflicts.LWW).operations
    by_index = {op.index: op for op in values}
    reads = reads_in_window(check_reads_for_staleness(values, trial.head.modes), *window)
    lost = lost_writes.find_lost_writes(trial).union(*find_lost_updates(trial).lost_by_key.values())
    by_cost = {
        "refused": [_Case(op, not op.is_answered) for op in window.select(trial)],
        "stale": [
            _Case(by_index[read.operation], True, by_index[read.missed[-1]])
            if read.is_stale
            else _Case(by_index[read.operation], False)
            for read in reads
        ],
        "lost": [_Case(op, op.index in lost) for op in acknowledged_writes(values)],
    }
    return [
        {
            cost: [case for case in cases if case.request.mode == quorum.mode.name]
            for cost, cases in by_cost.items()
        }
        for quorum in quorums
    ]
