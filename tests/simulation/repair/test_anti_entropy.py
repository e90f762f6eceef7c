"""Anti-entropy finds and repairs differing replicas, without read repair or hinted handoff."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import World, WorldOptions, until
from dynamo.core.encoding.codec import decode_siblings, encode_siblings, encode_value
from dynamo.core.ids import Actor, Bucket, Key, NodeId, encode_key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.reports.divergence import Divergence
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY, Context
from dynamo.errors import BadRequest
from dynamo.node.calls import Send, await_commit
from dynamo.node.node import Node
from dynamo.node.streaming import orphans
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.storage.engine import PutRow
from dynamo.storage.tables import Table
from tests.search import sized
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.copies import copies_by_node, primaries
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.core]

ALONE = NodeConfig(
    node_id=NodeId("any"),
    data_dir=Path("any"),
    hinted_handoff=False,
    read_repair=False,
)
"""Settings in which anti-entropy is the only repair mechanism."""

THREE = WorldOptions(settings=ALONE)
FOUR = replace(THREE, nodes=4)

HEALED_S = 60.0

ALL = WriteQuorum(n=3, w=3, dw=3)
SOME = WriteQuorum(n=3, w=1, dw=1)


def keys(count: int, prefix: str = "k") -> list[Key]:
    return [key_of(f"{prefix}{number}") for number in range(count)]


async def put_all(
    world: World, names: Iterable[Key], text: str, quorum: WriteQuorum = ALL, at: str = "n1"
) -> None:
    await asyncio.gather(*(put(world, at, key, text, quorum) for key in names))


def differing(world: World, names: Iterable[Key], n: int = 3) -> list[str]:
    """The keys whose primaries hold different states, or that non-primaries hold."""
    found = []
    for key in names:
        copies = {
            name: copy for name, (copy, _) in copies_by_node(world, key).items() if copy is not None
        }
        wanted = primaries(next(world.running_nodes()), key, n)
        if set(copies) != set(wanted) or len(set(copies.values())) > 1:
            found.append(f"{key.key.decode()} is held by {sorted(copies)}, wanted: {wanted}")
    return found


async def healed(world: World, names: Iterable[Key], n: int = 3) -> None:
    names = list(names)
    await until(lambda: not differing(world, names, n), within_s=HEALED_S, every_s=0.5)


def counted(world: World, count: Callable[[Node], int]) -> int:
    return sum(count(node) for node in world.running_nodes())


def moved(world: World) -> int:
    """The number of keys that anti-entropy has repaired."""
    return sum(
        node.stats.counters.exchange_keys_pulled + node.stats.counters.exchange_keys_pushed
        for node in world.running_nodes()
    )


def repaired(world: World, name: str) -> object:
    return world.node(name).statistics.read()["records_mended_total"]


async def compared(world: World) -> None:
    """Wait until every node has run a new comparison with every other node."""
    before = {node.view.me: node.stats.counters.exchanges for node in world.running_nodes()}
    rounds = len(before)
    await until(
        lambda: all(
            node.stats.counters.exchanges >= before[node.view.me] + rounds
            for node in world.running_nodes()
        ),
        within_s=HEALED_S,
        every_s=0.5,
    )


async def set_n(world: World, n: int) -> None:
    bucket = Bucket(b"default", b"b")
    await world.call("n1", lambda node: node.bucket_properties.change(bucket, {"n_val": n}))


async def scrub(world: World, name: str) -> None:
    """Scrub all of a node's partitions now."""

    async def everything(node: Node) -> None:
        for partition in range(world.options.partitions):
            await node.maintenance.scrubber.scrub_partition(partition)

    await world.call(name, everything)


async def report(world: World, at: str = "n1", keys_max: int = 100) -> Divergence:
    return await world.call(
        at, lambda node: node.divergence.report(keys_max=keys_max, timeout_s=30)
    )


async def wait_until_reported_equal(world: World) -> None:
    """Wait until a report finds no differences. A node that just returned is silent at first."""
    async with asyncio.timeout(HEALED_S):
        while not (await report(world)).equal:
            pass


