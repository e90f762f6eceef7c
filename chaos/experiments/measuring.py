"""What several experiments measure in the same way, from a recording."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from chaos.checkers.support.messages import counted, listed, ruled
from chaos.model.arrivals import OVERFULL
from chaos.model.findings import Availability, Findings, RuleOutcome
from chaos.model.modes import Mode
from chaos.model.recording import Action, Operation, Outcome, Trial
from chaos.model.windows import Window, noticed, unnoticed
from chaos.predictions.availability import (
    READ,
    WRITE,
    Reaches,
    asked_in,
    predicted_percent,
    reached,
)
from chaos.workloads.workload import PRELOAD

_ALL: Final = 100.0
_PLACES_TOLD_MAX: Final = 3

TAIL_S: Final = 0.3
"""The end of a window is left out: what begins there may be answered after it."""

ACTIONS: Final[Mapping[str, Sequence[Action]]] = {
    READ: (Action.GET,),
    WRITE: (Action.PUT, Action.DELETE),
}


def percent_ok(operations: Iterable[Operation]) -> float | None:
    """Percent of requests that were answered; None if there were none."""
    answered = [operation.is_answered for operation in operations]
    return 100 * sum(answered) / len(answered) if answered else None


def quantile_ms(operations: Iterable[Operation], share: float) -> float | None:
    """How long that share of answered requests took at most, in milliseconds."""
    taken = sorted(op.latency_s for op in operations if op.outcome is Outcome.OK)
    return 1000 * taken[min(len(taken) - 1, int(share * len(taken)))] if taken else None


def as_the_ring_says(trials: Sequence[Trial], *, tail_s: float = TAIL_S) -> Findings:
    """While a fault is known, answered is what can be: by where keys live, and who reaches whom."""
    rows = availability(trials, tail_s=tail_s)
    return Findings(
        observed=availability_in_words(rows),
        rules=tuple(asked_everywhere(trial, rows) for trial in trials if trial.head.faults),
        availability=rows,
    )


def availability(
    trials: Iterable[Trial], reaches: Reaches | None = None, *, tail_s: float = TAIL_S
) -> tuple[Availability, ...]:
    """What share of requests each side's clients had answered while a fault was known.

    Args:
        trials: each has one fault, or several that begin and end together.
        reaches: who reached whom; as the faults have it if not given.
        tail_s: of the time before the end of the fault so much is left out.
    """
    return tuple(
        row
        for trial in trials
        for reached_ in (reaches or reached(trial),)
        for mode in trial.head.modes
        for side in (*trial.head.sides, "roaming")
        for action in ACTIONS
        if (row := _row(trial, mode, side, action, reached_, tail_s))
    )


def _row(
    trial: Trial, mode: Mode, side: str, action: str, reaches: Reaches, tail_s: float
) -> Availability | None:
    def asked(window: Window | None) -> list[Operation]:
        return [
            op
            for op in (window.of(trial) if window else ())
            if (op.mode, op.side) == (mode.name, side)
            and op.action in ACTIONS[action]
            and op.error != OVERFULL
        ]

    known = noticed(trial)
    counted = asked(known and known._replace(until_s=known.until_s - tail_s))
    measured = percent_ok(counted)
    if measured is None:
        return None
    return Availability(
        trial=trial.name,
        mode=mode.name,
        side=side,
        action=action,
        measured=measured,
        measured_before=percent_ok(asked(unnoticed(trial))),
        predicted=predicted_percent(
            asked_in(counted, action), trial.head.placements, mode, action, reaches
        ),
        requests=len(counted),
    )


ASKED: Final = "every mode was asked on every side while the fault was known"


def asked_everywhere(trial: Trial, rows: Iterable[Availability]) -> RuleOutcome:
    """What nobody asked then, or nobody can foretell, is held against no prediction.

    Args:
        trial: with all that was asked in it.
        rows: what `availability` found; those of other trials are left out.
    """
    own = {(row.mode, row.side, row.action): row for row in rows if row.trial == trial.name}
    asked = {
        (op.mode, op.side, action)
        for op in trial.operations
        for action, actions in ACTIONS.items()
        if op.action in actions and op.side in trial.head.sides and op.note != PRELOAD
    }
    unknown = [f"no {a} in mode {m} on side {s}" for m, s, a in sorted(asked - own.keys())]
    unforetold = [row for row in own.values() if row.predicted is None]
    if unforetold:
        unknown.append(f"nothing is predicted for {counted(len(unforetold), 'share')} of requests")
    return ruled(
        ASKED,
        trial,
        kept=f"{counted(sum(row.requests for row in own.values()), 'request')} make up"
        f" {counted(len(own), 'share')}, of {min((r.requests for r in own.values()), default=0)} at"
        " least",
        broken="",
        breaches=[],
        unknown=unknown or ([] if own else ["nobody asked for anything"]),
    )


def availability_in_words(rows: Sequence[Availability]) -> str:
    """Who was answered always, at worst how much of what others asked, and whether it had to be.

    Sides, reads and writes are not averaged: a quorum that one side never meets is not half met.
    """
    if not rows:
        return "No request was sent while a fault was known."
    places = dict.fromkeys((row.trial, row.side) for row in rows)
    if len(places) > _PLACES_TOLD_MAX:
        said = [_answered(rows, "")]
    else:
        said = [
            _answered(
                [row for row in rows if (row.trial, row.side) == place], f"On side {place[1]}"
            )
            for place in places
        ]
    said[0] = f"Once the nodes knew of the fault: {said[0][0].lower()}{said[0][1:]}"
    before = [row for row in rows if row.measured_before is not None]
    if before:
        asked = sum(row.requests for row in before)
        share = sum(row.requests * (row.measured_before or 0.0) for row in before) / asked
        said.append(f"Before they knew, {share:.0f} % of all requests were answered.")
    apart = [abs(row.measured - row.predicted) for row in rows if row.predicted is not None]
    if apart:
        most = max(apart)
        said.append(
            "All shares are as predicted."
            if round(most, 1) == 0
            else f"Shares are at most {most:.1f} points from the predictions."
        )
    return " ".join(said)


def _answered(rows: Sequence[Availability], where: str) -> str:
    worst = {
        mode: min((row for row in rows if row.mode == mode), key=lambda row: row.measured)
        for mode in dict.fromkeys(row.mode for row in rows)
    }
    whole = [mode for mode, row in worst.items() if row.measured == _ALL]
    partly = [
        f"{row.measured:.0f} % of {row.action}s with {mode}"
        + ("" if where else f" ({row.trial}, side {row.side})")
        for mode, row in worst.items()
        if row.measured < _ALL
    ]
    said = [f"all requests with {listed(whole)}"] if whole else []
    said += [f"only {listed(partly)}"] if partly else []
    return f"{where or 'In all'}, {', but '.join(said)} were answered."
