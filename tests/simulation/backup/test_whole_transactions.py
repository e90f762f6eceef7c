"""A dump has all writes of a transaction or none, and hardly disturbs the applications."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from itertools import count, permutations

import pytest

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import World
from dynamo.core.cluster.levels import LEVEL_MIN
from dynamo.features.dumps.commands import whole_transactions
from dynamo.features.dumps.commands.whole_transactions import PartialTransactions
from dynamo.features.dumps.messages import TrackLocks
from dynamo.features.dumps.node import chunk_dumper, lock_tracker
from dynamo.features.dumps.rules.verifying import DumpVerifier
from dynamo.node.calls import call
from dynamo.node.coverage import scans
from dynamo.node.transactions.hold import HOLD_S_MAX
from tests.simulation.support.chunks import small_chunks
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.redis_scenarios import THREE, story
from tests.simulation.support.restoring import (
    restore_backups,
    restore_dump,
    states_in,
    take_backups,
    take_dump,
)
from tests.simulation.support.scenario import in_world
from tests.simulation.support.stalled_commits import stall_next_commit

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

ACCOUNTS = [f"a{number}" for number in range(8)]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(scans, "PAGE_KEYS", 2)


def transfer(payer, payee):
    return "MULTI", f"DECR {payer}", f"INCR {payee}", "EXEC"


async def pay_everyone(world, node="n1"):
    payments = (f"INCR {name}" for name in ACCOUNTS[1:])
    await redis(world, node, "MULTI", f"DECRBY a0 {len(ACCOUNTS) - 1}", *payments, "EXEC")


@asynccontextmanager
async def transfers(world, nodes, commands=transfer):
    """Clients that never pause. Yields the durations of their transactions, which all succeed."""
    durations_s = []

    async def work(node):
        rng = world.rng(f"transfers at {node}")
        while not has_ended:
            began_s = world.loop.time()
            replies = await redis(world, node, *commands(*rng.sample(ACCOUNTS, 2)))
            assert isinstance(replies[-1], list), replies
            durations_s.append(world.loop.time() - began_s)

    has_ended = False
    await pay_everyone(world, nodes[0])
    async with asyncio.TaskGroup() as tasks:
        for node in nodes:
            tasks.create_task(work(node))
        yield durations_s
        has_ended = True


def pause():
    return asyncio.sleep(0.03)


async def restored(world, dump, *commands):
    """The replies of a new cluster into which the dump was restored."""
    verifier = DumpVerifier()
    for page in dump[1]:
        verifier.verify_page(page)
    assert len(states_in(dump)) == sum(len(page.keys) for page in dump[1])
    other = World(world.loop, 0, THREE)
    await other.start_all()
    await restore_dump(other, dump)
    replies = await redis(other, "n1", *commands)
    for name in other.names:
        other.crash(name)
    return replies


async def restored_balances(world, dump):
    [balances] = await restored(world, dump, f"MGET {' '.join(ACCOUNTS)}")
    return [int(balance or 0) for balance in balances]


def is_observed(world):
    return any(node.stores.objects.on_stored for node in world.running_nodes())


@pytest.mark.parametrize("down", [[], ["n3"]], ids=["healthy", "one node down"])
def test_dump_balances_and_delays_transactions_for_at_most_a_second(down):
    @story()
    async def _(world, *_primaries):
        for name in down:
            world.crash(name)
            await asyncio.sleep(5)
        async with transfers(world, ["n1", "n2"]) as durations_s:
            dump = await take_dump(world, between=pause)
        balances = await restored_balances(world, dump)
        assert (sum(balances), any(balances)) == (0, True)
        assert max(durations_s) < HOLD_S_MAX + 0.3
        assert not is_observed(world)


def test_concurrent_dumps_do_not_end_each_others_holds():
    @story()
    async def _(world, *_primaries):
        async def dump_at(node):
            return await take_dump(world, node, between=lambda: asyncio.sleep(0.2))

        async with transfers(world, ["n1"]):
            dumps = await asyncio.gather(*map(dump_at, world.names))
        assert [sum(await restored_balances(world, dump)) for dump in dumps] == [0, 0, 0]


def test_long_second_pass_keeps_sending_pages_to_a_restore():
    @story()
    async def _(world, *_primaries):
        await pay_everyone(world)
        dump = await take_dump(world, between=lambda: asyncio.sleep(12))
        assert any(page.cursor.is_deferred and not page.keys for page in dump[1][1:])
        assert await restored_balances(world, dump) == [-7] + [1] * 7


def test_dump_balances_while_a_node_joins():
    @story()
    async def _(world, *_primaries):
        async def between():
            if next(pages) == 3:
                await world.start(world.add_machine())
            await asyncio.sleep(0.2)

        pages = count()
        async with transfers(world, ["n1"]):
            dump = await take_dump(world, between=between)
        assert sum(await restored_balances(world, dump)) == 0


def test_dump_resolves_the_locks_of_a_driver_that_has_crashed_after_its_commit(monkeypatch):
    @story()
    async def _(world, *_primaries):
        has_stopped, _may_continue = stall_next_commit(monkeypatch, has_committed=True)
        paying = asyncio.create_task(pay_everyone(world, "n3"))
        await has_stopped.wait()
        world.crash("n3")
        with suppress(ProcessDied):
            await paying
        assert await redis(world, "n1", "GET a0") == ["-7"]
        assert await restored_balances(world, await take_dump(world)) == [-7] + [1] * 7


def test_dump_has_nothing_from_before_a_flush_that_it_has_overlapped():
    @story()
    async def _(world, *_primaries):
        async def between():
            if next(pages) == 2:
                await redis(world, "n2", "FLUSHDB", *transfer("a1", "a2"))

        pages = count()
        await pay_everyone(world)
        dump = await take_dump(world, between=between)
        assert await restored_balances(world, dump) == [0, -1, 1, 0, 0, 0, 0, 0]


def test_large_collection_that_takes_longer_to_read_than_a_hold_is_dumped(monkeypatch):
    monkeypatch.setattr(chunk_dumper, "PIECES_MAX", 1)

    def move(payer, _payee):
        return "MULTI", "DECR a0", f"HINCRBY h {payer} 1", "EXEC"

    async def between():
        await asyncio.sleep(0.06)

    with small_chunks(64, slice_chunks=2):

        @story()
        async def _(world, *_primaries):
            await redis(world, "n1", "HSET h " + " ".join(f"f{at} 0" for at in range(100)))
            async with transfers(world, ["n1"], move):
                dump = await take_dump(world, between=between)
            paid, values = await restored(world, dump, "GET a0", "HVALS h")
            assert len(values) > 100
            assert int(paid) + sum(map(int, values)) == 1 - len(ACCOUNTS)
            assert sum(bool(page.pieces) for page in dump[1]) > HOLD_S_MAX / 0.06


@pytest.mark.parametrize("restarts", [1, 1000], ids=["once", "always"])
def test_restart_of_two_nodes_repeats_the_pass_or_fails_the_dump(restarts):
    @story()
    async def _(world, *_primaries):
        async def between():
            if is_observed(world) and next(made) < restarts:
                for name in ("n2", "n3"):
                    await world.stop(name)
                    await world.start(name)
                    await world.wait_until_healthy()
                await pay_everyone(world)

        made = count()
        await pay_everyone(world)
        if restarts == 1:
            dump = await take_dump(world, between=between)
            assert await restored_balances(world, dump) == [-14] + [2] * 7
            return
        with pytest.raises(PartialTransactions, match="n2 and n3 were down, restarted or new"):
            await take_dump(world, between=between)
        _, pages = await take_dump(world, between=between, best_effort=True)
        assert pages[-1].gaps.may_split_transactions


def test_pass_is_repeated_if_one_node_has_restarted_and_another_dies_at_its_end(monkeypatch):
    catch_up = whole_transactions.TrackedPass._catch_up

    @story()
    async def _(world, *_primaries):
        async def after_faults(tracked):
            monkeypatch.setattr(whole_transactions.TrackedPass, "_catch_up", catch_up)
            await world.stop("n2")
            await world.start("n2")
            await world.wait_until_healthy()
            world.crash("n3")
            await catch_up(tracked)

        monkeypatch.setattr(whole_transactions.TrackedPass, "_catch_up", after_faults)
        await pay_everyone(world)
        assert await restored_balances(world, await take_dump(world)) == [-7] + [1] * 7


def test_killed_dump_leaves_bounded_memory_and_no_lasting_hold(monkeypatch):
    monkeypatch.setattr(lock_tracker, "SESSION_BYTES_MAX", 2000)

    @story()
    async def _(world, *_primaries):
        async def track(session, *, is_first=True):
            request = TrackLocks(session, b"", 0, True, is_first, False)
            return await world.call("n1", lambda node: call(node.senders.send, "n1", request, 1))

        for session in range(lock_tracker.SESSIONS_MAX + 1):
            await track(session)
        assert not (await track(0, is_first=False)).is_complete
        began_s = world.loop.time()
        await redis(world, "n1", "SET plain 1", "MGET a0 a1")
        assert world.loop.time() - began_s < 0.1
        await pay_everyone(world)
        assert HOLD_S_MAX - 0.1 < world.loop.time() - began_s < HOLD_S_MAX + 0.2
        assert len((await track(1, is_first=False)).keys) == len(ACCOUNTS)
        await redis(world, "n1", "MSET " + " ".join(f"k{at} 1" for at in range(20)))
        assert world.loop.time() - began_s < HOLD_S_MAX + 0.4, "holds have gaps between them"
        assert not is_observed(world)
        await track(100)
        await asyncio.sleep(lock_tracker.LEASE_S + 1)
        assert not is_observed(world)


def test_hold_does_not_delay_a_transaction_beyond_the_timeout_of_redis_clients():
    @story()
    async def _(world, *_primaries):
        await pay_everyone(world)
        for link in permutations(world.names, 2):
            world.network.link(*link).base_s = 0.15
        await asyncio.sleep(10)
        world.node("n1").transactions.hold.begin(1)
        began_s = world.loop.time()
        assert (await redis(world, "n1", *transfer("a0", "a1")))[-1] == [-8, 2]
        assert world.loop.time() - began_s < 5


def test_states_that_outgrow_the_memory_for_rereads_are_spooled(monkeypatch):
    monkeypatch.setattr(whole_transactions, "REREAD_BYTES_MAX", 100)

    @story()
    async def _(world, *_primaries):
        async with transfers(world, ["n1"]):
            dump = await take_dump(world, between=pause)
        assert sum(await restored_balances(world, dump)) == 0


def test_dump_at_level_14_fails_only_if_a_transaction_commits_meanwhile():
    async def scenario(world):
        for machine in world.machines.values():
            machine.level_max = LEVEL_MIN
        await world.start_all()
        await pay_everyone(world)
        assert await restored_balances(world, await take_dump(world)) == [-7] + [1] * 7
        with pytest.raises(PartialTransactions, match="dynamo cluster upgrade"):
            await take_dump(world, between=lambda: pay_everyone(world))

    in_world(1, THREE, scenario)


def test_restore_into_a_live_cluster_judges_each_key_of_a_transaction_by_itself():
    @story()
    async def _(world, *_primaries):
        await redis(world, "n1", *transfer("a0", "a1"))
        dump = await take_dump(world)
        await redis(world, "n1", *transfer("a0", "a1"), "DEL a1")
        await restore_dump(world, dump, undelete=True)
        assert await redis(world, "n1", "MGET a0 a1") == [["-2", "1"]]


@pytest.mark.parametrize("has_committed", [False, True])
def test_directory_backups_between_which_no_transaction_runs_balance(monkeypatch, has_committed):
    """One transaction is unfinished throughout, as it is after a crash of all nodes."""

    @story(replace(THREE, nodes=5))
    async def _(world, *_primaries):
        has_stopped, _may_continue = stall_next_commit(monkeypatch, has_committed=has_committed)
        paying = asyncio.create_task(pay_everyone(world))
        await has_stopped.wait()
        copies = {}
        for name in world.names:
            await asyncio.sleep(0.2)
            copies |= take_backups(world, [name])
        restore_backups(world, copies)
        with suppress(ProcessDied):
            await paying
        await world.start_all()
        await asyncio.sleep(10)
        balances = await redis(world, "n2", *(f"GET {name}" for name in ACCOUNTS))
        assert balances == (["-7"] + ["1"] * 7 if has_committed else [None] * 8)