@pytest.mark.parametrize("seed", range(5))
def test_wiped_replica_is_restored_without_reads_or_hints(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        names = keys(300)
        await put_all(world, names, "x")
        world.crash("n2")
        world.wipe("n2")
        await world.start_all()
        await healed(world, names)
        await until(
            lambda: world.node("n2").stores.rebuild.has_all_data, within_s=5
        )  # only then do its replies count
        counters = world.node("n2").stats.counters
        assert counters.exchange_keys_pulled + counters.vnode_puts >= len(names)

    in_world(seed, THREE, scenario)


@pytest.mark.parametrize("seed", range(5))
def test_missed_writes_are_repaired_without_hints(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        names = keys(60)
        await put_all(world, names, "x")
        world.crash("n3")
        await put_all(world, names[:20], "y", SOME)
        await put_all(world, keys(20, "new"), "z", SOME)
        await world.start_all()
        await healed(world, names + keys(20, "new"))

    in_world(seed, THREE, scenario)


@pytest.mark.parametrize("seed", range(5))
def test_writes_on_both_sides_of_partition_become_siblings(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        names = keys(30)
        await put_all(world, names, "x")
        for name in ("n2", "n3"):
            world.network.cut("n1", name, Cut.DROP)
            world.network.cut(name, "n1", Cut.DROP)
        await put_all(world, names, "here", SOME, at="n1")
        await put_all(world, names, "there", SOME, at="n2")
        world.network.heal_all()
        await healed(world, names)
        for key in names:
            state = world.node("n3").stores.copy_and_hints_of(encode_key(key))[0]
            assert state is not None
            assert seen_in(decode_siblings(state)).values == {"x", "here", "there"}

    in_world(seed, THREE, scenario)


@pytest.mark.parametrize("seed", range(3))
def test_converged_replicas_exchange_no_keys(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        names = keys(50)
        await put_all(world, names, "x")
        world.crash("n2")
        await put_all(world, names, "y", SOME)
        await world.start_all()
        await healed(world, names)
        await compared(world)
        before = moved(world)
        compared_keys = counted(world, lambda node: node.stats.counters.exchange_keys_compared)
        await compared(world)
        assert moved(world) == before
        assert counted(world, lambda n: n.stats.counters.exchange_keys_compared) == compared_keys
        assert counted(world, lambda node: node.stats.counters.exchanges_failed) < 10

    in_world(seed, THREE, scenario)


@pytest.mark.parametrize("seed", range(5))
def test_unread_corrupt_records_are_repaired_from_other_replicas(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        names = keys(40)
        await put_all(world, names, "x")
        rng = world.rng("rot")
        disk = world.machines[NodeId("n2")].disk
        rotten = rng.sample(
            [storage_key for storage_key, _ in disk.scan(Table.OBJECTS, b"", None, 1000)], 5
        )
        for storage_key in rotten:
            disk.corrupt(Table.OBJECTS, storage_key, rng)
        await scrub(world, "n2")
        await until(lambda: repaired(world, "n2") == 5, within_s=HEALED_S, every_s=0.5)
        assert not differing(world, names)

    in_world(seed, THREE, scenario)


@pytest.mark.parametrize("seed", range(3))
def test_corrupt_value_is_not_served_and_is_repaired_after_read(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        [name] = names = keys(1)
        await put_all(world, names, "x")
        disk = world.machines[NodeId("n1")].disk
        [(storage_key, _)] = disk.scan(Table.OBJECTS, b"", None, 10)
        disk.corrupt(Table.OBJECTS, storage_key, world.rng("rot"))
        state = await get(world, "n1", name, ReadQuorum(n=3, r=1))
        assert seen_in(state).values <= {"x"}
        await healed(world, names)
        assert repaired(world, "n1") == 1

    in_world(seed, THREE, scenario)


@pytest.mark.parametrize("n", [1, 2, 4])
def test_buckets_with_non_default_n_val_are_repaired(n: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await set_n(world, n)
        await world.wait_until_healthy()
        names, others = keys(60), [Key(b"default", b"other", key.key) for key in keys(60)]
        await put_all(world, names, "x", WriteQuorum(n=n, w=n, dw=n))
        await put_all(world, others, "x")
        assert not differing(world, names, n)
        world.crash("n2")
        world.wipe("n2")
        await world.start_all()
        await healed(world, others)
        if n > 1:
            await healed(world, names, n)
            await wait_until_reported_equal(world)

    in_world(1, FOUR, scenario)


def test_replicas_follow_raised_and_lowered_n_val() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        names = keys(40)
        await put_all(world, names, "x")
        for n in (4, 2):
            await set_n(world, n)
            await healed(world, names, n)

    in_world(1, FOUR, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_joining_node_receives_keys_and_old_replicas_drop_them(seed: int) -> None:
    async def scenario(world: World) -> None:
        await asyncio.gather(*(world.start(name) for name in world.names[:3]))
        await world.wait_until_healthy()
        names = keys(200)
        await put_all(world, names, "x")
        assert not differing(world, names)
        await world.start_all()
        assert differing(world, names)
        await healed(world, names)
        assert counted(world, lambda node: node.stats.counters.orphans_handed_over) > 0
        # The old replicas switch to new actors after the handover, so new writes are not lost.
        await put_all(world, names, "y", ALL)
        await healed(world, names)

    in_world(seed, FOUR, scenario)


@pytest.mark.slow
def test_orphans_written_during_handover_are_not_lost() -> None:
    async def scenario(world: World) -> None:
        await asyncio.gather(*(world.start(name) for name in world.names[:3]))
        await world.wait_until_healthy()
        names = keys(60)
        await put_all(world, names, "x")
        await world.start("n4")
        begun_s = world.loop.time()
        rounds = 0
        # Each blind write becomes a sibling, so the final check detects any lost write.
        while world.loop.time() < begun_s + 20:
            at = world.names[rounds % 3]
            await put_all(world, names, f"y{rounds}", SOME, at=at)
            await asyncio.sleep(1)
            rounds += 1
        await healed(world, names)
        wanted = {"x", *(f"y{number}" for number in range(rounds))}
        for key in names:
            held_by = primaries(world.node("n1"), key)
            state = world.node(held_by[0]).stores.copy_and_hints_of(encode_key(key))[0]
            assert state is not None
            assert seen_in(decode_siblings(state)).values == wanted

    in_world(1, FOUR, scenario)


@pytest.mark.parametrize("seed", range(3))
def test_removed_nodes_keys_are_replicated_to_remaining_nodes(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        names = keys(100)
        await put_all(world, names, "x")
        world.crash("n4")
        await until(lambda: world.peer_status("n1", "n4") != "up", within_s=10)
        await world.call("n1", lambda node: node.removal.remove(NodeId("n4"), even_if_up=True))
        await until(lambda: len(world.view_hashes()) == 1, within_s=10)
        await healed(world, names)

    in_world(seed, FOUR, scenario)


LONE = replace(THREE, cluster=ClusterConfig(bucket_defaults={"n_val": 1, "allow_mult": True}))
"""Each key has one replica."""

FULL_DISK = {"failed to store a write", "a fact could not be written down"}


async def orphans_at(world: World, name: str) -> list[Key]:
    """Store keys on a node that is not their replica, as if left over from an earlier ring."""
    node = world.node(name)
    names = [key for key in keys(200) if primaries(node, key, 1) != [name]]
    await world.call(name, lambda node: hold(node, names))
    return names


async def hold(node: Node, names: Iterable[Key]) -> None:
    """Store keys on one node only."""
    value = encode_value(Value(body=b"x"))
    state = encode_siblings(EMPTY.write(Actor(b"actor--a"), value, {}, 0))
    for key in names:
        stored: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        node.stores.objects.merge(encode_key(key), state, stored.set_result)
        assert await stored is None


def test_orphan_gauge_is_positive_until_last_orphan_is_dropped():
    async def scenario(world):
        await world.start_all()
        (gauge,) = world.node("n1").maintenance.orphans.metrics()
        names = [key for key in keys(50) if "n1" not in primaries(world.node("n1"), key, 3)]
        await world.call("n1", lambda node: hold(node, names))
        assert gauge.read() > 0
        await until(lambda: gauge.read() == 0, within_s=30)
        assert not any(world.node("n1").stores.objects.get(encode_key(key)) for key in names)

    in_world(1, FOUR, scenario)


async def damaged_orphan(world):
    """Create an orphan on n1 whose record n1 has found to be damaged, and return its key."""
    await world.start_all()
    node = world.node("n1")
    key = next(key for key in keys(50) if "n1" not in primaries(node, key, 3))
    await world.call("n1", lambda node: hold(node, [key]))
    objects = node.stores.objects
    world.corrupt("n1", Table.OBJECTS, objects.storage_key(encode_key(key)), world.rng("rot"))
    await world.call("n1", lambda _: read(objects, key))
    assert objects.has_lost_records
    return key


async def read(objects, key):
    return objects.get(encode_key(key))


def test_damaged_orphan_is_dropped():
    async def scenario(world):
        await damaged_orphan(world)
        await until(lambda: not world.node("n1").stores.objects.has_lost_records, within_s=60)
        assert not world.machines["n1"].disk.scan(Table.OBJECTS, b"", None, 1)

    in_world(1, FOUR, scenario)


def test_dropping_damaged_orphan_reads_no_cold_page_on_the_event_loop():
    async def scenario(world):
        await damaged_orphan(world)
        stores, stalls = world.node("n1").stores, []
        stores.terms._is_used = True  # as on a node with secondary indexes
        await await_commit(partial(stores.engine.commit, [PutRow(Table.TERMS, b"t", b"")]))
        stores.engine.cache.evict_all()
        stores.engine.on_stall = stalls.append
        await until(lambda: not stores.objects.has_lost_records, within_s=60)
        assert stalls == []

    in_world(1, replace(FOUR, read_s=(0.001, 0.001)), scenario)


def test_dropping_damaged_orphan_keeps_concurrent_write():
    async def write_and_drop(node, key):
        writing = asyncio.ensure_future(hold(node, [key]))
        await asyncio.sleep(0)
        await await_commit(partial(node.stores.objects.drop_lost_records, b"", b"\xff"))
        await writing
        return await read(node.stores.objects, key)

    async def scenario(world):
        key = await damaged_orphan(world)
        assert await world.call("n1", lambda node: write_and_drop(node, key))

    in_world(1, FOUR, scenario)


def test_full_primary_does_not_block_other_orphans() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        names = await orphans_at(world, "n1")
        [full] = primaries(world.node("n1"), names[0], 1)
        world.machines[full].disk.full = True
        others = [key for key in names if primaries(world.node("n1"), key, 1) != [full]]
        await until(lambda: not differing(world, others, 1), within_s=HEALED_S, every_s=0.5)
        assert differing(world, names, 1)
        world.machines[full].disk.full = False
        await healed(world, names, 1)

    in_world(1, LONE, scenario, excused=FULL_DISK)


def test_unsendable_orphan_does_not_block_other_orphans(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    give = orphans.send_state
    stuck: set[bytes] = set()

    async def give_what_can_travel(
        send: Send, node: NodeId, key: bytes, state: bytes, timeout_s: float
    ) -> None:
        if key in stuck:
            raise BadRequest("too large for a frame")
        await give(send, node, key, state, timeout_s)

    async def scenario(world: World) -> None:
        await world.start_all()
        names = await orphans_at(world, "n1")
        ring = world.node("n1").ring
        # One key from each partition.
        of_each = {ring.partition_of(encode_key(key)): key for key in names}
        stuck.update(encode_key(key) for key in of_each.values())
        others = [key for key in names if encode_key(key) not in stuck]
        await until(lambda: not differing(world, others, 1), within_s=HEALED_S, every_s=0.5)
        assert len(others) > len(stuck) > 0
        assert len(differing(world, names, 1)) == len(stuck)

    monkeypatch.setattr(orphans, "send_state", give_what_can_travel)
    in_world(1, LONE, scenario)


def test_corrupt_sole_replica_is_repaired_from_orphaned_copy() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        [key, *_] = names = (await orphans_at(world, "n1"))[:1]
        [replica] = primaries(world.node("n1"), key, 1)
        await world.call(replica, lambda node: hold(node, names))
        disk = world.machines[replica].disk
        storage_key = next(p for p, _ in disk.scan(Table.OBJECTS, b"", None, 10) if key.key in p)
        disk.corrupt(Table.OBJECTS, storage_key, world.rng("rot"))
        await healed(world, names, 1)
        assert repaired(world, replica) == 1

    in_world(1, LONE, scenario)


def test_node_with_full_disk_pushes_keys_and_counts_failed_pulls() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        given, lacking = keys(60, "given"), keys(200, "lacking")
        await asyncio.gather(
            world.call("n1", lambda node: hold(node, given)),
            *(world.call(name, lambda node: hold(node, lacking)) for name in ("n2", "n3")),
        )
        assert differing(world, given)
        world.machines[NodeId("n1")].disk.full = True
        await healed(world, given)
        assert counted(world, lambda node: node.stats.counters.exchange_keys_failed) > 0
        assert len(differing(world, lacking)) == len(lacking)

    in_world(1, THREE, scenario, excused=FULL_DISK)


@pytest.mark.slow
def test_orphans_are_kept_while_a_replica_is_down() -> None:
    async def scenario(world: World) -> None:
        await asyncio.gather(*(world.start(name) for name in world.names[:3]))
        await world.wait_until_healthy()
        names = keys(50)
        await put_all(world, names, "x")
        await world.start("n4")
        await world.wait_until_healthy()
        world.crash("n4")
        await asyncio.sleep(30)
        for key in names:
            copies = copies_by_node(world, key)
            assert all(copies[name][0] for name in world.names[:3])
        await world.start("n4")
        await healed(world, names)

    in_world(1, FOUR, scenario)


@pytest.mark.parametrize("seed", range(3))
def test_divergence_report_lists_differing_keys_with_digests_per_node(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        names = keys(30)
        await put_all(world, names, "x")
        found = await report(world)
        assert (found.equal, found.keys, len(found.partitions)) == (True, [], 32)
        world.crash("n3")
        await put_all(world, names[:5], "y", SOME)
        found = await report(world)
        assert not found.equal
        assert all(partition.silent == [NodeId("n3")] for partition in found.partitions)
        await world.start_all()
        await asyncio.sleep(1)
        found = await report(world, "n3")
        assert sorted(key.key for key in found.keys) == [f"k{i}" for i in range(5)]
        partitions = {key.partition for key in found.keys}
        assert {p.partition for p in found.partitions if not p.equal} == partitions
        for key in found.keys:
            one, two, three = (key.digests[name] for name in world.names)
            assert one == two != three
        few = await report(world, keys_max=2)
        assert (len(few.keys), few.keys_left_out) == (2, True)

    still = replace(ALONE, anti_entropy=False)
    in_world(seed, replace(THREE, settings=still), scenario)


def test_divergence_report_does_not_count_uncommitted_write_on_full_disk() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await wait_until_reported_equal(world)
        world.machines[NodeId("n3")].disk.full = True
        writing = asyncio.ensure_future(put_all(world, keys(1), "x", SOME))
        await until(lambda: world.node("n3").stores.trees.key_count(), within_s=1, every_s=0.001)
        assert not (await report(world)).equal
        await writing

    in_world(1, replace(THREE, commit_s=(0.2, 0.2)), scenario, excused=FULL_DISK)


def test_divergence_report_marks_replica_with_unreadable_key_as_silent() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await put_all(world, keys(1), "x")
        world.crash("n3")
        await put_all(world, keys(1), "y", SOME)
        await world.start_all()
        await asyncio.sleep(1)
        disk = world.machines[NodeId("n3")].disk
        [(storage_key, _)] = disk.scan(Table.OBJECTS, b"", None, 10)
        disk.corrupt(Table.OBJECTS, storage_key, world.rng("rot"))
        found = await report(world)
        assert not found.equal
        assert [one.silent for one in found.partitions if one.silent] == [["n3"]]

    in_world(1, replace(THREE, settings=replace(ALONE, anti_entropy=False)), scenario)


@pytest.mark.slow
def test_divergence_report_ignores_in_flight_writes() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        names = keys(5)
        await put_all(world, names, "x")

        reported = asyncio.Event()

        async def write(key: Key) -> None:
            context: Context | None = None
            while not reported.is_set():
                written = await put(world, "n1", key, "y", SOME, context=context, return_state=True)
                assert written.state is not None
                context = written.state.context()

        writing = asyncio.gather(*(write(key) for key in names))
        for at in sized(world.names[:2], thorough=world.names * 2):
            assert (await report(world, at)).equal
        assert not writing.done()
        reported.set()
        await writing

    slow = replace(THREE, weather=LatencyProfile(base_s=(0.05, 0.2)), commit_s=(0.01, 0.05))
    in_world(1, slow, scenario)
