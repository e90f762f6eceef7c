"""The manual's loop over `bucket.watch` keeps a dictionary equal to the bucket, whatever fails."""

import asyncio
import itertools
import random
import re
import threading
import time
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress

import aiohttp
import pytest

from dynamo import (
    JSON,
    TEXT,
    BadRequest,
    DynamoError,
    NoAnswer,
    QuorumError,
    Refused,
    Unreachable,
)
from dynamo.client.network import endless_streams
from dynamo.client.single_keys import SingleKeyRequests
from dynamo.client.watches import unread
from dynamo.client.watches.reported import ReportedStates
from dynamo.client.watches.watch import ReconnectingWatch
from dynamo.core import watch_limits as limits
from tests.applications.running import passes, search_of
from tests.search import SEARCH, sized

pytestmark = pytest.mark.slow

KEYS = [f"list/{number}" for number in range(8)]
MANY_KEYS = [f"list/{number}" for number in range(40)]
LARGE = "x" * 70_000
FAULTS = ("kill", "pause", "split")
SEEDS = range(sized(3, thorough=40))
"""These are added to the seed of the search, so that test IDs do not depend on the time."""


class Mirror:
    """A dictionary that is built by the manual's loop, and what the watch has said meanwhile."""

    def __init__(self):
        self.items = {}
        self.changes = []
        self.statuses = []

    def apply(self, key, found):
        self.changes.append((key, found))
        if found:
            self.items[key] = found.value
        else:
            self.items.pop(key, None)

    @property
    def is_synced(self):
        return bool(self.statuses) and self.statuses[-1].is_synced


@asynccontextmanager
async def mirror_of(bucket, *keys, **options):
    mirror = Mirror()

    async def follow():
        async for key, found in bucket.watch(*keys, on_status=mirror.statuses.append, **options):
            mirror.apply(key, found)

    async with asyncio.TaskGroup() as tasks:
        following = tasks.create_task(follow())
        await eventually(lambda: mirror.is_synced)
        yield mirror
        following.cancel()


async def eventually(holds, within_s=5):
    async with asyncio.timeout(within_s):
        while not holds():  # noqa: ASYNC110 - the time is virtual
            await asyncio.sleep(0.05)


def random_writes(rng, bucket):
    """A few writes and deletes, as functions that either client can run."""
    for key in rng.sample(KEYS, 4):
        value = str(rng.random()) + rng.choice(("", "", LARGE))
        if rng.random() < 0.5:
            yield lambda key=key: bucket.delete(key)
        else:
            yield lambda key=key, value=value: bucket.update(key, lambda _: value)


async def run_model(cluster, seed, faults=FAULTS, endpoints=None):
    rng = random.Random(seed)
    endpoints = endpoints or rng.choice((("n1",), ("n1", "n2"), ("n1", "n2", "n3")))
    async with cluster.client(*endpoints) as client, cluster.client("n4", "n5") as other:
        resolve = rng.choice((max, None))
        await other.bucket("todo").set_properties({"allow_mult": resolve is not None})
        writer = other.bucket("todo", codec=TEXT, resolve=resolve)
        await writer.put_many(dict.fromkeys(KEYS, "first"))
        watched = client.bucket("todo", codec=TEXT, resolve=resolve)
        async with (
            mirror_of(watched, prefix="list/") as by_prefix,
            mirror_of(watched, KEYS) as named,
        ):
            for _ in range(3):
                async with getattr(cluster, rng.choice(faults))(rng.choice(endpoints)):
                    for write in random_writes(rng, writer):
                        with suppress(DynamoError):
                            await write()
                        await asyncio.sleep(rng.choice((0, 0.1, 4)))
            await cluster.recover()
            await asyncio.sleep(10)
            stored = await writer.get_many(KEYS, r="all")
            expected = {key: found.value for key, found in zip(KEYS, stored, strict=True) if found}
            assert by_prefix.is_synced
            assert named.is_synced
    assert by_prefix.items == expected, "the watch of the prefix is wrong"
    assert named.items == expected, "the watch of the keys is wrong"


@pytest.mark.parametrize("seed", SEEDS)
def test_dictionary_ends_equal_to_the_bucket(seed):
    seed += SEARCH.seed

    async def test(cluster):
        await run_model(cluster, seed)

    passes(test, timeout_s=2000)


