"""A context is valid only for the key that it was read from, on every route."""

import base64
import json

import pytest

from dynamo import BadRequest, Client, DynamoError, Put
from dynamo.api.contexts import bind_to_key, context_for_key
from dynamo.core.encoding.codec import bind_context_to_key, decode_context, encode_context
from dynamo.core.ids import Key
from dynamo.core.versioning.siblings import ShortContext
from tests.support.http_client import serving

pytestmark = pytest.mark.core

CARTS = "/types/multi/buckets/carts"
ANN, BOB = f"{CARTS}/keys/ann", f"{CARTS}/keys/bob"


async def stored(client, path):
    return (await client.put(f"{path}?returnbody=true")).headers["x-riak-vclock"]


@pytest.mark.parametrize(
    "other",
    [BOB, "/buckets/carts/keys/ann", "/types/multi/buckets/cart/keys/sann"],
)
async def test_put_with_foreign_context_is_rejected(client, other):
    before = await stored(client, ANN)
    response = await client.put(ANN, X_Riak_Vclock=await stored(client, other))
    assert (response.status, "different key" in response.text) == (400, True)
    assert (await client.get(ANN)).headers["x-riak-vclock"] == before
    await client.put(ANN)
    both = await client.get(ANN)
    assert both.status == 300
    response = await client.put(ANN, X_Riak_Vclock=both.headers["x-riak-vclock"])
    assert "x-dynamo-warning" not in response.headers
    assert (await client.get(ANN)).status == 200


@pytest.mark.parametrize("path", [ANN, "/buckets/newest/keys/ann"])
@pytest.mark.parametrize("header", ["X-Riak-Vclock", "X-Riak-If-Not-Modified"])
async def test_delete_with_foreign_context_is_rejected(client, path, header):
    before = await stored(client, path)
    response = await client.ask("DELETE", path, {header: await stored(client, BOB)})
    assert (response.status, "different key" in response.text) == (400, True)
    assert (await client.get(path)).headers["x-riak-vclock"] == before


@pytest.mark.parametrize(("key_hash", "statuses"), [(b"", (204, 200)), (b"anothers", (400, 200))])
async def test_context_is_honoured_unless_it_belongs_to_another_key(client, key_hash, statuses):
    dots = decode_context(base64.b64decode(await stored(client, ANN)))
    context = base64.b64encode(bind_context_to_key(encode_context(dots), key_hash)).decode()
    response = await client.put(ANN, X_Riak_Vclock=context, X_Riak_If_Not_Modified=context)
    assert (response.status, (await client.get(ANN)).status) == statuses


async def test_short_context_keeps_its_type_when_bound_to_key(node):
    key, heads = Key(b"t", b"b", b"k"), ShortContext({b"an actor": 7})
    encoded = bind_to_key(key, encode_context(heads))
    covered = context_for_key(key, decode_context(encoded))
    assert (type(covered), covered) == (ShortContext, heads)


@pytest.mark.parametrize("size_bytes", [1, 2**21])
async def test_reads_and_reports_give_the_same_context(client, size_bytes):
    await client.put("/buckets/b/keys/k", bytes(size_bytes))
    context = (await client.get("/buckets/b/keys/k")).headers["x-riak-vclock"]
    for report in ("local", "copies"):
        assert json.loads((await client.get(f"/admin/{report}/b/k")).body)["context"] == context


async def test_context_from_before_flush_does_not_replace_later_write(client):
    before = await stored(client, ANN)
    assert (await client.ask("POST", f"{CARTS}/flush", body=b"")).status == 204
    await client.put(ANN)
    assert "x-dynamo-warning" not in (await client.put(ANN, X_Riak_Vclock=before)).headers
    assert (await client.get(ANN)).status == 300


async def test_client_raises_for_context_from_another_key(node):
    async with serving(node) as server, Client([f"http://127.0.0.1:{server.port}"]) as client:
        carts = client.bucket("carts")
        await carts.put_many({"ann": b"milk", "bob": b"beer"})
        [bob] = await carts.get_many(["bob"])
        with pytest.raises(DynamoError, match="different key"):
            await carts.delete_many([("ann", bob.context), ("bob", bob.context)])
        assert not await carts.get("bob")
        with pytest.raises(DynamoError, match="different key"):
            await carts.put_many([Put("ann", b"beer", bob.context)])
        with pytest.raises(BadRequest, match="different key"):
            await carts.delete("ann", context=bob.context)
        assert (await carts.get("ann")).value.body == b"milk"

        await client.create_bucket_type("maps", {"datatype": "map"})
        await client.activate_bucket_type("maps")
        ann, bob = map(client.bucket("users", bucket_type="maps").map, ("ann", "bob"))
        for one in (ann, bob):
            await one.update({"name": "x", "admin": True})
        changes = {"name": None, "admin": False, "city": "Oslo"}
        with pytest.raises(BadRequest, match="different key"):
            await ann.update(changes, context=(await bob.get()).context)
        assert (await ann.get()).value == {"name": "x", "admin": True}
