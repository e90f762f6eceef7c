"""E8: shopping carts during a network partition, the example from the Dynamo paper."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from chaos.checkers.findings import Finding, RequestDiagram, make_measurements, make_observation
from chaos.checkers.outcomes import Breach, Rule
from chaos.checkers.recordings.modes import SLOPPY, STRICT, Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, Trial
from chaos.checkers.recordings.windows import fault_window
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.objects import group_by_key
from chaos.experiments.catalogue.halves import RACING_ADDS, RACING_ADDS_NOTE, plan_half_split
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.additions import (
    describe_mode,
    final_values,
    make_loss_measurement,
)
from chaos.experiments.measurements.availability import measure_availability
from chaos.experiments.measurements.cart_returns import ReturnedItem, explain_returned_items
from chaos.experiments.trial.plan import TrialPlan, load_per_mode
from chaos.faults.links import preferred_cut
from chaos.report.words import percent
from chaos.workloads.cart import ShoppingCarts
from chaos.workloads.elements import cart_outcome

LAST: Final = ConsistencyMode(r=2, w=2, sloppy=True, conflicts=Conflicts.LWW)

RATE_HZ: Final = 40.0
"""Cart updates (a read and a write) per second for each mode, across all clients."""


NO_ITEM_IS_LOST: Final = Rule(
    "with siblings, no added item is lost", "added item", is_safety=True, needs_cases=True
)
ONLY_CONFLICTS_RESTORE_ITEMS: Final = Rule(
    "a removed item reappears only through a concurrent cart",
    "removed item",
    is_safety=True,
    needs_cases=True,
)
_OBSERVED: Final = (
    "With {mode}, {lost} of {added} added items were lost, and {back} of {removed} removed items"
    " reappeared."
)


class CartTotals(NamedTuple):
    """The added, lost, removed and returned items of all carts of one mode.

    Attributes:
        added: the number of items whose addition was acknowledged. `lost` lists the items that are
            missing although they were never removed.
        removed: the number of items whose removal was acknowledged. `back` counts those that are
            present anyway.
        returned: how each of those items reappeared, if siblings are kept.
    """

    added: int
    lost: list[Breach]
    removed: int
    back: int
    returned: list[ReturnedItem]


Found = Mapping[ConsistencyMode, CartTotals]


@conclude_each_trial
def check_cart_items(trial: Trial) -> Iterator[Finding]:
    """Count the lost and the returned cart items, and check that siblings lost none.

    With siblings, each removed item that came back must come from a concurrent write.
    """
    found = {mode: _carts(trial, mode) for mode in trial.head.modes}
    kept = [carts for mode, carts in found.items() if mode.conflicts is Conflicts.SIBLINGS]
    lost = [breach for carts in kept for breach in carts.lost]
    yield NO_ITEM_IS_LOST.judge(trial, sum(carts.added for carts in kept), breaches=lost)
    back = [returned for carts in kept for returned in carts.returned]
    removed = sum(carts.removed for carts in kept)
    breaches = [
        Breach(
            f"item {returned.item} reappeared after {returned.removal.label}",
            (returned.removal.index,),
        )
        for returned in back
        if returned.concurrent_write is None
    ]
    yield ONLY_CONFLICTS_RESTORE_ITEMS.judge(
        trial, removed, {"came_back": len(back)}, breaches=breaches
    )
    for mode, carts in found.items():
        name = describe_mode(mode)
        lost_percent = percent(len(carts.lost), carts.added)
        yield make_loss_measurement("items_lost_percent", name, mode, lost_percent)
        yield from make_measurements(
            name, removed_items_that_came_back_percent=percent(carts.back, carts.removed)
        )
        if mode != STRICT:
            counts = {"added": carts.added, "lost": len(carts.lost), "removed": carts.removed}
            yield make_observation(_OBSERVED, mode=name, back=carts.back, **counts)
    yield from (*measure_availability([trial]), *_lanes(trial, found))


class CartSplit(Experiment):
    """Shopping carts during a network partition."""

    id = "E8"
    name = "cart"
    footnote = RACING_ADDS_NOTE
    hypothesis = (
        "Customers can always add to a cart, even during a network partition, and no added item"
        " is lost if concurrent carts are kept as siblings and merged. The trade-off is that a"
        " removed item reappears if a concurrent cart still contains it."
    )
    faults = "All links between n1 n2 and n3 n4 n5 are cut while customers add and remove items."
    must_hold = (
        "With siblings, an item that was added and never removed is not lost, and an item"
        " reappears only if a concurrent cart contained it all along."
    )
    predicted = (
        "With siblings and a sloppy quorum, every request succeeds and no item is lost, but some"
        " removed items reappear. With a strict quorum, a request fails if its side has too few"
        " primaries. With last write wins, every request succeeds, but one side's additions are"
        " lost."
    )
    expect = (check_cart_items,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        load = load_per_mode((SLOPPY, STRICT, LAST), ShoppingCarts, RATE_HZ, at_random=True, keys=8)
        return (plan_half_split(preferred_cut(cuts), (*load, RACING_ADDS), 5),)


def _carts(trial: Trial, mode: ConsistencyMode) -> CartTotals:
    own = [operation for operation in trial.operations if operation.mode == mode.name]
    objects = group_by_key(own)
    values = {place: final_values(trial, place, mode.conflicts) for place in objects}
    outcomes = {place: cart_outcome(objects[place], values[place]) for place in objects}
    return CartTotals(
        added=sum(len(outcome.added) for outcome in outcomes.values()),
        lost=[
            Breach(
                f"item {item} is missing from {key_path(place)}, although it was never removed",
                (),
                place,
            )
            for place, outcome in outcomes.items()
            for item in sorted(outcome.lost, key=int)
        ],
        removed=sum(len(outcome.removed) for outcome in outcomes.values()),
        back=sum(len(outcome.returned) for outcome in outcomes.values()),
        returned=[
            returned
            for place in objects
            if mode.conflicts is Conflicts.SIBLINGS
            for returned in explain_returned_items(
                objects[place], values[place], outcomes[place].returned
            )
        ],
    )


def _is_across(trial: Trial, returned: ReturnedItem) -> bool:
    """Whether the item was removed on one side of the split and kept on the other."""
    is_apart = (
        returned.concurrent_write is not None
        and returned.concurrent_write.side != returned.removal.side
    )
    return is_apart and _is_in_split(trial, returned.removal)


def _is_in_split(trial: Trial, write: Operation | None) -> bool:
    window = fault_window(trial)
    return bool(write and window and window.from_s <= write.invoked_s < window.until_s)


def _lanes(trial: Trial, found: Found) -> Iterator[RequestDiagram]:
    """Draw how one removed item came back across the split, preferably from writes during it."""
    by_index = {operation.index: operation for operation in trial.operations}
    for returned in sorted(
        found[SLOPPY].returned,
        key=lambda returned: not _is_in_split(trial, returned.concurrent_write),
    ):
        removal = returned.removal
        keeper = returned.concurrent_write
        joined = returned.merging_read
        if keeper is None or joined is None or not _is_across(trial, returned):
            continue
        read = [by_index[op.based_on] for op in (removal, keeper) if op.based_on is not None]
        yield RequestDiagram(
            trial=trial.name,
            title=f"How item {returned.item} reappeared in cart {removal.key}",
            description=(
                f"{removal.client} removed item {returned.item} (#{removal.index}) on side"
                f" {removal.side} of the partition. {keeper.client} on side {keeper.side} wrote a"
                f" cart that still contained it (#{keeper.index}). The writes were concurrent, so"
                f" both carts were kept. Read #{joined.index} by {joined.client} returned both,"
                " and their union contains the item."
            ),
            operations=tuple(sorted({op.index for op in (*read, removal, keeper, joined)})),
            highlight=(removal.index, keeper.index, joined.index),
        )
        return
