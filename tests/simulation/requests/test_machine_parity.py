"""If quorums count machines, three machines of several nodes respond like three single nodes."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, Update
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import Key, encode_key
from dynamo.core.values import Value
from dynamo.errors import OutOfSpace
from dynamo.node.requests.scope import RequestScope
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import key_of
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("k")
SET = Key(b"sets", b"b", b"k")
OPTIONS = WorldOptions(
    partitions=8,
    cluster=ClusterConfig(quorum_unit="machine", stragglers_s_max=1.0),
    settings=replace(WorldOptions().settings, replica_timeout_s=1.0),
)


def on_three_machines(scenario, nodes=6):
    async def started(world):
        for index, name in enumerate(world.names):
            world.machines[name].settings = {"machine": "abc"[index % 3]}
        await world.start_all()
        await world.ask("n1", lambda api: api.buckets.types.create(b"sets", {"datatype": "set"}))
        await world.ask("n1", lambda api: api.buckets.types.activate(b"sets"))
        await asyncio.sleep(2)
        await scenario(world)

    options = replace(OPTIONS, nodes=nodes, seeds=nodes)
    in_world(1, options, started, excused=["failed to store a write"])


def nodes_on_machine_of(world, node):
    return world.names[world.names.index(node) % 3 :: 3]


async def put(world, node, **options):
    """Write `KEY` in a new session, and return the session."""
    session = SessionState()
    arguments = (
        KEY,
        Value(body=b"v"),
        None,
        RequestOptions(**options),
        RequestScope(5.0, session=session),
    )
    await world.ask(node, lambda api: api.objects.put(*arguments))
    return session


async def add(world, node, member=b"v", **options):
    """Add a member to `SET` in a new session, and return the session."""
    session = SessionState()
    update = Update((Add(Kind.SET, (member,)),))
    arguments = SET, update, RequestOptions(**options), RequestScope(5.0, session=session)
    await world.ask(node, lambda api: api.datatypes.apply_operations(*arguments))
    return session


async def fill_disks(world, nodes):
    for node in nodes:
        world.machines[node].disk.full = True
    spaces = [world.node(node).stores.objects.space for node in nodes]
    await until(lambda: all(space.has_given_up_freeing for space in spaces), within_s=5)


@pytest.mark.parametrize("nodes", [3, 6])
def test_session_read_of_collected_key_succeeds_while_a_machine_is_down(nodes):
    async def scenario(world):
        sessions = [await put(world, node, ttl_s=1) for node in world.names]
        await until(lambda: not holders(world, KEY), within_s=40, every_s=0.5)
        for node in nodes_on_machine_of(world, "n3"):
            world.crash(node)

        async def read(api):
            for session in sessions:
                assert not (
                    await api.objects.get(KEY, RequestOptions(), RequestScope(5.0, session=session))
                ).exists

        await world.ask("n1", read)

    on_three_machines(scenario, nodes)


@pytest.mark.parametrize(("write", "key"), [(put, KEY), (add, SET)], ids=["put", "update"])
def test_session_counts_primaries_but_not_stand_ins(write, key):
    async def scenario(world):
        owners = primaries(world.node("n1"), key)
        for running in (2, 1, 0):
            world.crash(owners[running])
            for pause_s in (0.01, 5):
                await asyncio.sleep(pause_s)
                for node in sorted(set(world.names) - set(owners[running:])):
                    session = await write(world, node, w=3)
                    assert session.entry(encode_key(key)).primaries == running

    on_three_machines(scenario)


@pytest.mark.parametrize("nodes", [3, 6])
@pytest.mark.parametrize("is_one_down", [False, True])
def test_sloppy_update_is_refused_without_effect_on_full_machines(nodes, is_one_down):
    async def scenario(world):
        first, second, third = primaries(world.node("n1"), SET)
        await fill_disks(world, nodes_on_machine_of(world, second))
        if is_one_down:
            for node in nodes_on_machine_of(world, third):
                world.crash(node)
            await asyncio.sleep(5)
        else:
            await fill_disks(world, nodes_on_machine_of(world, third))
        with pytest.raises(OutOfSpace):  # the coordinator learns which disks are full
            await add(world, first, b"maybe" * 100)
        for node in nodes_on_machine_of(world, first) * 2:
            with pytest.raises(OutOfSpace) as raised:
                await add(world, node, b"never" * 100)
            assert raised.value.definite
        for node in nodes_on_machine_of(world, second):
            world.machines[node].disk.full = False
        await add(world, first)

    on_three_machines(scenario, nodes)


def test_sloppy_update_uses_stand_ins_whose_own_disks_have_space():
    async def scenario(world):
        first, *others = primaries(world.node("n1"), SET)
        await fill_disks(world, others)
        for member in (b"a", b"b", b"c"):
            await add(world, first, member * 500)

    on_three_machines(scenario)
