"""Corrupt records are detected, never served, and repaired from other replicas."""

import asyncio
from collections.abc import Iterable
from dataclasses import replace

import pytest

from chaos.simulation.world import World, WorldOptions, until
from dynamo.core.ids import Key, NodeId, encode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.errors import DynamoError, QuorumError
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.records import storage_key_of
from dynamo.storage.tables import Table
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.copies import (
    convergence_problems,
    copies_by_node,
    hint_accounting_errors,
    hints,
    only_copy_is_damaged,
    primaries,
    wrong_trees,
)
from tests.simulation.support.restoring import take_dump
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEYS = [key_of(f"k{number}") for number in range(5)]

ALONE = WriteQuorum(n=3, w=1, sloppy=False)


@pytest.mark.slow
@pytest.mark.parametrize(
    "tables",
    [[Table.OBJECTS], [Table.TREES], [Table.OBJECTS, Table.TREES]],
    ids=["objects", "trees", "both"],
)
@pytest.mark.parametrize("restarts", [False, True])
def test_corruption_is_repaired_without_client_requests(
    tables: Iterable[Table], restarts: bool
) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        for key in KEYS:
            await put(world, "n1", key, "x", WriteQuorum(n=3, w=3))
        whole = [copies_by_node(world, key)[NodeId("n1")][0] for key in KEYS]
        if restarts:
            world.crash("n2")
        rot(world, "n2", tables)
        if restarts:
            await world.start_all()
        found = [copies_by_node(world, key)[NodeId("n2")][0] for key in KEYS]
        assert all(state in (None, right) for state, right in zip(found, whole, strict=True))
        await until(
            lambda: not convergence_problems(world, KEYS) and not wrong_trees(world, KEYS),
            within_s=60,
        )

    in_world(1, WorldOptions(), scenario)


@pytest.mark.parametrize(
    "tables",
    [[Table.HINTS], [Table.HINT_ORDER], [Table.HINTS, Table.HINT_ORDER]],
    ids=["hints", "rows", "both"],
)
def test_corrupt_hints_are_accounted_for_and_do_not_hide_others(tables: Iterable[Table]) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        world.crash("n3")
        await asyncio.sleep(3)
        for key in KEYS:
            await put(world, "n1", key, "x", WriteQuorum(n=3, w=2))
        holder = next(
            name
            for name in world.names
            if world.machines[name].disk.scan(Table.HINTS, b"", None, 1)
        )
        rot(world, holder, tables)
        for key in KEYS[:2]:
            await put(world, holder, key, "y", WriteQuorum(n=3, w=2))
        await world.start_all()
        await until(
            lambda: not convergence_problems(world, KEYS) and not hint_accounting_errors(world),
            within_s=60,
        )

    in_world(1, WorldOptions(), scenario)


def storage_key_in(world: World, key: Key) -> bytes:
    encoded = encode_key(key)
    partition = next(world.running_nodes()).ring.partition_of(encoded)
    return storage_key_of(partition.to_bytes(2, "big"), encoded)


def test_replica_with_corrupt_record_does_not_reply_not_found() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = KEYS[0]
        rotten, slow, away = primaries(next(world.running_nodes()), key)
        world.crash(away)
        await asyncio.sleep(3)
        await put(world, rotten, key, "acked", WriteQuorum(n=3, w=2, sloppy=False))
        await world.start(away)
        await world.wait_until_healthy()
        world.corrupt(rotten, Table.OBJECTS, storage_key_in(world, key), world.rng("rot"))
        world.pause(slow)
        world.loop.call_later(0.5, world.resume, slow)
        state = await get(world, rotten, key, ReadQuorum(n=3, r=2, sloppy=False))
        assert seen_in(state).values == {"acked"}

    settings = replace(WorldOptions().settings, hinted_handoff=False, anti_entropy=False)
    in_world(1, WorldOptions(settings=settings), scenario)


