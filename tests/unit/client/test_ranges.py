"""Ranges with values, and queries in reverse order."""

import json

import pytest

from dynamo import JSON, Client, Put
from dynamo.client.bulk import ranges
from dynamo.client.errors import Unavailable
from dynamo.client.usage_warnings import PartialResultWarning
from dynamo.errors import BadRequest
from tests.support.http_client import serving
from tests.unit.client import scripted
from tests.unit.http.nodes import running

FAILED_KEY = {"key": "a", "status": 503, "error": "overloaded", "definite": True}
FOUND_KEY = {"key": "b", "status": 200, "values": [{"value": "v"}]}


@pytest.fixture
async def client():
    async with (
        running() as node,
        serving(node) as server,
        Client([f"http://127.0.0.1:{server.port}"], direct=False) as client,
    ):
        yield client


def page(*results, **fields):
    body = json.dumps({"failed": 0, "results": results, **fields}).encode()
    return scripted.says(200, body, Content_Type="application/json")


async def values(bucket, **selection):
    return [(key, found.value) async for key, found in bucket.range(**selection)]


async def test_range_yields_decoded_values_across_pages(client, monkeypatch):
    monkeypatch.setattr(ranges, "FIRST_PAGE_RESULTS", 1)
    bucket = client.bucket("b", codec=JSON)
    keys = ["a", "b+ &", "c", "\udcff"]
    await bucket.put_many(Put(key, n, indexes={"n_int": -n}) for n, key in enumerate(keys))
    entries = [(key, n) for n, key in enumerate(keys)]
    assert await values(bucket) == entries
    assert await values(bucket, reverse=True, limit=3) == entries[:0:-1]
    assert await values(bucket, start="b+ &", end=b"\xff") == entries[1:]
    assert await values(bucket, prefix="b+") == entries[1:2]
    assert await values(bucket, index="n_int", start=-1, end=0) == entries[1::-1]
    assert await values(bucket, limit=0) == []
    assert [key async for key in bucket.list_keys(reverse=True)] == keys[::-1]
    assert [key async for key in bucket.query("n_int", -9, 9, reverse=True)] == keys
    first = await bucket.query_page("$key", "a", "c", reverse=True, size=2)
    rest = await bucket.query_page("$key", "a", "c", reverse=True, continuation=first.continuation)
    assert first.keys + rest.keys == keys[2::-1]


async def test_range_resolves_siblings_and_returns_their_context(client):
    bucket = client.bucket("b", bucket_type="multi", codec=JSON, resolve=max)
    for number in (2, 1):
        await bucket.put("k", number)
    [(key, found)] = [entry async for entry in bucket.range()]
    assert (found.value, len(found.siblings)) == (2, 2)
    await bucket.put(key, 3, context=found.context)
    assert len((await bucket.get(key)).siblings) == 1


@pytest.mark.parametrize("wrong", [{"limit": -1}, {"start": 1}, {"start": "b", "end": "a"}])
async def test_invalid_range_is_rejected(client, wrong):
    with pytest.raises(BadRequest):
        await values(client.bucket("b"), **wrong)


async def test_range_continues_after_empty_page_and_rereads_failed_key():
    script = page(continuation="x"), page(FAILED_KEY, FOUND_KEY), scripted.shows()
    async with scripted.node(*script) as node, Client([node.url], direct=False) as client:
        assert [key async for key, _ in client.bucket("b").range()] == ["a", "b"]


async def test_unreadable_key_raises_unless_partial_results_are_allowed():
    async def answer(request):
        is_page = request.path.endswith("/range")
        return await (page(FAILED_KEY, FOUND_KEY) if is_page else scripted.says(503))(request)

    async with scripted.node(answer) as node, Client([node.url], direct=False) as client:
        with pytest.raises(Unavailable):
            await values(client.bucket("b"))
        with pytest.warns(PartialResultWarning):
            keys = [key async for key, _ in client.bucket("b").range(allow_partial=True)]
    assert keys == ["b"]


async def test_range_does_not_blame_the_release_for_an_unknown_bucket_type(client):
    with pytest.raises(BadRequest, match="bucket-type"):
        await values(client.bucket("b", bucket_type="none"))
