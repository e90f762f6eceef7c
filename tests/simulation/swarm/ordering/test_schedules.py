"""Each ordering rule is necessary: some schedule passes with it and fails without it."""

import pytest

from tests.planted import ordering_bugs as bugs
from tests.search import sized
from tests.simulation.swarm.ordering.schedules import draw_schedule, play

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

SET_BELOW_FLOOR = "a set b b?, floor c, c nx b b"
OLD_STRANDED_SET = "b incr c c, a set b -, wait 20, b incr c c"
TWO_STRANDED = "a nx c -, b nx c -"

CAUGHT_BY = [
    (bugs.set_ignores_own_copy, "a set c? c, b set a a, b incr c c?, release a, a get c c"),
    (bugs.update_takes_a_new_root, "a incr b? b, c set b b, release a"),
    (bugs.read_skipped, "a incr b b, c set b b, a incr b b"),
    (bugs.own_copy_ignored, "a incr b? b, a incr b b"),
    (
        bugs.failed_write_is_forgotten,
        "a del b bc, fill a, a nx b b, a nx c c, free a, wait 2, a read b b",
    ),
    (
        bugs.replaced_record_counts,
        "a incr b bc, a incr b b, withhold a, rot b, repair c b, c incr b b",
    ),
    (bugs.no_write_back, "a incr b -, a read b b, c read b b"),
    (bugs.no_restamp, f"{TWO_STRANDED}, a read c c"),
    (bugs.puts_pass_the_promise, "a incr b b?, c incr b b"),
    (bugs.promise_not_durable, "a incr b b?, c incr b b, restart b"),
    (bugs.terms_do_not_travel, "a incr b b?, c incr b b, wipe b"),
    (bugs.terms_do_not_travel, "a incr b bd?, c incr b b, leave c"),
    (bugs.floor_does_not_travel, f"{SET_BELOW_FLOOR}, wipe b"),
    (bugs.no_floor, "a set b b, a del b b, collect ab, b nx a a"),
    (bugs.floor_is_not_promised, SET_BELOW_FLOOR),
    (bugs.sets_pass_the_floor, SET_BELOW_FLOOR),
    (bugs.floor_of_one_replica, "c nx b? b, a set b b, floor c"),
    (bugs.only_a_miss_is_lifted, "a set b -, floor c, c nx b -, a read b b"),
    (
        bugs.delete_is_not_lifted,
        "b del c c, a set b -, wait 21, b del c c, spread, a read b b, expect None",
    ),
    (
        bugs.delete_keeps_the_floor,
        f"{OLD_STRANDED_SET}, b del c c, spread, a read b b, expect None",
    ),
    (bugs.delete_of_a_miss_writes_nothing, "a nx b -, b del c c, spread, a read b b, expect None"),
    (bugs.expiry_not_written, "a lease b b, wait 1, a read b b, clocks -60, wait 5"),
    (
        bugs.stamps_outrank_merging_writes,
        "loosen, a incr - -, tighten, b incr c c, spread, a read b b, expect 3",
    ),
    (
        bugs.absorbs_from_a_minority,
        "loosen, a incr - -, tighten, a incr b -, b incr c c, spread, a read b b, expect 5",
    ),
    (bugs.claims_without_a_term, "a nx b b?, loosen, c nx b b, expect OK, release a, expect None"),
    (bugs.linearizable_reads_are_plain, "a set b -, wait 0.1, a get b b, c get b b"),
    (bugs.trusts_equal_answers, f"{TWO_STRANDED}, repair a c, a get c c"),
    (bugs.read_ignores_promises, f"{TWO_STRANDED}, repair a c, a get c c"),
    (bugs.read_ignores_promises, "a set b -, floor c, c nx b -, repair a b, a get b b"),
    (bugs.read_ignores_expiry, "a lease b b, wait 1, a get b b, clocks -60, wait 5"),
    (bugs.write_back_passes_the_promise, "a nx b -, wait 0.1, a get b b?, c nx b b"),
]


@pytest.mark.parametrize(("bug", "schedule"), CAUGHT_BY, ids=[bug.__name__ for bug, _ in CAUGHT_BY])
def test_schedule_fails_only_with_planted_bug(bug, schedule):
    assert not [*map(str, play(schedule))]
    with bug():
        assert {one.rule for one in play(schedule)} & {"linearizable", "expected"}


def test_losing_write_stays_hidden_after_switch_to_sloppy_quorums():
    lost = "a nx b -, b nx c c, b del c c"
    assert not [*map(str, play(f"{lost}, loosen, b nx c c, tighten, spread, a read b b, expect 4"))]


def test_wiped_replica_does_not_acknowledge_until_promises_are_recovered():
    assert not [*map(str, play("a incr b b?, c incr b b, withhold c, wipe b"))]


def test_read_replicates_value_of_failed_set_to_new_replica():
    assert not [*map(str, play("withhold abc, leave c, a set cd c, a read cd cd, stored d"))]


@pytest.mark.parametrize("seed", range(4))
def test_random_schedules_are_linearizable(seed):
    schedules = [draw_schedule(f"{seed}/{number}") for number in range(sized(40, thorough=400))]
    assert not [*map(str, play(*schedules, seed=seed))]
