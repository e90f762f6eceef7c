"""Every part of the move protocol is necessary: without it, some scenario gives a wrong result.

These event orders are too rare for random testing to find. Gossip, the move driver and repair are
therefore disabled, and each scenario specifies which nodes learn of which placement. All partitions
move from `OLD` to `NEW`.
"""

import asyncio
import contextlib
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.cluster.placement import first_placement
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.rebalancing import transitions
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.core.rebalancing.next_placement import next_automatic_placement
from dynamo.errors import DynamoError
from dynamo.node.assembly import rebalancing
from dynamo.node.membership.gossip import Gossip
from dynamo.node.placement.rebalance_driver import RebalanceDriver
from tests.planted import rebalance_bugs
from tests.planted.replacing import replaced
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.copies import hints, primaries
from tests.simulation.support.reshaping import change_membership, leftover_data
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OLD, NEW, SLEEPER = ("n1", "n2", "n3"), ("n4", "n5", "n6"), "n7"
KEY = key_of("k")
NO_REPAIR = replace(
    WorldOptions().settings, anti_entropy=False, hinted_handoff=False, read_repair=False
)
EIGHT = WorldOptions(
    nodes=8, seeds=8, partitions=2, settings=NO_REPAIR, weather=LatencyProfile(spike_share=0)
)


async def nothing(*arguments, **keywords):
    pass


def goes_wrong(story):
    async def scenario(world):
        await world.start_all()
        with (
            replaced(Gossip, "run_round", lambda _: nothing),
            replaced(Gossip, "push", lambda _: nothing),
        ):
            return await story(world)

    def founded(members, partitions, ns, born_ms, alignment):
        return first_placement(members, [OLD] * partitions)

    with (
        replaced(rebalancing, "founding_placement", lambda _: founded),
        replaced(RebalanceDriver, "_propose_due_placement", lambda _: nothing),
    ):
        return in_world(1, EIGHT, scenario)


def check_found(bug, story):
    assert not goes_wrong(story)
    with bug():
        assert goes_wrong(story)


async def tell(world, placement, names):
    async def learn(node):
        node.view.merge_gossip_record(placement.to_gossip_record())

    for name in names:
        await world.call(name, learn)
    await asyncio.sleep(0.5)


async def move(world, *, also_to=()):
    """Inform only the new replicas and `also_to` of the move, and the former of its end if due."""
    now = world.node("n4").ring.placement
    await tell(world, transitions.begin_moves(now, now.members, [NEW] * 2), [*NEW, *also_to])
    survey = await world.call("n4", lambda node: node.rebalancing.progress_poller.poll_cluster())
    if after := next_automatic_placement(
        survey, world.node("n4").view.n_vals, may_admit=False, may_switch_some=False
    ):
        await tell(world, after, NEW)


def cut(world, some, others, how=Cut.REFUSE):
    for one in some:
        for other in others:
            world.network.cut(one, other, how)
            world.network.cut(other, one, how)


async def write(world, at, *, sloppy=False):
    await put(world, at, KEY, "v", WriteQuorum(n=3, w=2, sloppy=sloppy), timeout_s=1)


async def misses(world, at):
    """Whether a strict read succeeds but misses the write."""
    try:
        return not seen_in(await get(world, at, KEY, ReadQuorum(n=3, r=2, sloppy=False))).values
    except DynamoError:
        return False


@pytest.mark.slow
def test_stale_node_misses_write_if_replicas_accept_old_epochs():
    async def story(world):
        await move(world)
        await write(world, "n4")
        return await misses(world, SLEEPER)

    check_found(rebalance_bugs.replicas_do_not_refuse, story)


@pytest.mark.slow
def test_read_misses_write_if_it_queries_only_old_replicas():
    async def story(world):
        await move(world, also_to=[SLEEPER])
        cut(world, [SLEEPER], NEW)
        await write(world, "n4")
        return await misses(world, SLEEPER)

    check_found(rebalance_bugs.reads_ask_only_the_old_set, story)


@pytest.mark.slow
def test_read_misses_write_if_ownership_changes_before_transfer_completes():
    async def story(world):
        await write(world, "n1")
        cut(world, OLD, NEW)
        await move(world)
        return await misses(world, "n4")

    check_found(rebalance_bugs.the_switch_does_not_wait, story)


