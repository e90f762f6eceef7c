"""Final values and lost additions of sets."""

from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.experiments.measurements.additions import final_values, outcomes_of_sets
from tests.unit.chaos.experiments.sets import Kept, Sets

SIBLINGS = Kept(ConsistencyMode(r=2, w=2, sloppy=True))
LAST = Kept(ConsistencyMode(r=2, w=2, sloppy=True, conflicts=Conflicts.LWW))


def make_sets() -> Sets:
    return Sets(modes=(SIBLINGS.mode, LAST.mode))


def test_final_values_depend_on_conflict_mode() -> None:
    sets = make_sets()
    one, other = sets.write(LAST, "c1", 1, "1"), sets.write(LAST, "c2", 1, "2")
    sets.ends(LAST, one, other, stamped_ms=[5, 7])
    place = (LAST.bucket, LAST.key)
    assert final_values(sets.trial(), place, Conflicts.LWW) == {other.written}
    assert final_values(sets.trial(), place, Conflicts.SIBLINGS) == {one.written, other.written}


def test_timestamp_tie_is_not_counted_as_loss() -> None:
    sets = make_sets()
    one, other = sets.write(LAST, "c1", 1, "1"), sets.write(LAST, "c2", 1, "2")
    sets.ends(LAST, one, other, stamped_ms=[5, 5])
    [found] = outcomes_of_sets(sets.trial(), LAST.mode)
    assert not found.lost
