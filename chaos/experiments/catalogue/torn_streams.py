"""E22: bytes arrive in pieces, and connections end in the middle of a message."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from random import Random
from typing import Final

from chaos.checkers.findings import (
    Finding,
    Measurement,
    Observation,
    ReportTable,
    make_measurements,
)
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import SLOPPY, STRICT
from chaos.checkers.recordings.recording import Operation, RequestOutcome, Trial
from chaos.checkers.recordings.windows import TAIL_S, Window, requests_in, whole_fault_window
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.availability import unanswered_breaches
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.plan import NODES, TrialPlan, clients_for_sides, load_per_mode
from chaos.experiments.trial.run_plan import run_plan
from chaos.faults.fault import Fault
from chaos.faults.links import Link, Stream, all_links
from chaos.faults.schedule import ScheduledFault
from chaos.report.times import count_answered, percent_answered
from chaos.system.processes import count_open_files
from chaos.workloads.clients.lab_client import NEVER_RETURNED
from chaos.workloads.deletes import Deletes
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd

TURNS: Final = 9
TURN_S: Final = 1.0
AFTERWARDS_S: Final = 5.0
_CHANGE_S: Final = 0.3  # the time that the proxies need between two turns of faults

RECOVERED_S: Final = 3.0
"""The time to reconnect after the last fault. Nodes dial each other at least once a second."""

ANSWERED_MIN: Final = 99.0

FILES_MORE_MAX: Final = 10
BEFORE: Final = "files open before, "
AFTERWARDS: Final = "files open after, "

ERRORS_ARE_EXPLAINED: Final = Rule(
    "every request ends with a result or an explained error", "request"
)
NODES_RECONNECT: Final = Rule(
    "connections recover",
    "later request",
    needs_cases=True,
    statement=f"nodes reconnect, and {ANSWERED_MIN:g}% of requests succeed after the faults",
)
BROKEN_CONNECTIONS_ARE_CLOSED: Final = Rule(
    "nodes close broken connections",
    "node",
    statement=f"the faults leave at most {FILES_MORE_MAX} more files open on each node",
)

_BYTES: Final = (1, 10, 60, 200, 600, 2000, 6000)
"""Bytes that a connection carries before it is torn, e.g. within a frame header or a handshake."""

_OPTIONS: Final[Mapping[str, tuple[str, Sequence[int]]]] = {
    "tear": ("size_bytes", _BYTES),
    "slice": ("size_bytes", range(3, 31)),
    "reset-links": ("delay_ms", range(101)),
}
"""For each kind of fault: the name of its randomly drawn option, and the values to draw from."""


@conclude_each_trial
def check_errors_and_recovery(trial: Trial) -> Iterator[Finding]:
    """Check that every failed request has a reason, and that connections recover afterwards."""
    torn = requests_in(trial, whole_fault_window(trial))
    after = _after(trial)
    failed = [op for op in torn if op.outcome is not RequestOutcome.OK]
    unknown = sum(op.outcome is RequestOutcome.INFO for op in failed)
    yield from (_classified(trial), _recovers(trial), *_closed(trial), _table(failed))
    yield Measurement("answered_while_streams_were_torn_percent", percent_answered(torn))
    yield Measurement("answered_afterwards_percent", percent_answered(after))
    yield from make_measurements(refused=len(failed) - unknown, unknown=unknown)
    yield Observation(
        "Of {requests:request} sent during {turns:fault},"
        " {answered_while_streams_were_torn_percent} succeeded, {refused} were rejected and"
        " {unknown} had an unknown outcome. Of the requests sent at least {from_s} after the last"
        " fault, {answered_afterwards} succeeded.",
        {
            "requests": len(torn),
            "turns": len(trial.head.faults),
            "from_s": RECOVERED_S,
            "answered_afterwards": count_answered(after),
        },
    )


class TornStreams(Experiment):
    """Messages are fragmented, and connections close mid-message."""

    id = "E22"
    name = "torn-streams"
    hypothesis = (
        "Wherever a stream is truncated, the receiver closes that connection and nothing else. No"
        " node crashes, every request gets an outcome, and no acknowledged write is lost."
    )
    faults = (
        f"{TURNS} turns of one second each. In each turn, half of the node and client links are"
        " closed after a few bytes, fragmented into slices of a few bytes, or reset. The seed"
        " determines the links and the fault."
    )
    must_hold = (
        "No node crashes or logs a traceback, no request returns a 500, and nothing is lost."
        " Afterwards, all nodes are connected, serve requests, and have closed the broken"
        " connections."
    )
    predicted = (
        "Requests fail with a variety of errors during the faults, and none fail afterwards."
    )
    expect = (check_errors_and_recovery,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        among = all_links(NODES)
        links = all_links(NODES, [client.name for client in clients_for_sides({"all": NODES})])
        plan = TrialPlan(
            name="torn",
            title="torn, sliced, reset",
            load=(
                *load_per_mode((STRICT, SLOPPY), Registers, 45, keys=50),
                *load_per_mode((SLOPPY,), SetAdd, 10, keys=5),
                *load_per_mode((STRICT,), Deletes, 10, keys=10),
            ),
            faults=[
                ScheduledFault(fault, at_s=number * (TURN_S + _CHANGE_S), lasts_s=TURN_S)
                for number, turn in enumerate(draw_link_faults(Random(seed), among, links - among))
                for fault in turn
            ],
            calm_s=3,
            after_s=AFTERWARDS_S,
        )
        return (plan,)

    async def run_trial(self, stage: TrialContext) -> None:
        await _count_files(stage, BEFORE)
        await run_plan(stage)
        await _count_files(stage, AFTERWARDS)


def draw_link_faults(
    rng: Random, among: Collection[Link], of_clients: Collection[Link]
) -> Iterator[list[Fault]]:
    """Yield the faults of each turn. The kinds of fault get equally many turns, in random order.

    Each turn hits half of the links between nodes (`among`), and half of the clients' links.
    """
    kinds = [kind for _ in range(0, TURNS, len(_OPTIONS)) for kind in _OPTIONS][:TURNS]
    for kind in rng.sample(kinds, len(kinds)):
        faults = []
        for links in (among, of_clients):
            streams = rng.choice(((Stream.UPSTREAM,), (Stream.DOWNSTREAM,), tuple(Stream)))
            name, values = _OPTIONS[kind]
            option = {name: rng.choice(values)}
            chosen = rng.sample(sorted(links), len(links) // 2)
            faults += [
                Fault.on_stream(kind, link, stream, **option)
                for link in chosen
                for stream in streams
            ]
        yield faults


def _after(trial: Trial) -> list[Operation]:
    """The requests that were sent once the nodes had had time to reconnect."""
    healed_s = trial.head.event_time_s("healed")
    quiet_s = trial.head.event_time_s("quiet")
    if healed_s is None or quiet_s is None:
        return []
    return list(Window(healed_s + RECOVERED_S, quiet_s - TAIL_S).select(trial))


def _classified(trial: Trial) -> RuleOutcome:
    odd = [
        Breach(f"{op.label}: {op.error or 'no reason given'}", (op.index,))
        for op in trial.operations
        if op.error == NEVER_RETURNED
        or op.status == 500
        or (op.outcome is not RequestOutcome.OK and not op.error)
    ]
    count = len(trial.operations)
    failed = sum(op.outcome is not RequestOutcome.OK for op in trial.operations)
    unknown = "" if failed else "no request failed, so the faults had no effect"
    return ERRORS_ARE_EXPLAINED.judge(
        trial, count, {"failed": failed}, breaches=odd, unknown=unknown
    )


def _recovers(trial: Trial) -> RuleOutcome:
    asked = _after(trial)
    peers = len(trial.head.nodes) - 1
    healed_s = trial.head.event_time_s("healed") or 0.0
    looks = [sample for sample in trial.samples if sample.at_s >= healed_s + RECOVERED_S]
    lonely = [
        Breach(f"{node} was connected to only {seen['peers_connected']:.0f} peers", node=node)
        for sample in looks[-1:]
        for node, seen in sorted(sample.nodes.items())
        if seen["peers_connected"] < peers
    ]
    numbers = {"answered_percent": percent_answered(asked)}
    breaches = [*lonely, *unanswered_breaches(asked, ANSWERED_MIN)]
    unknown = "" if looks else "no sample was taken after the faults"
    return NODES_RECONNECT.judge(trial, len(asked), numbers, breaches=breaches, unknown=unknown)


async def _count_files(stage: TrialContext, label: str) -> None:
    """Record each node's number of open files, without its clients' short-lived connections."""
    figures = await stage.observer.read_stats(stage.plan.nodes)
    for node, seen in figures.items():
        if (files := count_open_files(int(seen["os_pid"]))) is not None:
            stage.figures[label + node] = files - seen["http_connections"]


def _closed(trial: Trial) -> Iterator[RuleOutcome]:
    """Check that nodes leak no open files. Yields nothing if the system does not report them."""
    found = {
        node: (int(trial.head.figures[BEFORE + node]), int(trial.head.figures[AFTERWARDS + node]))
        for node in trial.head.nodes
        if {BEFORE + node, AFTERWARDS + node} <= trial.head.figures.keys()
    }
    more = {f"more_open_files_on_{node}": after - before for node, (before, after) in found.items()}
    if more:
        yield BROKEN_CONNECTIONS_ARE_CLOSED.judge(
            trial, len(more), more, holds=max(more.values()) <= FILES_MORE_MAX
        )


def _table(failed: Sequence[Operation]) -> ReportTable:
    kinds: dict[tuple[str, int | None], list[Operation]] = {}
    for operation in failed:
        kinds.setdefault((classify_error(operation), operation.status), []).append(operation)
    return ReportTable(
        "Errors by kind",
        "Errors during the faults. A write is rejected only if no part of it can have reached a"
        " replica. Other failed writes have an unknown outcome and may become visible later.",
        [
            {
                "error": kind,
                "HTTP_status": status or "none",
                "reads": sum(not op.is_write for op in own),
                "refused_writes": sum(
                    op.is_write and op.outcome is RequestOutcome.FAIL for op in own
                ),
                "unknown_writes": sum(
                    op.is_write and op.outcome is RequestOutcome.INFO for op in own
                ),
            }
            for (kind, status), own in sorted(kinds.items(), key=lambda item: -len(item[1]))
        ],
    )


def classify_error(operation: Operation) -> str:
    """The kind of error: where the response was cut off, or the message minus names and numbers."""
    text = operation.error or ""
    for mark, kind in _KINDS_OF_ERROR.items():
        if mark in text:
            return kind
    text = re.sub(r"\bn\d\b", "a node", text)
    return re.sub(r"\d+(\.\d+)*", "#", text)


_KINDS_OF_ERROR: Final[Mapping[str, str]] = {
    "Connection reset": "connection reset",
    "Server disconnected": "connection closed before the response",
    "RawResponseMessage": "connection closed in the response headers",
    "payload is not completed": "connection closed in the response body",
    "no response from": "request timed out",
}
"""The kinds of error, by a part of the HTTP library's error message."""
