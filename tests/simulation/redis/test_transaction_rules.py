"""Safety rules of transactions that only a rare order of events needs, each in that order."""

import asyncio
from dataclasses import replace

import pytest
from msgspec import structs

from chaos.simulation.world import until
from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.datatypes.operations import SlotState, SwapSlot
from dynamo.core.ids import Key
from dynamo.errors import OutcomeUnknown
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.transactions import resolver
from dynamo.node.transactions.attempt import TransactionAttempt
from dynamo.node.transactions.slots import SlotPool
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.copies import holders, stored_key
from tests.simulation.support.redis_clients import Error, redis, send
from tests.simulation.support.redis_scenarios import THREE, story
from tests.simulation.support.restoring import restore_dump, take_dump
from tests.simulation.support.stalled_commits import stall_next_commit, stall_next_step

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

TRANSFER = "MULTI", "DECRBY a 5", "INCRBY b 5", "EXEC"
QUICK = replace(THREE, cluster=ClusterConfig(stragglers_s_max=1.0))


async def read_a_and_increment_b(monkeypatch, world, node, meanwhile):
    """The replies of a transaction that stops between its read of a and its lock of b."""
    await redis(world, node, "SET a 1")
    has_stopped, may_continue = stall_next_step(monkeypatch, "take_locks")
    task = asyncio.create_task(redis(world, node, "MULTI", "GET a", "INCR b", "EXEC"))
    await has_stopped.wait()
    await meanwhile()
    may_continue.set()
    return (await task)[-1]


def test_value_that_was_read_before_a_flush_is_read_again(monkeypatch):
    @story()
    async def _(world, first, second, _third):
        async def flush():
            await redis(world, second, "FLUSHDB", "SET b 5")

        assert await read_a_and_increment_b(monkeypatch, world, first, flush) == [None, 6]


def test_flush_of_another_database_does_not_restart_a_transaction(monkeypatch):
    @story()
    async def _(world, first, second, _third):
        attempts = set()
        prepare = TransactionAttempt.prepare

        def recording_prepare(attempt, *arguments, **options):
            attempts.add(attempt.id)
            return prepare(attempt, *arguments, **options)

        async def flush():
            assert await redis(world, second, "SELECT 5", "FLUSHDB") == ["OK", "OK"]

        monkeypatch.setattr(TransactionAttempt, "prepare", recording_prepare)
        assert await read_a_and_increment_b(monkeypatch, world, first, flush) == ["1", 1]
        assert len(attempts) == 1


def test_value_whose_tombstone_has_been_collected_is_read_again(monkeypatch):
    @story(QUICK)
    async def _(world, first, second, _third):
        async def delete():
            await redis(world, second, "DEL a", "SET b 5")
            key = Key(*DATABASES[0], b"a")
            await until(lambda: not holders(world, key), within_s=50, every_s=1)

        assert await read_a_and_increment_b(monkeypatch, world, first, delete) == [None, 6]


def test_validation_finds_a_write_that_the_drivers_own_copy_lacks(monkeypatch):
    @story()
    async def _(world, first, second, _third):
        async def overwrite():
            world.network.link(second, first).base_s = 0.4
            await redis(world, second, "SET a 2", "SET b 5")

        assert await read_a_and_increment_b(monkeypatch, world, first, overwrite) == ["2", 6]


def on_commit(monkeypatch, replacement):
    """Send commits to `replacement(swap, step)`, where `swap(step)` accesses their slot."""
    swap = SlotPool.swap

    async def intercept(slots, key, step, until_s):
        if not step.new.writes:
            return await swap(slots, key, step, until_s)
        return await replacement(lambda other: swap(slots, key, other, until_s), step)

    monkeypatch.setattr(SlotPool, "swap", intercept)


def test_unconfirmed_commit_keeps_its_locks(monkeypatch):
    """A reader has applied one key, so the driver must not unlock the other without its write."""

    @story()
    async def _(world, first, second, _third):
        has_committed = asyncio.Event()

        async def lose_reply(swap, step):
            await swap(step)
            has_committed.set()
            raise OutcomeUnknown("the reply was lost")

        on_commit(monkeypatch, lose_reply)
        transfer = asyncio.create_task(send(world, first, *TRANSFER))
        await has_committed.wait()
        assert await redis(world, second, "GET a") == ["-5"]
        await transfer
        await asyncio.sleep(0.5)
        assert await redis(world, second, "GET b") == ["5"]


