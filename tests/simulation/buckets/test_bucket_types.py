"""Creating bucket types online: no node uses a type until all nodes know it."""

import asyncio
import contextlib
import random
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.process import ProcessDied
from chaos.simulation.world import World, WorldOptions, until
from dynamo.core.cluster.gossip_records import encode_gossip_record
from dynamo.core.ids import Address, Bucket, NodeId
from dynamo.errors import BadRequest, DynamoError, OutcomeUnknown
from dynamo.node.node import Node
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.membership import BucketTypeReply, StoreBucketType
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

NAME = b"carts"
TYPE = Bucket(NAME, b"")
FOUR = WorldOptions(nodes=4)
SLOW_DISKS = WorldOptions(nodes=4, commit_s=(0.002, 0.2))
SLOW_LINKS = WorldOptions(nodes=5, seeds=3, weather=LatencyProfile(base_s=(0.005, 0.02)))

LOOK_S = 0.0005


async def create(world: World, at: str, n_val: int = 3, *, name: bytes = NAME) -> None:
    await world.call(at, lambda node: node.bucket_types.create(name, {"n_val": n_val}))


async def activate(world: World, at: str, *, name: bytes = NAME) -> bool:
    return await world.call(at, lambda node: node.bucket_types.activate(name))


async def create_unheard(world: World, at: str, *, name: bytes = NAME) -> None:
    """Create a type at a node that can tell nobody before it asks for confirmations."""
    node = world.node(at)
    node.view.merge_gossip_record(
        node.properties.type_creation_gossip_record(name, {"n_val": 1}, node.view.me)
    )


def uses(node: Node) -> int | None:
    """The n_val with which a node uses the type; None if it does not."""
    properties = node.properties.properties_of(TYPE)
    return None if properties is None else properties.n_val


def knows(node: Node) -> int | None:
    properties = node.properties.properties_even_if_inactive(TYPE)
    return None if properties is None else properties.n_val


