"""What experiments with cuts of odd shapes share: who reaches whom, and what it cost. Pure."""

from collections.abc import Sequence
from typing import Final

from chaos.checkers.staleness import ReadCheck, by_mode, by_mode_and_side, read_checks, within
from chaos.checkers.support.counters import rise
from chaos.checkers.support.messages import listed
from chaos.experiments.measuring import ACTIONS, TAIL_S, percent_ok
from chaos.model.findings import Figure, Findings, Table
from chaos.model.recording import Operation, Trial
from chaos.model.windows import Window, noticed
from chaos.predictions.availability import Reaches, asked_in, predicted_percent, reached

OPINIONS: Final = ("opinions_changed_total",)

_LOOKS_MIN: Final = 3


def known(trial: Trial) -> Window | None:
    """While every node knew whom it reached, but for the very end."""
    window = noticed(trial)
    return window and window._replace(until_s=window.until_s - TAIL_S)


def by_coordinator(trial: Trial, action: str) -> Table:
    """What share of requests each node could answer, beside what the ring predicts for them."""
    window, reaches = known(trial), reached(trial)
    asked = [
        operation
        for operation in (window.of(trial) if window else ())
        if operation.action in ACTIONS[action]
    ]

    def cell(node: str, mode: str) -> str:
        own = [op for op in asked if (op.node, op.mode) == (node, mode)]
        return _beside(own, trial, mode, action, reaches)

    modes = [mode.name for mode in trial.head.modes]
    return Table(
        title=f"{action.capitalize()}s by who was asked ({trial.name})",
        said="Percent answered / percent predicted, while the cut was known. The nodes see"
        " different parts of the cluster, so what one cannot answer another can.",
        columns=("asked", "reaches", *modes),
        rows=tuple(
            (node, _reached(node, trial, reaches), *(cell(node, mode) for mode in modes))
            for node in trial.head.nodes
        ),
    )


def _beside(
    own: Sequence[Operation], trial: Trial, mode_name: str, action: str, reaches: Reaches
) -> str:
    [mode] = [mode for mode in trial.head.modes if mode.name == mode_name]
    measured = percent_ok(own)
    predicted = predicted_percent(
        asked_in(own, action), trial.head.placements, mode, action, reaches
    )
    return "" if measured is None or predicted is None else f"{measured:.0f} / {predicted:.0f}"


def _reached(node: str, trial: Trial, reaches: Reaches) -> str:
    return " ".join(o for o in trial.head.nodes if o == node or reaches(node, o))


def stale_table(trials: Sequence[Trial]) -> Table:
    """How many percent of the reads on each side were stale while the cut was known."""
    shares = {
        (trial.name, *group): f"{one.percent:.1f} of {one.reads}"
        for trial in trials
        for group, one in by_mode_and_side(_seen(trial)).items()
    }
    columns = [(trial.name, side) for trial in trials for side in trial.head.sides]
    modes = dict.fromkeys(mode.name for trial in trials for mode in trial.head.modes)
    return Table(
        title="Stale reads, %",
        said="Of the reads that were answered while the cut was known: those that missed a write"
        " which had been acknowledged before, on whatever side.",
        columns=("mode", *(f"{side} ({trial})" for trial, side in columns)),
        rows=tuple(
            (mode, *(shares.get((trial, mode, side), "no read") for trial, side in columns))
            for mode in modes
        ),
    )


def stale_by_side(trials: Sequence[Trial]) -> Findings:
    """How stale reads were on each side."""
    stale = {
        mode: of.percent
        for trial in trials
        for mode, of in by_mode(_seen(trial)).items()
        if of.percent
    }
    shares = [f"{percent:.0f} % of reads with {mode}" for mode, percent in stale.items()]
    return Findings(
        observed=f"Stale were {listed(shares)}." if shares else "No read was stale.",
        tables=(stale_table(trials),),
    )


def stale_figures(trial: Trial) -> tuple[Figure, ...]:
    """The same, for all sides together."""
    return tuple(
        Figure(label=f"stale reads, {mode}", measured=of.percent, unit="%", trial=trial.name)
        for mode, of in by_mode(_seen(trial)).items()
    )


def _seen(trial: Trial) -> Sequence[ReadCheck]:
    window = known(trial)
    return within(read_checks(trial.operations, trial.head.modes), *window) if window else ()


def changes_a_minute(trial: Trial) -> float | None:
    """How often a node changed its opinion of another while it should have had no reason to.

    Per node and minute, on average, between the looks that were taken while all knew of the cut;
    None if there were too few. A look takes its time, so the first may be of what was before.
    """
    window = noticed(trial)
    looks_s = [s.at_s for s in trial.samples if window and window.from_s <= s.at_s < window.until_s]
    if len(looks_s) < _LOOKS_MIN:
        return None
    _, from_s, *_, until_s = looks_s
    changed = rise(trial, OPINIONS, from_s, until_s)
    return 60 * changed / (until_s - from_s) / len(trial.head.nodes)


def soon_known(trials: Sequence[Trial]) -> Findings:
    """How long the nodes took to find out."""
    return Findings(figures=tuple(map(until_known, trials)))


def until_known(trial: Trial) -> Figure:
    """From the cut until every node acted on it."""
    window, begun_s = noticed(trial), trial.head.faults[0].began.until_s
    return Figure(
        label="until every node went by whom it reached",
        measured=None if window is None else window.from_s - begun_s,
        unit="s",
        trial=trial.name,
    )
