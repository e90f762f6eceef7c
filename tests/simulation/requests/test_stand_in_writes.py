"""A write that only stand-ins stored is reported, even if a primary answered its read."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, Update
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import Key, encode_key
from dynamo.core.values import Value
from dynamo.core.versioning.conditions import ALWAYS
from dynamo.node.requests.scope import RequestScope
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(
    nodes=6,
    partitions=8,
    cluster=ClusterConfig(bucket_types={"multi": {"allow_mult": True}}),
    settings=replace(WorldOptions().settings, hinted_handoff=False, anti_entropy=False),
)
KEY = Key(b"multi", b"b", b"k")
ONE = RequestOptions(r=1, w=1, dw=1)
THREE = RequestOptions(r=3, w=3)
INCREMENT = Update((AddInteger(Kind.COUNTER, 1),))


def put(api, scope):
    return api.objects.put(KEY, Value(body=b"v"), None, THREE, scope)


def increment(api, scope, options=THREE):
    return api.datatypes.apply_operations(KEY, INCREMENT, options, scope, return_content=True)


def delete_conditionally(api, scope):
    options = RequestOptions(r=3, w=3, sloppy_condition=True)
    return api.objects.delete(KEY, None, options, scope, condition=ALWAYS)


def touch(api, scope):
    return api.objects.touch(KEY, RequestOptions(r=3, w=3, ttl_s=60), scope)


def disconnect(world, node, others):
    for other in others:
        world.network.cut(node, other, Cut.REFUSE)
        world.network.cut(other, node, Cut.REFUSE)


async def leave_one_read_only_primary(world, preference):
    """The last primary reaches too few nodes to coordinate, and its disk is full."""
    primary, *crashed = preference.primaries
    for name in crashed:
        world.crash(name)
    disconnect(world, primary, preference.stand_ins[1:])
    await until(lambda: len(world.node(primary).view.reachable - {primary}) == 1, within_s=30)
    await asyncio.sleep(1)
    world.note_lack_of_space()
    world.machines[primary].disk.full = True


@pytest.mark.parametrize(("create", "change"), [(put, delete_conditionally), (increment, touch)])
def test_change_that_only_stand_ins_stored_is_reported(create, change):
    async def scenario(world):
        await world.start_all()
        preference = world.node("n1").view.preference_list(encode_key(KEY), 3)
        await world.ask("n1", lambda api: create(api, RequestScope(5.0)))
        await leave_one_read_only_primary(world, preference)
        return await world.ask(preference.stand_ins[0], lambda api: change(api, RequestScope(5.0)))

    result = in_world(1, OPTIONS, scenario, excused=["failed to store a write"])
    assert result.was_there
    assert result.replication.is_from_stand_ins


def test_update_that_only_stand_ins_stored_is_reported_after_session_read():
    async def scenario(world):
        await world.start_all()
        preference = world.node("n1").view.preference_list(encode_key(KEY), 3)
        coordinator, _, spare = preference.stand_ins
        scope = RequestScope(5.0, session=SessionState())
        # The second update's read misses the first update, so the session reads the key again.
        disconnect(world, spare, [name for name in world.names if name != spare])
        await asyncio.sleep(0.1)
        await world.ask(spare, lambda api: increment(api, scope, ONE))
        await world.heal_all()
        await leave_one_read_only_primary(world, preference)
        return await world.ask(coordinator, lambda api: increment(api, scope))

    result = in_world(1, OPTIONS, scenario, excused=["failed to store a write"])
    assert result.content.root.visible_value(Kind.COUNTER) == 2
    assert result.replication.is_from_stand_ins
