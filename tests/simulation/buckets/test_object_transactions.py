"""`POST /transactions`: conditions, retries, failed drivers, and other requests for locked keys."""

import asyncio
import json
from base64 import b64encode
from dataclasses import replace
from uuid import UUID

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import HTTP_PORT, serve_clients
from chaos.simulation.world import until
from dynamo.core.bulk.bulk import BYTES_MAX
from dynamo.core.datatypes.locks import has_any_lock
from dynamo.core.ids import Key, encode_key
from dynamo.node.transactions.attempt import TransactionAttempt
from dynamo.node.transactions.requests import StepRunner
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.redis_scenarios import THREE, cut_off
from tests.simulation.support.restoring import restore_dump, states_in, take_dump
from tests.simulation.support.scenario import in_world
from tests.simulation.support.stalled_commits import stall_next_commit
from tests.simulation.support.watching import WatchConnection
from tests.support.http_client import HttpClient

pytestmark = pytest.mark.simulation

TYPES = {"one": {"consistent": True}, "other": {"consistent": True, "n_val": 1}}
OPTIONS = replace(THREE, cluster=ClusterConfig(bucket_types=TYPES))
QUICK = replace(THREE, cluster=ClusterConfig(bucket_types=TYPES, stragglers_s_max=1.0))
BUCKET = "/types/one/buckets/b"


class Endpoint:
    """Sends each request to one node, on a new connection."""

    def __init__(self, node):
        self.node = node

    async def ask(self, method, path, document=None, headers=()):
        client = HttpClient(*await asyncio.open_connection(self.node, HTTP_PORT))
        body = None if document is None else json.dumps(document).encode()
        try:
            return await client.ask(method, path, headers, body)
        finally:
            client.writer.close()

    async def transact(self, *entries, headers=()):
        keys = [{"type": "one", "bucket": "b", **entry} for entry in entries]
        return await self.ask("POST", "/transactions", {"keys": keys}, headers)

    async def read(self, *keys):
        return results_of(await self.ask("POST", f"{BUCKET}/bulk/get", {"keys": keys}))

    async def values(self, *keys):
        found = await self.read(*keys)
        assert {each["status"] for each in found} <= {200, 404}, found
        return [each["values"][0]["value"] if "values" in each else None for each in found]

    async def context(self, key):
        return (await self.read(key))[0]["context"]

    async def listed(self, path="keys?keys=true"):
        return sorted(json.loads((await self.ask("GET", f"{BUCKET}/{path}")).body)["keys"])


N1, N2, N3 = map(Endpoint, ("n1", "n2", "n3"))


def story(options=OPTIONS):
    def run(steps):
        async def scenario(world):
            serve_clients(world)
            await world.start_all()
            await asyncio.sleep(1)
            with application(world):
                await steps(world)

        in_world(1, options, scenario)

    return run


def put(key, value, context=None, **fields):
    return {"key": key, "value": value, "context": context, **fields}


def check(key, context=None):
    return {"key": key, "action": "check", "context": context}


def delete(key, context=None):
    return {"key": key, "action": "delete", "context": context}


def results_of(response):
    return json.loads(response.body)["results"]


def statuses_of(response):
    assert response.status == 200, response.body
    return [result["status"] for result in results_of(response)]


def failed_keys_of(response):
    assert response.status == 412, response.body
    return [result["key"] for result in results_of(response)]


def retry_headers(world, lane=0):
    """A function from the number of an attempt to its headers."""
    now_ms = next(world.running_nodes()).cluster_ms()
    key = UUID(bytes=now_ms.to_bytes(6) + b"\x70\0\x80" + lane.to_bytes(7))
    return lambda number: {"Idempotency-Key": str(key), "X-Dynamo-Attempt": str(number)}


