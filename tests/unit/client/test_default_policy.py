"""The clients lose no write in a bucket with the default conflict policy."""

import asyncio
import base64
from contextlib import aclosing
from functools import partial

import pytest

from dynamo import JSON, Client, Conflict, Put, QuorumError, SyncClient
from dynamo.core.encoding.codec import encode_context
from tests.support.http_client import serving
from tests.unit.client.scripted import STORED, node, says
from tests.unit.http.nodes import STARTED_AT_MS, running

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

EMPTY_CONTEXT = base64.b64encode(encode_context({})).decode()
UNKNOWN_TO_STAND_INS = says(
    404, X_Dynamo_Error="not-found", X_Dynamo_Primaries="0", X_Dynamo_Context=EMPTY_CONTEXT
)
DEFAULT_PROPERTIES = says(200, b'{"props": {"allow_mult": false, "conflict_policy": "causal"}}')


@pytest.fixture
async def url():
    async with running() as alone, serving(alone) as server:
        yield f"http://127.0.0.1:{server.port}"


@pytest.fixture
async def client(url):
    async with Client([url], queue_updates=False) as client:
        yield client


@pytest.fixture
def bucket(client):
    return client.bucket("b", codec=JSON)


def increment(count):
    return (count or 0) + 1


async def create_siblings(bucket, *values):
    missing = await bucket.get("k")
    for value in values:
        await bucket.put("k", value, context=missing.context)


async def test_clients_that_create_the_same_key_all_survive(bucket):
    single = await bucket.get("k")
    [in_bulk] = await bucket.get_many(["k"])
    async with aclosing(bucket.watch("k")) as changes:
        _, watched = await anext(changes)
    assert not any([single, in_bulk, watched])
    await bucket.put("k", 1, context=single.context)
    await bucket.put_many([Put("k", 2, in_bulk.context)])
    await bucket.put("k", 3, context=watched.context)
    assert sorted((await bucket.get("k")).values) == [1, 2, 3]


async def test_delete_with_context_of_missing_key_spares_later_write(bucket):
    missing = await bucket.get("k")
    assert not await bucket.delete("k", if_match=missing)
    await bucket.put("k", 1)
    assert not await bucket.delete("k", context=missing.context)
    assert await bucket.delete_many([("k", missing.context)]) == [False]
    assert (await bucket.get("k")).value == 1


async def test_racing_updates_without_resolver_neither_lose_nor_conflict(bucket):
    counts = await asyncio.gather(*(bucket.update("k", increment) for _ in range(10)))
    assert sorted(counts) == [*range(1, 11)]
    assert (await bucket.get("k")).values == (10,)


async def test_racing_updates_of_sync_clients_lose_nothing(url, bucket):
    def count_to_five():
        with SyncClient([url]) as client:
            for _ in range(5):
                client.bucket("b", codec=JSON).update("k", increment)

    await asyncio.gather(*(asyncio.to_thread(count_to_five) for _ in range(3)))
    assert (await bucket.get("k")).values == (15,)


async def test_racing_updates_with_resolver_lose_nothing(client):
    sets = client.bucket("b", codec=JSON, resolve=lambda values: sorted(set().union(*values)))
    await asyncio.gather(*(sets.update("k", lambda old, n=n: [*(old or ()), n]) for n in range(5)))
    assert sorted((await sets.get("k")).value) == [*range(5)]


@pytest.mark.parametrize("values", [(1, 2), (1, 1)], ids=["different", "equal"])
async def test_update_without_resolver_rejects_siblings(bucket, values):
    await create_siblings(bucket, *values)
    with pytest.raises(Conflict):
        await bucket.update("k", increment)
    assert sorted((await bucket.get("k")).values) == list(values)


async def test_update_merges_equal_siblings_with_allow_mult(bucket):
    await bucket.set_properties({"allow_mult": True})
    await create_siblings(bucket, 1, 1)
    assert await bucket.update("k", increment) == 2