def test_record_repaired_from_older_copy_counts_toward_quorum_only_once_verified():
    async def scenario(world):
        key, strict = KEYS[0], ReadQuorum(n=3, r=2, sloppy=False)
        await world.start_all()
        await put(world, "n1", key, "old", WriteQuorum(n=3, w=3))
        world.crash("n3")
        await put(world, "n1", key, "new", WriteQuorum(n=3, w=2, sloppy=False))
        world.crash("n1")
        rot(world, "n2", [Table.OBJECTS])
        await world.start("n3")
        await until(lambda: world.node("n2").stores.objects.get(encode_key(key)), within_s=60)
        world.crash("n2")
        await world.start("n2")
        await until(lambda: world.peer_status("n2", "n3") == "up", within_s=10)
        await get(world, "n2", KEYS[1], strict)
        with pytest.raises(QuorumError):
            await get(world, "n2", key, strict)
        with pytest.raises(DynamoError, match="n2"):
            await take_dump(world, "n3")
        await world.start_all()
        await verified(world, "n2")
        world.crash("n1")
        assert seen_in(await get(world, "n2", key, strict)).values == {"old", "new"}

    in_world(1, WorldOptions(nodes=3), scenario)


async def written_to_n1_alone(world, key, value, **options):
    """Write while n2 and n3 are down, so that only n1 has the value, in its copy and in hints."""
    await world.start_all()
    world.crash("n2")
    world.crash("n3")
    await put(world, "n1", key, value, ALONE, **options)
    await until(lambda: len(hints(world, key)) == 2, within_s=10)


def test_read_from_all_replicas_fails_while_the_only_copy_is_damaged():
    async def scenario(world):
        key, of_all = KEYS[0], ReadQuorum(n=3, r=3, sloppy=False)
        await written_to_n1_alone(world, key, "alone")
        rot(world, "n1", [Table.OBJECTS, Table.HINTS])
        await world.start_all()
        await until(lambda: only_copy_is_damaged(world, key, 3), within_s=60)
        with pytest.raises(QuorumError):
            await get(world, "n2", key, of_all)
        assert not seen_in(await get(world, "n2", key, replace(of_all, r=2))).values
        await put(world, "n2", key, "new", WriteQuorum(n=3, w=3))
        assert seen_in(await get(world, "n2", key, of_all)).values == {"new"}
        assert not only_copy_is_damaged(world, key, 3)

    in_world(1, WorldOptions(nodes=3), scenario)


def test_overwrite_of_damaged_copy_supersedes_value_in_hint():
    async def scenario(world):
        key = KEYS[0]
        await written_to_n1_alone(world, key, "old", conflicts=Conflicts.LATEST)
        rot(world, "n1", [Table.OBJECTS])
        await put(world, "n1", key, "new", ALONE, conflicts=Conflicts.LATEST)
        await world.start_all()
        await until(lambda: not convergence_problems(world, [key]), within_s=60)
        await verified(world, "n1")
        assert seen_in(await get(world, "n2", key, ReadQuorum(n=3, r=3))).values == {"new"}

    in_world(1, WorldOptions(nodes=3), scenario)


def test_corrupt_storage_key_does_not_lose_writes() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = KEYS[0]
        first, second, _ = primaries(next(world.running_nodes()), key)
        await put(world, first, key, "a", WriteQuorum(n=3, w=3))
        disk, storage_key = world.machines[first].disk, storage_key_in(world, key)
        record = disk.get(Table.OBJECTS, storage_key)
        assert record is not None
        disk.apply(DeleteRow(Table.OBJECTS, storage_key))
        disk.apply(PutRow(Table.OBJECTS, storage_key[:-1] + bytes([storage_key[-1] ^ 1]), record))
        await put(world, first, key, "b", WriteQuorum(n=3, w=3))
        await verified(world, first)
        state = await get(world, second, key, ReadQuorum(n=3, r=3))
        assert seen_in(state).values == {"a", "b"}

    settings = replace(WorldOptions().settings, hinted_handoff=False, anti_entropy=False)
    in_world(1, WorldOptions(settings=settings), scenario)


async def verified(world, name):
    await until(lambda: not world.node(name).stores.objects.unverified.keys, within_s=5)


def rot(world: World, name: str, tables: Iterable[Table]) -> None:
    """Flip a bit in every record of these tables."""
    rng = world.rng("rot")
    disk = world.machines[NodeId(name)].disk
    for table in tables:
        for storage_key, _ in disk.scan(table, b"", None, 1000):
            world.corrupt(name, table, storage_key, rng)
