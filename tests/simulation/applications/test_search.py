"""The simulated cluster that a test gets, and the search over its runs."""

import asyncio
import itertools
from contextlib import suppress

import aiohttp
import pytest
import redis.asyncio as redis

from chaos.clusters.simulated import SimulatedCluster
from chaos.errors import SettingError
from chaos.testing.runs.failures import Hang
from chaos.testing.runs.stage import NeedsRealPorts
from chaos.testing.search.report import WHY_RUNS_DIFFER, format_failure
from dynamo import TEXT, DynamoError, QuorumError, SyncClient
from tests.applications.running import case_of, passes, run, search_of

pytestmark = pytest.mark.slow


def test_fault_methods_start_and_end_faults():
    async def test(cluster):
        async with cluster.client("n1") as client:
            notes = client.bucket("notes", codec=TEXT)
            async with cluster.split("n1"):
                with pytest.raises(QuorumError):
                    await notes.put("a", "lonely")
            await notes.put("a", "all", pw=3)
            await cluster.kill("n2,n3,n4")
            await cluster.heal()
            with pytest.raises(QuorumError):
                await notes.get("a", pr=3)
            await cluster.start()
            await cluster.lose_replies("n1")
            with pytest.raises(DynamoError):
                await notes.put("b", "stored")
            await cluster.recover()
            assert (await notes.get("b", pr=3)).value == "stored"

    passes(test)


def test_under_faults_waits_for_replicas_to_converge():
    async def test(cluster):
        async with cluster.client("n1") as client:
            writes = (client.bucket("b").put(f"k{number}", b"v") for number in range(10))
            assert await cluster.under_faults(*writes) == [None] * 10
            assert (await client.divergence(keys_max=1))["equal"]

    done = passes(test, "kill n4,n5 at 0 for 15s")
    assert done.recoveries[0][1] > 0


def test_under_faults_waits_for_clock_resynchronization():
    async def test(cluster):
        async with cluster.client("n5") as client:

            async def work():
                await client.bucket("b").get("k")
                await asyncio.sleep(2)

            await cluster.under_faults(work())
            await client.bucket("b").put("k", b"v", ttl_s=20)

    passes(test, "clock n5 -30 at 1 for 15s")


def test_proxy_methods_of_a_simulation_point_to_the_real_cluster():
    async def test(cluster):
        with pytest.raises(SettingError, match="dynamo_cluster"):
            cluster.proxy_address()
        with pytest.raises(SettingError, match="dynamo_cluster"):
            cluster.link_name("n1", "n2")

    passes(test)


def test_client_beside_isolated_node_cannot_reach_other_nodes():
    async def test(cluster):
        await cluster.split("n1")
        async with cluster.client() as anywhere:
            await anywhere.bucket("b").get("k")
        with cluster.beside("n1"), pytest.raises(DynamoError):
            async with cluster.client() as near:
                await near.bucket("b").get("k")

    passes(test)


def test_request_log_records_http_and_redis_requests():
    async def test(cluster):
        async with (
            aiohttp.ClientSession() as http,
            redis.from_url(cluster.redis_url("n2")) as store,
        ):

            async def work():
                path = cluster.url("n1") + "/buckets/b/keys/k"
                await http.put(path + "?w=3", data="hello")
                await http.head(path)
                await (await http.get(path)).read()
                await (
                    store.pipeline(transaction=False)
                    .rpush("l", "a", "b")
                    .lrange("l", 0, 1)
                    .execute()
                )
                with suppress(redis.RedisError):
                    await store.incr("n")

            await cluster.under_faults(work())

    done = passes(test, "lose-replies n2 at 6 for 5s")
    assert [(one.node, one.text, one.answer, one.is_write) for one in done.work] == [
        ("n1", "PUT b/k?w=3 hello", "204", True),
        ("n1", "HEAD b/k", "200", False),
        ("n1", "GET b/k", "200 hello", False),
        ("n2", "RPUSH l a b", "2", True),
        ("n2", "LRANGE l 0 1", "[a, b]", False),
        ("n2", "INCRBY n 1", "no reply", True),
    ]
    assert done.affected_requests == done.work[5:]


def test_request_log_shows_http_conditions_and_ttl():
    async def test(cluster):
        async with cluster.client("n1") as client:
            await cluster.under_faults(
                client.bucket("b").put("k", b"v", if_none_match=True, ttl_s=9)
            )

    [request] = passes(test).work
    assert (request.text, request.lease_s) == ("PUT b/k?ttl_s=9 v (If-None-Match)", 9)


