"""E6: what clocks throw away and siblings keep."""

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from chaos.checkers.support.messages import Breach, counted, ruled, told
from chaos.experiments.additions import (
    NOTHING_LOST,
    Additions,
    Overwritten,
    additions,
    called,
    lost_figure,
    nothing_lost,
)
from chaos.experiments.experiment import Experiment, each_trial
from chaos.experiments.half_split import SIDES, halves
from chaos.model.findings import Findings, Lanes, RuleOutcome, Table
from chaos.model.links import preferred
from chaos.model.modes import Conflicts, Mode
from chaos.model.recording import Operation, Outcome, Trial
from chaos.model.windows import broken
from chaos.report.words import percent
from chaos.trial.plan import ClientPlan, Flow, TrialPlan
from chaos.workloads.elements import elements
from chaos.workloads.set_add import SetAdd

CALM_S: Final = 3.0
CUT_S: Final = 4.0
RATE_HZ: Final = 25.0
"""Of all five clients together, to each set."""

KEPT: Final = NOTHING_LOST
LOST: Final = "last write wins loses acknowledged additions"


class Variant(NamedTuple):
    """One way to keep a set. With `is_locked`, additions hold a lock that no split affects."""

    mode: Mode
    is_locked: bool = False

    @property
    def name(self) -> str:
        return called(self.mode) + ", with a perfect lock" * self.is_locked

    @property
    def flow(self) -> Flow:
        workload = _locked if self.is_locked else SetAdd
        return Flow(workload=workload, mode=self.mode, rate_hz=RATE_HZ, at_random=True)

    @property
    def place(self) -> tuple[str, str]:
        """Bucket and key of its set."""
        [(_, *place)] = self.flow.make().objects()
        return place[0], place[1]


def _locked(mode: Mode) -> SetAdd:
    return SetAdd(mode, lock=asyncio.Lock(), name="set-add-locked")


SLOPPY: Final = Mode(r=2, w=2, sloppy=True, conflicts=Conflicts.LWW)
STRICT: Final = Mode(r=2, w=2, sloppy=False, conflicts=Conflicts.LWW)

VARIANTS: Final = (
    Variant(SLOPPY),
    Variant(SLOPPY, is_locked=True),
    Variant(STRICT),
    Variant(STRICT, is_locked=True),
    Variant(Mode(r=1, w=1, sloppy=True)),
    Variant(Mode(r=2, w=2, sloppy=True)),
)

Found = Mapping[Variant, Additions]


@each_trial
def what_was_lost(trial: Trial) -> Findings:
    """The additions that each variant lost, and why."""
    found = {each: additions(trial, each.place, each.mode) for each in VARIANTS}
    kept = nothing_lost(trial, [*_untried(trial, _with(found, Conflicts.SIBLINGS))])
    return Findings(
        observed=_in_words(found),
        rules=(kept, _lost(trial, found)),
        figures=tuple(
            lost_figure(f"additions lost, {each.name}", each.mode, of.outcome.lost_percent)
            for each, of in found.items()
        ),
        lanes=tuple(_lanes(trial, found)),
        tables=(_table(found), _reasons(found)),
    )


