"""New clusters are aligned, and unaligned ones only on request."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.core.rebalancing.lanes import mean_peer_count
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(nodes=6, seeds=3, shared=3, partitions=16)
KEYS = [key_of(f"k{number}") for number in range(24)]
ALIGN = MembershipChanges(align=True)


def placement_of(world):
    return world.node("n1").view.placement


@pytest.mark.parametrize("early", [(), (("n1", "n4"), ("n2", "n5"))], ids=["together", "in turn"])
def test_new_cluster_is_aligned(early):
    async def scenario(world):
        for machine in early:
            await asyncio.gather(*map(world.start, machine))
            await asyncio.sleep(10)
        await world.start_all()
        assert mean_peer_count(placement_of(world).replicas) == 2

    in_world(1, OPTIONS, scenario)


def test_unaligned_cluster_moves_data_only_when_aligned_by_plan(monkeypatch):
    async def scenario(world):
        with monkeypatch.context() as patch:
            patch.setattr("dynamo.core.rebalancing.assignment.can_align", lambda *_: False)
            await world.start_all()
        before = placement_of(world).replicas
        assert mean_peer_count(before) > 3
        for key in KEYS:
            await put(world, "n1", key, "v", WriteQuorum(n=3, w=2))

        await asyncio.sleep(12)
        await change_membership(world, MembershipChanges())
        assert placement_of(world).target_replicas == before

        await change_membership(world, ALIGN)
        await world.call("n1", lambda node: node.plans.abort())
        assert placement_of(world).target_replicas == before

        await change_membership(world, ALIGN)
        await until(lambda: not placement_of(world).targets, within_s=60)
        assert mean_peer_count(placement_of(world).replicas) == 2
        for key in KEYS:
            assert seen_in(await get(world, "n2", key, ReadQuorum(n=3, r=2))).values == {"v"}

    in_world(1, OPTIONS, scenario)
