"""Formats the result of a fault search: what it covered, or the faults and how to replay them."""

import math
import textwrap
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from chaos.errors import ClusterError
from chaos.faults.fault import Fault
from chaos.simulation.requests import SeenRequest
from chaos.testing.runs.cases import CallerFault, FaultInterval, RunResult
from chaos.testing.runs.failures import Hang
from chaos.testing.search.search import PhaseProgress, SearchCoverage, ShrunkFailure
from dynamo.core.reports.wording import list_nodes, pluralize

_WIDTH: Final = 96
_AFFECTED_ROWS_PER_END: Final = 5
_UNABRIDGED_REQUESTS_MAX: Final = 14
_KEYS_MAX: Final = 3

WHY_RUNS_DIFFER: Final = (
    "The test may keep state outside its process (a file, another database), depend on the order"
    " of a set (for strings, set PYTHONHASHSEED), or read clocks or randomness in C code."
)


def format_coverage(coverage: SearchCoverage, budget_s: float) -> str:
    """The summary of a search that found no failure: what it tried, and what it left out."""
    singles = coverage.singles
    follow_ups = coverage.follow_ups
    seeds = coverage.seeds
    requests = pluralize(coverage.requests, "request")
    if singles.done == singles.planned:
        where = f"each of {requests}" if coverage.requests > 1 else requests
        parts = [f"every single fault at {where} ({pluralize(singles.done, 'run')})"]
    else:
        parts = [f"{_count(singles, 'single fault')} at {len(coverage.reached)} of {requests}"]
    if follow_ups.planned:
        parts.append(f"{_count(follow_ups, 'fault')} at requests caused by another fault")
    if coverage.interleavings.planned:
        parts.append(_count(coverage.interleavings, "caller interleaving"))
    parts.append(_count(coverage.pairs, "pair") if coverage.pairs.planned else "no pairs")
    text = f"{', '.join(parts)}, and {_count(seeds, 'seed')} passed."
    phases = (singles, follow_ups, coverage.interleavings, coverage.pairs)
    if missed := sum(phase.missed for phase in phases):
        text += (
            f" In {pluralize(missed, 'run')} the fault was not injected, because the code under"
            " test sent fewer requests or the request had no caller to kill."
        )
    if coverage.is_cut_short:
        text += f" The {budget_s:g} s time budget cut the search short."
    return text


def describe_shortfall(coverage: SearchCoverage, budget_s: float) -> str:
    """Where the time budget stopped a search; "" if the search is complete."""
    if not coverage.is_cut_short:
        return ""
    singles = coverage.singles
    tried = _count(singles, "single fault")
    if singles.done + singles.missed == singles.planned:
        tried += ", before all planned fault combinations were tried"
    return f"the {budget_s:g} s time budget ran out after {tried}"


def format_progress(coverage: SearchCoverage) -> str:
    """Format a one-line progress report for a search."""
    if coverage.failed:
        return f"run {coverage.runs} failed; shrinking and replaying it"
    steps = {
        "seeds": coverage.seeds,
        "pairs": coverage.pairs,
        "caller interleavings": coverage.interleavings,
        "faults at new requests": coverage.follow_ups,
        "single faults": coverage.singles,
    }
    begun = (
        f"{step.done} of {step.planned} {name}" for name, step in steps.items() if step.planned
    )
    return f"{next(begun, 'the fault-free run')} passed"


def _count(progress: PhaseProgress, noun: str) -> str:
    planned = pluralize(progress.planned, noun)
    return f"{progress.done} of {planned}" if progress.done < progress.planned else planned


def format_failure(
    finding: ShrunkFailure, coverage: SearchCoverage, replay_command: str, *, is_known: bool = False
) -> str:
    """The report of a failure: its faults, its timeline, and how to replay it.

    `is_known` means that an earlier pytest session found this failure.
    """
    parts = [
        wrap_text(_headline(finding, coverage, is_known)),
        "\n".join(_fault_lines(finding.run)),
        "\n".join(_timeline(finding.run)),
        wrap_text(_advice(finding.run)),
        f"{wrap_text(_describe_repeatability(finding))}\n\n    {replay_command}",
    ]
    return "\n\n".join(filter(None, parts))


