"""When a clock poll is settled, so that everything begun before it has finished."""

from dataclasses import replace

import pytest

from dynamo.core.cluster.membership import MemberState
from dynamo.core.ids import NodeId
from dynamo.errors import PeerLost
from dynamo.rpc.messages.base import Done, Reply
from dynamo.rpc.messages.tombstones import TombstoneClock, TombstoneClockPoll
from tests.unit.node.asking import ask
from tests.unit.node.tombstone_cluster import (
    DELETED,
    NAMES,
    ROUND_S,
    SETTLE_S,
    Cluster,
    record,
)


def settled_s(cluster: Cluster) -> float | None:
    """The time of the round that is settled."""
    settled = cluster.owner.rounds.settled
    return None if settled is None else settled.clocks[NAMES[0]].clock_ms / 1000


async def test_round_is_settled_after_two_waiting_periods() -> None:
    cluster = Cluster()
    first_s = cluster.now_s + ROUND_S
    while settled_s(cluster) is None:
        await cluster.round()
    assert settled_s(cluster) == first_s
    assert cluster.now_s - first_s == 2 * (2 * ROUND_S + SETTLE_S)
    assert cluster.now_s - first_s <= cluster.owner.rounds.grace_period_s_max
    await cluster.round()
    assert settled_s(cluster) == first_s + ROUND_S


async def test_waiting_period_is_extended_if_a_node_clock_stops() -> None:
    cluster = Cluster()
    await cluster.settle()
    slept = cluster.members[cluster.others[0]]
    before_s, slept_s = settled_s(cluster), 30.0
    slept.now_s = lambda: cluster.now_s - slept_s
    cluster.now_s += slept_s
    for _ in range(5):
        await cluster.round()
    # It advances only as far as the suspended node's clock did.
    assert settled_s(cluster) == (before_s or 0) + 5 * ROUND_S


async def test_poll_does_not_count_if_a_node_is_unreachable() -> None:
    cluster = Cluster()
    await cluster.settle()
    before_s = settled_s(cluster)
    other = cluster.others[0]
    cluster.owner.view.reachable.discard(other)
    asked = cluster.asked.total()
    await cluster.round()
    assert cluster.owner.rounds.obstacle.startswith(other)
    assert settled_s(cluster) == before_s
    assert cluster.asked.total() == asked, "nobody is asked"
    cluster.owner.view.reachable.add(other)
    await cluster.round()
    assert cluster.owner.rounds.obstacle == ""
    assert (settled_s(cluster) or 0) > (before_s or 0)


@pytest.mark.parametrize("answer", [PeerLost("gone"), Done(), TombstoneClock(b"other", 1, 10**9)])
async def test_invalid_reply_blocks_poll(answer: Reply) -> None:
    cluster = Cluster()
    other = cluster.others[0]
    cluster.before[other, TombstoneClockPoll, 1] = lambda: answer
    await cluster.round()
    assert cluster.owner.rounds.obstacle.startswith(other)


async def test_node_restart_resets_waits() -> None:
    cluster = Cluster()
    await cluster.settle()
    cluster.members[cluster.others[0]].start()
    await cluster.round()
    assert settled_s(cluster) is None
    await cluster.settle()
    assert settled_s(cluster) is not None


async def test_membership_change_resets_waits_and_joining_nodes_are_polled() -> None:
    cluster = Cluster()
    await cluster.settle()
    for one in cluster.members.values():
        one.view.publish_member_record(replace(record(NAMES[4]), incarnation=2))
    await cluster.round()
    assert settled_s(cluster) is None
    joiner = replace(record(NAMES[0], MemberState.JOINING), node_id=NodeId("n9"))
    cluster.owner.view.publish_member_record(joiner)
    await cluster.round()
    assert cluster.owner.rounds.obstacle.startswith("n9")


async def test_removed_node_is_skipped_once_all_nodes_know_of_removal() -> None:
    cluster = Cluster()
    gone, last = cluster.others
    for name in NAMES:
        if name not in (gone, last):
            cluster.members[name].view.publish_member_record(record(gone).as_removed())
    await cluster.round()
    assert cluster.owner.rounds.obstacle.startswith(last)
    cluster.members[last].view.publish_member_record(record(gone).as_removed())
    await cluster.round()
    assert cluster.owner.rounds.obstacle == ""
    assert cluster.asked[gone, TombstoneClockPoll] == 0


async def test_poll_reply_waits_for_pending_commits() -> None:
    cluster = Cluster()
    member = cluster.owner
    took_s = cluster.now_s
    durable: list[bool] = []
    member.objects.merge(cluster.key, DELETED, lambda error: None)
    ask(
        member.answers,
        TombstoneClockPoll(),
        lambda reply: durable.append(
            member.objects.get(cluster.key) == DELETED
            and reply == TombstoneClock(member.view.members_hash, 1, int(took_s * 1000))
        ),
    )
    cluster.now_s += 1
    assert not durable
    await member.asked(TombstoneClockPoll())
    assert durable == [True]