def test_model_notices_deletes_that_are_missed_during_a_reconnect(monkeypatch):
    forget = ReportedStates.on_disconnected

    def forget_reported_keys(reported):
        forget(reported)
        reported._unconfirmed.clear()

    async def test(cluster):
        with pytest.raises(AssertionError, match="prefix is wrong"):
            await run_model(cluster, 1, ("kill",), ("n1",))

    monkeypatch.setattr(ReportedStates, "on_disconnected", forget_reported_keys)
    passes(test, timeout_s=2000)


@pytest.mark.parametrize("seed", SEEDS[: sized(1, thorough=5)])
def test_dictionary_of_a_blocking_client_ends_equal_to_the_bucket(seed):
    seed += SEARCH.seed

    def follow(bucket, mirror):
        with suppress(Unreachable):  # the client is closed
            for key, found in bucket.watch(prefix="list/", on_status=mirror.statuses.append):
                mirror.apply(key, found)

    def wait_until(holds):
        deadline_s = time.monotonic() + 40
        while not holds():
            assert time.monotonic() < deadline_s
            time.sleep(0.05)

    def test(cluster):
        rng = random.Random(seed)
        mirror = Mirror()
        with cluster.sync_client("n4", "n5") as other:
            writer = other.bucket("todo", codec=TEXT)
            writer.put_many(dict.fromkeys(KEYS, "first"))
            with cluster.sync_client("n1") as client:
                bucket = client.bucket("todo", codec=TEXT)
                follower = threading.Thread(target=follow, args=(bucket, mirror), daemon=True)
                follower.start()
                wait_until(lambda: mirror.is_synced)
                for fault in rng.sample(FAULTS, len(FAULTS)):
                    with getattr(cluster, fault)("n1"):
                        for write in random_writes(rng, writer):
                            with suppress(DynamoError):
                                write()
                cluster.recover()
                stored = zip(KEYS, writer.get_many(KEYS, r="all"), strict=True)
                expected = {key: found.value for key, found in stored if found}
                wait_until(lambda: mirror.items == expected and mirror.is_synced)
            follower.join(10)
            assert not follower.is_alive()

    passes(test, real_ports=True, timeout_s=2000)


@pytest.mark.parametrize("fault", FAULTS)
def test_watch_moves_to_another_endpoint_and_repeats_nothing(fault):
    async def test(cluster):
        async with cluster.client("n1", "n2") as client, cluster.client("n4") as other:
            writer = other.bucket("todo", codec=TEXT)
            await writer.put_many({"kept": "1", "changed": "1", "deleted": "1"})
            async with mirror_of(client.bucket("todo", codec=TEXT), prefix="") as mirror:
                mirror.changes.clear()
                await getattr(cluster, fault)("n1")
                await writer.update("changed", lambda _: "2")
                await writer.delete("deleted")
                await eventually(lambda: mirror.items == {"kept": "1", "changed": "2"}, 12)
                assert sorted(key for key, _ in mirror.changes) == ["changed", "deleted"]
                assert any(status.error and not status.is_synced for status in mirror.statuses)

    passes(test)


@pytest.mark.parametrize("selection", [{"keys": MANY_KEYS}, {"prefix": ""}])
def test_reconnect_to_stand_ins_does_not_report_deletes(selection):
    async def test(cluster):
        async with cluster.client("n1") as client:
            bucket = client.bucket("todo", codec=TEXT)
            await bucket.put_many(dict.fromkeys(MANY_KEYS, "first"), w="all")
            async with mirror_of(bucket, **selection) as mirror:
                async with cluster.split("n1,n2", "n3,n4,n5"):
                    await cluster.kill("n1")
                    await cluster.start("n1")
                    await asyncio.sleep(20)
                    found = await bucket.get_many(MANY_KEYS, allow_partial=True)
                    assert not all(one.reached_primary for one in found)
                    assert mirror.items == dict.fromkeys(MANY_KEYS, "first")
                await eventually(
                    lambda: mirror.is_synced and not mirror.statuses[-1].key_errors, 40
                )
                assert all(found for _, found in mirror.changes)

    passes(test)


def test_missing_heartbeats_reveal_a_frozen_node_behind_a_load_balancer(monkeypatch):
    async def always_ready(_streams, _url):
        return True

    async def test(cluster):
        async with cluster.client("n1") as client, mirror_of(client.bucket("b"), "k") as mirror:
            await asyncio.sleep(100)
            assert len(mirror.statuses) == 1
            await cluster.pause("n1")
            await eventually(lambda: "heartbeat" in (mirror.statuses[-1].error or ""), 35)

    monkeypatch.setattr(endless_streams.EndlessStreams, "_probe_in_time", always_ready)
    passes(test, timeout_s=2000)


