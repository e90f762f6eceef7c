"""A node keeps its actor across a planned restart, unless there is any doubt."""

import asyncio
from unittest.mock import patch

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import StorageError
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.stores.actor_tickets import ActorTokenHolder
from dynamo.storage.actor_ticket import read_ticket, ticket_row
from dynamo.storage.memory_engine import MemoryEngine
from tests.simulation.support.asking import get, key_of, put
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY, ALL = key_of("k"), WriteQuorum(n=3, w=3)


def dots(world):
    return world.node("n1").stores.objects.dot_generator


def keeps_actor(restart, *, shared=0, **settings):
    """Whether n1 has the same actor after `restart`, which may leave nodes stopped."""

    async def scenario(world):
        for machine in world.machines.values():
            machine.settings = settings
        await world.start_all()
        await asyncio.sleep(1)
        await put(world, "n1", KEY, "first", ALL)
        actor, process_id = dots(world).actor, dots(world).process_id
        await restart(world)
        await world.start_all()
        assert dots(world).process_id != process_id
        assert read_ticket(world.machines["n1"].engine) is None
        return dots(world).actor == actor

    weather = LatencyProfile(spike_s=0.02)
    return in_world(
        1, WorldOptions(seeds=3, partitions=8, shared=shared, weather=weather), scenario
    )


def test_rolling_restarts_add_no_clock_entry():
    async def restart(world):
        for name in world.names * 3:
            await world.stop(name)
            await world.start_all()
            await put(world, name, KEY, name, ALL)
        state = await get(world, "n1", KEY, ReadQuorum(n=3, r=3))
        assert (len(state.entries), len([*state.dots()])) == (3, 10)

    assert keeps_actor(restart)


def test_actor_survives_reboots_of_a_shared_machine():
    async def reboot(world):
        for _ in range(4):
            await world.stop("n1")
            await world.stop("n3")
            await world.start_all()

    assert keeps_actor(reboot, shared=2)


def test_actor_is_not_kept_without_fsync():
    assert not keeps_actor(lambda world: world.stop("n1"), durability="os")


async def holder_does_not_reply(world):
    with patch.object(ActorTokenHolder, "_redeem", lambda *_: None):
        for name in ("n2", "n3"):
            await world.stop(name)
            await world.start_all()
    await world.stop("n1")


async def write_precedes_confirmation(world):
    await world.stop("n1")
    await world.start("n1")
    dots(world).next_dot()


async def database_stops_being_ordered(world):
    await world.stop("n1")
    sloppy = {"sloppy_quorum": True, "r": 1, "w": 1, "pr": 0, "pw": 0}
    await world.call("n2", lambda node: node.bucket_properties.change(DATABASES[0], sloppy))


async def database_is_not_ordered_at_startup(world):
    await world.stop("n1")
    engine = MemoryEngine(world.machines["n1"].disk)
    ticket = read_ticket(engine)._replace(ordered_databases=[(b"redis", b"other")])
    engine.commit([ticket_row(ticket)], lambda _error: None)
    await engine.close()


async def unrecorded_process_changes_objects(world):
    await world.stop("n1")
    machine = world.machines["n1"]
    with (
        patch.object(machine.lineage, "write", side_effect=StorageError("the disk is full")),
        patch.object(MemoryEngine, "commit"),  # the ticket's deletion is lost
    ):
        await world.start("n1")
    await world.wait_until_healthy()
    await put(world, "n1", KEY, "second", ALL)
    world.crash("n1")


@pytest.mark.parametrize(
    "restart",
    [
        holder_does_not_reply,
        write_precedes_confirmation,
        database_stops_being_ordered,
        database_is_not_ordered_at_startup,
        unrecorded_process_changes_objects,
    ],
)
def test_node_takes_a_new_actor_when_in_doubt(restart):
    assert not keeps_actor(restart)