def describe_replay(run: RunResult, digest: str) -> str:
    """A note on whether a replay's trace matches the original's `digest`; "" without a digest."""
    if digest in ("", run.digest):
        return "The trace matches the original run." if digest else ""
    return wrap_text(
        "The trace differs from the original run. This is expected if the code, a library or the"
        f" marker has changed. {WHY_RUNS_DIFFER}"
    )


def describe_passed_replay(run: RunResult) -> str:
    """The summary of a replay that did not fail."""
    affected = pluralize(len(run.affected_requests), "request")
    return f"the replay passed; its faults affected {affected}."


def wrap_text(text: str) -> str:
    """Wrap a paragraph to the report's line width."""
    return textwrap.fill(text, _WIDTH)


def _headline(finding: ShrunkFailure, coverage: SearchCoverage, is_known: bool) -> str:
    count = len(finding.run.case.faults)
    original = len(finding.original.faults)
    if not count:
        passed = coverage.runs - coverage.failed
        others = f" {pluralize(passed, 'earlier run')} passed." if passed else ""
        return (
            f"The test fails without any {'additional ' if finding.run.spans else ''}fault.{others}"
        )
    text = f"The test fails under {'this fault' if count == 1 else f'these {count} faults'}"
    if not coverage.failed:
        return f"{text}{', as in the previous pytest session' if is_known else ''}:"
    shrunk = f"shrunk from {original}; " if original > count else ""
    return f"{text} ({shrunk}{coverage.failed} of {pluralize(coverage.runs, 'run')} failed):"


def _describe_repeatability(finding: ShrunkFailure) -> str:
    if not finding.replays:
        return "To replay this run:"
    if not finding.run.is_deterministic:
        return (
            "The application ran in real time, so a replay injects the same faults but its timing"
            f" may differ. {finding.equal_replays} of {pluralize(finding.replays, 'replay')} failed"
            " in the same way:"
        )
    if finding.equal_replays:
        return "This run replays exactly:"
    return f"Two runs with the same faults differed. {WHY_RUNS_DIFFER} A replay may also differ:"


def _fault_lines(run: RunResult) -> Iterator[str]:
    spans = {span.placed: span for span in run.spans}
    for placed in run.case.faults:
        span = spans.get(placed)
        sentence = placed.fault.sentence
        yield f"    {sentence.capitalize() if isinstance(placed.fault, CallerFault) else sentence}."
        place = (
            f"at request {placed.at_request}" if placed.at_request else "before the code under test"
        )
        place += f" (sent by {span.line})" if span and span.line else ""
        if not placed.lasts_s:
            yield f"    This happens {place}."
            continue
        ends = f"lasts {_seconds(placed.lasts_s)}"
        if span and any(end_s <= span.until_s for _, end_s in run.work_intervals_s[-1:]):
            ends = "lasts until the code under test finishes"
        elif not placed.at_request:
            ends = f"ends {_seconds(placed.lasts_s)} after that code starts"
        effect = _describe_effect(span, run) if span and isinstance(span.fault, Fault) else ""
        yield from textwrap.wrap(
            f"    This begins {place}, and {ends}.{effect}", _WIDTH, subsequent_indent="    "
        )


def _describe_effect(span: FaultInterval, run: RunResult) -> str:
    affected = list(filter(span.affects_request, run.requests))
    failed = sum(not request.is_answered for request in affected)
    how = f"{failed or 'none'} of which failed"
    how = how if len(affected) > 1 else f"which {'failed' if failed else 'succeeded'}"
    count = pluralize(len(affected), "request")
    return f" It affected {count}, {how}." if affected else f" It affected {count}."


def _seconds(seconds: float) -> str:
    return f"{seconds:g} s" if seconds >= 1 else f"{seconds * 1000:g} ms"