def test_status_names_the_nodes_beyond_a_partition():
    async def test(cluster):
        async with cluster.client("n1") as client, mirror_of(client.bucket("b"), "k") as mirror:
            async with cluster.split("n1,n2", "n3,n4,n5"):
                await eventually(lambda: mirror.statuses[-1].unreachable == ("n3", "n4", "n5"))
            await eventually(lambda: mirror.statuses[-1].unreachable == ())

    passes(test)


def test_states_are_those_that_a_read_returns():
    async def test(cluster):
        async with cluster.client("n1") as client:
            await client.bucket("carts").set_properties({"allow_mult": True})
            carts = client.bucket(
                "carts", codec=JSON, resolve=lambda lists: sorted(set().union(*lists))
            )
            keys = ["ann", b"\xff", "large"]
            async with mirror_of(carts, keys) as mirror:
                assert sorted(map(repr, dict(mirror.changes))) == sorted(map(repr, keys))
                await carts.put("ann", ["tea"])
                await carts.put("ann", ["jam"])
                await carts.put(b"\xff", ["brief"], ttl_s=3)
                await carts.put("large", [LARGE])
                expected = {"ann": ["jam", "tea"], b"\xff": ["brief"], "large": [LARGE]}
                await eventually(lambda: mirror.items == expected)
                found = dict(mirror.changes)["ann"]
                assert found.context == (await carts.get("ann")).context
                await carts.put("ann", ["milk"], context=found.context)
                await eventually(lambda: mirror.items == {"ann": ["milk"], "large": [LARGE]})

    passes(test)


@pytest.mark.parametrize("properties", [{"datatype": "set"}, {"consistent": True}])
def test_data_types_and_consistent_buckets_are_followed_across_a_reconnect(properties):
    async def test(cluster):
        async with cluster.client("n1") as client, cluster.client("n4") as other:
            await other.ensure_bucket_type("special", properties)
            writer = other.bucket("b", bucket_type="special", codec=JSON)
            for key, members in {"small": ["a"], "large": ["b", LARGE], "gone": ["c"]}.items():
                if "datatype" in properties:
                    await writer.set(key).add(*members)
                else:
                    await writer.put(key, members)
            await asyncio.sleep(2)
            watched = client.bucket("b", bucket_type="special", codec=JSON)
            async with mirror_of(watched, prefix="") as mirror:
                assert mirror.items == {"small": ["a"], "large": ["b", LARGE], "gone": ["c"]}
                async with cluster.kill("n1"):
                    await writer.delete("gone")
                await eventually(lambda: set(mirror.items) == {"small", "large"}, 15)
                assert not mirror.statuses[-1].key_errors

    passes(test)


def test_data_types_have_the_form_and_the_context_of_a_read():
    async def test(cluster):
        async with cluster.client("n1") as client:
            for kind in ("counter", "set", "map"):
                await client.ensure_bucket_type(kind, {"datatype": kind})
            counters, sets, maps = (
                client.bucket("b", bucket_type=kind) for kind in ("counter", "set", "map")
            )
            await counters.counter("k").increment(5)
            await sets.set("k").add("thé")
            await maps.map("k").update({"city": "Oslo"})
            for bucket in (counters, sets, maps):
                async with mirror_of(bucket, "k") as mirror:
                    assert [mirror.changes[0][1]] == await bucket.get_many(["k"])

    passes(test)


@pytest.mark.parametrize("padding", ["", LARGE], ids=["small", "large"])
@pytest.mark.parametrize("bytes_max", [unread.STATES_BYTES_MAX, 600])
def test_slow_loop_skips_to_the_current_states(monkeypatch, padding, bytes_max):
    written = {}

    async def write(bucket):
        for number in itertools.count():
            key = KEYS[number % 2]
            await bucket.update(key, lambda _, number=number: f"{number} {padding}")
            written[key] = number
            await asyncio.sleep(0.2)

    async def test(cluster):
        async with cluster.client("n1") as client, asyncio.TaskGroup() as tasks:
            bucket = client.bucket("b", codec=TEXT)
            writing = tasks.create_task(write(bucket))
            await asyncio.sleep(1)
            keys = []
            async with aclosing(bucket.watch(prefix="")) as changes:
                for _ in range(8):
                    key, found = await anext(changes)
                    assert written[key] - int(found.value.split()[0]) <= 2
                    keys.append(key)
                    await asyncio.sleep(2)
            assert min(map(keys.count, KEYS[:2])) >= 3
            writing.cancel()

    monkeypatch.setattr(unread, "STATES_BYTES_MAX", bytes_max)
    passes(test)


