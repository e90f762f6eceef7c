"""Queued updates that share their requests, with an in-memory key in place of a cluster."""

import asyncio
import copy
import json
import os
import pickle
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from types import SimpleNamespace

import pytest

from dynamo import JSON, Client, Found, SyncClient, Unreachable, Value
from dynamo.client import update_groups, update_queue
from dynamo.client.answers import HttpAnswer
from dynamo.client.bucket_requests import BucketRequestSender
from dynamo.client.buckets import BucketClient
from dynamo.client.headers import VCLOCK
from dynamo.client.network.connections import LoopConnections
from dynamo.errors import BadRequest, ConfigError
from tests.support.virtual_threads import block_on, in_thread, use_virtual_threads


class Store:
    """One counter. Each write first calls `before_write` with its value."""

    def __init__(self):
        self.reads = 0
        self.writes = []
        self.before_write = lambda _count: None
        self.pause = lambda: asyncio.sleep(0)

    async def get(self, _key, **_options):
        self.reads += 1
        value = Value(body=b"%d" % [0, *self.writes][-1], content_type="application/json")
        await self.pause()
        return Found(siblings=(value,), context=f"after-{value.body.decode()}", etag="version")

    async def write(self, request, _timeout_s):
        self.before_write(json.loads(request.body))
        await self.pause()
        self.writes.append(json.loads(request.body))
        return SimpleNamespace(status=204, headers={})

    async def properties(self, **_options):
        return {"allow_mult": True}


@pytest.fixture
def store(monkeypatch):
    store = Store()
    monkeypatch.setattr(BucketClient, "get", store.get)
    monkeypatch.setattr(BucketClient, "properties", store.properties)
    monkeypatch.setattr(BucketRequestSender, "_exchange_traced", store.write)
    monkeypatch.setattr(update_queue, "_CHECK_INTERVAL_S", 60)  # a slow machine is not a stall
    monkeypatch.setattr(update_groups, "_READ_AGE_S_MAX", 60)
    return store


def increment(count):
    return count + 1


def skip(_count):
    return None


def reject(_count):
    raise LookupError("sold out")


def counters(client=None):
    return (client or Client()).bucket("b", codec=JSON, resolve=max)


def start(changes, bucket=None, **options):
    """The first update runs alone, because its read begins before the others arrive."""
    bucket = bucket or counters()
    return [asyncio.create_task(bucket.update("k", change, **options)) for change in changes]


def finish(tasks):
    return asyncio.gather(*tasks, return_exceptions=True)


async def test_updates_take_effect_in_order_with_few_requests(store):
    assert await finish(start([increment] * 500)) == [*range(1, 501)]
    assert store.writes == [*range(1, 500, 16), 500]
    assert store.reads == len(store.writes)


async def test_unwritten_value_looks_like_a_stored_one(store):
    written = Value(body=b"1", meta=(("Owner", "Ann"),), indexes=(("Owner_bin", "Ann"),))
    seen = []
    bucket = Client().bucket("b", resolve=max)
    await finish(start([skip, lambda _: written, seen.append], bucket))
    assert (seen[0].meta, seen[0].indexes) == ((("owner", "Ann"),), (("owner_bin", "Ann"),))
    assert seen[0].modified_at_ms > 0


async def test_read_is_passed_only_to_updates_that_preceded_it(store):
    await finish(start([skip] * 100 + [reject] * 100 + [increment]))
    assert (store.reads, store.writes) == (2, [1])


async def test_read_is_not_passed_on_after_a_write_by_the_same_client(store):
    async def put_during_the_second_read():
        await asyncio.sleep(0)
        if store.reads == 2:
            store.pause = lambda: asyncio.sleep(0)
            await bucket.put("k", 10)

    bucket = counters()
    store.pause = put_during_the_second_read
    assert await finish(start([skip, skip, increment], bucket)) == [None, None, 11]