def test_unconfirmed_commit_is_not_repeated_after_its_slot_was_reused(monkeypatch):
    @story()
    async def _(world, first, second, _third):
        commits = []

        async def lose_first_reply(swap, step):
            state, has_record = await swap(step)
            commits.append(step)
            if len(commits) > 1:
                return state, has_record
            assert await redis(world, second, "GET a", "GET b") == ["-5", "5"]
            await swap(SwapSlot(state.version, SlotState(state.version + 1)))
            raise OutcomeUnknown("the reply was lost")

        on_commit(monkeypatch, lose_first_reply)
        assert "outcome unknown" in (await send(world, first, *TRANSFER))[-1]
        assert await redis(world, second, "MGET a b") == [["-5", "5"]]


def test_record_of_another_attempt_does_not_commit_a_lock(monkeypatch):
    @story()
    async def _(world, first, second, _third):
        has_committed = asyncio.Event()

        async def commit_another(swap, step):
            await swap(structs.replace(step, new=structs.replace(step.new, attempt_id=1)))
            has_committed.set()
            await asyncio.Event().wait()

        on_commit(monkeypatch, commit_another)
        transfer = asyncio.create_task(send(world, first, *TRANSFER))
        await has_committed.wait()
        world.crash(first)
        await transfer
        assert await redis(world, second, "GET a", "GET b") == [None, None]


def test_lost_record_is_not_an_abort_until_its_disks_have_had_time_to_return(monkeypatch):
    monkeypatch.setattr(resolver, "LOST_RECORD_MS", 8000)

    @story()
    async def _(world, first, second, _third):
        assert (await redis(world, first, *TRANSFER))[-1] == [-5, 5]
        is_lost = asyncio.Event()

        async def commit_and_lose(swap, step):
            state, _ = await swap(step)
            await swap(SwapSlot(state.version, SlotState()))
            is_lost.set()
            await asyncio.Event().wait()

        on_commit(monkeypatch, commit_and_lose)
        transfer = asyncio.create_task(send(world, first, *TRANSFER))
        await is_lost.wait()
        assert isinstance((await send(world, second, "GET a"))[0], Error)
        reasons = [
            reason
            for node in world.running_nodes()
            for reason in node.lock_resolver.blocked_reasons()
        ]
        assert "lost their data" in reasons[0]
        await transfer
        assert await redis(world, second, "GET a") == ["-5"]


def test_reader_applies_the_writes_that_a_lock_holds(monkeypatch):
    """The members need chunks, and RENAME has replaced the writes in its first lock."""
    members = [f"{number:0500}" for number in range(300)]

    @story()
    async def _(world, first, second, _third):
        await redis(world, first, ("SADD", "old", *members))
        has_stopped, _ = stall_next_commit(monkeypatch, has_committed=True)
        rename = asyncio.create_task(send(world, first, "RENAME old new"))
        await has_stopped.wait()
        world.crash(first)
        await rename
        assert await redis(world, second, "SCARD new", "EXISTS old") == [len(members), 0]
        key = stored_key(world, Key(*DATABASES[0], b"new"))
        assert root_chunk_ids_in_encoded(world.node(second).stores.objects.get(key))


@pytest.mark.parametrize(
    ("commands", "value"),
    [
        (["MSETNX a 2 b 2"], "1"),
        (["MSETNX a 2 b 2", "GET a"], "1"),
        (["MSETNX a 2 b 2", "DEL a"], None),
    ],
    ids=["aborted", "then read", "then deleted"],
)
def test_only_a_delete_keeps_a_missing_key_from_being_restored(commands, value):
    dumps = []

    @story()
    async def _(world, first, *_others):
        await redis(world, first, "SET a 1")
        dumps.append(await take_dump(world))

    @story(replace(THREE, cluster=ClusterConfig(name="other")))
    async def _(world, first, *_others):
        await redis(world, first, "SET b 1", *commands)
        await restore_dump(world, dumps[0])
        assert await redis(world, first, "GET a") == [value]
