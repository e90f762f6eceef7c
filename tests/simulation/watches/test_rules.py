"""A scenario for each rule in the design of watches, which fails if that rule is removed."""

import asyncio
from unittest.mock import patch

import pytest

from chaos.simulation.links import Cut
from dynamo.errors import DeadlineExceeded
from dynamo.features.watches.api import followed_keys
from dynamo.features.watches.api.service import WatchService
from dynamo.features.watches.rules import pending_changes
from tests.planted import watch_bugs
from tests.simulation.swarm.healing.faults import HandoffThrottle
from tests.simulation.watches.scene import play

pytestmark = pytest.mark.simulation


def write_that_only_stand_ins_have_is_shown():
    async def story(scene):
        watch = await scene.watch(scene.others[0])
        scene.cut_off(*scene.others)
        await asyncio.sleep(2)
        await scene.put(scene.others[1], "a")
        assert watch.history_of("k") == [[], ["a"]]

    play(story)


def write_whose_reports_were_lost_is_shown():
    async def story(scene):
        watch = await scene.watch(scene.others[0])
        scene.cut_off(scene.others[0], mode=Cut.DROP)
        await scene.put(scene.primaries[0], "a")
        await asyncio.sleep(3)
        await scene.heal()
        assert watch.history_of("k") == [[], ["a"]]

    play(story)


async def _cut_off_one_primary(scene):
    """Reads on its side still succeed, so nothing but a gap makes a watch repeat them."""
    scene.disable_repairs()
    scene.cut_off(scene.primaries[0], scene.others[0])
    await asyncio.sleep(2)


def write_from_before_the_registration_is_shown():
    async def story(scene):
        await scene.watch(scene.others[0], "key=other")
        await _cut_off_one_primary(scene)
        watch = await scene.watch(scene.others[0])
        await scene.put(scene.primaries[1], "a")
        await scene.heal()
        assert watch.history_of("k") == [[], ["a"]]

    with watch_bugs.reports_hints_only_once():  # a repeated report would also cause the read
        play(story)


def write_whose_reporters_have_restarted_is_shown():
    async def story(scene):
        watch = await scene.watch(scene.others[0], "prefix=")
        await _cut_off_one_primary(scene)
        await scene.put(scene.primaries[1], "a")
        for name in (*scene.primaries[1:], scene.others[1]):
            await scene.world.stop(name)
            await scene.world.start(name)
        await scene.heal()
        assert watch.history_of("k") == [["a"]]

    with watch_bugs.does_not_search_hints():  # the search would also find the key
        play(story)


def write_whose_reports_overflowed_is_shown():
    async def story(scene):
        watch = await scene.watch(scene.others[0])
        await _cut_off_one_primary(scene)
        await scene.put(scene.primaries[1], "a")
        await scene.heal()
        assert watch.history_of("k") == [[], ["a"]]

    with patch.object(pending_changes, "KEYS_MAX", 0):
        play(story)


def hinted_writes_from_a_gap_are_shown_before_their_handoff():
    async def story(scene):
        names = [f"k{number}" for number in range(60)]
        names = [name for name in names if scene.primaries_of(name) == scene.primaries]
        watching = scene.primaries[2]
        await scene.watch(watching, "key=other")
        scene.cut_off(*scene.others)
        await asyncio.sleep(2)
        watch = await scene.watch(watching, "&".join(f"key={name}" for name in names))
        for name in names:
            await scene.put(scene.others[0], "a", name)
        for holder in scene.others:  # they reach the watching node before the hints' targets
            scene.world.network.heal(watching, holder)
            scene.world.network.heal(holder, watching)
        await asyncio.sleep(1)
        await scene.heal()
        assert [watch.history_of(name) for name in names] == [[[], ["a"]]] * len(names)

    # Repeated reports of hints would also cause the second read.
    with HandoffThrottle().installed(), watch_bugs.reports_hints_only_once():
        for seed in range(1, 5):  # only about half of all worlds need that read
            play(story, seed=seed)