@pytest.mark.parametrize("options", [{"w": 3}, {"r": 3}, {"ttl_s": 0}, {"keep_ttl": False}])
async def test_updates_with_different_options_share_nothing(store, options):
    bucket = counters()
    await finish(start([increment] * 2, bucket) + start([increment], bucket, **options))
    assert store.writes == [1, 2, 3]


async def test_failed_write_fails_every_update_that_saw_its_value(store):
    def fail(_count):
        raise Unreachable("no response")

    store.before_write = fail
    results = await finish(start([skip, increment, skip, reject, increment]))
    assert [*map(type, results[1:])] == [Unreachable] * 4


async def test_error_of_one_update_does_not_fail_the_others(store):
    def limit(count):
        if count >= 100:
            raise BadRequest("too large")

    store.before_write = limit
    results = await finish(start([skip, increment, reject, lambda _: 100, increment]))
    assert [*map(type, results[1:])] == [int, LookupError, BadRequest, int]
    assert store.writes == [1, 2]


@pytest.mark.parametrize("cancelled", [1, 8, 16])
async def test_cancelled_member_loses_no_other_update(store, cancelled):
    tasks = start([skip] + [increment] * 20)
    store.before_write = lambda _count: tasks[cancelled].cancel()
    counts = [result for result in await finish(tasks) if isinstance(result, int)]
    assert len(set(counts)) == 19
    assert store.writes[-1] == max(counts)


@pytest.mark.parametrize(("grace_s", "writes_on_return"), [(0, []), (60, [16])])
async def test_cancelled_member_waits_for_the_grace_period_and_keeps_its_turn(
    store, monkeypatch, grace_s, writes_on_return
):
    async def long_pause():
        for _ in range(50):
            await asyncio.sleep(0)

    def cancel_last_member(_count):
        store.pause = long_pause
        tasks[16].cancel()

    monkeypatch.setattr(update_groups, "_SEND_GRACE_S", grace_s)
    store.before_write = cancel_last_member
    tasks = start([skip] + [increment] * 17)
    await asyncio.wait([tasks[16]])
    assert store.writes == writes_on_return
    assert (await finish(tasks))[-1] == 17


async def test_abandoned_write_is_not_definite_and_is_not_sent_again(store):
    store.before_write = lambda _count: asyncio.current_task().cancel()
    results = await finish(start([skip, increment, increment]))
    assert [error.definite for error in results[1:]] == [False, False]
    assert store.writes == []


async def test_write_is_cancelled_once_all_members_are(store):
    def cancel_members(_count):
        writers.append(asyncio.current_task())
        store.pause = asyncio.Event().wait
        for task in tasks:
            task.cancel()

    writers = []
    store.before_write = cancel_members
    tasks = start([skip, increment, increment])
    await finish(tasks)
    await asyncio.wait(writers, timeout=10)
    assert [writer.cancelled() for writer in writers] == [True]


async def test_age_of_a_shared_read_is_checked_when_it_is_used(store, monkeypatch):
    async def skip_and_let_the_read_expire():
        await bucket.update("k", skip)
        store.writes.append(10)
        monkeypatch.setattr(update_groups, "_READ_AGE_S_MAX", 0)

    bucket = counters()
    calls = [
        bucket.update("k", skip),
        skip_and_let_the_read_expire(),
        bucket.update("k", increment),
    ]
    assert await finish(calls) == [None, None, 11]


async def test_nested_update_sees_the_groups_changes(store, monkeypatch):
    def increment_in_a_nested_update(_count):
        bucket.update("k", increment)

    async def pause():
        block_on(asyncio.sleep(0))

    store.pause = pause
    bucket = counters(SyncClient())
    changes = [skip, increment, increment, increment_in_a_nested_update]
    with monkeypatch.context() as patch:
        use_virtual_threads(patch, LoopConnections(pytest.fail))
        await asyncio.gather(*(in_thread(bucket.update, "k", change) for change in changes))
    assert store.writes == [2, 3]


