"""Transactions whose driver fails at a chosen step, and those on full disks or in a partition."""

import asyncio
from dataclasses import replace
from itertools import cycle, pairwise
from random import Random

import pytest

from chaos.simulation.world import until
from dynamo.core.buckets.property_settings import SLOTS_PREFIXES
from dynamo.core.datatypes.locks import has_any_lock, slot_in, without_locks
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import Key
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.transactions.attempt import LockConflict, TransactionAttempt
from dynamo.settings.schema import ClusterConfig
from dynamo.storage.records import PARTITION_BYTES
from dynamo.storage.tables import Table
from tests.simulation.support.copies import holders, primaries, stored_key
from tests.simulation.support.redis_clients import Error, redis, send
from tests.simulation.support.redis_scenarios import THREE, cut_off, story
from tests.simulation.support.stalled_commits import stall_next_commit

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

TRANSFER = "MULTI", "DECRBY a 5", "INCRBY b 5", "EXEC"
QUICK = replace(THREE, cluster=ClusterConfig(stragglers_s_max=1.0))


async def stalled(monkeypatch, world, node, commands, *, has_committed):
    """Begin a transaction, and stop its driver just before or after the commit.

    Returns the task that sends it, and an event that lets the driver continue.
    """
    has_stopped, may_continue = stall_next_commit(monkeypatch, has_committed=has_committed)
    task = asyncio.create_task(send(world, node, *commands))
    await has_stopped.wait()
    return task, may_continue


def stored_state(world, node, name):
    key = stored_key(world, Key(*DATABASES[0], name))
    return world.node(node).stores.objects.get(key)


def commit_records(world):
    return [
        slot_in(decode_siblings(node.stores.objects.get(key))).writes
        for node in world.running_nodes()
        for row in node.stores.engine.keys(Table.OBJECTS, b"", None, 10_000)
        if (key := row[PARTITION_BYTES:]).startswith(SLOTS_PREFIXES)
    ]


@pytest.mark.parametrize(("has_committed", "values"), [(False, ["10", None]), (True, ["5", "5"])])
def test_readers_resolve_the_locks_of_a_crashed_driver(monkeypatch, has_committed, values):
    @story()
    async def _(world, first, second, third):
        await redis(world, first, "SET a 10")
        task, _ = await stalled(monkeypatch, world, first, TRANSFER, has_committed=has_committed)
        world.crash(first)
        await task
        assert [
            *await redis(world, second, "GET b"),
            *await redis(world, third, "GET a"),
        ] == values[::-1]


@pytest.mark.parametrize("has_committed", [False, True])
def test_stalled_driver_applies_its_transaction_once(monkeypatch, has_committed):
    @story()
    async def _(world, first, second, _third):
        task, driver = await stalled(
            monkeypatch, world, first, TRANSFER, has_committed=has_committed
        )
        await redis(world, second, "INCRBY b 100")
        driver.set()
        assert (await task)[-1] == [-5, 5 if has_committed else 105]
        assert await redis(world, second, "MGET a b") == [["-5", "105"]]


def test_sweeper_applies_and_removes_a_record_without_any_reader(monkeypatch):
    @story()
    async def _(world, first, second, _third):
        task, _ = await stalled(monkeypatch, world, first, TRANSFER, has_committed=True)
        world.crash(first)
        await task
        assert any(commit_records(world))
        await until(lambda: not any(commit_records(world)), within_s=15, every_s=0.5)
        assert sorted((await redis(world, second, "KEYS *"))[0]) == ["a", "b"]


def test_locked_key_is_not_collected_and_expires_after_its_transaction(monkeypatch):
    monkeypatch.setattr("dynamo.node.transactions.resolver.SWEEP_PAUSE_S", 1000)

    @story(QUICK)
    async def _(world, first, second, _third):
        await redis(world, first, "SET a 10 PX 200")
        commands = "MULTI", "PERSIST a", "INCR b", "EXEC"
        await stalled(monkeypatch, world, first, commands, has_committed=True)
        await asyncio.sleep(40)
        assert not has_any_lock(decode_siblings(stored_state(world, second, b"b")))
        assert await redis(world, second, "MGET a b") == [["10", "1"]]


def test_abandoned_lock_on_a_missing_key_is_collected(monkeypatch):
    @story(QUICK)
    async def _(world, first, second, _third):
        await stalled(monkeypatch, world, first, TRANSFER, has_committed=False)
        locked = stored_state(world, second, b"a")
        assert has_any_lock(decode_siblings(locked))
        assert not has_any_lock(decode_siblings(without_locks(locked)))
        await until(lambda: not holders(world, Key(*DATABASES[0], b"a")), within_s=60, every_s=1)


def fill_disks(world):
    for machine in world.machines.values():
        machine.disk.bytes_max = machine.disk.held_bytes