class _Row(NamedTuple):
    at_s: float
    rank: int  # orders the rows that have the same time
    text: str
    request: SeenRequest | None = None
    mark: str = ""


def _timeline(run: RunResult) -> Iterator[str]:
    rows = sorted([*_event_rows(run), *_request_rows(run)], key=lambda row: row[:2])
    shown = [row.request for row in rows if row.request]
    width = min(max((len(request.text) for request in shown), default=0), 48)
    marks = " (* affected by a fault)" if any(row.mark.startswith("*") for row in rows) else ""
    yield f"Timeline{marks}:\n"
    sender = _choose_sender_label(run)
    sender_width = max((len(sender(request)) for request in shown), default=0)
    for row in rows:
        at = f"{row.at_s - run.began_s:9.3f} s"
        if request := row.request:
            node = f"{request.beside}>{request.node}" if request.beside else request.node
            node = f"{sender(request):{sender_width}}{node}"
            waited_s = (request.ended_s or run.ended_s) - run.find_departure_s(request)
            slow = f", after {waited_s:.1f} s" if waited_s >= 0.5 else ""
            yield f"{at}  {row.mark:5} {node}  {request.text:{width}}  -> {request.answer}{slow}"
        else:
            yield f"{at}  {row.text}" if row.rank != 1 else f"{'':19}{row.text}"
    met = [row.request for row in rows if row.request and row.mark.startswith("*")]
    keys = {request.key: request.primaries for request in met if request.primaries}
    for request in met:
        keys |= {key: primaries for key, primaries in request.other_keys.items() if primaries}
    if keys:
        yield ""
    for key, primaries in list(keys.items())[:_KEYS_MAX]:
        yield f"    The primaries of {key} are {list_nodes(primaries)}."


def _choose_sender_label(run: RunResult) -> Callable[[SeenRequest], str]:
    """The timeline column that distinguishes concurrent callers; empty if there is only one.

    Behind real ports the nodes see only connections, so the column shows those instead.
    """
    if len({request.caller for request in run.work} - {0}) > 1:
        return lambda request: f"caller {request.caller}  " if request.caller else ""
    is_concurrent = any(
        earlier.connection != later.connection and later.sent_s < (earlier.ended_s or math.inf)
        for earlier, later in pairwise(run.work)
    )
    if is_concurrent and not run.is_deterministic:
        return lambda request: f"conn {request.connection}  "
    return lambda _: ""


def _event_rows(run: RunResult) -> Iterator[_Row]:
    for span in run.spans:
        which = ""
        if span.placed and span.fault is CallerFault.PAUSE:  # its request is listed further down
            which = f" (request {span.placed.at_request})"
        yield _Row(span.from_s, 0, f"FAULT {span.fault.sentence}{which}")
        if span.until_s < run.ended_s:
            yield _Row(span.until_s, 0, f"ENDS  {span.fault}{which}")
    if any(placed.at_request == 0 for placed in run.case.faults) and run.work_intervals_s:
        yield _Row(
            run.work_intervals_s[0][0], 0, "START the code under test, after fault detection"
        )
    if run.spans:
        for at_s, hints in run.recoveries:
            delivered = ""
            if hints:
                delivered = f"{pluralize(hints, 'hint was', 'hints were')} delivered, and "
            yield _Row(at_s, 0, f"EQUAL {delivered}all replicas have converged")
    summary = str(run.error).partition("\n")[0]
    yield _Row(run.ended_s, 2, f"FAILS {run.outcome.signature[0]}: {summary:.70}".rstrip(": "))


