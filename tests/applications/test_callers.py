"""Faults of the application itself, on virtual time and behind real ports."""

import asyncio
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace

import pytest
import redis
import redis.asyncio

from chaos.testing.runs.failures import make_failure_outcome
from chaos.testing.search.report import format_failure
from chaos.testing.search.search import SearchCoverage, ShrunkFailure
from tests.applications.running import case_of, passes, run_cases

both_ways = pytest.mark.parametrize("real_ports", [False, True], ids=["virtual", "real"])


@both_ways
def test_lost_request_has_no_effect_and_retry_succeeds(real_ports):
    async def test(cluster):
        async with redis.asyncio.from_url(cluster.redis_url("n1")) as store:

            async def count():
                with pytest.raises(redis.ConnectionError):
                    await store.incr("n")
                return await store.incr("n")

            assert await cluster.under_faults(count()) == 1

    passes(test, "lose-request at 1", real_ports=real_ports)


@both_ways
def test_lock_expires_while_caller_is_paused_but_client_does_not_time_out(real_ports):
    async def test(cluster):
        url, events = cluster.redis_url("n1"), []
        # On real time, the pause must not take as long as the timeout, however slow the machine.
        timeout_s = 150 if real_ports else 1

        async def work(name):
            async with redis.asyncio.from_url(url, socket_timeout=timeout_s) as store:
                while name == "second" and not events:  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
                while not await store.set("lock", name, nx=True, ex=10):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
                events.append(f"{name} has the lock")
                await store.set("owner", name)
                events.append(f"{name} has written")

        await cluster.under_faults(work("first"), work("second"))
        assert events[1:] == ["second has the lock", "second has written", "first has written"]

    done = passes(test, "pause-caller at 2 for 15s", real_ports=real_ports)
    assert done.affected_requests == [done.work[1]]


@pytest.mark.parametrize("started_by", ["under_faults", "application"])
def test_paused_caller_resumes_after_shorter_sleep_of_another_caller(started_by):
    def test(cluster):
        store = redis.from_url(cluster.redis_url("n1"), socket_timeout=None)

        def push(delay_s):
            time.sleep(delay_s)
            store.rpush("order", delay_s)

        if started_by == "under_faults":
            cluster.under_faults(lambda: push(0), lambda: push(2))
        else:
            with ThreadPoolExecutor(2) as pool:
                cluster.under_faults(lambda: [*pool.map(push, [0, 2])])

    cases = [case_of(""), case_of("pause-caller at 1 for 3s")]
    _, paused = run_cases(test, cases, 200, nodes=["n1", "n2", "n3"], real_ports=True)
    assert [(one.text, one.answer) for one in paused.work] == [
        ("RPUSH order 0", "2"),
        ("RPUSH order 2", "1"),
    ]


@pytest.mark.parametrize(
    ("real_ports", "fault", "sender"),
    [
        (False, "pause-caller", "caller"),
        (False, "pause n1", "caller"),
        (True, "pause-caller", "conn"),
    ],
)
def test_timeline_lists_a_held_request_when_it_takes_effect(real_ports, fault, sender):
    async def test(cluster):
        async with (
            redis.asyncio.from_url(cluster.redis_url("n1"), socket_timeout=None) as reader,
            redis.asyncio.from_url(cluster.redis_url("n3")) as writer,
        ):

            async def write():
                await asyncio.sleep(0.1)
                await writer.set("k", "new", nx=True, ex=60)

            await cluster.under_faults(reader.get("k"), write())

    done = passes(test, f"{fault} at 1 for 5s", real_ports=real_ports)
    done = replace(done, outcome=make_failure_outcome(AssertionError()))
    finding = ShrunkFailure(run=done, original=done.case, replays=0, equal_replays=0)
    text = format_failure(finding, SearchCoverage(), "")
    assert re.findall(r"(\d)  (\w+ \d)  n\d  (.*?) +-> (\w+)", text) == [
        ("2", f"{sender} 2", "SET k new NX EX 60", "OK"),
        ("1", f"{sender} 1", "GET k", "new"),
    ]


@both_ways
def test_killed_caller_skips_finally_block_and_its_last_write_persists(real_ports):
    async def test(cluster):
        events = []
        async with redis.asyncio.from_url(cluster.redis_url("n1")) as store:

            async def work():
                try:
                    await asyncio.gather(store.set("lock", 1))
                    return "done"
                finally:
                    events.append("finally")

            assert await cluster.under_faults(work()) is None
            await asyncio.sleep(0.1)
            assert (await store.get("lock"), events) == (b"1", [])

    passes(test, "kill-caller at 1", real_ports=real_ports)


def test_killing_a_caller_does_not_affect_other_coroutines():
    async def test(cluster):
        async def count():
            async with redis.asyncio.from_url(cluster.redis_url("n1")) as store:
                await store.incr("n")
                return "done"

        assert {*await cluster.under_faults(count(), count())} == {None, "done"}

    passes(test, "kill-caller at 1")


@pytest.mark.parametrize("where", ["itself", "pool", "process"])
def test_killed_caller_skips_finally_block_in_threads_and_subprocesses(where):
    def test(cluster):
        url = cluster.redis_url("n1")
        store = redis.from_url(url)

        def lock():
            try:
                store.set("lock", 1)
            finally:
                store.delete("lock")

        program = f"import redis; s = redis.from_url({url!r}); s.set('lock', 1); s.delete('lock')"
        work = {
            "itself": lock,
            "pool": lambda: ThreadPoolExecutor().submit(lock).result(),
            "process": lambda: subprocess.run([sys.executable, "-c", program], check=False),
        }
        assert cluster.under_faults(work[where]) is None
        time.sleep(0.2)
        assert store.get("lock") == b"1"

    passes(test, "kill-caller at 1", real_ports=True)


@both_ways
def test_fault_records_source_line_of_affected_request(real_ports):
    async def count(store):
        await store.get("n")
        with suppress(redis.RedisError):
            await store.incr("n")

    async def test(cluster):
        async with redis.asyncio.from_url(cluster.redis_url("n1")) as store:
            await cluster.under_faults(count(store))

    done = passes(test, "lose-replies n1 at 2", real_ports=real_ports)
    assert done.spans[0].line == f"test_callers.py:{count.__code__.co_firstlineno + 3}"