async def stalled_update(monkeypatch, *, has_committed, headers=(), **attributes):
    """Store `a`, then stall a transaction at n1 that changes it and creates `b`."""
    await N1.transact(put("a", "old", indexes=[["age_bin", "old"]], **attributes))
    indexes = [["age_bin", "new"]]
    entries = put("a", "new", await N1.context("a"), indexes=indexes), put("b", "new")
    has_stopped, may_continue = stall_next_commit(monkeypatch, has_committed=has_committed)
    task = asyncio.create_task(N1.transact(*entries, headers=headers))
    await has_stopped.wait()
    return task, may_continue, entries


async def crash_driver(world, task):
    world.crash("n1")
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


def test_all_entries_take_effect_across_buckets():
    @story()
    async def _(_world):
        await N1.transact(put("a", "1", meta={"m": "kept"}), put("b", "1"), put("c", "1"))
        a, b, c = [each["context"] for each in await N2.read("a", "b", "c")]
        response = await N3.transact(
            put("a", "2", a, keep=["metadata"], ttl_s=60),
            delete("b", b),
            check("c", c),
            delete("d"),
            check("e", await N1.context("e")),
            {**put("a", "elsewhere"), "type": "other"},
        )
        assert statuses_of(response) == [204, 204, 200, 404, 200, 204]
        assert 59 < results_of(response)[0]["ttl_s"] <= 60
        assert await N1.values(*"abcde") == ["2", None, "1", None, None]
        assert (await N1.read("a"))[0]["values"][0]["meta"] == {"m": "kept"}
        assert await N1.context("c") == c
        assert (await N2.ask("GET", "/types/other/buckets/b/keys/a")).body == b"elsewhere"


def test_failed_conditions_are_all_named_and_change_nothing():
    @story()
    async def _(_world):
        absent = await N1.context("e")
        await N1.transact(*(put(key, "1") for key in "abcdef"))
        old = {each["key"]: each["context"] for each in await N1.read(*"abcdef")}
        await N1.transact(put("b", "2", old["b"]), delete("c"))
        before = [(each["context"], each.get("etag")) for each in await N1.read(*"abcdefg")]
        response = await N2.transact(
            put("a", "x"),
            check("b", old["b"]),
            delete("c", old["c"]),
            check("d"),
            delete("e", absent),
            put("f", "x", old["f"]),
            put("g", "x"),
        )
        assert failed_keys_of(response) == [*"abcde"]
        assert [result["index"] for result in results_of(response)] == [0, 1, 2, 3, 4]
        assert [(each["context"], each.get("etag")) for each in await N3.read(*"abcdefg")] == before
        assert await N3.listed() == [*"abdef"]


def test_invalid_requests_name_their_cause():
    @story()
    async def _(_world):
        await N1.transact(put("c", "1"))
        for entries, cause in (
            ([put("a", "1"), {**put("b", "1"), "type": "default"}], "keys[1]: a transaction can"),
            ([put("a", "1"), check("a")], "keys[1]: this key is also in keys[0]"),
            ([put(str(number), "1") for number in range(101)], "at most 100 keys"),
            ([put("a", "x" * BYTES_MAX)], "store large values first"),
            ([{**check("a"), "ttl_s": 1}], "keys[0]: a check takes only"),
            ([{**check("a"), "action": "get"}], "must be JSON of the form"),
            ([{"key": "a"}], "keys[0]: specify either value"),
            ([put("a", "1", await N1.context("c"))], "keys[0]: the context was read from"),
            ([{**put("a", "1"), "bucket": ""}], "keys[0]: bucket name"),
            ([{**put("a", "1"), "type": "redis", "bucket": "transactions"}], "is reserved"),
        ):
            response = await N1.transact(*entries)
            assert (response.status, cause in response.text) == (400, True), response.text
        assert (await N1.transact({**put("a", "1"), "type": "unknown"})).status == 404
        assert statuses_of(await N1.transact()) == []
        assert await N1.listed() == ["c"]