def test_large_value_is_read_again_until_all_replicas_have_responded(monkeypatch):
    async def test(cluster):
        async with cluster.client("n1") as client:
            bucket = client.bucket("b", codec=TEXT)
            await bucket.put("k", "old" + LARGE)
            old = (await bucket.get("k")).as_stored()
            await bucket.update("k", lambda _: "new" + LARGE)
            read = ReconnectingWatch._read

            async def read_with_stale_quorum(watch, key, needed):
                get = watch._get
                if not needed.has_result:
                    watch._get = stale_get
                try:
                    return await read(watch, key, needed)
                finally:
                    watch._get = get

            async def stale_get(_key, r=None, **_options):
                if r == "all":
                    raise QuorumError("R", needed=3, got=2, definite=True)
                return old

            monkeypatch.setattr(ReconnectingWatch, "_read", read_with_stale_quorum)
            async with mirror_of(bucket, "k") as mirror:
                assert mirror.items["k"].startswith("old")
                await eventually(lambda: mirror.items["k"].startswith("new"))

    passes(test)


@pytest.mark.parametrize(
    ("padding", "bytes_max"), [(LARGE, unread.STATES_BYTES_MAX), ("", 0)], ids=["large", "backlog"]
)
def test_read_on_the_other_side_of_a_partition_is_not_final(monkeypatch, padding, bytes_max):
    async def test(cluster):
        async with (
            cluster.client("n1", "n3", "n4") as client,
            cluster.client("n2") as other,
            AsyncExitStack() as stack,
        ):
            writer = other.bucket("b", codec=TEXT)
            await writer.put_many(dict.fromkeys(KEYS, "old"), w="all")
            bucket = client.bucket("b", codec=TEXT)
            mirrors = [await stack.enter_async_context(mirror_of(bucket, KEYS)) for _ in range(6)]
            async with cluster.fault("split n1,n2 n3,n4,n5"):
                await asyncio.sleep(5)
                for key in KEYS:
                    with suppress(DynamoError):
                        await writer.update(key, lambda _: "new" + padding)
                await asyncio.sleep(3)
                assert any("n3" in mirror.statuses[-1].unreachable for mirror in mirrors)
            await asyncio.sleep(60)
            stored = [found.value[:3] for found in await writer.get_many(KEYS, pr="all")]
            assert "new" in stored
            for mirror in mirrors:
                assert [mirror.items[key][:3] for key in KEYS] == stored

    monkeypatch.setattr(unread, "STATES_BYTES_MAX", bytes_max)
    passes(test)


def test_large_value_is_rarely_read_while_a_primary_is_down(monkeypatch):
    get = SingleKeyRequests.get
    reads = []

    async def counted_get(requests, key, **options):
        found = None
        try:
            return (found := await get(requests, key, **options))
        finally:
            reads.append((options, found))

    async def test(cluster):
        async with cluster.client("n1") as client:
            bucket = client.bucket("b", codec=TEXT)
            await bucket.put_many(dict.fromkeys(KEYS, LARGE), w="all")
            monkeypatch.setattr(SingleKeyRequests, "get", counted_get)
            async with AsyncExitStack() as stack:
                async with cluster.kill("n2"):
                    await asyncio.sleep(5)
                    mirror = await stack.enter_async_context(mirror_of(bucket, KEYS))
                    assert len(mirror.items) == len(KEYS)
                    await asyncio.sleep(70)
                    reads.clear()
                    await asyncio.sleep(50)
                    assert not reads
                await eventually(lambda: any(found for _, found in reads), 6)

    passes(test, timeout_s=400)


def test_large_values_that_time_out_do_not_block_other_keys(monkeypatch):
    get = SingleKeyRequests.get
    too_slow = [f"large/{number:02}" for number in range(40)]

    async def get_over_slow_link(requests, key, **options):
        if key.decode() in too_slow:
            await asyncio.sleep(10)
            raise NoAnswer("timed out", definite=True)
        return await get(requests, key, **options)

    async def test(cluster):
        async with cluster.client("n1") as client:
            bucket = client.bucket("b", codec=TEXT)
            async with mirror_of(bucket, prefix="") as mirror:
                await bucket.put_many(dict.fromkeys(too_slow, LARGE))
                await asyncio.sleep(1)
                await bucket.put_many({"small": "1", "readable": LARGE})
                await eventually(lambda: "small" in mirror.items, 25)
                await eventually(lambda: "readable" in mirror.items, 200)
                await eventually(lambda: sorted(mirror.statuses[-1].key_errors) == too_slow, 200)
                assert all(status.error is None for status in mirror.statuses)

    monkeypatch.setattr(SingleKeyRequests, "get", get_over_slow_link)
    passes(test, timeout_s=2000)


