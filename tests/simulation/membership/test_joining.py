import asyncio
import contextlib
from collections import Counter
from dataclasses import dataclass, field, replace

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.process import ProcessDied
from chaos.simulation.world import World, WorldOptions, until
from dynamo.core.buckets.property_registry import REGISTRY_BYTES_MAX
from dynamo.core.cluster.gossip_records import PIECE_BYTES_MAX, GossipRecord, encode_gossip_record
from dynamo.core.cluster.membership import INCARNATION_HEARD_MAX
from dynamo.core.cluster.placement import NAME
from dynamo.core.ids import Address, Bucket, NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import BadRequest, NotReady, Overloaded
from dynamo.node.membership.gossip import Gossip
from dynamo.node.node import Node
from dynamo.node.requests.coordinator import WriteResult
from dynamo.rpc.messages.membership import GossipExchange, GossipRecords
from dynamo.settings.schema import ClusterConfig
from dynamo.storage.memory_engine import CommitFault
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.copies import hints
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.nemesis import Nemesis, Troubles

pytestmark = [pytest.mark.simulation, pytest.mark.core]


FIVE = WorldOptions(nodes=5)

N1 = NodeId("n1")

Placement = tuple[tuple[NodeId, ...], ...]


def rings(world: World) -> set[Placement]:
    """The distinct rings (primaries per partition) of the running nodes; one if they all agree."""
    return {
        tuple(
            node.ring.preference_list(partition, 3).primaries
            for partition in range(world.options.partitions)
        )
        for node in world.running_nodes()
    }