@pytest.mark.parametrize("wait_s", [0, 15])
def test_minority_gets_a_definite_503(wait_s):
    @story()
    async def _(world):
        await N1.transact(put("warm", "1"), put("up", "1"))
        cut_off(world, ["n1"])
        await asyncio.sleep(wait_s)
        for entries in ([put("a", "1"), put("b", "1")], [check("a"), check("b")]):
            response = await N1.transact(*entries)
            assert (response.status, response.headers["x-dynamo-definite"]) == (503, "true")
        assert statuses_of(await N2.transact(put("c", "1"), put("d", "1"))) == [204, 204]
        world.network.heal_all()
        await asyncio.sleep(10)
        assert await N1.values(*"abcd") == [None, None, "1", "1"]


def test_retry_gets_the_first_success_and_writes_nothing():
    @story()
    async def _(world):
        await N1.transact(put("b", "1"))
        attempt = retry_headers(world)
        entries = put("a", "1"), delete("b"), check("c")
        assert statuses_of(await N1.transact(*entries, headers=attempt(1))) == [204, 204, 200]
        await N1.transact(delete("a"), put("b", "2"), put("c", "2"))
        assert statuses_of(await N2.transact(*entries, headers=attempt(2))) == [204, 204, 200]
        assert await N3.values(*"abc") == [None, "2", "2"]
        assert (await N2.transact(*entries[:2], headers=attempt(3))).status == 422


def test_late_copy_gets_the_first_failure_although_its_conditions_now_hold():
    @story()
    async def _(world):
        keys = [f"k{number}" for number in range(100)]
        await N1.transact(put("k0", "1"), put("k99", "1"))
        attempt = retry_headers(world)
        entries = check("k0"), *(put(key, "late") for key in keys[1:])
        assert failed_keys_of(await N1.transact(*entries, headers=attempt(2))) == ["k0", "k99"]
        await N1.transact(delete("k0"), delete("k99"))
        assert failed_keys_of(await N2.transact(*entries, headers=attempt(1))) == ["k0", "k99"]
        assert await N3.listed() == []


def test_retry_is_rejected_after_a_flush():
    @story()
    async def _(world):
        attempt = retry_headers(world)
        entries = put("a", "1"), put("b", "1")
        await N1.transact(*entries, headers=attempt(1))
        assert (await N1.ask("POST", f"{BUCKET}/flush")).status < 300
        response = await N2.transact(*entries, headers=attempt(2))
        assert response.headers["x-dynamo-error"] == "attempt-rejected"
        assert await N3.values("a", "b") == [None, None]


@pytest.mark.parametrize("has_committed", [False, True])
def test_retry_after_a_crash_of_the_driver_takes_effect_once(monkeypatch, has_committed):
    @story()
    async def _(world):
        attempt = retry_headers(world)
        task, _, entries = await stalled_update(
            monkeypatch, has_committed=has_committed, headers=attempt(1)
        )
        await crash_driver(world, task)
        assert statuses_of(await N2.transact(*entries, headers=attempt(2))) == [204, 204]
        assert await N3.values("a", "b") == ["new", "new"]


@pytest.mark.parametrize("has_committed", [False, True])
@pytest.mark.parametrize("name", ["get", "versions", "put", "delete", "touch", "check"])
def test_request_for_a_locked_key_follows_its_transaction(monkeypatch, name, has_committed):
    @story()
    async def _(world):
        # Metadata moves the lock far from the start of the stored value.
        task, _, entries = await stalled_update(
            monkeypatch, has_committed=has_committed, meta={"padding": "x" * 500}
        )
        await crash_driver(world, task)
        old = entries[0]["context"]
        path = f"{BUCKET}/keys/a"
        headers = {"X-Riak-Vclock": old, "Content-Type": "application/json"}
        if name in ("get", "versions"):
            response = await N2.ask("GET", path if name == "get" else f"{path}/versions")
            assert (b"new" in response.body) == has_committed
        elif name == "touch":
            assert (await N2.ask("POST", f"{BUCKET}/keys/b/touch?ttl_s=60")).status == (
                204 if has_committed else 404
            )
        elif name == "check":
            response = await N2.transact(check("a", old), check("b"))
            assert response.status == (412 if has_committed else 200)
        else:
            response = await N2.ask(name.upper(), path, 1 if name == "put" else None, headers)
            assert response.status == (412 if has_committed else 204)
        unchanged = {"put": "1", "delete": None}.get(name, "old")
        assert await N3.values("a", "b") == (["new", "new"] if has_committed else [unchanged, None])


