"""Every step of the proof in `node/tombstones/collector.py` is needed.

Steps 2, 4 and 5 are about time (`test_tombstone_waits.py`), step 3 about the network
(`simulation/swarm/test_planted_bugs.py`).
"""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from dynamo.rpc.messages.tombstones import ReadHeldPartitions, TombstoneCollect
from tests.planted import tombstone_bugs as planted
from tests.planted.bugs import Bug
from tests.unit.node.tombstone_cluster import DELETED, LIVE, Cluster, Member

pytestmark = pytest.mark.core


def holds_value(member: Member, cluster: Cluster) -> bool:
    return member.objects.get(cluster.key) not in (None, DELETED)


async def settled(cluster: Cluster) -> Cluster:
    """Delete a key on its primaries, and let enough time pass."""
    await cluster.delete()
    await cluster.settle()
    return cluster


async def value_travels(*, restarts: bool = False) -> bool:
    """A value moves from a node that was not asked yet to one that was."""
    cluster = Cluster()
    giver, taker = (cluster.members[name] for name in cluster.others)
    await giver.store(cluster.key, LIVE)
    await settled(cluster)

    is_asked = asyncio.Event()

    async def travel() -> None:
        await is_asked.wait()
        await taker.store(cluster.key, LIVE)
        await giver.forget(cluster.key, LIVE)
        if restarts:
            giver.start()

    cluster.after[taker.view.me, ReadHeldPartitions] = is_asked.set
    cluster.before[giver.view.me, ReadHeldPartitions, 1] = travel
    await cluster.owner.look()
    assert holds_value(taker, cluster)
    return len(cluster.holders()) == 4


async def value_travels_and_its_giver_restarts() -> bool:
    """The same, and the node that had the value restarts."""
    return await value_travels(restarts=True)


async def value_is_kept_in_memory() -> bool:
    """A node has the value in a detached write, and sends it again with the next one."""
    cluster = await settled(Cluster())
    member = cluster.members[cluster.others[0]]
    member.detached.append(cluster.key)
    await cluster.owner.look()
    return not member.detached


async def value_is_at_a_stranger() -> bool:
    """A node that has just joined has the value; the collecting node does not know it."""
    all_known = Cluster()
    stranger = all_known.others[0]
    cluster = Cluster(unknown={all_known.primaries[0]: stranger})
    assert cluster.primaries == all_known.primaries
    await cluster.members[stranger].store(cluster.key, LIVE)
    await settled(cluster)
    await cluster.owner.look()
    return len(cluster.holders()) == 4


async def value_is_new() -> bool:
    """A value is written after the check, but before the request to collect the key."""
    cluster = await settled(Cluster())
    member = cluster.members[cluster.primaries[1]]
    cluster.before[member.view.me, TombstoneCollect, 1] = lambda: member.store(cluster.key, LIVE)
    await cluster.owner.look()
    return holds_value(member, cluster)


@pytest.mark.parametrize(
    ("is_safe", "bug"),
    [
        (value_travels, planted.records_no_removed_value),
        (value_travels_and_its_giver_restarts, planted.takes_all_processes_for_one),
        (value_is_kept_in_memory, planted.overlooks_detached_writes),
        (value_is_at_a_stranger, planted.asks_only_whom_it_knows),
        (value_is_new, planted.drops_whatever_is_there),
    ],
)
async def test_collection_is_unsafe_if_any_protocol_step_is_omitted(
    is_safe: Callable[[], Awaitable[bool]], bug: Bug
) -> None:
    assert await is_safe()
    with bug():
        assert not await is_safe()
