"""Every bug that can be planted is found, by the rule that is there for it.

Each rule is shown to fail in every run of these tests. Further bugs for a rule are `thorough`.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import World, WorldOptions
from dynamo.core.encoding.codec import CONTEXT_ACTORS_MAX
from dynamo.core.ids import Actor, Key, NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import DynamoError
from tests.planted import bugs as planted
from tests.planted import ordering_bugs, query_bugs, script_bugs
from tests.planted.bugs import Bug
from tests.planted.disk_bugs import (
    background_work_reads_on_the_loop,
    delivers_hints_without_fetching_them,
)
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.copies import copies_by_node, primaries
from tests.simulation.support.long_histories import left_after_a_write_where_much_was_missed
from tests.simulation.support.redis_clients import Commands
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.plan_overrides import with_quorums, with_settings, with_troubles
from tests.simulation.swarm.cluster.plans import (
    POLICIES,
    SIBLINGS_BYTES_MAX,
    Plan,
    draw_steady,
    with_slow_disks,
    with_small_limits,
)
from tests.simulation.swarm.cluster.profile import run_plan
from tests.simulation.swarm.conditions.clients import with_bucket_types

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

Change = Callable[[Plan], Plan]

SEEDS_MAX = 30
"""A bug that shows in none of so many worlds is not found."""


def check_found(bug: Bug, rule: str, change: Change, first_seed: int = 0) -> None:
    """With the bug some world breaks the rule; without it the same world breaks none."""
    broken: set[str] = set()
    for seed in range(first_seed, first_seed + SEEDS_MAX):
        plan = change(draw_steady(seed))
        with bug():
            broken = rules(seed, plan)
        if rule in broken:
            assert rules(seed, plan) == set()
            return
    pytest.fail(f"no world of {SEEDS_MAX} breaks the rule {rule!r}; the last broke {broken}")


def rules(seed: int, plan: Plan) -> set[str]:
    """The rules that a world breaks."""
    return {violation.rule for violation in run_plan(seed, plan).violations}


@pytest.mark.parametrize(
    "bug", [delivers_hints_without_fetching_them, background_work_reads_on_the_loop]
)
def test_detects_read_blocking_event_loop(bug: Bug) -> None:
    def outages_on_slow_disks(plan: Plan) -> Plan:
        return with_slow_disks(with_troubles(with_quorums(plan, 2, sloppy=True), "kill"))

    check_found(bug, "stalls", outages_on_slow_disks)


def test_detects_acknowledgement_before_commit() -> None:
    def slow_disks(plan: Plan) -> Plan:
        plan = with_troubles(with_quorums(plan, 2, sloppy=True), "kill")
        return replace(plan, options=replace(plan.options, commit_s=(0.01, 0.2)))

    check_found(planted.acknowledges_before_commit, "copies", slow_disks)


@pytest.mark.thorough
def test_detects_hints_kept_only_in_memory() -> None:
    check_found(
        planted.keeps_hints_in_memory,
        "lost",
        lambda plan: with_troubles(with_quorums(plan, 1, sloppy=True, n=1), "split", "power"),
    )


@pytest.mark.thorough
def test_detects_hint_dropped_before_confirmation() -> None:
    check_found(
        planted.drops_hints_before_they_are_confirmed,
        "lost",
        lambda plan: with_troubles(with_quorums(plan, 1, sloppy=True, n=1), "isolate", "flap"),
    )


@pytest.mark.thorough
def test_detects_premature_tombstone_collection() -> None:
    def with_deletes(plan: Plan) -> Plan:
        plan = with_troubles(with_quorums(plan, 1, sloppy=True), "split", "isolate")
        plan = with_settings(plan, tombstone_collection=True)
        return replace(plan, mix=replace(plan.mix, delete=0.5))

    check_found(planted.collects_tombstones_early, "resurrected", with_deletes)


@pytest.mark.thorough
def test_detects_anti_entropy_comparing_only_key_counts() -> None:
    def without_read_repair(plan: Plan) -> Plan:
        plan = with_troubles(with_quorums(plan, 1, sloppy=False), "split", "isolate")
        return with_settings(plan, read_repair=False)

    check_found(planted.compares_counts_of_keys, "unsettled", without_read_repair)


@pytest.mark.thorough
def test_detects_stand_in_counted_toward_strict_quorum() -> None:
    check_found(
        planted.counts_stand_ins_in_strict_mode,
        "copies",
        lambda plan: with_troubles(with_quorums(plan, 2, sloppy=False), "split", "isolate"),
    )


def test_detects_merge_by_wall_clock() -> None:
    check_found(
        planted.merges_by_wall_clock,
        "lost",
        lambda plan: with_troubles(with_quorums(plan, 2, sloppy=True), "split", "clock"),
    )


@pytest.mark.thorough
def test_detects_dot_reuse_after_restart() -> None:
    def often_wiped(plan: Plan) -> Plan:
        plan = with_troubles(with_quorums(plan, 2, sloppy=True), "wipe", loser=NodeId("n2"))
        # Long enough in between to mint dots that can be used twice, and to write to most keys
        # before others bring them back.
        troubles = replace(plan.troubles, at_once=1, pause_s=3.0, lasts_s=0.5)
        keys = [f"k{number}" for number in range(12)]
        mix = replace(plan.mix, clients=8, keys=keys, pause_s=0.05, blind=0.6)
        plan = with_settings(plan, anti_entropy_interval_s=10.0, read_repair=False)
        return replace(plan, troubles=troubles, mix=mix)

    check_found(planted.reuses_dots_after_a_restart, "lost", often_wiped)


def test_detects_ignored_context() -> None:
    check_found(
        planted.ignores_contexts,
        "resurrected",
        lambda plan: with_troubles(with_quorums(plan, 2, sloppy=True), "kill"),
    )


def test_detects_timeout_reported_as_definite_failure() -> None:
    check_found(
        planted.calls_timeouts_definite,
        "failed",
        lambda plan: with_troubles(with_quorums(plan, 2, sloppy=False), "isolate", "freeze"),
    )


def with_bucket(plan: Plan, policy: str, **properties: object) -> Plan:
    """The same, with all keys in a bucket that treats conflicts so."""
    made = {**POLICIES[policy], "n_val": plan.n, **properties}
    cluster = replace(plan.options.cluster, bucket_types={policy: made})
    mix = replace(plan.mix, keys=[f"{policy}/{key}" for key in plan.mix.keys])
    return replace(plan, options=replace(plan.options, cluster=cluster), mix=mix)


@pytest.mark.thorough
def test_detects_delete_using_weaker_quorum_than_writes() -> None:
    def by_the_bucket(plan: Plan) -> Plan:
        plan = with_troubles(with_quorums(plan, 2, sloppy=False), "cut", "isolate")
        plan = with_bucket(plan, "siblings", w="all", r="one", sloppy_quorum=False)
        return replace(plan, mix=replace(plan.mix, unnamed=1.0, delete=0.5))

    check_found(planted.deletes_by_a_majority, "copies", by_the_bucket)


@pytest.mark.thorough
def test_detects_last_write_wins_ignoring_context() -> None:
    def last_write_wins(plan: Plan) -> Plan:
        plan = with_troubles(with_quorums(plan, 2, sloppy=False), "cut", "isolate")
        return with_bucket(plan, "last")

    check_found(planted.last_write_ignores_contexts, "stale", last_write_wins)


def test_detects_overwrites_accumulating_during_outage() -> None:
    def overwritten(plan: Plan) -> Plan:
        plan = with_troubles(with_quorums(plan, 1, sloppy=True, n=1), "split", "power")
        return with_bucket(replace(plan, mix=replace(plan.mix, blind=0.5)), "newest")

    check_found(planted.overwrites_pile_up_in_an_outage, "piles", overwritten)


def with_seekers(plan: Plan) -> Plan:
    """The same with clients that query, and replicas that lag."""
    plan = with_bucket(with_troubles(with_quorums(plan, 2, sloppy=False), "isolate"), "siblings")
    plan = with_settings(plan, read_repair=False, anti_entropy_interval_s=10.0)
    # In a sloppy bucket, most queries would fail, because the isolated nodes might have hints.
    strict = {"siblings": {"allow_mult": True, "sloppy_quorum": False}}
    plan = replace(plan, options=with_bucket_types(plan.options, strict))
    keys = [f"siblings/i:{number}" for number in range(8)]
    return replace(plan, sought_keys=keys, mix=replace(plan.mix, clients=0))


def test_detects_query_returning_union_of_replica_results() -> None:
    check_found(query_bugs.unites_the_answers, "outdated", with_seekers, first_seed=1)


def test_detects_query_asking_only_one_replica() -> None:
    check_found(query_bugs.asks_one_replica, "unfound", with_seekers, first_seed=4)


@pytest.mark.thorough
def test_detects_scripts_skipping_second_read() -> None:
    def change(plan: Plan) -> Plan:
        plan = with_settings(with_quorums(plan, 2, sloppy=False), tombstone_collection=False)
        plan = replace(plan, troubles=replace(plan.troubles, kinds=["split"], pause_s=60.0))
        commands = Commands(styles=["multi"], pause_s=0.1, paused=0.5)
        return replace(plan, commands=commands, mix=replace(plan.mix, clients=0), trouble_s=12.0)

    with ordering_bugs.updates_merge():  # an ordered script needs no second read
        check_found(script_bugs.scripts_never_decide, "winners", change)


def test_detects_state_exceeding_message_size() -> None:
    plan = with_troubles(with_quorums(draw_steady(0), 1, sloppy=False), "split", "isolate")
    plan = replace(plan, options=with_small_limits(plan.options, ["bytes"]))
    mix = replace(plan.mix, blind=0.5, sizes_bytes=(SIBLINGS_BYTES_MAX - 1000,))
    plan = replace(plan, mix=mix)
    for seed in range(SEEDS_MAX):
        try:
            with planted.sends_large_states_whole():
                run_plan(seed, plan)
        except AssertionError:  # nodes complain of it
            assert rules(seed, plan) == set()
            return
    pytest.fail(f"no node complained in {SEEDS_MAX} worlds")


# -- scenarios of their own ------------------------------------------------------------------------


def is_repaired_by_a_read(seed: int) -> bool:
    """Whether one read brings a replica up to date, with nothing else there to do it."""
    settings = replace(WorldOptions().settings, anti_entropy=False, hinted_handoff=False)

    async def scenario(world: World) -> bool:
        await world.start_all()
        key = key_of("k")
        await put(world, "n1", key, "a", WriteQuorum(n=3, w=3))
        world.crash("n3")
        await asyncio.sleep(3)
        await put(world, "n1", key, "b", WriteQuorum(n=3, w=2, sloppy=False))
        await world.start_all()
        assert len(copies(world, key)) == 2
        await get(world, "n2", key, ReadQuorum(n=3, r=3))
        await asyncio.sleep(3)
        return len(copies(world, key)) == 1

    return in_world(seed, WorldOptions(settings=settings), scenario)


def copies(world: World, key: Key) -> set[bytes | None]:
    """The different states that nodes hold of a key."""
    return {copy for copy, _ in copies_by_node(world, key).values()}


def test_detects_read_repair_with_older_state() -> None:
    with planted.repairs_with_the_older_state():
        assert not is_repaired_by_a_read(1)
    assert is_repaired_by_a_read(1)


def test_detects_short_context_omitting_replaced_values() -> None:
    with planted.forgets_what_heads_replaced():
        assert left_after_a_write_where_much_was_missed(1) == {"old", "new"}
    assert left_after_a_write_where_much_was_missed(1) == {"new"}


def takes_its_context_back(seed: int) -> bool:
    """Whether a key that thousands of actors wrote can be written with its context."""

    async def scenario(world: World) -> bool:
        await world.start_all()
        key = key_of("k")
        holders = primaries(world.node("n1"), key)
        elsewhere = next(name for name in world.names if name not in holders)
        w = WriteQuorum(n=3, w=3)
        for start in (0, CONTEXT_ACTORS_MAX):
            many = {Actor(n.to_bytes(8)): 1 for n in range(start + 1, start + CONTEXT_ACTORS_MAX)}
            await put(world, elsewhere, key, "old", w, context=many)
        state = await get(world, "n1", key, ReadQuorum(n=3, r=3))
        try:
            await put(world, elsewhere, key, "new", w, context=state.context())
        except DynamoError:
            return False
        return seen_in(await get(world, "n1", key, ReadQuorum(n=3, r=3))).values == {"new"}

    return in_world(seed, WorldOptions(nodes=5), scenario)


def test_detects_context_growing_with_every_restart() -> None:
    with planted.names_every_actor_in_contexts():
        assert not takes_its_context_back(1)
    assert takes_its_context_back(1)


def stays_removed(seed: int) -> bool:
    """Whether a removed node stays away, though a node that heard nothing of it comes back."""

    async def scenario(world: World) -> bool:
        await world.start_all()
        teller, deaf, removed = NodeId("n1"), NodeId("n4"), NodeId("n5")
        for name in world.names:
            world.network.cut(name, deaf, Cut.DROP)
            world.network.cut(deaf, name, Cut.DROP)
        record = world.node(teller).view.membership.get(removed)
        assert record is not None
        world.node(teller).view.publish_member_record(record.as_removed())
        await asyncio.sleep(10)
        world.crash(removed)
        world.network.heal_all()
        await asyncio.sleep(20)
        return removed_in(world, removed) == {"n1", "n2", "n3", deaf}

    excused = ["this node was removed from the cluster"]
    return in_world(seed, WorldOptions(nodes=5), scenario, excused=excused)


def removed_in(world: World, of: NodeId) -> set[str]:
    """The nodes that know a node to be removed."""
    return {node.view.me for node in world.running_nodes() if node.view.is_removed(of)}


def test_detects_gossip_reviving_removed_node() -> None:
    with planted.gossip_revives_the_removed():
        assert not all(stays_removed(seed) for seed in range(6, 6 + SEEDS_MAX))
    assert all(stays_removed(seed) for seed in range(3))