def _heal_hint_holders_in_two_steps(*, is_in_gap):
    """The holders reach the watching node, which is no primary, long before the primaries."""

    async def story(scene):
        names = [f"k{number}" for number in range(60)]
        names = [name for name in names if scene.primaries_of(name) == scene.primaries]
        query = "&".join(f"key={name}" for name in names)
        *holders, watching = [name for name in scene.world.names if name not in scene.primaries[:2]]
        watch = await scene.watch(watching, "key=other" if is_in_gap else query)
        scene.cut_off(*holders)
        await asyncio.sleep(2)
        if is_in_gap:
            watch = await scene.watch(watching, query)
        for name in names:
            await scene.put(holders[0], "a", name)
        for holder in holders:
            scene.world.network.heal(watching, holder)
            scene.world.network.heal(holder, watching)
        await asyncio.sleep(8)
        await scene.heal(4)
        assert [watch.history_of(name) for name in names] == [[[], ["a"]]] * len(names)

    with HandoffThrottle().installed():
        play(story, n_val=2)


def hints_from_a_gap_are_shown_when_their_targets_return():
    _heal_hint_holders_in_two_steps(is_in_gap=True)


def reported_hints_are_shown_when_their_targets_return():
    _heal_hint_holders_in_two_steps(is_in_gap=False)


def _watch_keys_that_are_only_in_hints(query, *, earlier_query=None):
    async def story(scene):
        names = [f"k{number}" for number in range(60)]
        names = [name for name in names if scene.primaries_of(name) == scene.primaries]
        scene.cut_off(*scene.others)
        await asyncio.sleep(2)
        for name in names:
            await scene.put(scene.others[0], "a", name)
        await scene.heal()
        if earlier_query:
            await scene.watch(scene.primaries[0], earlier_query)
            await asyncio.sleep(3)
        watch = await scene.watch(scene.primaries[0], query)
        await asyncio.sleep(3)
        assert [watch.history_of(name) for name in names] == [[["a"]]] * len(names)

    with HandoffThrottle().installed():
        play(story)


def new_prefix_includes_keys_that_are_only_in_hints():
    _watch_keys_that_are_only_in_hints("prefix=k")


def new_range_of_a_known_scope_includes_keys_that_are_only_in_hints():
    _watch_keys_that_are_only_in_hints("prefix=k&start=k0", earlier_query="prefix=k&end=k-")


def older_state_is_withheld():
    async def story(scene):
        await scene.put(scene.primaries[0], "a")
        watch = await scene.watch(scene.others[0])
        scene.cut_off(*scene.others)
        await asyncio.sleep(2)
        later_watch = await scene.watch(scene.others[0])
        await asyncio.sleep(6)
        await scene.heal()
        assert later_watch.history_of("k") == [[], ["a"]]
        assert watch.history_of("k") == [["a"]]

    play(story)


def older_state_is_shown_once_the_newer_one_is_gone():
    async def story(scene):
        await scene.put(scene.others[0], "a")
        watch = await scene.watch(scene.others[0])
        scene.world.crash(only_replica := scene.primaries[0])
        scene.world.wipe(only_replica)
        await scene.world.start(only_replica)
        await asyncio.sleep(10)
        assert watch.history_of("k")[-1] == []

    play(story, n_val=1)


def failed_key_gets_one_error_and_its_state_when_its_replicas_return():
    async def story(scene):
        await scene.put(scene.primaries[0], "a")
        await scene.watch(scene.others[0])
        scene.cut_off(*scene.others)
        await asyncio.sleep(2)
        watch = await scene.watch(scene.others[0])
        await asyncio.sleep(6)
        await scene.heal()
        assert watch.history_of("k")[1:] == [["a"]]
        assert "error" in watch.events_of("k")[0]

    # The retries are this rare when a node has 30,000 such keys.
    with patch.object(followed_keys, "SLOW_RETRY_S", 60):
        play(story, sloppy_quorum=False)


def state_from_stand_ins_is_repeated_once_a_primary_confirms_it():
    async def story(scene):
        watch = await scene.watch(scene.others[0])
        scene.cut_off(*scene.others)
        await asyncio.sleep(2)
        await scene.put(scene.others[1], "a")
        await scene.heal()
        assert watch.history_of("k") == [[], ["a"], ["a"]]
        assert [event.get("primaries") for event in watch.events_of("k")] == [None, 0, None]

    play(story)


def reads_that_keep_failing_become_rare():
    async def story(scene):
        async def fail(*_arguments):
            raise DeadlineExceeded(definite=True)

        follower = scene.world.machines["n1"].api.installed[WatchService]._topics.follower
        with patch.object(follower, "_fetch", fail):
            await scene.watch("n1")
            await asyncio.sleep(60)
        assert follower.read_count < 30

    play(story)