class SiblingsOrClocks(Experiment):
    """What clocks throw away and siblings keep.

    The protocol is that of Kyle Kingsbury's "Call me maybe: Riak" (2013).
    """

    id = "E6"
    name = "siblings-or-clocks"
    title = "What clocks throw away and siblings keep"
    hypothesis = (
        "Last write wins loses acknowledged additions to a set: in a network split, and whenever"
        " two clients race, even if the clocks agree. A perfect lock stops the races but not the"
        " losses of the split. If concurrent sets are kept as siblings and readers merge them,"
        " nothing is lost."
    )
    faults = (
        "Five clients, one for each node, add elements to the same set: read it, add one, write it."
        " In the middle of it n1 n2 are cut off from n3 n4 n5."
    )
    must_hold = "With siblings every acknowledged addition is in the set in the end."
    predicted = (
        "Siblings lose nothing and answer both sides. Last write wins with a sloppy quorum loses"
        " the additions of one side of the split, and those that raced. With a strict quorum, the"
        " side with fewer of the set's primaries is refused instead; races remain unless a lock"
        " prevents them."
    )
    expect = (what_was_lost,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        clients = [
            ClientPlan(name=f"c{node[1:]}", side=side, nodes=(node,))
            for side, nodes in SIDES.items()
            for node in nodes
        ]
        load, cut = [variant.flow for variant in VARIANTS], [preferred(cuts)]
        return halves(cut, load, CUT_S, clients=clients, calm_s=CALM_S, after_s=CALM_S)


def _with(found: Found, conflicts: Conflicts) -> dict[Variant, Additions]:
    return {variant: of for variant, of in found.items() if variant.mode.conflicts is conflicts}


def _lost(trial: Trial, found: Found) -> RuleOutcome:
    """The hypothesis, for sloppy quorums; with strict ones a loss depends on chance."""
    sloppy = {v: of for v, of in _with(found, Conflicts.LWW).items() if v.mode.sloppy}
    return ruled(
        LOST,
        trial,
        kept=f"lost with {_shares(sloppy)}",
        breaches=[
            Breach(f"{variant.name} lost none of {len(of.outcome.acknowledged)} additions")
            for variant, of in sloppy.items()
            if not of.outcome.lost
        ],
        unknown=[*_untried(trial, sloppy)],
    )


def _untried(trial: Trial, found: Iterable[Variant]) -> Iterator[str]:
    """Sets to which a side added nothing during the split."""
    window = broken(trial)
    for variant in found:
        sides = {
            op.side
            for op in (window.of(trial) if window else ())
            if op.place == variant.place and op.is_write and op.outcome is Outcome.OK
        }
        if missing := sorted(set(trial.head.sides) - sides):
            yield f"{variant.name}: nothing was added on side {' or '.join(missing)} of the split"


def _shares(found: Found) -> str:
    return "; ".join(
        f"{variant.name}: {len(of.outcome.lost)} of {len(of.outcome.acknowledged)}"
        f" ({of.outcome.lost_percent:.0f} %)"
        for variant, of in found.items()
    )


def _in_words(found: Found) -> str:
    kept = _with(found, Conflicts.SIBLINGS).values()
    lost = sum(len(of.outcome.lost) for of in kept)
    added = sum(len(of.outcome.acknowledged) for of in kept)
    most = max(of.siblings_max for of in kept)
    return (
        f"Of {added} additions acknowledged with siblings {lost} were lost, and no answer showed"
        f" more than {counted(most, 'sibling')}. Additions lost with"
        f" {_shares(_with(found, Conflicts.LWW))}."
    )


def _table(found: Found) -> Table:
    return Table.of(
        "What became of the elements",
        "Tried: a client began an addition; if it cannot read the set, it writes nothing. Lost:"
        " acknowledged, and not in the set in the end. Found: in the set, though not acknowledged."
        " The lock is perfect: unlike a real one, it works across the split.",
        (
            {
                "set": variant.name,
                "tried": of.tried,
                "acknowledged": len(of.outcome.acknowledged),
                "survivors": len(of.outcome.survivors),
                "lost": len(of.outcome.lost),
                "found": len(of.outcome.unacknowledged),
                "acknowledged, %": f"{percent(len(of.outcome.acknowledged), of.tried) or 0:.1f}",
                "lost, %": f"{of.outcome.lost_percent:.1f}",
                "siblings at most": of.siblings_max,
            }
            for variant, of in found.items()
        ),
    )


def _reasons(found: Found) -> Table:
    return Table.of(
        "Why they are gone",
        "A client reads the whole set and writes it back with one more element. If two do that at"
        " the same time, or on two sides of a split, each set lacks the other's element, and the"
        " clock keeps only one. A race loses one element. A split loses all that one side added.",
        (
            {
                "set": variant.name,
                "lost": len(of.outcome.lost),
                "by the split": sum(not one.is_race for one in of.overwritten),
                "in a race": sum(one.is_race for one in of.overwritten),
                "the write that hid most": _worst(of.overwritten),
            }
            for variant, of in _with(found, Conflicts.LWW).items()
        ),
    )


def _worst(overwritten: Sequence[Overwritten]) -> str:
    most = Counter(one.by for one in overwritten).most_common(1)
    return next((f"{told(by)} on side {by.side} hid {count}" for by, count in most), "none")


def _lanes(trial: Trial, found: Found) -> Iterator[Lanes]:
    """The clearest loss by the split, and the clearest by a race."""
    for variant, is_race in ((VARIANTS[1], False), (VARIANTS[0], True)):
        lost = [one for one in found[variant].overwritten if one.is_race is is_race]
        first = next((one for one in lost if one.write == one.rival and one.fork), None)
        if first is not None:
            yield _drawn(trial, variant, first)


def _drawn(trial: Trial, variant: Variant, one: Overwritten) -> Lanes:
    own = [op for op in trial.operations if op.place == variant.place]
    read, blind = _read_of(own, one.write), _read_of(own, one.by)
    noticed = next((op for op in own if _misses(op, one)), None)
    shown = (one.fork, read, one.write, blind, one.by, noticed)
    how = "in a race" if one.is_race else "by the split"
    return Lanes(
        trial=trial.name,
        title=f"{variant.name}: how an element was lost {how}",
        said=_story(one, read, blind, noticed),
        operations=tuple(sorted(op.index for op in shown if op is not None)),
        highlight=tuple(op.index for op in (one.write, blind, one.by) if op is not None),
    )


def _story(
    one: Overwritten, read: Operation | None, blind: Operation | None, noticed: Operation | None
) -> str:
    write, by = one.write, one.by
    why = (
        "each had begun before the other was done"
        if one.is_race
        else f"{by.client} was on side {by.side} and {write.client} on side {write.side}"
    )
    end = (
        f" #{noticed.index} of {noticed.client}, at {noticed.invoked_s:.3f} s, is the first read on"
        f" side {write.side} that does not show element {one.element} any more."
        if noticed is not None
        else ""
    )
    return (
        f"{write.client} read the set{_number(read)}, added element {one.element} (#{write.index})"
        f" and was told at {write.returned_s:.3f} s that it is stored. {by.client} read the set"
        f"{_number(blind)} without that element and wrote #{by.index} in its place: {why}. In the"
        f" end #{by.index}, or a write based on it, had the latest timestamp.{end}"
    )


def _read_of(operations: Iterable[Operation], write: Operation) -> Operation | None:
    """The client's request before a write."""
    before = [op for op in operations if op.client == write.client and op.index < write.index]
    return before[-1] if before else None


def _misses(operation: Operation, one: Overwritten) -> bool:
    """Whether it is a later read on the writer's side that lacks the element."""
    return (
        not operation.is_write
        and operation.side == one.write.side
        and operation.invoked_s > one.write.returned_s
        and operation.shown is not None
        and one.element not in elements(operation.shown)
    )


def _number(read: Operation | None) -> str:
    return "" if read is None else f" (#{read.index})"
