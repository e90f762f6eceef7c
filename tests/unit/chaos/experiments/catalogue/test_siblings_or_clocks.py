"""Experiment E6: siblings must keep every addition, and last-write-wins must lose some."""

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import Conflicts
from chaos.experiments.catalogue.siblings_or_clocks import (
    LWW_LOSES_ADDITIONS,
    VARIANTS,
    SetVariant,
    SiblingsOrClocks,
)
from chaos.experiments.measurements.additions import NO_ADDITION_IS_LOST
from tests.unit.chaos.experiments.findings import observed, rows, rule
from tests.unit.chaos.experiments.recordings import recording
from tests.unit.chaos.experiments.sets import Kept, Sets

RACED, LOCKED, *_ = VARIANTS
SIBLINGS = VARIANTS[-1]


def kept(variant: SetVariant) -> Kept:
    bucket, key = variant.bucket_and_key
    return Kept(variant.mode, bucket, key)


def torn(*, without: SetVariant | None = None, loses: Conflicts = Conflicts.LWW) -> Sets:
    """Both sides add to all sets during the cut, and side A's is lost where it may be.

    Args:
        without: of this set only the side loses that did nothing.
        loses: how those sets are kept that lose.
    """
    sets = Sets(modes=tuple(dict.fromkeys(variant.mode for variant in VARIANTS)))
    for variant in VARIANTS:
        of = kept(variant)
        first = sets.adds(of, "c1", 1, "1")
        one = sets.adds(of, "c1", 11, "1 2", first)
        other = sets.adds(of, "c4", 12, "1 3", first)
        if variant == without:
            sets.ends(of, sets.adds(of, "c2", 21, "1 2 3", one, other))
        elif variant.mode.conflicts is loses:
            sets.ends(of, sets.adds(of, "c2", 21, "1 3 4", other))
        else:
            sets.ends(of, one, other)
    return sets


def findings_for(sets: Sets) -> Findings:
    return SiblingsOrClocks().conclude(recording(sets.trial()))


def test_variants_use_distinct_keys() -> None:
    assert len({variant.bucket_and_key for variant in VARIANTS}) == len(VARIANTS)


def test_lww_loses_additions_and_siblings_do_not() -> None:
    findings = findings_for(torn())
    assert rule(findings, NO_ADDITION_IS_LOST).verdict is LabVerdict.PASS
    assert rule(findings, LWW_LOSES_ADDITIONS).verdict is LabVerdict.PASS
    assert [figure.measured for figure in findings.measurements] == [
        25.0,
        25.0,
        25.0,
        25.0,
        0.0,
        0.0,
    ]
    assert observed(findings, "added", "lost") == [(6, 0)]


def test_addition_lost_with_siblings_fails() -> None:
    outcome = rule(findings_for(torn(loses=Conflicts.SIBLINGS)), NO_ADDITION_IS_LOST)
    assert outcome.verdict is LabVerdict.FAIL
    assert len(outcome.breaches) == 2
    assert outcome.evidence


@pytest.mark.violates("siblings_or_clocks.LWW_LOSES_ADDITIONS")
def test_lww_without_losses_fails() -> None:
    outcome = rule(findings_for(torn(without=LOCKED)), LWW_LOSES_ADDITIONS)
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.numbers[f"{LOCKED.quorum}, lost_percent"] == 0


def test_trial_is_invalid_unless_both_sides_of_partition_add_elements() -> None:
    sets = Sets(modes=tuple(dict.fromkeys(variant.mode for variant in VARIANTS)))
    for variant in VARIANTS:
        sets.ends(kept(variant), sets.adds(kept(variant), "c1", 11, "1"))
    findings = findings_for(sets)
    assert rule(findings, NO_ADDITION_IS_LOST).verdict is LabVerdict.INVALID
    assert rule(findings, LWW_LOSES_ADDITIONS).verdict is LabVerdict.INVALID
    assert all(" B " in reason for reason in rule(findings, NO_ADDITION_IS_LOST).unknown)


def test_table_counts_additions_per_variant() -> None:
    sets = torn()
    sets.refused(kept(RACED), "c5", 13)
    [table] = findings_for(sets).tables
    assert rows(table)[0][1:] == (5, 4, 1, 0, 1)
    assert rows(table)[-1][1:] == (3, 3, 0, 0, 1)


def test_diagram_of_loss_during_partition_shows_overwriting_write():
    sets = torn()
    [lanes] = findings_for(sets).lanes
    lost, rival = (sets.operations[index] for index in lanes.highlight)
    assert (lost.bucket_and_key, lost.client, rival.client) == (LOCKED.bucket_and_key, "c1", "c4")
    assert lanes.operations == (lost.based_on, lost.index, rival.based_on, rival.index)


def test_diagram_of_loss_in_race_shows_concurrent_write():
    sets, of = Sets(modes=tuple(dict.fromkeys(one.mode for one in VARIANTS))), kept(RACED)
    first = sets.adds(of, "c1", 1, "1")
    loser, winner = sets.adds(of, "c1", 2, "1 2", first), sets.adds(of, "c2", 2.005, "1 3", first)
    sets.ends(of, sets.adds(of, "c1", 3, "1 3 4", winner))
    [lanes] = findings_for(sets).lanes
    assert lanes.highlight == (loser.index, winner.index)