def test_checks_do_not_confirm_reads_of_two_states(monkeypatch):
    validate = TransactionAttempt.validate

    @story()
    async def _(_world):
        await N1.transact(put("a", "1"))
        context = await N1.context("a")

        async def write_then_validate(attempt):
            monkeypatch.setattr(TransactionAttempt, "validate", validate)
            writing.set()
            await written.wait()
            return await validate(attempt)

        writing, written = asyncio.Event(), asyncio.Event()
        monkeypatch.setattr(TransactionAttempt, "validate", write_then_validate)
        checking = asyncio.create_task(N1.transact(check("a", context), check("b")))
        await writing.wait()
        await N2.transact(put("a", "2", context), put("b", "2"))
        written.set()
        assert failed_keys_of(await checking) == ["a", "b"]


@pytest.mark.parametrize("has_committed", [False, True])
def test_queries_and_watches_show_only_committed_writes(monkeypatch, has_committed):
    @story()
    async def _(world):
        watch = await WatchConnection.open("n2", f"{BUCKET}/watch?prefix=")
        task, _, _ = await stalled_update(monkeypatch, has_committed=has_committed)
        assert await N2.listed("index/age_bin/old") == await N2.listed() == ["a"]
        await crash_driver(world, task)
        await asyncio.sleep(15)
        assert await N2.listed("index/age_bin/new") == (["a"] if has_committed else [])
        assert await N2.listed() == (["a", "b"] if has_committed else ["a"])
        page = results_of(await N3.ask("GET", f"{BUCKET}/bulk/range"))
        shown = [result["values"][0]["value"] for result in page]
        assert shown == (["new", "new"] if has_committed else ["old"])
        assert watch.history_of("a")[-1] == [shown[0]]
        assert (["new"] in watch.history_of("a")) == has_committed
        assert watch.history_of("b") == ([["new"]] if has_committed else [])
        watch.transport.close()


def test_locked_keys_neither_expire_nor_are_collected(monkeypatch):
    monkeypatch.setattr("dynamo.node.transactions.resolver.SWEEP_PAUSE_S", 1000)

    @story(QUICK)
    async def _(_world):
        task, _, _ = await stalled_update(monkeypatch, has_committed=True, ttl_s=0.3)
        await asyncio.sleep(40)
        task.cancel()
        assert await N2.values("a", "b") == ["new", "new"]


def test_aborted_transaction_leaves_nothing_on_disk(monkeypatch):
    @story(QUICK)
    async def _(world):
        task, _, _ = await stalled_update(monkeypatch, has_committed=False, ttl_s=0.3)
        keys = [Key(b"one", b"b", name) for name in (b"a", b"b")]
        await until(lambda: not any(holders(world, key) for key in keys), within_s=90, every_s=1)
        task.cancel()


def test_dump_omits_locks_and_undelete_waits_for_them(monkeypatch):
    @story()
    async def _(world):
        task, driver, _ = await stalled_update(monkeypatch, has_committed=True)
        dump = await take_dump(world, "n2")
        assert not any(map(has_any_lock, states_in(dump).values()))
        await restore_dump(world, dump, "n2", undelete=True)
        driver.set()
        assert statuses_of(await task) == [204, 204]
        assert await N3.values("a", "b") == ["new", "new"]


