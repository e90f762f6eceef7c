"""Formats the result of a fault search: the faults, the affected requests, and how to replay."""

import shlex
import textwrap
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from chaos.errors import ClusterError
from chaos.faults.schedule import ScheduledFault
from chaos.simulation.requests import SeenRequest
from chaos.testing.search.cases import FaultInterval, Run
from chaos.testing.search.running import Hang
from chaos.testing.search.search import Finding, SeedCounts
from dynamo.core.reports.wording import list_nodes, pluralize

_WIDTH: Final = 96
_AFFECTED_ROWS_PER_END: Final = 5
_UNABRIDGED_REQUESTS_MAX: Final = 14
_KEYS_MAX: Final = 3

WHY_RUNS_DIFFER: Final = (
    "The test may keep state between runs (a global, a file, a fixture of wider scope), depend on"
    " the order of a set (for strings, set PYTHONHASHSEED), or read clocks or randomness in C code."
)


def format_failure(
    finding: Finding, tally: SeedCounts, test_id: str, *, is_known: bool = False
) -> str:
    """The text after pytest's traceback. `is_known`: an earlier pytest run found the case."""
    run = finding.run
    parts = [
        _wrapped(_headline(finding, tally, is_known)),
        "\n".join(_fault_lines(run)),
        "\n".join(_timeline(run)),
        _wrapped(_advice(finding)),
        "Replay this run:\n\n"
        f"    pytest {shlex.quote(test_id)} --dynamo-replay={shlex.quote(run.replay_string)}",
        "\n".join(_on_real_nodes(finding)),
    ]
    return "\n" + "\n\n".join(filter(None, parts))


def format_seed_counts(tally: SeedCounts) -> str:
    """The summary line of a search that found no failure: how many seeds and requests it tried."""
    met = pluralize(tally.requests, "request")
    missed = f"; {tally.missed} more did not count, as none did there" * bool(tally.missed)
    return f"{pluralize(tally.passed, 'seed')} passed, in which {met} met a fault{missed}"


def describe_replay_match(run: Run, digest: str) -> str:
    """A note on whether a replay's trace matches the original's `digest`; "" without a digest."""
    if digest in ("", run.digest):
        return "Its trace is the recorded one." * bool(digest)
    return _wrapped(
        "Its trace is not the recorded one. That is expected if the code, a library or the marker"
        f" has changed. If not: {WHY_RUNS_DIFFER}"
    )


def _wrapped(text: str) -> str:
    return textwrap.fill(text, _WIDTH)


def _headline(finding: Finding, tally: SeedCounts, is_known: bool) -> str:
    case, drawn = finding.run.case, len(finding.drawn.faults)
    if not case.faults:
        others = f" Before it, {pluralize(tally.passed, 'seed')} passed with other timing."
        drawn_too = "drawn " * bool(finding.run.spans)
        return f"The test fails without any {drawn_too}fault.{others * bool(tally.passed)}"
    count = len(case.faults)
    said = f"The test fails under {'this fault' if count == 1 else f'these {count} faults'}"
    if not tally.failed:
        return f"{said}{', as in the last session' * is_known}:"
    seeds = f"{len(tally.failed)} of {pluralize(len(tally.failed) + tally.passed, 'seed')} failed"
    shrunk = f", shrunk from {drawn}" * (drawn > count)
    return f"{said} (seed {case.seed}{shrunk}; {seeds}):"


def _fault_lines(run: Run) -> Iterator[str]:
    spans = list(run.spans)
    for each in run.case.faults:
        span = next((span for span in spans if _is_span_of_fault(span, each)), None)
        met = [request for request in run.requests if span and span.affects_request(request)]
        if span:
            spans.remove(span)
        begins = f"at request {each.at_request}" if each.at_request else "before the work"
        ends = f"lasts {_seconds(each.lasts_s)}"
        if span and any(end_s <= span.until_s for _, end_s in run.work_intervals_s[-1:]):
            ends = "lasts until the work ends"
        elif not each.at_request:
            ends = f"ends {_seconds(each.lasts_s)} into it"
        yield f"    {each.fault.sentence}."
        failed = sum(not request.is_answered for request in met)
        how = f"{failed} of them failed" if failed else "none failed"
        how = how if len(met) > 1 else ("it failed" if failed else "it succeeded")
        meets = f"{pluralize(len(met), 'request')} met it{f', and {how}' * bool(met)}"
        yield f"    This begins {begins} and {ends}. {meets}."


def _is_span_of_fault(span: FaultInterval, each: ScheduledFault) -> bool:
    own = each.fault
    return (span.fault.kind, span.fault.groups[: len(own.groups)]) == (own.kind, own.groups)


def _seconds(seconds: float) -> str:
    return f"{seconds:g} s" if seconds >= 1 else f"{seconds * 1000:g} ms"


class _Row(NamedTuple):
    at_s: float
    rank: int  # orders the rows that have the same time
    text: str
    request: SeenRequest | None = None
    mark: str = ""


