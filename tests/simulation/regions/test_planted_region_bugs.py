"""Each region scenario passes normally, and fails with its planted bug."""

import pytest

from tests.planted import region_bugs as bugs
from tests.search import sized
from tests.simulation.regions import stories
from tests.simulation.regions.globe import on_globe, options_of

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

FOUND_BY = {
    bugs.local_proof: stories.deleted_during_a_cut,
    bugs.grace_period: stories.deleted_during_a_cut,
    bugs.expired_locally: stories.replaced_by_what_expires_during_a_cut,
    bugs.skips_expired: stories.replaced_by_what_expires_during_a_cut,
    bugs.stored_there: stories.deleted_while_a_replica_there_is_down,
    bugs.no_wait: stories.a_state_arrives_in_time_but_late,
    bugs.no_age_limit: stories.a_state_arrives_after_the_collection,
    bugs.queue_of_states: stories.a_key_is_queued_until_after_the_collection,
    bugs.pieces_of_any_age: stories.a_large_state_crosses_until_after_the_collection,
    bugs.askers_clock: stories.expired_only_by_the_clock_of_one_region,
    bugs.own_list: stories.removed_by_one_of_two_others,
    bugs.removed_returns: stories.a_removed_region_runs_on,
    bugs.added_by_one: stories.a_region_is_added_by_one_that_is_then_removed,
    bugs.serves_early: stories.a_new_region_is_asked_before_it_is_filled,
    bugs.pause_own_actors: stories.deleted_in_a_pause,
    bugs.pause_unconfirmed: stories.written_before_all_regions_have_paused,
    bugs.queue_alone: stories.the_queue_is_lost_in_a_crash,
    bugs.actor_per_region: stories.two_nodes_write_at_once,
    bugs.forgets_removed_nodes: stories.a_removed_node_runs_on,
    bugs.keeps_no_rollback_counters: stories.a_region_returns_on_old_disks,
}


def tell(story):
    # A message must be able to outlast a collection without waits.
    is_slow = story is stories.a_state_arrives_in_time_but_late
    on_globe(story, options_of(10.0 if is_slow else 1.0))


@pytest.mark.parametrize("story", dict.fromkeys(FOUND_BY.values()), ids=lambda one: one.__name__)
def test_scenario_passes_without_planted_bug(story):
    tell(story)


# This checks the scenarios rather than the product, so the regular tier plants only two bugs.
@pytest.mark.parametrize(
    "bug",
    sized([bugs.local_proof, bugs.queue_alone], thorough=FOUND_BY),
    ids=lambda bug: bug.__name__,
)
def test_scenario_detects_planted_bug(bug):
    with bug(), pytest.raises((AssertionError, TimeoutError, pytest.fail.Exception)) as caught:
        tell(FOUND_BY[bug])
    assert "nodes complained" not in str(caught.value), "the planted bug itself is broken"