class Watch:
    """Looks at all nodes, again and again, from the side.

    Attributes:
        used: every n_val with which any node ever used the type.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self.used: set[int] = set()
        self._task = asyncio.create_task(self._look())

    async def _look(self) -> None:
        while True:
            self.check()
            await asyncio.sleep(LOOK_S)

    def check(self) -> None:
        """Nobody that serves lacks what anybody uses."""
        running = list(self._world.running_nodes())
        used = {n_val for node in running if (n_val := uses(node)) is not None}
        self.used |= used
        if used:
            unaware = [node.view.me for node in running if node.is_serving and knows(node) is None]
            assert not unaware, f"{unaware} do not know a type that others use"

    async def done(self) -> None:
        """Everybody uses the type alike."""
        await until(lambda: all(uses(node) for node in self._world.running_nodes()), within_s=30)
        self.check()
        assert len(self.used) == 1
        if self._task.done():
            self._task.result()
        self._task.cancel()


def test_type_is_usable_on_all_nodes_only_after_activation() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        watch = Watch(world)
        await create(world, "n1", 2)
        await create(world, "n2", 1)
        await until(lambda: all(knows(node) == 1 for node in world.running_nodes()), within_s=5)
        assert not any(uses(node) for node in world.running_nodes())
        assert await activate(world, "n3")
        assert not await activate(world, "n3")
        await watch.done()
        assert watch.used == {1}
        with pytest.raises(BadRequest, match="carts is already active"):
            await create(world, "n4", 5)

    in_world(1, FOUR, scenario)


@pytest.mark.parametrize("seed", range(8))
def test_down_node_blocks_activation_until_restarted_or_removed(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        watch = Watch(world)
        world.crash("n4", silent=seed % 2 == 0)
        await create(world, "n1")
        with pytest.raises(BadRequest, match=r"some nodes have not confirmed it\. n4: "):
            await activate(world, "n2" if seed < 2 else "n1")
        status = await world.call("n1", lambda node: node.bucket_types.status(NAME))
        assert status is not None
        assert (status.active, set(status.unaware)) == (False, {NodeId("n4")})
        assert not any(uses(node) for node in world.running_nodes())
        if seed < 2:
            await world.start("n4")
            await world.wait_until_healthy()
        else:
            await until(lambda: world.peer_status("n1", "n4") != "up", within_s=20)
            await world.call("n1", lambda node: node.removal.remove(NodeId("n4"), even_if_up=False))
        assert await activate(world, "n1")
        await watch.done()

    in_world(seed, FOUR, scenario)


def test_partition_blocks_activation() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        watch = Watch(world)
        for other in ("n1", "n2", "n3"):
            world.network.cut(other, "n4", Cut.DROP)
            world.network.cut("n4", other, Cut.DROP)
        await create(world, "n1", 1)
        await create(world, "n4", 2)
        for at in ("n1", "n4"):
            with pytest.raises(BadRequest, match="some nodes have not confirmed it"):
                await activate(world, at)
        world.network.heal_all()
        await world.wait_until_healthy()
        assert await activate(world, "n2")
        await watch.done()
        assert watch.used == {2}

    in_world(1, FOUR, scenario)


@pytest.mark.parametrize("seed", range(3))
def test_type_confirmation_survives_power_loss(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        gossip_record = world.node("n1").properties.type_creation_gossip_record(
            NAME, {}, NodeId("n1")
        )
        for name in world.names[:3]:
            world.crash(name)
        asked, replies = StoreBucketType(encode_gossip_record(gossip_record)), list[Reply]()
        await world.call(
            "n4", lambda node: node.bucket_types.store_and_confirm_type(asked, replies.append)
        )
        assert [type(reply) for reply in replies] == [BucketTypeReply]
        world.crash("n4", silent=True)
        # Alone, and with nobody to ask.
        await world.start("n4")
        await until(lambda: world.machines[NodeId("n4")].is_serving, within_s=30)
        assert knows(world.node("n4"))

    in_world(seed, SLOW_DISKS, scenario)


def test_member_known_only_to_a_peer_blocks_activation() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await create(world, "n1")
        record = world.node("n4").view.my_record
        assert record is not None
        stranger = replace(record, node_id=NodeId("n9"), rpc=Address("nowhere", 1), tokens=())
        world.node("n2").view.merge_gossip_record(stranger.to_gossip_record())
        with pytest.raises(BadRequest, match=r"some nodes have not confirmed it\. n9: "):
            await activate(world, "n1")

    in_world(1, FOUR, scenario)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.slow
def test_type_cannot_be_redefined_after_activating_node_crashes(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        watch = Watch(world)
        await create(world, "n1", 1)
        await activated_by_a_node_that_dies_of_it(world, "n1")
        await world.start_all()
        try:
            await create(world, "n2", 2)
        except BadRequest as refused:
            assert "already active" in str(refused)  # noqa: PT017  n2 may already know of it
        await activate(world, "n2")
        await watch.done()
        assert watch.used == {1}

    in_world(seed, SLOW_DISKS, scenario)


async def activated_by_a_node_that_dies_of_it(world: World, name: str) -> None:
    """Activate at a node whose machine loses power in the moment in which it begins to use it."""
    task = asyncio.create_task(activate(world, name))
    await until(lambda: uses(world.node(name)) is not None, within_s=10, every_s=LOOK_S)
    world.crash(name, silent=True)
    with contextlib.suppress(ProcessDied):
        await task


def test_node_with_lost_disk_writes_learns_type_before_serving() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        watch = Watch(world)
        world.make_disk_ignore_syncs("n4")
        await create(world, "n1")
        assert await activate(world, "n1")
        world.crash("n4", silent=True)  # with all that it stored since
        await world.start("n4")
        await until(lambda: world.machines[NodeId("n4")].is_serving, within_s=30)
        assert uses(world.node("n4"))
        await watch.done()

    in_world(1, FOUR, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_nodes_joining_during_activation_learn_type_before_serving(seed: int) -> None:
    """Three nodes join while two of the others create and activate; at moments drawn anew."""

    async def scenario(world: World) -> None:
        rng = world.rng("test")
        first, late = world.names[:4], world.names[4:]
        await asyncio.gather(*(world.start(name) for name in first))
        await world.wait_until_healthy()
        watch = Watch(world)

        async def join(name: NodeId) -> None:
            await asyncio.sleep(rng.uniform(0, 0.3))
            await world.start(name)

        async def make(at: NodeId) -> None:
            await asyncio.sleep(rng.uniform(0, 0.2))
            await until_activated(world, at, rng)

        await asyncio.gather(*map(join, late), *map(make, first[:2]))
        await world.wait_until_healthy()
        await watch.done()

    in_world(seed, WorldOptions(nodes=7), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_joining_node_with_slow_links_learns_all_types_before_serving(
    seed: int,
) -> None:
    """One activation after the other, while a node joins that cannot be asked."""

    async def scenario(world: World) -> None:
        rng = world.rng("test")
        *first, late = world.names
        await asyncio.gather(*(world.start(name) for name in first))
        await world.wait_until_healthy()
        for name in ("n1", "n2", "n4"):
            world.network.cut(name, late, Cut.REFUSE)
            world.network.cut(late, name, Cut.REFUSE)
        made: list[bytes] = []

        async def make() -> None:
            while True:
                name = b"t%d" % len(made)
                await create_unheard(world, "n1", name=name)
                made.append(name)
                with contextlib.suppress(BadRequest):
                    await activate(world, "n1", name=name)

        making = asyncio.create_task(make())
        await asyncio.sleep(rng.uniform(0.4, 0.6))
        await world.start(late)
        await until(lambda: world.machines[late].is_serving, within_s=30, every_s=LOOK_S)
        for _ in range(int(0.5 / LOOK_S)):
            used = {
                name
                for node in world.running_nodes()
                for name, is_active in node.properties.active_flag_by_type().items()
                if is_active
            }
            assert used <= world.node(late).properties.active_flag_by_type().keys()
            await asyncio.sleep(LOOK_S)
        assert len(used) > 2
        making.cancel()

    in_world(seed, SLOW_LINKS, scenario)


async def until_activated(world: World, at: NodeId, rng: random.Random) -> None:
    """Create a type, each node with an n_val of its own, and activate it, again until it is."""
    while True:
        try:
            await create(world, at, n_val=1 + int(at[1:]) % 3)
        except BadRequest as error:
            if "already active" in str(error):
                return
            raise
        try:
            await activate(world, at)
            return
        except BadRequest:
            await asyncio.sleep(rng.uniform(0, 0.2))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_concurrent_activations_agree_on_one_definition(seed: int) -> None:
    """All nodes create and activate at once, among crashes and cuts."""

    async def scenario(world: World) -> None:
        rng = world.rng("test")
        await world.start_all()
        watch = Watch(world)

        async def make(at: NodeId) -> None:
            while not any(uses(node) for node in world.running_nodes()):
                try:
                    await until_activated(world, at, rng)
                except (DynamoError, ProcessDied):
                    await asyncio.sleep(rng.uniform(0, 0.2))

        async def trouble() -> None:
            for _ in range(4):
                await asyncio.sleep(rng.uniform(0, 0.5))
                name = rng.choice(world.names)
                if world.machines[name].process is not None and not rng.randrange(2):
                    world.crash(name, silent=bool(rng.randrange(2)))
                    await asyncio.sleep(rng.uniform(0, 0.5))
                    await world.start(name)
                else:
                    other = rng.choice(world.names)
                    world.network.cut(name, other, rng.choice(list(Cut)))
                    await asyncio.sleep(rng.uniform(0, 1.0))
                    world.network.heal_all()

        await asyncio.gather(trouble(), *map(make, world.names))
        await world.heal_all()
        await watch.done()

    in_world(seed, FOUR, scenario)


def test_property_change_rejects_overlong_bucket_name() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        bucket = Bucket(b"default", b"b" * 401)
        with pytest.raises(BadRequest, match="between 1 and 400 bytes long, got 401"):
            await world.call("n1", lambda node: node.bucket_properties.change(bucket, {"r": 1}))

    in_world(1, FOUR, scenario)


@pytest.mark.parametrize("wait_ms", range(0, 32, 2))
def test_acknowledged_redefinition_survives_concurrent_activation(
    wait_ms: int,
) -> None:
    """One node creates a type anew at some moment of its activation by another."""

    async def scenario(world: World) -> None:
        await world.start_all()
        watch = Watch(world)
        await create(world, "n1", 3)
        await until(lambda: all(knows(node) == 3 for node in world.running_nodes()), within_s=5)
        activating = asyncio.create_task(activate(world, "n1"))
        await asyncio.sleep(wait_ms / 1000)
        created = activated = True
        try:
            await create(world, "n2", 1)
        except (BadRequest, OutcomeUnknown):
            created = False
        try:
            await activating
        except BadRequest:
            activated = False
        assert activated != created or watch.used == {1}
        if not activated:
            await activate(world, "n2")
        await watch.done()
        assert watch.used == {1 if created else 3}

    in_world(1, FOUR, scenario)


def test_activation_fails_if_peer_activated_different_definition() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await create(world, "n1", 3)
        node = world.node("n1")
        other = world.node("n2")
        await until(lambda: knows(other) == 3, within_s=5)
        activating = asyncio.create_task(activate(world, "n1"))
        await asyncio.sleep(0.004)
        other.view.merge_gossip_record(
            other.properties.type_creation_gossip_record(NAME, {"n_val": 1}, other.view.me)
        )
        node.view.merge_gossip_record(
            other.properties.type_activation_gossip_record(NAME, other.view.me)
        )
        with pytest.raises(BadRequest, match="already active with different properties"):
            await activating
        assert not await activate(world, "n1")

    in_world(1, FOUR, scenario)


def test_redefining_type_requires_all_nodes() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await create(world, "n1", 3)
        await until(lambda: all(knows(node) == 3 for node in world.running_nodes()), within_s=5)
        world.crash("n4")
        with pytest.raises(
            OutcomeUnknown, match=r"some nodes have not confirmed .* n4: "
        ) as caught:
            await create(world, "n1", 2)
        assert caught.value.acks == 3
        await world.start("n4")
        await world.wait_until_healthy()
        await create(world, "n1", 2)
        assert knows(world.node("n4")) == 2

    in_world(1, FOUR, scenario)
