"""`measure_prefix` and `delete_prefix`, against a real node."""

import pickle

import pytest

from dynamo import (
    BucketClient,
    BulkError,
    Client,
    IncompleteDeletion,
    PrefixDeletion,
    PrefixSize,
    Unreachable,
)
from dynamo.client.bulk import prefixes
from dynamo.core.cluster.routing_table import decode_routing_table
from dynamo.errors import BadRequest
from tests.support.http_client import serving
from tests.unit.http.nodes import running

KEYS = [f"a:{number}" for number in range(5)]


@pytest.fixture
async def client(monkeypatch):
    monkeypatch.setattr(prefixes, "BATCH_KEYS", 2)
    async with (
        running() as node,
        serving(node) as server,
        Client([f"http://127.0.0.1:{server.port}"]) as client,
    ):
        await client.ensure_bucket_type("consistent", {"consistent": True})
        await client.ensure_bucket_type("sets", {"datatype": "set", "sloppy_quorum": False})
        yield client


async def filled(client, bucket_type="default"):
    bucket = client.bucket("b", bucket_type=bucket_type)
    await bucket.put_many(dict.fromkeys([*KEYS, "a", "b:0"], b"old"))
    return bucket


async def remaining(bucket):
    return [key async for key, _ in bucket.range(prefix="a:")]


def before_delete_of(monkeypatch, key, action):
    delete_many = BucketClient.delete_many

    async def intercepted(bucket, keys):
        if key in dict(keys):
            await action()
        return await delete_many(bucket, keys)

    monkeypatch.setattr(BucketClient, "delete_many", intercepted)


@pytest.mark.parametrize("bucket_type", ["default", "multi", "consistent", "lww"])
async def test_only_keys_with_the_prefix_are_measured_and_deleted(client, bucket_type):
    bucket = await filled(client, bucket_type)
    await bucket.put(b"a:\xff", b"\xff", ttl_s=60)
    assert await bucket.measure_prefix("a:") == PrefixSize(keys=6, size_bytes=34)
    progress = []
    assert await bucket.delete_prefix("a:", on_progress=progress.append) == PrefixDeletion(6)
    assert [step.deleted for step in progress] == [2, 4, 6]
    assert sorted([key async for key in bucket.list_keys()]) == ["a", "b:0"]
    assert await bucket.delete_prefix("a:") == PrefixDeletion()


async def test_all_siblings_are_measured_and_deleted(client):
    bucket = client.bucket("b", bucket_type="multi")
    await bucket.put_many([("a:", b"one"), ("a:", b"three")])
    assert await bucket.measure_prefix("a:") == PrefixSize(keys=1, size_bytes=10)
    assert await bucket.delete_prefix("a:") == PrefixDeletion(deleted=1)


async def test_large_collection_is_reported_as_unmeasured_and_deleted(client):
    bucket = client.bucket("b", bucket_type="sets")
    await bucket.set("a:1").add("x")
    for batch in range(11):
        await bucket.set("a:2").add(*(f"{batch}{number:020}" for number in range(1000)))
    assert await bucket.measure_prefix("a:") == PrefixSize(keys=2, size_bytes=11, unmeasured=1)
    assert await bucket.delete_prefix("a:") == PrefixDeletion(deleted=2)
    assert await remaining(bucket) == []


@pytest.mark.parametrize("bucket_type", ["default", "multi", "consistent"])
async def test_concurrent_write_survives_and_is_reported(client, monkeypatch, bucket_type):
    bucket = await filled(client, bucket_type)
    context = (await bucket.get("a:2")).context
    before_delete_of(monkeypatch, "a:2", lambda: bucket.put("a:2", b"new", context=context))
    reported = {}
    done = await bucket.delete_prefix("a:", on_remaining=reported.__setitem__)
    assert (done, reported) == (PrefixDeletion(deleted=4, changed=1), {"a:2": None})
    assert [value.body for value in (await bucket.get("a:2")).values] == [b"new"]


async def test_failed_deletes_are_reported_and_can_be_repeated(client, monkeypatch):
    bucket = await filled(client)
    error = Unreachable("no node")

    async def fail():
        raise BulkError([error, error], is_read=False)

    reported = {}
    with monkeypatch.context() as patch:
        before_delete_of(patch, "a:2", fail)
        with pytest.raises(IncompleteDeletion) as raised:
            await bucket.delete_prefix("a:", on_remaining=reported.__setitem__)
    assert pickle.loads(pickle.dumps(raised.value)).progress == PrefixDeletion(deleted=3, failed=2)
    assert list(reported) == await remaining(bucket) == ["a:2", "a:3"]
    assert await bucket.delete_prefix("a:") == PrefixDeletion(deleted=2)


@pytest.mark.parametrize("prefix", ["", b"", None])
async def test_delete_refuses_an_empty_prefix(client, prefix):
    bucket = await filled(client)
    with pytest.raises(BadRequest):
        await bucket.delete_prefix(prefix)
    assert await remaining(bucket) == KEYS


async def test_routing_table_lists_the_separators_of_grouped_types(client):
    await client.ensure_bucket_type("rööms", {"group_separator": '"'})
    table = decode_routing_table(await client.placement())
    assert table.separators == {"rööms".encode(): b'"'}