def test_request_log_shows_set_members_without_context():
    async def test(cluster):
        async with cluster.client("n1") as client, aiohttp.ClientSession() as http:
            await client.create_bucket_type("sets", {"datatype": "set"})
            await client.activate_bucket_type("sets")
            path = cluster.url("n1") + "/types/sets/buckets/b/datatypes/k"
            await http.post(path, json={"add_all": ["milk", "pen"]})

            async def work():
                await (await http.get(path)).read()

            await cluster.under_faults(work())

    assert [one.answer for one in passes(test).work] == ['200 ["milk","pen"]']


def test_hang_reports_blocked_line():
    async def wait():
        await asyncio.Event().wait()

    async def test(cluster):
        await cluster.under_faults(wait())

    done = run(test, timeout_s=2)
    assert isinstance(done.error, Hang)
    assert done.outcome.signature[-1] == f"test_search.py:{wait.__code__.co_firstlineno + 1}"


def test_sync_client_requires_real_ports_even_if_error_is_suppressed():
    async def test(cluster):
        with suppress(Exception), SyncClient([cluster.url("n1")]) as client:
            client.bucket("b").get("k")

    with pytest.raises(NeedsRealPorts, match=r"test_search.py:\d+ uses a thread"):
        run(test)


def test_coroutine_error_cancels_other_callers():
    ended = []

    async def wait():
        try:
            await asyncio.Event().wait()
        finally:
            ended.append("waiter")

    async def fail():
        raise ValueError

    async def test(cluster):
        with pytest.raises(ValueError):
            await cluster.under_faults(wait(), fail())
        assert ended == ["waiter"]

    passes(test)


def test_leftover_task_is_cancelled_before_nodes_stop():
    kept, answers = [], []

    async def test(cluster):
        async def leave():
            async with redis.from_url(cluster.redis_url("n1")) as store:
                try:
                    await asyncio.Event().wait()
                finally:
                    answers.append(await store.set("gone", 1))

        kept.append(asyncio.create_task(leave()))
        await asyncio.sleep(0.1)

    passes(test)
    assert answers == [True]


def test_connection_reset_before_paused_node_accepts_it_is_not_logged(caplog):
    async def test(cluster):
        await cluster.pause("n1")
        _, writer = await asyncio.open_connection("n1", 8098)
        resumed = cluster.start("n1")
        await asyncio.sleep(0)
        writer.transport.reset()
        await resumed

    passes(test)
    assert not caplog.records


def test_base_port_routes_to_nodes_in_virtual_time():
    async def test(cluster):
        assert cluster.redis_url("n2") == "redis://127.0.0.1:10099"
        async with redis.from_url("redis://localhost:10099") as store:
            await cluster.under_faults(store.set("k", 1))

    done = passes(test, base_port=8098)
    assert done.is_deterministic
    assert [one.node for one in done.work] == ["n2"]


def test_fault_search_rejects_code_that_sends_no_requests():
    async def test(cluster):
        await cluster.under_faults(asyncio.sleep(1))

    with pytest.raises(SettingError, match="did not send any requests"):
        search_of(test).find_failure()


def test_fault_search_rejects_code_that_sends_only_invalid_requests():
    async def test(cluster):
        async with cluster.client("n1") as client:
            with suppress(DynamoError):
                await cluster.under_faults(client.bucket("b").put("k", b"v", w=7))

    with pytest.raises(SettingError, match=r"even without a fault.*PUT b/k\?w=7 v -> 400"):
        search_of(test, seeds=1).find_failure()


def test_unawaited_under_faults_fails_run():
    async def test(cluster):
        cluster.under_faults(asyncio.Future())

    assert "never awaited" in str(run(test).error)


@pytest.mark.parametrize("where", ["task", "callback", "awaited task"])
def test_unretrieved_exception_fails_run(where):
    kept = []

    async def divide():
        return 1 / 0

    async def test(cluster):
        if where == "callback":
            asyncio.get_running_loop().call_soon(lambda: 1 / 0)
        else:
            kept.append(asyncio.create_task(divide()))
        await asyncio.sleep(0.01)
        if where == "awaited task":
            await asyncio.gather(*kept, return_exceptions=True)

    assert run(test).outcome.signature[:1] == (
        () if where == "awaited task" else ("ZeroDivisionError",)
    )


