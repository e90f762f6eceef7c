"""Deleted keys are never resurrected, and are collected once that is safe."""

import asyncio
import contextlib
import itertools
from collections.abc import Iterator
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import World, WorldOptions, until, with_slow_heartbeats
from dynamo.core.ids import Key, NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import DynamoError
from dynamo.node import pacing
from dynamo.settings.schema import ClusterConfig
from dynamo.storage.tables import Table
from tests.search import sized
from tests.simulation.support.asking import delete, get, key_of, put, seen_in
from tests.simulation.support.copies import hints, holders, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

FIVE = WorldOptions(nodes=5, cluster=ClusterConfig(stragglers_s_max=3.0))

UNHURRIED = with_slow_heartbeats(FIVE)
"""For long scenarios that do not depend on detecting a silent node."""

HASTY = WorldOptions(
    cluster=ClusterConfig(stragglers_s_max=1.0),
    settings=replace(FIVE.settings, replica_timeout_s=1.0, anti_entropy=False),
)

SETTLING_S = 22.0
COLLECTED_S = 60.0
"""The time within which a fully replicated tombstone is collected, in the first or second pass."""

NOTICED_S = 3.0

KEY = key_of("k")
ALL = WriteQuorum(n=3, w=3)
TWO = WriteQuorum(n=3, w=2)
ONE = WriteQuorum(n=3, w=1)
READ = ReadQuorum(n=3, r=2)
READ_ALL = ReadQuorum(n=3, r=3)


async def values(world: World, at: str, quorum: ReadQuorum = READ_ALL, key: Key = KEY) -> set[str]:
    return set(seen_in(await get(world, at, key, quorum)).values)


async def put_and_delete(world: World, at: str, key: Key = KEY) -> None:
    await put(world, at, key, "old", ALL)
    assert await delete(world, at, key, READ_ALL, ALL)


def rows(world: World, *tables: Table) -> int:
    """The total number of rows in these tables on all machines."""
    return sum(machine.disk.count(table) for machine in world.machines.values() for table in tables)


def reasons(world: World) -> set[str]:
    """The reasons that collectors report for tombstones that are still waiting."""
    reports = [node.maintenance.tombstones.report() for node in world.running_nodes()]
    return {wait.reason for report in reports for wait in report.waits}


async def collected(world: World, key: Key = KEY) -> None:
    await until(lambda: not holders(world, key), within_s=COLLECTED_S, every_s=0.1)


def primaries_and_others(world: World, key: Key = KEY) -> tuple[list[NodeId], list[NodeId]]:
    """The primaries of a key, and the other nodes."""
    first = primaries(next(world.running_nodes()), key)
    return first, [name for name in world.names if name not in first]


def keys_at(world: World, first: list[NodeId]) -> Iterator[Key]:
    """Keys that have these primaries, in this order."""
    node = next(world.running_nodes())
    keys = (key_of(f"k{number}") for number in itertools.count())
    return (key for key in keys if primaries(node, key) == first)


# -- collecting ----------------------------------------------------------------------------------