def expiry_is_shown():
    async def story(scene):
        watch = await scene.watch(scene.others[0])
        await scene.put(scene.primaries[0], "a", query="?ttl_s=1")
        await asyncio.sleep(1)
        assert watch.history_of("k") == [[], ["a"], []]
        assert watch.events_of("k")[-1]["expired"]

    play(story)


def flush_is_shown():
    async def story(scene):
        await scene.put(scene.primaries[0], "a")
        watch = await scene.watch(scene.others[0], "prefix=")
        await scene.ask(scene.primaries[0], "POST", "flush")
        await asyncio.sleep(1)
        assert watch.history_of("k") == [["a"], []]

    play(story)


def change_of_the_conflict_policy_is_shown():
    async def story(scene):
        await scene.put(scene.primaries[0], "a")
        await scene.put(scene.primaries[0], "b")
        watch = await scene.watch(scene.others[0])
        await scene.ask(scene.primaries[0], "PUT", "props", {"props": {"allow_mult": False}})
        await asyncio.sleep(1)
        assert watch.history_of("k") == [["a", "b"], ["b"]]

    play(story)


def outdated_replica_does_not_bring_a_deleted_key_back():
    async def story(scene):
        scene.disable_repairs()
        outdated = scene.primaries[0]
        await scene.put(outdated, "a")
        watches = {name: await scene.watch(name, "prefix=") for name in scene.others}
        await scene.world.stop(outdated)
        await scene.ask(scene.primaries[1], "DELETE", "keys/k")
        await asyncio.sleep(4)
        watching = min(watches, key=lambda name: scene.world.node(name).stores.hints.hint_count)
        scene.cut_off(outdated, watching)
        await scene.world.start(outdated)
        await asyncio.sleep(6)
        assert watches[watching].history_of("k") == [["a"], []]

    play(story)


BUGS_BY_SCENARIO = {
    write_that_only_stand_ins_have_is_shown: watch_bugs.does_not_report_hints,
    write_whose_reports_were_lost_is_shown: watch_bugs.does_not_repeat_lost_reports,
    write_from_before_the_registration_is_shown: watch_bugs.ignores_the_gap_after_registration,
    write_whose_reporters_have_restarted_is_shown: watch_bugs.ignores_the_gap_after_a_restart,
    write_whose_reports_overflowed_is_shown: watch_bugs.ignores_the_gap_after_an_overflow,
    hinted_writes_from_a_gap_are_shown_before_their_handoff: watch_bugs.reads_only_once_after_a_gap,
    hints_from_a_gap_are_shown_when_their_targets_return: watch_bugs.reports_hints_only_once,
    reported_hints_are_shown_when_their_targets_return: watch_bugs.reports_hints_only_once,
    new_prefix_includes_keys_that_are_only_in_hints: watch_bugs.does_not_search_hints,
    new_range_of_a_known_scope_includes_keys_that_are_only_in_hints: (
        watch_bugs.does_not_restart_scopes
    ),
    older_state_is_withheld: watch_bugs.shows_older_states,
    older_state_is_shown_once_the_newer_one_is_gone: watch_bugs.never_reads_all_primaries,
    failed_key_gets_one_error_and_its_state_when_its_replicas_return: (
        watch_bugs.ignores_returning_peers
    ),
    state_from_stand_ins_is_repeated_once_a_primary_confirms_it: (
        watch_bugs.does_not_confirm_stand_ins
    ),
    reads_that_keep_failing_become_rare: watch_bugs.never_backs_off,
    expiry_is_shown: watch_bugs.has_no_expiry_timer,
    flush_is_shown: watch_bugs.ignores_flushes_and_properties,
    change_of_the_conflict_policy_is_shown: watch_bugs.ignores_flushes_and_properties,
    outdated_replica_does_not_bring_a_deleted_key_back: (
        watch_bugs.forgets_deleted_keys_without_confirmation
    ),
}


@pytest.mark.parametrize("scenario", BUGS_BY_SCENARIO)
def test_rule_holds(scenario):
    scenario()


@pytest.mark.sample_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("scenario", BUGS_BY_SCENARIO)
def test_scenario_fails_without_its_rule(scenario):
    with BUGS_BY_SCENARIO[scenario](), pytest.raises(AssertionError, match=r"^assert "):
        scenario()
