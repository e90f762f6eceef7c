"""Node removal reaches all members, and gossip never brings a removed node back."""

import pytest

from chaos.simulation.world import World, WorldOptions, until
from dynamo.core.cluster.membership import MemberState
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.ids import Actor, NodeId, encode_key
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest, NotReady, PeerError, StartupError
from dynamo.node.calls import call
from dynamo.node.node import Node
from dynamo.rpc.messages.anti_entropy import ReadStates
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.replicas import ReplicaPut
from tests.simulation.support.asking import key_of
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.core]

N1, N3 = NodeId("n1"), NodeId("n3")
FOUR = WorldOptions(nodes=4)


async def remove_down(world: World, name: str, at: str = "n1") -> None:
    """Crash a node, wait until the node `at` detects it, and remove it."""
    world.crash(name)
    await until(lambda: world.peer_status(at, name) != "up", within_s=20)
    await world.call(at, lambda node: node.removal.remove(NodeId(name), even_if_up=False))


def states(world: World, of: NodeId) -> set[MemberState]:
    """The member states that the running nodes have for the node `of`."""
    records = [node.view.membership.get(of) for node in world.running_nodes()]
    return {record.state for record in records if record is not None}


def test_removal_reaches_all_nodes_and_updates_ring() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await remove_down(world, N3)
        await until(lambda: states(world, N3) == {MemberState.REMOVED}, within_s=10)
        await until(
            lambda: all(N3 not in node.ring.nodes for node in world.running_nodes()), within_s=10
        )

    in_world(1, FOUR, scenario)


@pytest.mark.parametrize("seed", range(3))
def test_removed_node_cannot_rejoin_after_restart(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await remove_down(world, N3)
        await world.start(N3)  # its disk has no record of the removal
        returned = world.node(N3)
        await until(lambda: not returned.is_serving, within_s=10)
        await until(lambda: states(world, N3) == {MemberState.REMOVED}, within_s=10)

    in_world(seed, FOUR, scenario)


def test_removed_node_cannot_rejoin_with_empty_disk() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await remove_down(world, N3)
        world.wipe(N3)
        await world.start(N3)
        with pytest.raises(StartupError, match="removed"):
            await world.call(N3, lambda node: node.wait_until_removed())
        assert states(world, N3) == {MemberState.REMOVED}

    in_world(1, FOUR, scenario)


def test_removing_live_node_requires_force() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        with pytest.raises(BadRequest, match="n3 is up"):
            await world.call(N1, lambda node: node.removal.remove(N3, even_if_up=False))
        await world.call(N1, lambda node: node.removal.remove(N3, even_if_up=True))
        removed = world.node(N3)
        await until(lambda: not removed.is_serving, within_s=10)

    in_world(1, FOUR, scenario)


def test_removed_node_rejects_writes_from_unaware_peers() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        removed = world.node(N3)
        record = removed.view.my_record
        assert record is not None
        key = encode_key(key_of("k"))
        value = encode_value(Value(body=b"x"))
        state = encode_siblings(EMPTY.write(Actor(b"actor--a"), value, {}, 0))

        async def write(node: Node) -> Reply:
            removed.view.merge_gossip_record(record.as_removed().to_gossip_record())
            assert not removed.is_serving
            return await call(node.dispatch.send, N3, ReplicaPut(key, state, ""), 2.0)

        with pytest.raises(NotReady, match="n3 was removed"):
            await world.call(N1, write)
        assert removed.stores.copy_and_hints_of(key) == (None, {})

    in_world(1, FOUR, scenario)


@pytest.mark.parametrize("is_write", [True, False])
def test_peers_reject_requests_from_unaware_removed_node(is_write) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        there = world.node(N1)
        record = there.view.membership.get(N3)
        assert record is not None
        key = encode_key(key_of("k"))
        state = encode_siblings(
            EMPTY.write(Actor(b"actor--a"), encode_value(Value(body=b"x")), {}, 0)
        )

        async def ask(node: Node) -> Reply:
            there.view.merge_gossip_record(record.as_removed().to_gossip_record())
            request = ReplicaPut(key, state, "") if is_write else ReadStates([key])
            return await call(node.dispatch.send, N1, request, 2.0)

        with pytest.raises(PeerError):
            await world.call(N3, ask)
        await until(lambda: not world.node(N3).is_serving, within_s=5)
        assert there.stores.copy_and_hints_of(key) == (None, {})

    in_world(1, FOUR, scenario)


def test_remove_rejects_own_node_and_unknown_node() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        with pytest.raises(BadRequest, match="cannot remove itself"):
            await world.call(N1, lambda node: node.removal.remove(N1, even_if_up=True))
        with pytest.raises(BadRequest, match="not a known member"):
            await world.call(N1, lambda node: node.removal.remove(NodeId("x"), even_if_up=True))

    in_world(1, FOUR, scenario)