def test_deleted_keys_are_collected_on_all_replicas() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        keys = [key_of(f"k{number}") for number in range(50)]
        for key in keys:
            await put_and_delete(world, "n1", key)
        await put(world, "n1", KEY, "kept", ALL)
        assert rows(world, Table.OBJECTS) == 3 * 51
        await until(lambda: rows(world, Table.TOMBSTONES) == 3 * 50, within_s=1)
        await until(lambda: not any(holders(world, key) for key in keys), within_s=COLLECTED_S)
        assert rows(world, Table.OBJECTS) == 3
        assert rows(world, Table.TOMBSTONES, Table.HINTS) == 0
        assert world.sum_counters()["tombstones_collected"] == 50
        assert await values(world, "n2") == {"kept"}

    in_world(1, UNHURRIED, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("repair", ["read repair", "anti-entropy"])
def test_repair_does_not_restore_tombstone_during_collection(repair):
    async def scenario(world):
        await world.start_all()
        await put_and_delete(world, "n1")
        async with asyncio.timeout(COLLECTED_S):
            while holders(world, KEY):
                if repair == "read repair":
                    assert not await values(world, "n1")
                await asyncio.sleep(0.03)
        await asyncio.sleep(NOTICED_S)
        assert not holders(world, KEY)
        assert world.sum_counters()["tombstones_collected"] == 1

    settings = replace(
        HASTY.settings, anti_entropy=repair == "anti-entropy", anti_entropy_interval_s=0.05
    )
    in_world(1, replace(HASTY, commit_s=(0.3, 0.4), settings=settings), scenario)


@pytest.mark.slow
def test_down_node_blocks_tombstone_collection() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        (owner, replica, _), (other, _) = primaries_and_others(world)
        for away in (owner, replica, other):
            await put_and_delete(world, "n1")
            world.crash(away)
            await asyncio.sleep(60)
            assert reasons(world) <= {f"{away} cannot be reached", "not checked yet"}
            assert len(holders(world, KEY)) >= 2
            await world.start(away)
            await world.wait_until_healthy()
            await collected(world)

    in_world(1, UNHURRIED, scenario)


@pytest.mark.slow
def test_hint_blocks_tombstone_collection() -> None:
    async def scenario(world: World) -> None:
        world.options = replace(
            UNHURRIED, settings=replace(UNHURRIED.settings, hinted_handoff=False)
        )
        await world.start_all()
        first, others = primaries_and_others(world)
        await put(world, first[0], KEY, "old", ALL)
        world.crash(first[2])
        await asyncio.sleep(NOTICED_S)
        assert await delete(world, first[0], KEY, READ, ALL)
        [(holder, _)] = hints(world, KEY)
        assert holder in others
        await world.start(first[2])
        await world.wait_until_healthy()
        assert await values(world, first[0]) == set()
        await asyncio.sleep(100)
        assert reasons(world) == {f"{holder} has an undelivered hint"}
        assert holders(world, KEY) == {*first, holder}
        world.options = UNHURRIED
        world.crash(holder)
        await world.start(holder)
        await collected(world)

    in_world(1, UNHURRIED, scenario)


@pytest.mark.slow
def test_replica_missing_tombstone_blocks_collection() -> None:
    async def scenario(world: World) -> None:
        quiet = replace(UNHURRIED.settings, anti_entropy=False, read_repair=False)
        world.options = replace(UNHURRIED, settings=quiet)
        await world.start_all()
        first, _ = primaries_and_others(world)
        await put_and_delete(world, first[0])
        world.crash(first[1])
        world.wipe(first[1])
        await world.start(first[1])
        await world.wait_until_healthy()
        await asyncio.sleep(100)
        assert reasons(world) == {f"{first[1]} does not have the key"}
        assert holders(world, KEY) == {first[0], first[2]}

    in_world(1, UNHURRIED, scenario)


@pytest.mark.slow
def test_many_tombstones_are_collected_at_low_pacer_rate(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pacing, "RATE_START", 50.0)
    monkeypatch.setattr(pacing, "RATE_MAX", 50.0)

    async def scenario(world: World) -> None:
        await world.start_all()
        keys = [key_of(f"k{number}") for number in range(2400)]
        for start in range(0, len(keys), 50):
            lot = keys[start : start + 50]
            await asyncio.gather(*(put_and_delete(world, "n1", key) for key in lot))
        await until(lambda: not rows(world, Table.OBJECTS), within_s=600, every_s=1.0)

    in_world(1, HASTY, scenario)


@pytest.mark.slow
def test_tombstone_count_is_bounded_at_minimum_pacer_rate(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pacing, "RATE_START", pacing.RATE_MIN)
    monkeypatch.setattr(pacing, "RATE_MAX", pacing.RATE_MIN)
    deletes_per_s, lasts_s = 100, 45

    async def scenario(world: World) -> None:
        await world.start_all()
        settling_s = world.node("n1").maintenance.tombstones.report().settling_s_max
        held: list[int] = []
        for second in range(lasts_s):
            keys = [key_of(f"{second}.{number}") for number in range(deletes_per_s)]
            await asyncio.gather(
                asyncio.sleep(1.0),
                *(delete(world, "n1", key, READ, ALL, context={}) for key in keys),
            )
            held.append(rows(world, Table.TOMBSTONES) // 3)
        assert max(held) < deletes_per_s * (settling_s + 10)
        assert max(held[30:]) <= 1.1 * max(held[:30])

    in_world(1, HASTY, scenario)


# -- what could resurrect a value ----------------------------------------------------------------


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_write_delayed_past_collection_does_not_resurrect_value(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        owner, writer, late = primaries_and_others(world)[0]
        world.network.cut(writer, late, Cut.STALL)
        await put(world, writer, KEY, "old", TWO)
        assert await delete(world, owner, KEY, READ, TWO)
        await collected(world)
        world.network.heal_all()
        await asyncio.sleep(60)
        assert holders(world, KEY) == set()

    in_world(seed, FIVE, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_late_write_within_deadline_is_superseded_by_tombstone(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        owner, writer, late = first = primaries_and_others(world)[0]
        keys = list(itertools.islice(keys_at(world, first), 80))
        for number in range(40):
            world.network.cut(writer, late, Cut.STALL)
            for key in keys[number::40]:
                await put(world, writer, key, "old", TWO)
                assert await delete(world, owner, key, READ, TWO)
            await asyncio.sleep(0.6)  # any longer, and the connection would be closed
            world.network.heal_all()
            await asyncio.sleep(0.2)
        await until(lambda: not rows(world, Table.OBJECTS), within_s=COLLECTED_S)
        assert world.sum_counters()["tombstones_collected"] == len(keys)

    in_world(seed, FIVE, scenario)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_paused_coordinator_with_pending_write_does_not_resurrect_value(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        owner, writer, late = primaries_and_others(world)[0]
        world.network.cut(writer, late, Cut.DROP)
        await put(world, writer, KEY, "old", TWO)
        world.pause(writer)
        world.network.heal_all()
        await asyncio.sleep(NOTICED_S)
        assert await delete(world, owner, KEY, READ, ALL)
        await asyncio.sleep(100)
        assert holders(world, KEY)
        assert f"{writer} cannot be reached" in reasons(world)
        world.resume(writer)
        await world.wait_until_healthy()
        assert await values(world, owner) == set()
        await collected(world)
        await asyncio.sleep(60)
        assert holders(world, KEY) == set()

    in_world(seed, FIVE, scenario)


SLOW = LatencyProfile(spike_share=0.1, spike_s=1.5)
"""So slow that stand-ins replace replicas, whose messages then arrive late."""


def change_weather(world: World, weather: LatencyProfile) -> None:
    for one, other in itertools.permutations(world.names, 2):
        world.network.link(one, other)._weather = weather


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_deleted_keys_are_not_resurrected_on_slow_network(seed: int) -> None:
    async def scenario(world: World) -> None:
        world.options = replace(FIVE, settings=replace(FIVE.settings, replica_timeout_s=0.3))
        await world.start_all()
        rng = world.rng("scenario")
        deleted: list[Key] = []

        async def live_and_die(key: Key) -> None:
            await asyncio.sleep(rng.uniform(0, 30))
            with contextlib.suppress(DynamoError):
                await put(world, rng.choice(world.names), key, "old", ONE)
                if await delete(world, rng.choice(world.names), key, READ, ONE):
                    deleted.append(key)

        change_weather(world, SLOW)
        await asyncio.gather(*(live_and_die(key_of(f"k{number}")) for number in range(200)))
        change_weather(world, LatencyProfile())
        await world.heal_all()
        assert len(deleted) > 50
        await until(
            lambda: not any(holders(world, key) for key in deleted), within_s=2 * COLLECTED_S
        )
        await asyncio.sleep(60)
        assert not any(holders(world, key) for key in deleted)

    in_world(seed, FIVE, scenario)


async def carried_out(
    world: World, steps: tuple[str, ...], key: Key, there: str, elsewhere: str
) -> set[str]:
    """Run `steps`: a delete on `there`, a write on `elsewhere`. Returns the surviving values."""
    covered: set[str] = set()
    await put(world, there, key, "old", ALL)
    for step in steps:
        if step == "delete":
            await delete(
                world,
                there,
                key,
                ReadQuorum(n=3, r=1),
                ONE,
                overhear=lambda state: covered.update(seen_in(state).values),
            )
        elif step == "write":
            await put(world, elsewhere, key, "new", ONE)
        elif step == "cut":
            for name in world.names:
                world.network.cut(there, name, Cut.DROP)
                world.network.cut(name, there, Cut.DROP)
            await asyncio.sleep(NOTICED_S)
        else:
            world.network.heal_all()
            await asyncio.sleep(NOTICED_S)
    await world.heal_all()
    return {"old", "new"} - covered


@pytest.mark.parametrize("deletes_at", sized([1], thorough=[0, 1, 2]))
@pytest.mark.slow
def test_delete_and_write_converge_in_any_order_with_partition(deletes_at: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        first, _ = primaries_and_others(world)
        left: dict[Key, set[str]] = {}
        keys = keys_at(world, first)
        for steps in itertools.permutations(("delete", "cut", "write", "heal")):
            key = next(keys)
            there, elsewhere = first[deletes_at], first[deletes_at - 1]
            left[key] = await carried_out(world, steps, key, there, elsewhere)
        assert {frozenset(values) for values in left.values()} == {frozenset({"new"}), frozenset()}
        await asyncio.sleep(COLLECTED_S)
        for key, expected in left.items():
            for name in world.names:
                assert await values(world, name, key=key) == expected
            if not expected:
                await collected(world, key)

    in_world(1, FIVE, scenario)


# -- new values ----------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(sized(4, thorough=10)))
@pytest.mark.slow
def test_key_rewritten_during_collection_keeps_new_value(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        rng = world.rng("scenario")
        keys = [key_of(f"k{number}") for number in range(30)]
        for key in keys:
            await put_and_delete(world, "n1", key)
        contexts = {key: seen_in(await get(world, "n1", key, READ)).context for key in keys}

        async def write_anew(key: Key) -> None:
            # Some writes happen before the collection, some during it, and some after it.
            await asyncio.sleep(SETTLING_S + rng.uniform(-0.5, 5.5))
            context = contexts[key] if rng.random() < 0.5 else None
            await put(world, rng.choice(world.names), key, "new", TWO, context=context)

        await asyncio.gather(*(write_anew(key) for key in keys))
        await asyncio.sleep(COLLECTED_S)
        for key in keys:
            assert await values(world, rng.choice(world.names), key=key) == {"new"}
        await asyncio.sleep(COLLECTED_S)
        assert all(len(holders(world, key)) == 3 for key in keys)

    in_world(seed, FIVE, scenario)


@pytest.mark.slow
def test_writes_with_context_older_than_tombstone_collection_become_siblings() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await put(world, "n1", KEY, "old", ALL)
        context = seen_in(await get(world, "n1", KEY, READ)).context
        assert await delete(world, "n1", KEY, READ_ALL, ALL)
        await collected(world)
        for name in world.names:
            await put(world, name, KEY, f"new at {name}", ALL, context=context)
        assert await values(world, "n1") == {f"new at {name}" for name in world.names}
        assert await delete(world, "n1", KEY, READ, ALL, context=context)
        assert await values(world, "n1") == {f"new at {name}" for name in world.names}

    in_world(1, FIVE, scenario)


@pytest.mark.slow
def test_key_can_be_written_deleted_and_collected_repeatedly() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        for number in range(10):
            at = world.names[number % 5]
            await put(world, at, KEY, f"{number}", ALL)
            assert await values(world, "n1") == {f"{number}"}
            assert await delete(world, at, KEY, READ_ALL, ALL)
            await collected(world)
        assert world.sum_counters()["tombstones_collected"] == 10

    in_world(1, UNHURRIED, scenario)
