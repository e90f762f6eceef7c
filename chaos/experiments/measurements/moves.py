"""What clients saw in each phase of a trial, also while the members changed. Pure."""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final

from chaos.checkers.findings import Findings, Measurement, RuleOutcome, Table
from chaos.checkers.recordings.recording import Operation, Trial
from chaos.checkers.recordings.windows import Window
from chaos.checkers.rules.staleness import read_checks, within
from chaos.checkers.support.arrivals import OVERFULL
from chaos.checkers.support.messages import Breach, counted, ruled, told
from chaos.checkers.support.spans import extent
from chaos.experiments.measurements.availability import percent_ok, quantile_ms

ENDED: Final = "the move ends, and every node that serves holds keys"
ANSWERED: Final = "every request is answered"


def phases(trial: Trial) -> dict[str, Window]:
    """The parts of a trial, by whether faults lasted and whether partitions moved."""
    head = trial.head
    if not head.faults:
        return {}
    spans = {"fault": _faulty(trial)}
    if (ordered_s := head.mark_s("ordered")) is not None:
        spans["moving"] = Window(ordered_s, head.mark_s("moved") or head.duration_s)
    edges_s = {head.mark_s("warm") or 0.0, head.duration_s}.union(*spans.values())
    parts: dict[str, Window] = {}
    for from_s, until_s in pairwise(sorted(edges_s)):
        now = [name for name, span in spans.items() if span.from_s <= from_s < span.until_s]
        name = " and ".join(now) or ("after" if parts else "before")
        parts[f"{name} again" if name in parts else name] = Window(from_s, until_s)
    return parts


def _faulty(trial: Trial) -> Window:
    """From when the lab began to make the first fault until it had undone the last."""
    spans = [extent(fault, trial.head.duration_s) for fault in trial.head.faults]
    return Window(min(span.from_s for span in spans), max(span.until_s for span in spans))


def by_phase(trials: Sequence[Trial]) -> Findings:
    """How requests went before, during and after the faults."""
    return Findings(
        observed=" ".join(
            f"From the start of the first fault to the end of the last ({trial.head.title},"
            f" {window.said}): {_by_mode(trial, window)}. The tables also show later requests."
            for trial in trials
            if trial.head.faults and (window := _faulty(trial))
        ),
        tables=tuple(map(_table, trials)),
    )


def what_clients_saw(trials: Sequence[Trial]) -> Findings:
    """Whether the move ended, and how requests went in each phase."""
    return Findings(
        observed=" ".join(map(_in_words, trials)),
        rules=tuple(map(_ended, trials)),
        figures=tuple(
            Measurement(
                label="duration of the move", measured=_took_s(one), unit="s", trial=one.name
            )
            for one in trials
        ),
        tables=tuple(map(_table, trials)),
    )


def all_answered(trials: Sequence[Trial]) -> Findings:
    """No request fails once the members are changed, or else once the fault is there."""
    return Findings(rules=tuple(map(_answered, trials)))


def _took_s(trial: Trial) -> float | None:
    ordered_s, moved_s = trial.head.mark_s("ordered"), trial.head.mark_s("moved")
    return None if ordered_s is None or moved_s is None else moved_s - ordered_s


def _sent(operations: Iterable[Operation]) -> list[Operation]:
    return [operation for operation in operations if operation.error != OVERFULL]


def _stale(trial: Trial, window: Window, mode: str, side: str | None = None) -> int:
    reads = within(read_checks(trial.operations, trial.head.modes), *window)
    return sum(read.is_stale for read in reads if read.mode == mode and side in (None, read.side))


def _ended(trial: Trial) -> RuleOutcome:
    serving = {state.node for state in trial.final}
    holding = {state.node for state in trial.final if state.primary and state.digest}
    unfinished = ["partitions still moved in the end"] if _took_s(trial) is None else []
    return ruled(
        ENDED,
        trial,
        kept=f"the keys are on {' '.join(sorted(holding))}",
        broken="signs of an unfinished move",
        breaches=[
            *map(Breach, unfinished),
            *(Breach(f"{node} holds no key") for node in sorted(serving - holding)),
        ],
    )


def _answered(trial: Trial) -> RuleOutcome:
    since_s = trial.head.mark_s("ordered") or trial.head.mark_s("broken") or 0.0
    asked = _sent(Window(since_s, trial.head.duration_s).of(trial))
    return ruled(
        ANSWERED,
        trial,
        kept=f"all {counted(len(asked), 'request')} from {since_s:.1f} s on were answered",
        broken=f"of {counted(len(asked), 'request')} failed",
        breaches=[
            Breach(f"{told(op)}: {op.error}", (op.index,)) for op in asked if not op.is_answered
        ],
        unknown=[] if asked else ["nobody asked for anything"],
    )


def _by_mode(trial: Trial, window: Window) -> str:
    return "; ".join(
        f"with {mode.name}, {sum(op.is_answered for op in asked)} of {len(asked)} requests were"
        f" answered ({counted(_stale(trial, window, mode.name), 'stale read')})"
        for mode in trial.head.modes
        if (asked := _sent(op for op in window.of(trial) if op.mode == mode.name))
    )


def _in_words(trial: Trial) -> str:
    ordered_s, took_s = trial.head.mark_s("ordered") or trial.head.duration_s, _took_s(trial)
    modes = _by_mode(trial, Window(ordered_s, trial.head.duration_s))
    ending = "did not end" if took_s is None else f"took {took_s:.1f} s"
    return (
        f"The move {ending} ({trial.head.title}). From its start to the end of the trial: {modes}."
    )


def _table(trial: Trial) -> Table:
    rows = (
        {"phase": phase, "time": window.said, "mode": mode.name, "side": side}
        | {"requests": len(asked), "answered, %": f"{percent_ok(asked):.1f}"}
        | {"stale reads": _stale(trial, window, mode.name, side)}
        | {"p99, ms": "" if (p99_ms := quantile_ms(asked, 0.99)) is None else f"{p99_ms:.0f}"}
        for phase, window in phases(trial).items()
        for mode in trial.head.modes
        for side in trial.head.sides or ["all"]
        if (
            asked := _sent(op for op in window.of(trial) if (op.mode, op.side) == (mode.name, side))
        )
    )
    return Table.of(
        f"What clients saw ({trial.name})",
        "Requests by the phase in which they were sent. With several faults, the phase “fault”"
        " includes the time between them. A read is stale if it missed a write that had been"
        " acknowledged on any side.",
        rows,
    )
