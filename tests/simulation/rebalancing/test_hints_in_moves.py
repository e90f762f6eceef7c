"""A hint that is older than a move reaches the key's new primaries before they answer alone."""

import asyncio
from contextlib import contextmanager
from dataclasses import replace

import pytest

from chaos.simulation.world import until
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.node.repair.handoff import Handoff
from dynamo.node.streaming.new_replicas import IncomingPartitionCopier
from tests.simulation.support.copies import primaries
from tests.simulation.support.key_under_test import OPTIONS, KeyUnderTest
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

ONLY_HINTS = replace(OPTIONS.settings, anti_entropy=False, read_repair=False)
SEVEN = replace(OPTIONS, nodes=7, settings=ONLY_HINTS)


@contextmanager
def backlog():
    """Ordinary handoff does not reach the key."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Handoff, "_begin", lambda _handoff, _target: None)
        yield


@contextmanager
def unfinished_rebalance():
    """The new replicas take their copies, but the move goes on, as if for other partitions."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(IncomingPartitionCopier, "copied_partitions", property(lambda _copier: []))
        yield


async def write_to_stand_ins(world):
    await world.start_all()
    await asyncio.sleep(1)
    key = KeyUnderTest(world, b"default")
    assert (await key.ask("n1", "PUT", b"old", "?w=3")).status == 204
    context = (await key.ask("n1", "GET")).headers["x-riak-vclock"]
    key.isolate(key.others, for_s=6)
    await asyncio.sleep(5)
    headers = {"Content-Type": "text/plain", "X-Riak-Vclock": context}
    assert (await key.ask(key.others[0], "PUT", b"new", headers=headers)).status == 204
    await asyncio.sleep(4)
    return key


@pytest.mark.parametrize(
    "count", [2, *(pytest.param(count, marks=pytest.mark.thorough) for count in (1, 3))]
)
def test_hint_that_reaches_a_departing_primary_after_its_copy_is_read(count):
    async def scenario(world):
        with unfinished_rebalance():
            with backlog():
                key = await write_to_stand_ins(world)
                weights = dict.fromkeys(key.primaries[:count], 0)
                await change_membership(world, MembershipChanges(weight=weights))
                await asyncio.sleep(10)
            nodes = list(world.running_nodes())
            await until(lambda: all(node.stores.hints.is_empty for node in nodes), within_s=60)
        await until(
            lambda: not any(node.view.placement.joint_replicas for node in nodes), within_s=120
        )
        for name in primaries(nodes[0], key.key):
            assert (await key.ask(name, "GET")).body == b"new"

    in_world(1, SEVEN, scenario)