@pytest.mark.parametrize("has_idempotency_key", [False, True])
def test_failed_transaction_does_not_keep_a_missing_key_from_being_restored(has_idempotency_key):
    dumps = []

    @story()
    async def _(world):
        await N1.transact(put("a", "dumped"))
        dumps.append(await take_dump(world))

    @story(replace(THREE, cluster=ClusterConfig(name="other", bucket_types=TYPES)))
    async def _(world):
        await N1.transact(put("b", "taken"))
        headers = retry_headers(world)(1) if has_idempotency_key else ()
        assert (await N1.transact(put("a", "x"), put("b", "x"), headers=headers)).status == 412
        await restore_dump(world, dumps[0])
        assert await N2.values("a") == ["dumped"]


def test_value_that_looks_like_a_lock_is_not_one():
    @story()
    async def _(_world):
        body = b"\xc5L\x06\x95\x01\xc0\0\0\0"
        entry = {"key": "a", "value_base64": b64encode(body).decode()}
        await N1.transact(entry)
        assert (await N2.ask("GET", f"{BUCKET}/keys/a")).body == body


def test_concurrent_transfers_keep_the_total():
    accounts = [f"account{number}" for number in range(3)]

    async def transfer(endpoint, source, target):
        while True:
            found = await endpoint.read(source, target)
            entries = [
                put(each["key"], str(int(each["values"][0]["value"]) + by), each["context"])
                for each, by in zip(found, (-1, 1), strict=True)
            ]
            if (response := await endpoint.transact(*entries)).status != 412:
                return statuses_of(response)

    @story()
    async def _(_world):
        await N1.transact(*(put(name, "10") for name in accounts))
        pairs = [(0, 1), (1, 2), (2, 0), (0, 2), (0, 1), (2, 1)]
        await asyncio.gather(
            *(
                transfer(endpoint, accounts[source], accounts[target])
                for endpoint in (N1, N2, N3)
                for source, target in pairs
            )
        )
        assert await N1.values(*accounts) == ["4", "16", "10"]


def test_lost_race_commits_nothing_and_is_repeated_with_the_same_result(monkeypatch):
    @story()
    async def _(world):
        await N1.transact(put("a", "1"), put("b", "1"), put("c", "1"))
        a, b, c = [each["context"] for each in await N1.read("a", "b", "c")]
        await N1.transact(put("b", "2", b))
        has_committed, _ = stall_next_commit(monkeypatch, has_committed=False)
        attempt = retry_headers(world)
        entries = put("a", "x", a), put("b", "x", b), check("c")
        assert failed_keys_of(await N1.transact(*entries, headers=attempt(1))) == ["b", "c"]
        assert not has_committed.is_set()
        monkeypatch.undo()
        await N1.transact(put("a", "2", a), delete("c", c))
        assert failed_keys_of(await N2.transact(*entries, headers=attempt(2))) == ["b", "c"]
        assert failed_keys_of(await N2.transact(*entries)) == ["a", "b"]


def test_retry_gets_the_first_success_although_a_checked_key_has_changed():
    @story()
    async def _(world):
        await N1.transact(put("a", "1"), put("b", "1"))
        a, b = [each["context"] for each in await N1.read("a", "b")]
        attempt = retry_headers(world)
        entries = check("a", a), put("b", "2", b)
        assert statuses_of(await N1.transact(*entries, headers=attempt(1))) == [200, 204]
        await N1.transact(put("a", "2", a))
        assert statuses_of(await N2.transact(*entries, headers=attempt(2))) == [200, 204]


def test_large_values_are_locked_and_replaced():
    texts = ["".join(map(str, range(start, start + 150_000))) for start in (0, 1)]

    @story()
    async def _(_world):
        await N1.transact(put("a", texts[0]), put("b", texts[0]))
        a, b = [each["context"] for each in await N2.read("a", "b")]
        assert statuses_of(await N3.transact(put("a", texts[1], a), check("b", b))) == [204, 200]
        assert await N1.values("a", "b") == texts[::-1]