@pytest.mark.parametrize("seed", range(10))
def test_nodes_started_together_agree_on_balanced_ring(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        [ring] = rings(world)
        owned = Counter(primaries[0] for primaries in ring)
        kept = Counter(name for primaries in ring for name in primaries)
        assert set(owned) == set(world.names)
        assert max(owned.values()) <= 1.10 * 256 / 5
        assert max(kept.values()) <= 1.10 * 3 * 256 / 5

    in_world(seed, WorldOptions(nodes=5, seeds=1 + seed % 5, partitions=256), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("mode", list(Cut))
@pytest.mark.parametrize("seed", range(5))
def test_nodes_started_with_cut_links_converge_after_healing(seed: int, mode: Cut) -> None:
    async def scenario(world: World) -> None:
        rng = world.rng("scenario")
        links = [(a, b) for a in world.names for b in world.names if a != b]
        for source, target in rng.sample(links, rng.randint(1, len(links))):
            world.network.cut(source, target, mode)
            world.loop.call_later(rng.uniform(0, 8), world.network.heal, source, target)
        await asyncio.gather(*(world.start(name) for name in world.names))
        await asyncio.sleep(8)
        await world.wait_until_healthy(within_s=10)
        assert len(rings(world)) == 1

    in_world(seed, WorldOptions(nodes=5, seeds=5), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_ring_converges_after_random_faults_during_join(seed: int) -> None:
    async def scenario(world: World) -> None:
        rng = world.rng("scenario")
        troubles = Troubles(at_once=3, pause_s=0.3, lasts_s=1.0)

        async def start(name: str) -> None:
            await asyncio.sleep(rng.uniform(0, rng.choice([0.1, 1, 5])))
            if world.machines[NodeId(name)].process is None:
                with contextlib.suppress(ProcessDied):
                    await world.start(name)

        async with asyncio.TaskGroup() as group:
            for name in world.names:
                group.create_task(start(name))
            group.create_task(Nemesis(world, troubles).run(8.0))
        await world.heal_all()
        [ring] = rings(world)
        assert {name for primaries in ring for name in primaries} == set(world.names)
        await asyncio.sleep(5)
        assert rings(world) == {ring}

    in_world(seed, WorldOptions(nodes=3 + seed % 5, seeds=1 + seed % 3), scenario)


@pytest.mark.slow
def test_late_node_is_added_to_ring() -> None:
    async def scenario(world: World) -> None:
        await asyncio.gather(*(world.start(name) for name in world.names[:4]))
        await world.wait_until_healthy()
        assert all("n5" not in primaries for [ring] in [rings(world)] for primaries in ring)
        await world.start_all()
        [ring] = rings(world)
        assert any("n5" in primaries for primaries in ring)

    in_world(1, FIVE, scenario)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_returning_node_with_stale_ring_does_not_lose_writes(seed: int) -> None:
    async def scenario(world: World) -> None:
        *first, late = world.names[:3]
        await asyncio.gather(*(world.start(name) for name in [*first, late]))
        await world.wait_until_healthy()
        world.crash(late)
        others = [name for name in world.names if name != late]
        await asyncio.gather(*(world.start(name) for name in others[2:]))
        await world.wait_until_healthy()
        await world.start(late)
        await until(lambda: world.machines[late].is_serving, within_s=10, every_s=0.0005)
        keys = [key_of(f"k{number}") for number in range(50)]
        # Write immediately, while its view of the ring may still be stale.
        written = await asyncio.gather(
            *(put(world, late, key, "x", WriteQuorum(n=3, w=1)) for key in keys),
            return_exceptions=True,
        )
        assert any(isinstance(outcome, WriteResult) for outcome in written)
        await world.heal_all()
        await until(lambda: not any(hints(world, key) for key in keys), within_s=10)
        for key, outcome in zip(keys, written, strict=True):
            if isinstance(outcome, WriteResult):
                state = await get(world, "n1", key, ReadQuorum(n=3, r=3))
                assert seen_in(state).values == {"x"}

    in_world(seed, WorldOptions(nodes=7), scenario)


def hear(world: World, name: str, *, incarnation: int) -> GossipRecord:
    """Gossip a false member record for n1 to a node."""
    node = world.node(name)
    record = node.view.membership.get(N1)
    assert record is not None
    gossip_record = replace(
        record, incarnation=incarnation, rpc=Address("nowhere", 1)
    ).to_gossip_record()
    node.links.gossip.on_exchange(
        GossipExchange([encode_gossip_record(gossip_record)], []), NodeId("n3")
    )
    return gossip_record


@pytest.mark.slow
def test_node_overrides_false_member_record_with_higher_incarnation() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        before = rings(world)
        true = world.node(N1).view.my_record
        assert true is not None
        hear(world, "n2", incarnation=INCARNATION_HEARD_MAX - 1)
        answer = replace(true, incarnation=INCARNATION_HEARD_MAX)
        await until(
            lambda: all(node.view.membership.get(N1) == answer for node in world.running_nodes()),
            within_s=10,
        )
        assert rings(world) == before
        # The node can still rejoin and be removed like any other.
        world.crash(N1)
        await world.start(N1)
        await world.wait_until_healthy()
        assert rings(world) == before
        world.crash(N1)
        await until(lambda: world.peer_status("n2", N1) != "up", within_s=20)
        await world.call("n2", lambda node: node.removal.remove(N1, even_if_up=False))
        await until(lambda: all(N1 not in n.ring.nodes for n in world.running_nodes()), within_s=10)

    in_world(1, FIVE, scenario)


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_gossip_rejects_record_whose_incarnation_cannot_be_superseded(name: str) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        before = rings(world)
        gossip_record = hear(world, name, incarnation=INCARNATION_HEARD_MAX)
        assert world.node(name).view.gossip_records.get(gossip_record.name) != gossip_record
        assert rings(world) == before

    in_world(1, FIVE, scenario)


OTHER_TYPES = ClusterConfig(bucket_types={"carts": {"n_val": 1}})


@pytest.mark.parametrize("seed", range(5))
def test_restarted_node_with_mismatched_settings_does_not_serve(
    seed: int,
) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        world.crash("n2")
        ours, world.cluster = world.cluster, replace(OTHER_TYPES, partitions=32)
        await world.start("n2")
        machine = world.machines[NodeId("n2")]
        await until(lambda: machine.gave_up is not None, within_s=30)
        assert "have different settings for bucket types" in (machine.gave_up or "")
        assert not world.node("n2").is_serving
        world.crash("n2")
        world.cluster = ours
        await world.start_all()

    in_world(seed, WorldOptions(nodes=3, partitions=32), scenario)


def test_new_node_with_mismatched_settings_stops_with_error() -> None:
    async def scenario(world: World) -> None:
        for name in ("n1", "n2"):
            await world.start(name)
        await until(
            lambda: world.node("n1").is_serving and world.node("n2").is_serving, within_s=30
        )
        world.cluster = replace(OTHER_TYPES, partitions=32)
        await world.start("n3")
        machine = world.machines[NodeId("n3")]
        await until(lambda: machine.gave_up is not None, within_s=30)
        assert "have different settings for bucket types" in (machine.gave_up or "")

    in_world(1, WorldOptions(nodes=3, seeds=1, partitions=32), scenario)


@pytest.mark.parametrize("seed", range(3))
def test_cluster_restarts_after_settings_change_on_all_nodes(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        for name in world.names:
            world.crash(name)
        world.cluster = replace(OTHER_TYPES, partitions=32)
        await world.start_all()

    in_world(seed, WorldOptions(nodes=3, partitions=32), scenario)


# -- many gossip records ---------------------------------------------------------------------------

BUCKETS = [Bucket(b"default", b"b%d" % number) for number in range(100)]


def make_many_gossip_records(node: Node) -> None:
    """Create about a dozen gossip batches of bucket properties on the node."""
    for bucket in BUCKETS:
        changes = {"n_val": 1, "foo": "x" * 60_000}
        node.view.merge_gossip_record(
            node.properties.change_gossip_record(bucket, changes, node.view.me)
        )


def knows_all(node: Node) -> bool:
    return all(
        properties is not None and properties.n_val == 1
        for properties in map(node.properties.properties_of, BUCKETS)
    )


@dataclass(slots=True)
class Pieces:
    """Limits and records the gossip batches that nodes accept.

    Attributes:
        left: how many more batches with more than one gossip record are accepted.
        sizes_bytes: the size of each reply.
    """

    left: int
    sizes_bytes: list[int] = field(default_factory=list)


@pytest.fixture
def pieces(monkeypatch: pytest.MonkeyPatch) -> Pieces:
    allowed = Pieces(left=1_000_000)
    right = Gossip.on_exchange

    def on_exchange(gossip: Gossip, exchange: GossipExchange, peer: NodeId) -> GossipRecords:
        if exchange.wanted or len(exchange.gossip_records) > 1:
            if not allowed.left:
                raise NotReady("not now")
            allowed.left -= 1
        answer = right(gossip, exchange, peer)
        allowed.sizes_bytes.append(sum(map(len, answer.gossip_records)))
        return answer

    monkeypatch.setattr(Gossip, "on_exchange", on_exchange)
    return allowed


@pytest.mark.parametrize("kind", ["a new node", "a node that was away", "an empty disk"])
@pytest.mark.slow
def test_node_does_not_serve_until_it_has_all_gossiped_records(
    kind: str, pieces: Pieces, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(world: World) -> None:
        first = world.names if kind != "a new node" else world.names[:3]
        await asyncio.gather(*(world.start(name) for name in first))
        await world.wait_until_healthy()
        if kind != "a new node":
            world.crash("n4")
        if kind == "an empty disk":
            world.wipe("n4")
        make_many_gossip_records(world.node("n1"))
        await until(lambda: all(map(knows_all, world.running_nodes())), within_s=10)
        assert len(world.view_hashes()) == 1
        pieces.left = 3
        await world.start("n4")
        for _ in range(600):
            await asyncio.sleep(0.1)
            assert not world.node("n4").is_serving
        assert pieces.left == 0
        assert not knows_all(world.node("n4"))
        pieces.left = 1_000_000
        await until(lambda: world.node("n4").is_serving, within_s=10, every_s=0.001)
        assert knows_all(world.node("n4"))
        await world.wait_until_healthy()
        assert max(pieces.sizes_bytes) <= PIECE_BYTES_MAX

    in_world(1, WorldOptions(nodes=4), scenario)
    if kind == "a node that was away":
        logged = [record for record in caplog.records if "not serving yet" in record.getMessage()]
        assert 1 <= len(logged) <= 7
        assert logged[0].__dict__["reason"] == "not now"


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_node_with_incomplete_gossip_state_serves_when_no_peer_is_reachable(
    seed: int, pieces: Pieces
) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        world.crash("n3")
        make_many_gossip_records(world.node("n1"))
        pieces.left = 3
        await world.start("n3")
        await until(lambda: pieces.left == 0, within_s=10)
        await asyncio.sleep(5)
        assert not world.node("n3").is_serving
        for name in ("n1", "n2"):
            world.crash(name, silent=seed == 1)
        await until(lambda: world.node("n3").is_serving, within_s=20)

    in_world(seed, WorldOptions(nodes=3), scenario)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_gossip_converges_when_merged_properties_exceed_size_limit(seed: int) -> None:
    """The size limit applies to client changes, but not to changes accepted by other nodes."""

    async def scenario(world: World) -> None:
        await world.start_all()
        for other in ("n1", "n2"):
            world.network.cut(other, "n3", Cut.DROP)
            world.network.cut("n3", other, Cut.DROP)
        for name in ("n1", "n3"):
            node = world.node(name)
            for number in range(400):
                bucket = Bucket(b"default", b"%s/%d" % (name.encode(), number))
                try:
                    gossip_record = node.properties.change_gossip_record(
                        bucket, {"foo": "x" * 60_000}, node.view.me
                    )
                except BadRequest:
                    break
                node.view.merge_gossip_record(gossip_record)
            assert number > 200
        world.network.heal_all()
        await world.wait_until_healthy(within_s=60)
        for node in world.running_nodes():
            assert node.properties.size_bytes > 1.9 * REGISTRY_BYTES_MAX
            with pytest.raises(BadRequest, match="total size"):
                node.properties.change_gossip_record(BUCKETS[0], {"n_val": 1}, node.view.me)

    in_world(seed, WorldOptions(nodes=3), scenario)


def test_oversized_gossip_batch_is_rejected() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        make_many_gossip_records(world.node("n1"))
        gossip_records = [
            encode_gossip_record(gossip_record)
            for gossip_record in world.node("n1").view.gossip_records
        ]
        before = world.node("n2").view.gossip_records.hash
        with pytest.raises(BadRequest, match="limit of 256 records or 524288 bytes"):
            world.node("n2").links.gossip.on_exchange(GossipExchange(gossip_records, []), N1)
        with pytest.raises(BadRequest, match="exceeds the limit"):
            world.node("n2").links.gossip.on_exchange(GossipExchange([], [b"p"] * 257), N1)
        assert world.node("n2").view.gossip_records.hash == before

    in_world(1, WorldOptions(nodes=3), scenario)


def test_node_joins_once_overloaded_disk_recovers():
    def refuse(batch, on_commit):
        raise Overloaded("the disk write queue is full")

    async def scenario(world):
        await world.start_all()
        world.crash("n2")
        await world.start("n2")
        engine = world.machines["n2"].engine
        engine.commit = refuse
        await asyncio.sleep(15)
        assert not world.node("n2").is_serving
        del engine.commit
        await world.wait_until_healthy()

    in_world(1, WorldOptions(nodes=3), scenario)


def test_new_node_stops_when_disk_fails_during_join():
    async def scenario(world):
        await world.start_all()
        machine = world.machines[world.add_machine()]
        await world.start(machine.name)
        machine.engine.fail_next_commit(CommitFault.FLUSH)
        await until(lambda: machine.gave_up is not None, within_s=5)

    in_world(1, WorldOptions(nodes=3), scenario)


@pytest.mark.parametrize("nodes", [1, 3])
def test_founder_with_overloaded_disk_founds_only_one_cluster(nodes: int) -> None:
    async def scenario(world: World) -> None:
        await asyncio.gather(*(world.start(name) for name in world.names))
        engine, founder = world.machines[N1].engine, world.node(N1)
        commit, founded = engine.commit, set()

        def refuse_placements(batch, on_commit):
            if not any(operation.key.endswith(NAME) for operation in batch):
                return commit(batch, on_commit)
            founded.add(founder.view.gossip_records.get(NAME))
            raise Overloaded("the queue is full")

        engine.commit = refuse_placements
        await until(lambda: bool(founded), within_s=20)
        world.set_clock(N1, -60_000)  # the older of two clusters wins
        await asyncio.sleep(20)
        assert not founder.is_serving
        engine.commit = commit
        await world.wait_until_healthy()
        assert founded == {founder.view.placement.to_gossip_record()}

    in_world(1, WorldOptions(nodes=nodes, seeds=nodes), scenario)


@pytest.mark.parametrize("informed", [["n1", "n2"], ["n3", "n4"]])
def test_node_joining_during_network_partition_learns_all_bucket_properties(informed):
    async def scenario(world):
        await world.start_all()
        for link in world.network.links_among(world.machines):
            if (link.source in informed) != (link.target in informed):
                world.network.cut(link.source, link.target, Cut.REFUSE)
        bucket = Bucket(b"default", b"carts")
        change = {"allow_mult": True}
        await world.call(informed[0], lambda node: node.bucket_properties.change(bucket, change))
        await world.start(name := world.add_machine())
        await until(lambda: world.machines[name].is_serving, within_s=10, every_s=0.001)
        assert world.node(name).view.properties.properties_of(bucket).allow_mult

    in_world(1, WorldOptions(nodes=4, partitions=8), scenario)
