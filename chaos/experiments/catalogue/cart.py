"""E8: shopping carts in a network split, Dynamo's own example."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from chaos.checkers.findings import Findings, Lanes, Measurement, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, Trial
from chaos.checkers.recordings.windows import broken
from chaos.checkers.support.messages import Breach, at, counted, ruled, told
from chaos.checkers.support.missed_writes import by_object
from chaos.experiments.catalogue.half_split import halves
from chaos.experiments.experiment import Experiment, each_trial
from chaos.experiments.measurements.additions import called, left, lost_figure
from chaos.experiments.measurements.availability import availability
from chaos.experiments.measurements.cart_returns import Return, returns
from chaos.experiments.trial.plan import TrialPlan, in_each
from chaos.faults.links import preferred
from chaos.report.words import percent
from chaos.workloads.cart import Cart
from chaos.workloads.elements import cart_outcome

SLOPPY: Final = ConsistencyMode(r=2, w=2, sloppy=True)
STRICT: Final = ConsistencyMode(r=2, w=2, sloppy=False)
LAST: Final = ConsistencyMode(r=2, w=2, sloppy=True, conflicts=Conflicts.LWW)

RATE_HZ: Final = 40.0
"""Of all clients together, for each mode."""


KEPT: Final = "with siblings no item that was put in is lost"
EXPLAINED: Final = "an item comes back only from a cart that did not know of its removal"


class Carts(NamedTuple):
    """All carts of one mode.

    Attributes:
        added: items whose addition was acknowledged; `lost` are gone though nobody removed them.
        removed: items whose removal was acknowledged; `back` are there anyway.
        returned: how items came back, if siblings are kept.
    """

    added: int
    lost: list[Breach]
    removed: int
    back: int
    returned: list[Return]


Found = Mapping[ConsistencyMode, Carts]


@each_trial
def what_became_of_items(trial: Trial) -> Findings:
    """Items that were lost, and items that came back."""
    found = {mode: _carts(trial, mode) for mode in trial.head.modes}
    kept = [carts for mode, carts in found.items() if mode.conflicts is Conflicts.SIBLINGS]
    sloppy, last = found[SLOPPY], found[LAST]
    return Findings(
        observed=f"Sloppy with siblings: of {sloppy.added} items put in, {len(sloppy.lost)} were"
        f" lost, and of {sloppy.removed} taken out, {sloppy.back} came back. Last write wins lost"
        f" {len(last.lost)} of {last.added}; {last.back} of {last.removed} taken out came back.",
        rules=(_kept(trial, kept), _explained(trial, kept)),
        figures=tuple(figure for each in found.items() for figure in _figures(*each)),
        availability=availability([trial]),
        lanes=tuple(_lanes(trial, found)),
    )


class CartSplit(Experiment):
    """Shopping carts in a network split."""

    id = "E8"
    name = "cart"
    hypothesis = (
        "A cart can always be added to, also while the cluster is split, and nothing that was put"
        " in is lost if concurrent carts are kept as siblings and joined. The price is that an item"
        " that was taken out comes back if a concurrent cart still has it."
    )
    faults = "All links between n1 n2 and n3 n4 n5 are cut while customers fill and empty carts."
    must_hold = (
        "With siblings no item is lost that was put in and never taken out, and what comes back was"
        " in a concurrent cart all the time."
    )
    predicted = (
        "Siblings with a sloppy quorum: every request is answered, no item is lost, some come back."
        " With a strict quorum a request is refused if its side has too few primaries. Last write"
        " wins answers everything and loses what one side put in."
    )
    expect = (what_became_of_items,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        load = in_each((SLOPPY, STRICT, LAST), Cart, RATE_HZ, at_random=True, keys=8)
        return halves([preferred(cuts)], load, 5)


def _carts(trial: Trial, mode: ConsistencyMode) -> Carts:
    own = [operation for operation in trial.operations if operation.mode == mode.name]
    objects = by_object(own)
    values = {place: left(trial, place, mode.conflicts) for place in objects}
    outcomes = {place: cart_outcome(objects[place], values[place]) for place in objects}
    return Carts(
        added=sum(len(one.added) for one in outcomes.values()),
        lost=[
            Breach(f"item {item} of {at(place)} is gone, though nobody took it out", (), place)
            for place, one in outcomes.items()
            for item in sorted(one.lost, key=int)
        ],
        removed=sum(len(one.removed) for one in outcomes.values()),
        back=sum(len(one.returned) for one in outcomes.values()),
        returned=[
            one
            for place in (objects if mode.conflicts is Conflicts.SIBLINGS else ())
            for one in returns(objects[place], values[place], outcomes[place].returned)
        ],
    )


def _kept(trial: Trial, found: Sequence[Carts]) -> RuleOutcome:
    added = sum(carts.added for carts in found)
    return ruled(
        KEPT,
        trial,
        kept=f"all {counted(added, 'acknowledged item')} are in their carts, or were taken out",
        breaches=[breach for carts in found for breach in carts.lost],
        unknown=[] if added else ["nothing was put into any cart"],
    )


def _explained(trial: Trial, found: Sequence[Carts]) -> RuleOutcome:
    back = [one for carts in found for one in carts.returned]
    removed = sum(carts.removed for carts in found)
    return ruled(
        EXPLAINED,
        trial,
        kept=f"of {counted(removed, 'item')} taken out {len(back)} came back, each from a cart"
        " that was written without knowing of the removal",
        broken="came back although no concurrent cart had them",
        breaches=[
            Breach(f"item {one.item}, taken out by {told(one.removal)}", (one.removal.index,))
            for one in back
            if one.keeper is None
        ],
        unknown=[] if removed else ["nothing was taken out of any cart"],
    )


def _figures(mode: ConsistencyMode, of: Carts) -> Iterator[Measurement]:
    yield lost_figure(f"items lost, {called(mode)}", mode, percent(len(of.lost), of.added))
    yield Measurement(
        f"removed items that came back, {called(mode)}", percent(of.back, of.removed), "%"
    )


def _is_across(trial: Trial, one: Return) -> bool:
    """Whether it was removed on one side of the split and kept on the other."""
    is_apart = one.keeper is not None and one.keeper.side != one.removal.side
    return is_apart and _is_in_split(trial, one.removal)


def _is_in_split(trial: Trial, write: Operation | None) -> bool:
    window = broken(trial)
    return bool(write and window and window.from_s <= write.invoked_s < window.until_s)


def _lanes(trial: Trial, found: Found) -> Iterator[Lanes]:
    """One return across the split, if possible with both writes made during it."""
    by_index = {operation.index: operation for operation in trial.operations}
    for one in sorted(found[SLOPPY].returned, key=lambda one: not _is_in_split(trial, one.keeper)):
        removal, keeper, joined = one.removal, one.keeper, one.joined
        if keeper is None or joined is None or not _is_across(trial, one):
            continue
        read = [by_index[op.based_on] for op in (removal, keeper) if op.based_on is not None]
        yield Lanes(
            trial=trial.name,
            title=f"How item {one.item} came back into cart {removal.key}",
            said=f"{removal.client} took item {one.item} out (#{removal.index}), on side"
            f" {removal.side} of the split. {keeper.client} on side {keeper.side} wrote the cart"
            f" with it (#{keeper.index}): neither knew of the other, so both carts were kept."
            f" #{joined.index} of {joined.client} was shown both, and their union has the item.",
            operations=tuple(sorted({op.index for op in (*read, removal, keeper, joined)})),
            highlight=(removal.index, keeper.index, joined.index),
        )
        return