def test_recovery_timeout_is_reported_as_store_bug(monkeypatch):
    async def hold_hints(*_):
        return ["n2"]

    monkeypatch.setattr(SimulatedCluster, "_ask_hint_targets", hold_hints)

    async def test(cluster):
        async with cluster.client("n1") as client:
            await cluster.under_faults(client.bucket("b").get("k"))

    search = search_of(test, timeout_s=1)
    finding = search.shrink_failure(search.find_failure())
    assert "a bug in the store" in " ".join(
        format_failure(finding, search.coverage, "test").split()
    )


def test_fault_search_fails_if_no_fault_affects_a_request():
    runs = itertools.count()

    async def test(cluster):
        async with cluster.client("n1") as client:
            is_first = next(runs) == 0
            await cluster.under_faults(
                client.bucket("b").get("k") if is_first else asyncio.sleep(0)
            )

    with pytest.raises(SettingError, match="seeds did not affect any request"):
        search_of(test, seeds=1, faults=["kill"]).find_failure()


def test_shrinking_preserves_failure_signature():
    async def test(cluster):
        async def work():
            failures = 0
            for node in ("n1", "n2"):
                try:
                    async with cluster.client(node) as client:
                        await client.bucket("b").put("k", b"v")
                except DynamoError:
                    failures += 1
            return failures

        failures = await cluster.under_faults(work())
        assert failures != 1
        assert failures != 2

    search = search_of(test)
    case = case_of("lose-replies n1,n2 at 1 for 0.05s")
    failed = search.run(case)
    finding = search.shrink_failure(failed)
    assert finding.run.outcome.signature == failed.outcome.signature
    assert finding.run.case.faults[0].fault.nodes == ("n1", "n2")
    assert finding.equal_replays == finding.replays == 1


def test_leaked_state_is_not_attributed_to_fault():
    runs = itertools.count()

    async def test(cluster):
        async with cluster.client("n1") as client:
            with suppress(DynamoError):
                await cluster.under_faults(client.bucket("b").get("k"))
        assert next(runs) == 0

    search = search_of(test)
    finding = search.shrink_failure(search.find_failure())
    assert not finding.run.case.faults
    assert WHY_RUNS_DIFFER in " ".join(format_failure(finding, search.coverage, "test").split())


def test_full_disks_make_a_write_fail():
    async def test(cluster):
        async with cluster.client("n1") as client:
            await cluster.under_faults(client.bucket("b").put("k", b"v"))

    assert search_of(test, faults=["fill-disk"], seeds=0).find_failure()


def test_disk_faults_take_effect_and_recover():
    everywhere = "n1,n2,n3,n4,n5"

    async def test(cluster):
        async with cluster.client("n1") as client:
            notes, clock_s = client.bucket("notes", codec=TEXT), asyncio.get_running_loop().time
            async with cluster.fill_disk(everywhere):
                with pytest.raises(DynamoError, match=r"room|space"):
                    await notes.put("a", "refused")
            async with cluster.slow_disk(everywhere, delay_ms=300):
                began_s = clock_s()
                await notes.put("a", "slow")
                assert 0.3 <= clock_s() - began_s < 1
            for words in ("wipe n2", "old-disk n3", "power-cut n4"):
                async with cluster.fault(words):
                    await notes.put("b", words)
                await cluster.recover()
            assert (await notes.get("a", pr=3)).value == "slow"
            with pytest.raises(SettingError, match="real nodes"):
                cluster.tear("n1")

    passes(test)


def test_wiped_seed_nodes_do_not_form_second_cluster():
    async def test(cluster):
        async with cluster.client("n1") as client:
            notes = client.bucket("notes", codec=TEXT)
            await notes.put("a", "kept", w=3)
            await cluster.wipe("n1,n2")
            await cluster.recover()
            assert (await notes.get("a", pr=3)).value == "kept"

    passes(test)


@pytest.mark.parametrize("words", ["wipe n2", "old-disk n2"])
def test_node_wiped_during_partition_rejoins_after_heal(words):
    async def test(cluster):
        async with cluster.split("n2"), cluster.fault(words):
            pass
        async with cluster.client("n2") as client:
            await client.bucket("notes").put("a", b"x", pw=3)

    passes(test)


@pytest.mark.parametrize("kind", ["fill-disk", "slow-disk", "wipe", "old-disk", "power-cut"])
def test_fault_search_injects_requested_disk_faults(kind):
    async def test(cluster):
        async with cluster.client("n1") as client:

            async def work():
                with suppress(DynamoError):
                    await client.bucket("notes").put("a", b"x")

            await cluster.under_faults(work())
            assert not cluster._injector.record_run().spans

    failed = search_of(test, faults=[kind]).find_failure()
    assert [one.fault.kind for one in failed.case.faults] == [kind]
    assert isinstance(failed.error, AssertionError)
