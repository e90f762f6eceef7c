"""User accounts propagate by gossip without losing revocations."""

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import Grant, Permission
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.core]

THREE = WorldOptions(nodes=3, partitions=8)
READ, WRITE = Grant(Permission.GET), Grant(Permission.PUT)


def publish(world, name, make):
    return world.call(name, lambda node: node.user_publisher.publish(make(node.view.users)))


def create(user):
    return lambda registry: registry.creation_gossip_record(
        user, b"1", UserChange(grant=[READ]), b"password"
    )


def grant_write(user):
    return lambda registry: registry.change_gossip_record(user, UserChange(grant=[WRITE]), None)


def test_user_changes_merge_after_partition_and_survive_restarts():
    async def scenario(world):
        await world.start_all()
        for user in ("stays", "goes"):
            assert await publish(world, "n1", create(user)) == []
        world.crash("n3")
        assert await publish(
            world, "n1", lambda registry: registry.removal_gossip_record("goes")
        ) == ["n3"]
        await publish(
            world,
            "n1",
            lambda registry: registry.change_gossip_record(
                "stays", UserChange(revoke=[READ]), None
            ),
        )
        for name in ("n1", "n2"):
            world.crash(name)
        await world.start("n3")
        await publish(world, "n3", grant_write("stays"))
        await publish(world, "n3", grant_write("goes"))
        await world.start_all()
        for node in world.running_nodes():
            assert {name: user.info.grants for name, user in node.view.users.users.items()} == {
                "stays": [WRITE]
            }

    in_world(1, THREE, scenario)