async def test_writer_thread_inherits_the_context_variables_of_a_member(store, monkeypatch):
    def update(change):
        trace.set("checkout")
        bucket.update("k", change)

    async def pause():
        block_on(asyncio.sleep(0))

    trace = ContextVar("trace", default=None)
    traces = []
    store.pause = pause
    store.before_write = lambda _count: traces.append(trace.get())
    bucket = counters(SyncClient())
    with monkeypatch.context() as patch:
        use_virtual_threads(patch, LoopConnections(pytest.fail))
        await asyncio.gather(*(in_thread(update, change) for change in [skip, increment, skip]))
    assert traces == ["checkout"]


@pytest.mark.parametrize("can_start_writer", [True, False])
def test_updates_from_threads_take_effect_in_order(store, monkeypatch, can_start_writer):
    async def pause():
        time.sleep(0.001)  # noqa: ASYNC251 - the client is blocking

    def start_thread(thread):
        if thread.name == "dynamo-update" and not can_start_writer:
            raise RuntimeError("can't start new thread")
        original_start(thread)

    original_start = threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", start_thread)
    store.pause = pause
    bucket = counters(SyncClient())
    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(bucket.update, "kkk", [increment] * 3)) == [1, 2, 3]
    assert store.writes[-1] == 3


@pytest.mark.parametrize(
    ("written", "stored", "stored_headers", "expected"),
    [
        ({}, b"1", {}, "bmV3"),
        ({}, b"7", {}, "after-0"),
        ({}, b"1", {"x-riak-meta-owner": "bob"}, "after-0"),
        ({}, b"1", {"content-type": "text/plain"}, "after-0"),
        ({"content_type": "a/b;charset=x"}, b"1", {"content-type": "a/b; charset=x"}, "bmV3"),
        ({"meta": (("Owner", " ann"),)}, b"1", {"x-riak-meta-owner": "ann"}, "bmV3"),
        ({"indexes": (("n_int", "+07"),)}, b"1", {"x-riak-index-n_int": "7"}, "bmV3"),
    ],
)
async def test_late_update_replaces_only_its_own_groups_value(
    store, monkeypatch, written, stored, stored_headers, expected
):
    def write_first_value(_count):
        return Value(body=b"1", **{"content_type": "application/json", **written})

    async def stall(_timeout_s):
        tasks[1].cancel()  # seals the group
        await asyncio.wait([tasks[1]])

    async def write(_self, request, _timeout_s):
        contexts.append(request.headers[VCLOCK])
        headers = {VCLOCK: "bmV3", "content-type": "application/json", **stored_headers}
        return HttpAnswer(status=200 if len(contexts) == 1 else 204, headers=headers, body=stored)

    contexts = []
    client = Client()
    slow = counters(client)
    monkeypatch.setattr(slow, "_check_resolver", stall)
    monkeypatch.setattr(BucketRequestSender, "_exchange_traced", write)
    tasks = start([skip, write_first_value], counters(client)) + start([increment], slow)
    assert (await finish(tasks))[-1] == 2
    assert contexts == ["after-0", expected]


async def test_option_disables_the_queue_of_a_client_and_its_copies(store):
    client = copy.deepcopy(Client(queue_updates=False))
    assert await finish(start([increment] * 3, counters(client))) == [1, 1, 1]


async def test_bypass_is_exported_to_child_processes(store):
    with update_queue.bypass_update_queues():
        assert os.environ["DYNAMO_QUEUE_UPDATES"] == "0"
        assert await finish(start([increment] * 2)) == [1, 1]
    assert await finish(start([increment] * 2)) == [2, 3]


def test_invalid_variable_is_rejected(monkeypatch):
    monkeypatch.setenv("DYNAMO_QUEUE_UPDATES", "never")
    with pytest.raises(ConfigError, match="0 or 1"):
        Client()


async def test_closed_clients_can_be_pickled(store):
    async with Client() as client:
        await counters(client).update("k", increment)
    assert await counters(pickle.loads(pickle.dumps(client))).update("k", increment) == 2
    with SyncClient() as blocking:
        pass
    pickle.loads(pickle.dumps(blocking)).close()