def test_watch_request_gets_no_warning(monkeypatch):
    request = aiohttp.ClientSession._request
    warnings = []

    async def record_warning(session, method, url, **options):
        response = await request(session, method, url, **options)
        if response.url.path.endswith("/watch"):
            warnings.append(response.headers.get("X-Dynamo-Warning"))
        return response

    async def test(cluster):
        async with cluster.client("n1") as client, mirror_of(client.bucket("b"), prefix=""):
            assert warnings == [None]

    monkeypatch.setattr(aiohttp.ClientSession, "_request", record_warning)
    passes(test)


def test_leaving_the_loop_closes_the_connection():
    async def test(cluster):
        async with cluster.client("n1") as client:
            async for _ in client.bucket("b").watch("k"):
                assert await open_watches(cluster) == 1
                break
            await asyncio.sleep(1)
            assert await open_watches(cluster) == 0

    passes(test)


async def open_watches(cluster):
    async with aiohttp.ClientSession() as http, http.get(f"{cluster.url('n1')}/metrics") as reply:
        return float(re.search(r"^dynamo_watches (\S+)", await reply.text(), re.MULTILINE)[1])


def test_leaving_the_blocking_loop_closes_the_connection():
    def test(cluster):
        with cluster.sync_client("n1") as client:
            for _ in client.bucket("b").watch("k"):
                assert asyncio.run(open_watches(cluster)) == 1
                break
            deadline_s = time.monotonic() + 20
            while asyncio.run(open_watches(cluster)):
                assert time.monotonic() < deadline_s

    passes(test, real_ports=True)


def test_virtual_time_does_not_race_ahead_for_an_open_watch():
    def test(cluster):
        with cluster.sync_client("n1") as client:
            bucket = client.bucket("b")
            bucket.put("k", b"v", ttl_s=60)
            watch = bucket.watch("k")
            next(watch)
            time.sleep(1)
            assert bucket.get("k")

    passes(test, real_ports=True)


def test_watches_do_not_occupy_the_pool_of_requests():
    async def test(cluster):
        async with cluster.client("n1") as client:
            bucket = client.bucket("b")
            watches = [bucket.watch(str(number)) for number in range(110)]
            await asyncio.gather(*map(anext, watches))
            await bucket.put("k", b"v", timeout_s=1)
            for watch in watches:
                await watch.aclose()

    passes(test)


def test_errors_that_another_connection_would_repeat_are_raised(monkeypatch):
    async def first_change(client, *keys, **options):
        return await anext(client.bucket("b").watch(*keys, **options))

    async def test(cluster):
        async with cluster.client("n1") as client:
            for keys, options in [(None, {}), ([], {}), ("k", {"prefix": ""}), (7, {}), ("", {})]:
                with pytest.raises(BadRequest):
                    await first_change(client, keys, **options)
            with pytest.raises(BadRequest, match="at most 256"):
                await first_change(client, map(str, itertools.count()))
            await client.bucket("b").put_many(dict.fromkeys("abc", b"v"))
            with pytest.raises(Refused, match="longer prefix"):
                _ = [change async for change in client.bucket("b").watch(prefix="")]
            await cluster.kill("n1")
            with pytest.raises(Unreachable):
                await first_change(client, "k")

    monkeypatch.setattr(limits, "RANGE_KEYS_MAX", 2)
    passes(test)


def test_closing_the_client_ends_its_watches():
    async def test(cluster):
        async with cluster.client("n1") as client:
            watch = client.bucket("b").watch("k")
            await anext(watch)
            waiting = asyncio.ensure_future(anext(watch))
            await asyncio.sleep(1)
        with pytest.raises(Unreachable, match="closed"):
            await waiting

    passes(test)


def test_open_watch_does_not_keep_the_fault_search_from_ending():
    async def test(cluster):
        async with cluster.client("n1") as reader, cluster.client("n2") as writer:
            notes = writer.bucket("notes", codec=TEXT)

            async def write():
                with suppress(DynamoError):
                    await notes.put("k", "v")

            async with mirror_of(reader.bucket("notes", codec=TEXT), "k") as mirror:
                await cluster.under_faults(write())
                expected = (await notes.get("k", r="all")).value
                await eventually(lambda: mirror.items.get("k") == expected, 15)

    assert search_of(test, seeds=1, faults=["kill", "split"]).find_failure() is None