async def test_racing_loads_leave_one_value(url, bucket):
    both_missed = asyncio.Barrier(2)

    async def get_or_load(value):
        async def load():
            await both_missed.wait()
            return value

        async with Client([url]) as client:
            return await client.bucket("b", codec=JSON).get_or_load("k", load)

    first, second = await asyncio.gather(get_or_load(1), get_or_load(2))
    assert first == second
    assert (await bucket.get("k")).values == (first,)


async def test_conflicts_are_listed(bucket):
    await create_siblings(bucket, 1, 2)
    await bucket.put("other", 1)
    assert [key async for key, _ in bucket.list_conflicts()] == ["k"]


async def test_properties_can_be_written_back(bucket):
    await bucket.set_properties(await bucket.properties())
    assert (await bucket.properties())["conflict_policy"] == "causal"


async def test_update_with_resolver_needs_no_primary():
    script = UNKNOWN_TO_STAND_INS, DEFAULT_PROPERTIES, STORED
    async with node(*script) as one, Client([one.url]) as client:
        assert await client.bucket("b", codec=JSON, resolve=max).update("k", increment) == 1
    assert one.requests[-1].headers["X-Riak-Vclock"] == EMPTY_CONTEXT
    assert "If-None-Match" not in one.requests[-1].headers


async def test_update_without_resolver_does_not_create_key_on_stand_ins():
    async with node(UNKNOWN_TO_STAND_INS, DEFAULT_PROPERTIES) as one, Client([one.url]) as client:
        with pytest.raises(QuorumError):
            await client.bucket("b", codec=JSON).update("k", increment)
    assert {request.method for request in one.requests} == {"GET"}


async def test_equal_siblings_are_a_conflict_in_every_kind_of_read(bucket):
    await create_siblings(bucket, 1, 1)
    async with aclosing(bucket.watch("k")) as changes:
        _, watched = await anext(changes)
    for found in (await bucket.get("k"), *await bucket.get_many(["k"]), watched):
        with pytest.raises(Conflict):
            _ = found.value


class SlowSource:
    """A loader that reads `value` at once, and returns it only after `release` is set."""

    def __init__(self):
        self.value = "old"
        self.has_read = asyncio.Event()
        self.release = asyncio.Event()

    async def __call__(self):
        value = self.value
        self.has_read.set()
        await self.release.wait()
        return value


async def load_across(bucket, invalidate):
    """Change the source and call `invalidate` during a load. Returns what the next caller gets."""
    source = SlowSource()
    loading = asyncio.create_task(bucket.get_or_load("k", source))
    await asyncio.wait_for(source.has_read.wait(), 5)
    source.value = "new"
    await invalidate()
    later = asyncio.create_task(bucket.get_or_load("k", source))
    await asyncio.sleep(0.02)  # it joins the load
    source.release.set()
    assert await loading in ("old", "new")
    assert await later == (await bucket.get("k")).value
    return await later


@pytest.mark.parametrize("bucket_type", ["default", "lww", "multi"])
@pytest.mark.parametrize("is_bulk", [False, True])
async def test_delete_invalidates_load_of_the_same_client(client, bucket_type, is_bulk):
    bucket = client.bucket("b", bucket_type=bucket_type, codec=JSON)
    delete = partial(bucket.delete_many, ["k"]) if is_bulk else partial(bucket.delete, "k")
    assert await load_across(bucket, delete) == "new"


async def test_flush_invalidates_load_of_the_same_client(bucket):
    assert await load_across(bucket, bucket.flush) == "new"


@pytest.mark.parametrize(
    ("bucket_type", "resolve"), [("default", None), ("default", max), ("lww", None), ("multi", max)]
)
async def test_delete_by_another_client_invalidates_reload(bucket_type, resolve):
    now_ms = STARTED_AT_MS
    async with running(wall_ms=lambda: now_ms) as alone, serving(alone) as server:
        urls = [f"http://127.0.0.1:{server.port}"]
        async with Client(urls) as client, Client(urls) as other:
            bucket = client.bucket("b", bucket_type=bucket_type, codec=JSON, resolve=resolve)
            await bucket.put("k", "expired", ttl_s=0.001)
            now_ms += 10
            await asyncio.sleep(0.01)
            delete = partial(other.bucket("b", bucket_type=bucket_type).delete, "k")
            assert await load_across(bucket, delete) == "new"
