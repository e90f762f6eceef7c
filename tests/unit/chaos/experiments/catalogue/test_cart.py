"""The cart experiment (E8): added items stay; only concurrent writes restore removed ones."""

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import RequestOutcome
from chaos.experiments.catalogue.cart import (
    LAST,
    NO_ITEM_IS_LOST,
    ONLY_CONFLICTS_RESTORE_ITEMS,
    SLOPPY,
    STRICT,
    CartSplit,
)
from chaos.experiments.measurements.cart_returns import ReturnedItem, explain_returned_items
from tests.unit.chaos.experiments.findings import observed, rule
from tests.unit.chaos.experiments.recordings import recording
from tests.unit.chaos.experiments.sets import Kept, Sets

CART = Kept(SLOPPY, "sloppy")


def make_sets() -> Sets:
    return Sets(modes=(SLOPPY, STRICT, LAST))


def findings_for(sets: Sets) -> Findings:
    return CartSplit().conclude(recording(sets.trial()))


def found(sets: Sets, *returned: str) -> list[ReturnedItem]:
    values = {value.text for state in sets.states for value in state.values}
    return list(explain_returned_items(sets.operations, values, returned))


def taken_out_on_one_side() -> Sets:
    """Item 1 is taken out on side A, while side B adds item 3 to the cart that has it."""
    sets = make_sets()
    first = sets.adds(CART, "c1", 1, "1 2")
    one = sets.adds(CART, "c1", 11, "2", first)
    other = sets.adds(CART, "c4", 12, "1 2 3", first)
    sets.ends(CART, sets.adds(CART, "c2", 21, "1 2 3 4", one, other))
    return sets


def test_item_restored_by_concurrent_write_passes() -> None:
    findings = findings_for(taken_out_on_one_side())
    assert rule(findings, NO_ITEM_IS_LOST).verdict is LabVerdict.PASS
    assert rule(findings, ONLY_CONFLICTS_RESTORE_ITEMS).verdict is LabVerdict.PASS
    assert (
        rule(findings, ONLY_CONFLICTS_RESTORE_ITEMS).checked,
        rule(findings, ONLY_CONFLICTS_RESTORE_ITEMS).numbers,
    ) == (
        1,
        {"came_back": 1},
    )
    assert observed(findings, "added", "lost", "removed", "back")[0] == (4, 0, 1, 1)


def test_resurrected_item_is_attributed_to_concurrent_write() -> None:
    sets = taken_out_on_one_side()
    [one] = found(sets, "1")
    assert (one.removal.client, one.concurrent_write and one.concurrent_write.client) == (
        "c1",
        "c4",
    )
    assert one.merging_read is sets.operations[-2]


def test_resurrected_item_has_request_diagram() -> None:
    [lanes] = findings_for(taken_out_on_one_side()).lanes
    assert lanes.title == "How item 1 reappeared in cart k"
    assert set(lanes.highlight) < set(lanes.operations)


@pytest.mark.violates("cart.ONLY_CONFLICTS_RESTORE_ITEMS")
def test_item_resurrected_without_concurrent_write_fails() -> None:
    sets = make_sets()
    first = sets.adds(CART, "c1", 1, "1 2")
    sets.adds(CART, "c1", 11, "2", first)
    sets.ends(CART, first)
    outcome = rule(findings_for(sets), ONLY_CONFLICTS_RESTORE_ITEMS)
    assert outcome.verdict is LabVerdict.FAIL
    assert len(outcome.breaches) == 1
    assert outcome.evidence == (3,)


def test_resurrected_item_is_attributed_to_write_that_was_merged() -> None:
    sets = make_sets()
    first = sets.adds(CART, "c1", 1, "1")
    sets.adds(CART, "c3", 10.5, "1 7", first)
    one = sets.adds(CART, "c1", 11, "", first)
    other = sets.adds(CART, "c2", 11.005, "1 8", first)
    sets.ends(CART, sets.adds(CART, "c2", 12, "1 8 9", one, other))
    [back] = found(sets, "1")
    assert back.concurrent_write is other


def test_failed_write_does_not_explain_resurrected_item() -> None:
    sets = make_sets()
    first = sets.adds(CART, "c1", 1, "1 2")
    seen = sets.read(CART, "c4", 11, first)
    sets.adds(CART, "c1", 12, "2", first)
    sets.write(CART, "c4", 13, "1 2 3", after=seen, outcome=RequestOutcome.FAIL)
    [one] = found(sets, "1")
    assert one.concurrent_write is None


@pytest.mark.violates("cart.NO_ITEM_IS_LOST")
def test_item_missing_without_removal_fails() -> None:
    sets = make_sets()
    first = sets.adds(CART, "c1", 1, "1")
    one = sets.adds(CART, "c1", 11, "1 2", first)
    sets.adds(CART, "c4", 11, "1 3", first)
    sets.ends(CART, one)
    outcome = rule(findings_for(sets), NO_ITEM_IS_LOST)
    assert outcome.verdict is LabVerdict.FAIL
    assert [one.place for one in outcome.breaches] == [("sloppy", "k")]


def test_lww_losses_are_counted_but_pass() -> None:
    cart, sets = Kept(LAST, "last"), taken_out_on_one_side()
    first = sets.adds(cart, "c1", 1, "1")
    sets.adds(cart, "c1", 11, "1 2", first)
    sets.ends(cart, sets.adds(cart, "c4", 12, "1 3", first))
    findings = findings_for(sets)
    assert rule(findings, NO_ITEM_IS_LOST).verdict is LabVerdict.PASS
    assert observed(findings, "lost", "added")[1] == (1, 3)


def test_trial_without_cart_operations_is_invalid() -> None:
    findings = findings_for(make_sets())
    assert rule(findings, NO_ITEM_IS_LOST).verdict is LabVerdict.INVALID
    assert rule(findings, ONLY_CONFLICTS_RESTORE_ITEMS).verdict is LabVerdict.INVALID