async def create_type(definition):
    assert (await N1.ask("PUT", "/admin/bucket-types/made", definition)).status < 300
    assert (await N1.ask("POST", "/admin/bucket-types/made/activate", {})).status < 300


def test_transaction_on_a_closing_type_fails_without_effect():
    @story()
    async def _(world):
        await create_type({"consistent": True})
        closing = world.node("n1").properties.type_closing_gossip_record(b"made")
        for node in world.running_nodes():
            node.view.merge_gossip_record(closing)
        response = await N1.transact(put("a", "1"), {**put("b", "1"), "type": "made"})
        assert (response.status, response.headers["x-dynamo-definite"]) == (503, "true")
        assert await N2.values("a") == [None]


def test_record_of_a_removed_type_blocks_nothing():
    @story()
    async def _(world):
        await create_type({"consistent": True})
        assert statuses_of(await N1.transact({**delete("a"), "type": "made"})) == [404]
        await asyncio.sleep(0.1)
        await world.call("n1", lambda node: node.type_remover.remove(b"made"))
        await asyncio.sleep(15)
        assert not any(node.lock_resolver.blocked_reasons() for node in world.running_nodes())


def test_losers_of_a_race_end_together_and_a_waiting_copy_gets_the_success(monkeypatch):
    @story()
    async def _(world):
        attempt = retry_headers(world)
        task, driver, entries = await stalled_update(
            monkeypatch, has_committed=True, headers=attempt(1)
        )
        copy = asyncio.create_task(N1.transact(*entries, headers=attempt(2)))
        rivals = asyncio.gather(*(N1.transact(*entries) for _ in range(30)))
        await asyncio.sleep(0.1)
        driver.set()
        async with asyncio.timeout(0.08):
            assert {response.status for response in await rivals} == {412}
        assert statuses_of(await task) == statuses_of(await copy) == [204, 204]


def test_apply_reads_the_lock_if_its_new_coordinator_has_missed_it(monkeypatch):
    @story()
    async def _(world):
        key = Key(b"one", b"b", b"a")
        encoded = encode_key(key)
        first, second, driver = primaries(world.node("n1"), key)
        apply = TransactionAttempt._apply

        async def apply_after_takeover(attempt, *arguments):
            monkeypatch.setattr(TransactionAttempt, "_apply", apply)
            world.network.heal_all()
            cut_off(world, [first])
            await until(lambda: first not in world.node(driver).view.reachable, within_s=10)
            await until(lambda: first not in world.node(second).view.reachable, within_s=10)
            assert second not in holders(world, key)
            await world.call(second, lambda node: node.terms.ensure_term_and_promise(encoded))
            return await apply(attempt, *arguments)

        for node in world.running_nodes():
            node.ctx.repairs.hinted_handoff = node.ctx.repairs.anti_entropy = False
        cut_off(world, [second])
        await asyncio.sleep(5)
        monkeypatch.setattr(TransactionAttempt, "_apply", apply_after_takeover)
        assert (
            statuses_of(await Endpoint(driver).transact(put("a", "1"), put("b", "1"))) == [204] * 2
        )
        assert second in holders(world, key)
        assert "a" in await Endpoint(driver).listed()


def test_one_key_of_each_bucket_is_validated_to_detect_a_flush(monkeypatch):
    validated = []
    read_majority = StepRunner.read_majority
    monkeypatch.setattr(
        StepRunner,
        "read_majority",
        lambda steps, key, until_s: validated.append(key) or read_majority(steps, key, until_s),
    )

    @story()
    async def _(world):
        response = await N1.transact(put("a", "1"), put("b", "1"), put("c", "1", bucket="other"))
        assert statuses_of(response) == [204] * 3
        assert sorted(key.bucket for key in validated) == [b"b", b"other"]
