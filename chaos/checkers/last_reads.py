"""In the end every node shows what is there, whoever of the primaries holds it."""

from typing import Final

from chaos.checkers.support.messages import Breach, at, counted, ruled
from chaos.checkers.support.objects import Ending, ending, states_by_place
from chaos.model.findings import RuleOutcome
from chaos.model.modes import Conflicts
from chaos.model.recording import Operation, Outcome, Trial

RULE: Final = "in the end every node shows what is there"


def check(trial: Trial) -> RuleOutcome:
    """Hold the last reads against what replicas held when nobody wrote any more.

    Objects whose replicas differ are left to the rule of convergence.
    """
    placements = {(p.bucket, p.key): p for p in trial.head.placements}
    states, modes = states_by_place(trial), {mode.name: mode for mode in trial.head.modes}
    endings = {
        place: ending(place, states.get(place, ()), placement, len(placement.primaries))
        for place, placement in placements.items()
    }
    settled = [one for one in trial.last_reads if endings[one.place].is_settled]
    judged = [one for one in settled if one.outcome is Outcome.OK]
    answered = {(one.place, one.node) for one in judged}
    silent = [one for one in settled if (one.place, one.node) not in answered]
    return ruled(
        RULE,
        trial,
        is_safety=True,
        kept=f"{counted(len(judged), 'read')} of {counted(len(endings), 'object')} through"
        f" {counted(len({one.node for one in judged}), 'node')} showed what replicas hold",
        breaches=[
            Breach(
                f"{at(one.place)} read through {one.node} showed"
                f" {counted(len(one.shown or ()), 'value')}, of {len(endings[one.place].texts)}"
                " there",
                read=one,
            )
            for one in judged
            if not _is_right(one, endings[one.place], modes[one.mode].conflicts)
        ],
        unknown=[f"{at(one.place)} was not answered by {one.node}: {one.error}" for one in silent],
    )


def _is_right(read: Operation, end: Ending, conflicts: Conflicts) -> bool:
    shown = set(read.shown or ())
    if conflicts is Conflicts.SIBLINGS:
        return shown == set(end.texts)
    latest_ms = max((value.modified_at_ms for value in end.values), default=0)
    latest = [value for value in end.values if value.modified_at_ms == latest_ms]
    # Of several of the same millisecond any may be shown.
    if not shown:
        return not latest or any(value.deleted for value in latest)
    return len(shown) == 1 and shown <= {value.text for value in latest if not value.deleted}