@pytest.mark.slow
def test_write_is_missed_if_only_one_old_replica_is_compared():
    async def story(world):
        cut(world, ["n1"], ["n2"])
        await asyncio.sleep(0.1)
        await write(world, "n2")
        await move(world)
        return await misses(world, "n4")

    check_found(rebalance_bugs.only_one_old_replica_is_compared, story)


@pytest.mark.slow
def test_old_replicas_serve_stale_data_after_restart_if_epoch_is_not_persisted():
    async def story(world):
        await move(world)
        await write(world, "n4")
        cut(world, [*OLD, SLEEPER], NEW)
        for name in OLD:
            world.crash(name)
        await asyncio.gather(*map(world.start, OLD))
        await until(lambda: world.node("n1").view.reachable >= set(OLD), within_s=10)
        return await misses(world, "n1")

    check_found(rebalance_bugs.the_stage_is_not_on_disk, story)


@pytest.mark.slow
def test_write_is_missed_if_retry_keeps_acks_from_old_epoch():
    async def story(world):
        await move(world)
        cut(world, ["n1"], NEW, Cut.STALL)
        cut(world, ["n4"], ["n5"])
        world.loop.call_later(0.1, world.network.heal, "n1", "n4")
        world.loop.call_later(0.1, world.network.heal, "n4", "n1")
        try:
            await write(world, "n1")
        except DynamoError:
            return False
        return await misses(world, "n5")

    check_found(rebalance_bugs.a_refused_write_keeps_its_answers, story)


@pytest.mark.slow
def test_write_is_missed_if_replica_replies_without_learning_epoch():
    async def story(world):
        await move(world)
        await write(world, "n1")
        return await misses(world, "n4")

    check_found(rebalance_bugs.a_replica_behind_answers_without_learning, story)


@pytest.mark.slow
def test_write_is_missed_if_stand_ins_replace_rejecting_primaries():
    async def story(world):
        await move(world)
        await write(world, "n1", sloppy=True)
        return await misses(world, "n4")

    check_found(rebalance_bugs.a_stand_in_replaces_a_refusal, story)


@pytest.mark.slow
def test_placements_diverge_if_voter_forgets_paxos_promise():
    async def story(world):
        cut(world, ["n1"], world.names[2:])
        await change_membership(world, MembershipChanges(weight={"n1": 2}), at="n1")
        world.crash("n1")
        world.crash("n2")
        await until(lambda: world.peer_status("n3", "n2") != "up", within_s=10)
        await world.start("n2")
        await until(lambda: world.peer_status("n3", "n2") == "up", within_s=10)
        with contextlib.suppress(DynamoError):
            await change_membership(world, MembershipChanges(weight={"n3": 2}), at="n3")
        return any(len(known) > 1 for known in world.placements.values())

    with rebalance_bugs.a_vote_needs_no_rollback_check():  # that check would mask the bug
        check_found(rebalance_bugs.a_promise_is_forgotten, story)


@pytest.mark.slow
def test_write_is_lost_if_leaving_node_exits_with_hints():
    async def is_lost(world):
        await world.start_all()
        key = next(
            k for k in map(key_of, "abcdefghijkl") if "n5" not in primaries(world.node("n5"), k)
        )
        cut(world, ["n5"], world.names[:4])
        await asyncio.sleep(1)
        await put(world, "n5", key, "v", WriteQuorum(n=3, w=1))
        await world.heal_all()
        assert hints(world, key)
        await change_membership(world, MembershipChanges(leave=["n5"]))
        await until(lambda: world.node("n1").view.is_removed("n5"), within_s=60)
        world.retire("n5")
        state = await get(world, "n1", key, ReadQuorum(n=3, r=3))
        assert bool(leftover_data(world)) == (not seen_in(state).values)
        return not seen_in(state).values

    options = WorldOptions(nodes=5, settings=NO_REPAIR)
    assert not in_world(1, options, is_lost)
    with rebalance_bugs.a_leaver_ends_with_hints():
        assert in_world(1, options, is_lost)