def _request_rows(run: RunResult) -> Iterator[_Row]:
    """Timeline rows for the requests that a fault affected, their neighbours, and the last ones.

    The other requests are only counted. Each request is listed when its node could process it.
    """
    numbers: dict[int, int] = {}
    for request in run.requests:
        if len(numbers) < len(run.work) and request == run.work[len(numbers)]:
            numbers[id(request)] = len(numbers) + 1
    requests = sorted(run.requests, key=run.find_arrival_s)
    met = [at for at, request in enumerate(requests) if run.is_affected(request)]
    shown = {*met[:_AFFECTED_ROWS_PER_END], *met[-_AFFECTED_ROWS_PER_END:], len(requests) - 1}
    if met and len(requests) > _UNABRIDGED_REQUESTS_MAX:
        shown |= {met[0] - 1, met[-1] + 1, met[-1] + 2}
    else:
        shown |= set(range(len(requests) - _UNABRIDGED_REQUESTS_MAX, len(requests)))
    hidden: list[SeenRequest] = []
    for at, request in enumerate(requests):
        mark = "*" if at in met else " "
        mark += f"{numbers.get(id(request), ''):>3}"
        if at not in shown and (hidden or at + 1 not in shown):
            hidden.append(request)
            continue
        if hidden:
            yield _Row(run.find_arrival_s(hidden[0]), 1, _left_out(hidden))
            hidden = []
        yield _Row(run.find_arrival_s(request), 1, "", request, mark)


def _left_out(requests: Sequence[SeenRequest]) -> str:
    failed = sum(not request.is_answered for request in requests)
    text = f"... {pluralize(len(requests), 'request')}"
    return f"{text}, of which {failed} failed" if failed else text


def _advice(run: RunResult) -> str:
    if not run.requests and run.outcome.signature[0] == Hang.__name__:
        return (
            "If the test is waiting for a thread that was started earlier, note that a forked run"
            " does not inherit threads. Start the thread in the test or in a fixture."
        )
    if not run.requests and not run.is_deterministic:
        return (
            "No request reached a simulated node. If the application uses hard-coded addresses, set"
            " a base port; 8098 selects the same ports as `dynamo up`."
        )
    has_worked = (
        len(run.work_intervals_s) > len(run.recoveries)
        and run.work_intervals_s[-1][1] < run.ended_s
    )
    if has_worked and run.outcome.signature[0] in (Hang.__name__, ClusterError.__name__):
        return (
            "The code under test finished, but the cluster did not recover. Unless an application"
            " task is still writing or timeout_s is too short, this is a bug in the store."
        )
    is_in_work = len(run.work_intervals_s) > len(run.recoveries)
    has_failed = any(not request.is_answered for request in run.affected_requests[-3:])
    is_assertion_or_hang = run.outcome.signature[0] in ("AssertionError", "Failed", Hang.__name__)
    if is_in_work and has_failed and not is_assertion_or_hang:
        return (
            "A failed request raised an exception in the code under test. Some requests are"
            " expected to fail under faults. If the application is allowed to propagate this error,"
            " catch it inside under_faults and assert only on acknowledged writes."
        )
    return ""


def format_real_cluster_recipe(finding: ShrunkFailure, *, is_async: bool) -> str:
    """Example code that injects the failure's faults into the real nodes of `dynamo_cluster`.

    Returns "" if the failure has no faults, or includes a `CallerFault`, which that fixture cannot
    inject.
    """
    run = finding.run
    faults = [placed.fault for placed in run.case.faults if isinstance(placed.fault, Fault)]
    if not faults or len(faults) < len(run.case.faults):
        return ""
    calls = ", ".join(f"dynamo_cluster.{fault.python_call}" for fault in faults)
    numbers = [at for at, request in enumerate(run.work, 1) if run.is_affected(request)] or [1]
    which = f"requests {numbers[0]} to {numbers[-1]}" if numbers[1:] else f"request {numbers[0]}"
    what = (
        "the code that you passed to under_faults"
        if finding.fails_throughout
        else f"only {which} in the timeline"
    )
    plugin = " (requires a plugin such as pytest-asyncio)" if is_async else ""
    return (
        f"To reproduce this on real nodes{plugin}:\n\n"
        f"    {'async ' if is_async else ''}with {calls}:\n"
        f"        ...  # {what}\n"
        f"    {'await ' if is_async else ''}dynamo_cluster.recover()"
    )
