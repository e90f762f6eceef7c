"""What a mode costs under a fault: unanswered requests, stale reads, lost additions. Pure.

Unanswered requests are counted on registers. Losses are counted on sets, because a client that
overwrites a register means to.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final

import msgspec

from chaos.checkers.staleness import read_checks, staleness, within
from chaos.experiments import additions
from chaos.experiments.measuring import TAIL_S, percent_ok
from chaos.model.findings import CapDot, RuleOutcome, Table
from chaos.model.modes import Conflicts, Mode
from chaos.model.recording import Trial
from chaos.model.windows import noticed, quiet
from chaos.workloads.workload import PRELOAD

NO_FAULT: Final = "none"

REGISTERS: Final = "registers"
SETS: Final = "set-add"
NOTHING_LOST: Final = additions.NOTHING_LOST


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """The costs of one mode under one fault.

    Attributes:
        asked: requests for registers once the fault was detected; `unanswered` percent of them.
        reads: successful reads in that time; `stale` percent of them.
        added: acknowledged additions to sets in the whole trial; `lost` is a count of them.
    """

    fault: str
    mode: Mode
    asked: int
    unanswered: float
    reads: int
    stale: float
    added: int
    lost: int

    @property
    def lost_percent(self) -> float:
        return 100 * self.lost / self.added if self.added else 0.0

    @property
    def dot(self) -> CapDot:
        return CapDot(
            mode=self.mode.name,
            fault=self.fault,
            unavailable=self.unanswered,
            stale=self.stale,
            lost=self.lost_percent,
            requests=self.asked,
        )


def costs(trial: Trial, fault: str) -> tuple[Cost, ...]:
    """What each mode of a trial cost."""
    known = noticed(trial) or quiet(trial)
    window = known._replace(until_s=known.until_s - TAIL_S)
    seen = within(read_checks(trial.operations, trial.head.modes, alike=True), *window)
    registers = [op for op in window.of(trial) if op.workload == REGISTERS and op.note != PRELOAD]
    return tuple(
        Cost(
            fault=fault,
            mode=mode,
            asked=len(asked),
            unanswered=100 - (percent_ok(asked) or 0.0),
            reads=stale.reads,
            stale=stale.percent,
            added=sum(len(one.acknowledged) for one in sets),
            lost=sum(len(one.losses) for one in sets),
        )
        for mode in trial.head.modes
        if (asked := [op for op in registers if op.mode == mode.name])
        for stale in [staleness(read for read in seen if read.mode == mode.name)]
        for sets in [additions.sets_of(only(trial, SETS), mode)]
    )


def only(trial: Trial, workload: str) -> Trial:
    """A trial without the operations of other workloads."""
    own = tuple(op for op in trial.operations if op.workload == workload)
    return msgspec.structs.replace(trial, operations=own)


def nothing_lost(trial: Trial) -> RuleOutcome:
    """Sets with siblings lose no acknowledged addition."""
    return additions.nothing_lost(only(trial, SETS))


def tables(found: Sequence[Cost]) -> tuple[Table, ...]:
    """A table for each kind of cost: modes downwards, faults across."""
    return (
        _table(
            found,
            "Requests without an answer, %",
            "Of the registers' reads and writes, from when the nodes had detected the fault until"
            " it was over. So this is the price of the fault itself, not of detecting it.",
            lambda cost: f"{cost.unanswered:.1f}",
        ),
        _table(
            found,
            "Stale reads, %",
            "Of the successful reads in the same time: those that missed a write which had been"
            " acknowledged before the read began. A refused read is not stale. So that modes"
            " compare, a read that lacks a concurrent sibling does not count here.",
            lambda cost: f"{cost.stale:.1f}" if cost.reads else "no read",
        ),
        _table(
            found,
            "Lost additions, of those acknowledged",
            "Elements added to a set by reading it and writing the union, acknowledged, and not in"
            " the set at the end of the trial. With siblings both of two concurrent sets are kept;"
            " the last write drops one of them, also where two clients merely race.",
            lambda cost: f"{cost.lost_percent:.1f} % of {cost.added}" if cost.added else "-",
        ),
    )


def _table(found: Sequence[Cost], title: str, said: str, cell: Callable[[Cost], str]) -> Table:
    faults = tuple(dict.fromkeys(cost.fault for cost in found))
    modes = tuple(dict.fromkeys(cost.mode.name for cost in found))
    cells = {(cost.mode.name, cost.fault): cell(cost) for cost in found}
    rows = ((mode, *(cells.get((mode, fault), "") for fault in faults)) for mode in modes)
    return Table(title=title, said=said, columns=("mode", *faults), rows=tuple(rows))


def in_words(found: Sequence[Cost]) -> str:
    """The modes with the most and fewest failures, the most stale reads, and the most losses."""
    broken = [cost for cost in found if cost.fault != NO_FAULT]
    if not broken:
        return "No request was sent while a fault was known."
    refusing, answering = _extreme(broken, max), _extreme(broken, min)
    stale = max(broken, key=lambda cost: cost.stale)
    lost = max(broken, key=lambda cost: cost.lost_percent)
    kept = [cost for cost in broken if cost.mode.conflicts is Conflicts.SIBLINGS]
    return (
        f"Over all faults, {refusing[0]} left {refusing[1]:.0f} % of requests unanswered and"
        f" {answering[0]} only {answering[1]:.0f} %; {stale.mode.name} showed {stale.stale:.0f} %"
        f" of reads stale ({stale.fault}); {lost.mode.name} lost {lost.lost_percent:.0f} % of"
        f" acknowledged additions ({lost.fault}), and modes that keep siblings lost"
        f" {sum(cost.lost for cost in kept)} of {sum(cost.added for cost in kept)}."
    )


def _extreme(found: Sequence[Cost], which: Callable[..., str]) -> tuple[str, float]:
    """The mode that left most or fewest requests unanswered, over all faults, and the percent."""
    shares = {
        mode.name: fmean([cost.unanswered for cost in own], [cost.asked for cost in own])
        for mode in dict.fromkeys(cost.mode for cost in found)
        for own in [[cost for cost in found if cost.mode == mode]]
    }
    name = which(shares, key=shares.get)
    return name, shares[name]