@pytest.mark.parametrize("has_committed", [False, True])
def test_full_disks_finish_a_locked_transaction_and_allow_only_deletes(monkeypatch, has_committed):
    text = "".join(map(str, range(2000)))

    @story(excused=["failed to store a write"])
    async def _(world, first, second, _third):
        mset = [f"MSET a {text} b {text}"]
        task, driver = await stalled(monkeypatch, world, first, mset, has_committed=has_committed)
        await asyncio.sleep(0.1)
        fill_disks(world)
        driver.set()
        assert await task == ["OK"]
        fill_disks(world)
        [refusal] = await send(world, second, f"MSET c {text} d {text}")
        assert refusal.startswith("OOM")
        assert await send(world, second, "MGET a b c d") == [[text, text, None, None]]
        assert await send(world, second, "DEL a b", "EXISTS a b") == [2, 0]


@pytest.mark.parametrize(("room", "reply"), [(4, "OK"), (0.5, "OOM")])
def test_large_transaction_needs_little_more_space_than_its_values(room, reply):
    text = Random(0).randbytes(100_000).hex()

    @story(excused=["failed to store a write"])
    async def _(world, first, *_others):
        for machine in world.machines.values():
            machine.disk.bytes_max = machine.disk.held_bytes + int(room * len(text))
        await asyncio.sleep(3)
        [answer] = await send(world, first, ("MSET", "a", text, "b", text))
        assert answer.startswith(reply)
        assert await send(world, first, "EXISTS a b") == [2 if reply == "OK" else 0]


def test_transactions_succeed_wherever_their_keys_have_a_majority():
    @story(replace(THREE, nodes=5, partitions=16))
    async def _(world, *_primaries):
        side = world.names[:2]
        node = world.node(side[0])
        names = [
            name
            for name in map(str, range(100))
            if set(side) == set(primaries(node, Key(*DATABASES[0], name.encode()))[:2])
        ]
        assert len(names) >= 5
        cut_off(world, side)
        for one, other in pairwise(names[:5]):
            assert await send(world, side[0], f"MSET {one} x {other} x") == ["OK"]


def test_status_shows_a_blocked_transaction_until_the_fault_ends(monkeypatch):
    @story(replace(THREE, nodes=5, partitions=16))
    async def _(world, first, second, third):
        async def is_reported():
            health = await world.call(first, lambda node: node.reports.health())
            return "Transactions are blocked" in repr(health)

        other = next(
            name
            for name in map(str, range(100))
            if len(
                {first, second, third}
                & {*primaries(world.node(first), Key(*DATABASES[0], name.encode()))}
            )
            < 2
        )
        await stalled(monkeypatch, world, first, [f"MSET k 1 {other} 1"], has_committed=True)
        for name in set(world.names) - {first, second, third}:
            world.crash(name)
        await asyncio.sleep(15)
        assert await is_reported()
        assert await redis(world, second, "GET k") == ["1"]
        await world.start_all()
        await asyncio.sleep(10)
        assert not await is_reported()
        assert await redis(world, second, f"GET {other}") == ["1"]


@pytest.mark.parametrize(
    ("command", "write"), [("MGET", "INCR {}"), ("MGET", "SET {} 1"), ("DEL", "SET {} 1")]
)
def test_slow_transaction_is_not_starved_by_writes_to_its_keys(monkeypatch, command, write):
    names = [f"k{number}" for number in range(120)]
    validate = TransactionAttempt.validate

    async def validate_slowly(attempt):
        await asyncio.sleep(0.2)
        return await validate(attempt)

    monkeypatch.setattr(TransactionAttempt, "validate", validate_slowly)

    @story()
    async def _(world, first, second, _third):
        large = asyncio.create_task(send(world, first, (command, *names)))
        writes = []
        for name in cycle(names):
            if large.done():
                break
            writes.append(asyncio.create_task(send(world, second, write.format(name))))
            await asyncio.sleep(0.05)
        for [reply] in await asyncio.gather(large, *writes):
            assert not isinstance(reply, Error)


def test_reader_locks_all_its_keys_after_a_conflict(monkeypatch):
    validate = TransactionAttempt.validate
    validated = []

    async def find_a_changed_at_first(attempt):
        validated.append(attempt)
        return [Key(*DATABASES[0], b"a")] if attempt is validated[0] else await validate(attempt)

    take_locks = TransactionAttempt.take_locks
    locked = []

    async def refuse_first_attempt(attempt, keys, *, waits):
        if keys and attempt is validated[0]:
            raise LockConflict("held", keys)
        locked.extend(key.key for key in keys)
        await take_locks(attempt, keys, waits=waits)

    monkeypatch.setattr(TransactionAttempt, "validate", find_a_changed_at_first)
    monkeypatch.setattr(TransactionAttempt, "take_locks", refuse_first_attempt)

    @story()
    async def _(world, first, _second, _third):
        assert await send(world, first, "MGET a b c") == [[None] * 3]
        assert locked == [b"a", b"b", b"c"]