def _timeline(run: Run) -> Iterator[str]:
    rows = sorted([*_event_rows(run), *_request_rows(run)], key=lambda row: row[:2])
    shown = [row.request for row in rows if row.request]
    if not shown:
        return
    width = min(max(len(request.text) for request in shown), 48)
    marks = " (* met a fault)" * any(row.mark.startswith("*") for row in rows)
    yield f"Timeline{marks}:\n"
    for row in rows:
        at = f"{row.at_s - run.began_s:9.3f} s"
        if request := row.request:
            node = f"{request.beside}>" * bool(request.beside) + request.node
            waited_s = (request.ended_s or run.ended_s) - request.sent_s
            slow = f", after {waited_s:.1f} s" * (waited_s >= 0.5)
            yield f"{at}  {row.mark:5} {node}  {request.text:{width}}  -> {request.answer}{slow}"
        else:
            yield f"{at}  {row.text}" if row.rank != 1 else f"{'':19}{row.text}"
    met = [row.request for row in rows if row.request and row.mark.startswith("*")]
    keys = {request.key: request.primaries for request in met if request.primaries}
    if keys:
        yield ""
    for key, primaries in list(keys.items())[:_KEYS_MAX]:
        yield f"    The primaries of {key} are {list_nodes(primaries)}."


def _event_rows(run: Run) -> Iterator[_Row]:
    for span in run.spans:
        yield _Row(span.from_s, 0, f"FAULT {span.fault.sentence}")
        if span.until_s < run.ended_s:
            yield _Row(span.until_s, 0, f"ENDS  {span.fault}")
    if any(each.at_request == 0 for each in run.case.faults) and run.work_intervals_s:
        yield _Row(run.work_intervals_s[0][0], 0, "WORK  begins, once the nodes have noticed")
    for at_s, hints in run.recoveries if run.spans else ():
        delivered = f"{pluralize(hints, 'hint was', 'hints were')} delivered, and " * bool(hints)
        yield _Row(at_s, 0, f"WHOLE {delivered}all replicas are equal")
    summary = str(run.error).partition("\n")[0]
    yield _Row(run.ended_s, 2, f"FAILS {type(run.error).__name__}: {summary:.70}".rstrip(": "))


def _request_rows(run: Run) -> Iterator[_Row]:
    """Timeline rows for the requests that a fault affected, their neighbours, and the last ones.

    The other requests are only counted.
    """
    requests = run.requests
    met = [at for at, one in enumerate(requests) if run.is_affected(one)]
    shown = {*met[:_AFFECTED_ROWS_PER_END], *met[-_AFFECTED_ROWS_PER_END:], len(requests) - 1}
    if met and len(requests) > _UNABRIDGED_REQUESTS_MAX:
        shown |= {met[0] - 1, met[-1] + 1, met[-1] + 2}
    else:
        shown |= {*range(len(requests) - _UNABRIDGED_REQUESTS_MAX, len(requests))}
    numbers = iter(enumerate(run.work, 1))
    number, numbered = next(numbers, (0, None))
    hidden: list[SeenRequest] = []
    for at, request in enumerate(requests):
        mark = "*" if at in met else " "
        if request == numbered:
            mark += f"{number:>3}"
            number, numbered = next(numbers, (0, None))
        if at not in shown and (hidden or at + 1 not in shown):
            hidden.append(request)
            continue
        if hidden:
            yield _Row(hidden[0].sent_s, 1, _left_out(hidden))
            hidden = []
        yield _Row(request.sent_s, 1, "", request, mark)


def _left_out(requests: Sequence[SeenRequest]) -> str:
    failed = sum(not request.is_answered for request in requests)
    return (
        f"... {pluralize(len(requests), 'request')}{f', of which {failed} failed' * bool(failed)}"
    )


def _advice(finding: Finding) -> str:
    run = finding.run
    if not finding.repeats:
        return f"Two runs with the same faults differed, so a replay may too. {WHY_RUNS_DIFFER}"
    has_worked = (
        len(run.work_intervals_s) > len(run.recoveries)
        and run.work_intervals_s[-1][1] < run.ended_s
    )
    if has_worked and run.place[0] in (Hang.__name__, ClusterError.__name__):
        return (
            "The work had ended, and the nodes had not recovered. Unless a task of the application"
            " goes on writing or timeout_s is too short, that is a bug of the store."
        )
    is_in_work = bool(run.work_intervals_s) and run.work_intervals_s[-1][1] > run.ended_s - 1
    has_failed = any(not request.is_answered for request in run.affected_requests[-3:])
    is_assertion_or_hang = run.place[0] in ("AssertionError", "Failed", Hang.__name__)
    if is_in_work and has_failed and not is_assertion_or_hang:
        return (
            "The error of a request ended the work. Under faults some requests must fail. If the"
            " application may pass that on, catch it in the work, and assert on what was"
            " acknowledged."
        )
    return ""


def _on_real_nodes(finding: Finding) -> Iterator[str]:
    run = finding.run
    if not run.case.faults:
        return
    calls = ", ".join(f"dynamo_cluster.{each.fault.python_call}" for each in run.case.faults)
    numbers = [at for at, one in enumerate(run.work, 1) if run.is_affected(one)] or [1]
    which = f"requests {numbers[0]} to {numbers[-1]}" if numbers[1:] else f"request {numbers[0]}"
    what = (
        "the work that under_faults got"
        if finding.fails_throughout
        else f"only {which} of the timeline"
    )
    yield "Try it on real nodes, with a plugin such as pytest-asyncio:\n"
    yield f"    async with {calls}:"
    yield f"        ...  # {what}"
    yield "    await dynamo_cluster.recover()"
