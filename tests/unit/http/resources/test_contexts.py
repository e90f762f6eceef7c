"""A context holds for the key that it was read from, wherever it is given out or taken."""

import base64
import json

import pytest

from dynamo import Client, UsageWarning
from dynamo.api.contexts import ContextBinder, context_for_key
from dynamo.core.encoding.codec import bind_context_to_key, decode_context, encode_context
from dynamo.core.ids import Key
from dynamo.core.versioning.siblings import ShortContext
from tests.support.http_client import serving

CARTS = "/types/multi/buckets/carts"
ANN, BOB = f"{CARTS}/keys/ann", f"{CARTS}/keys/bob"


async def stored(talk, path):
    return (await talk.put(f"{path}?returnbody=true")).headers["x-riak-vclock"]


@pytest.mark.parametrize(
    "other",
    [BOB, "/buckets/carts/keys/ann", "/types/multi/buckets/cart/keys/sann"],
)
async def test_a_write_with_the_context_of_another_key_replaces_nothing(talk, other):
    await talk.put(ANN)
    told = await talk.put(ANN, X_Riak_Vclock=await stored(talk, other))
    assert (told.status, "x-dynamo-warning" in told.headers) == (204, True)
    both = await talk.get(ANN)
    assert both.status == 300
    told = await talk.put(ANN, X_Riak_Vclock=both.headers["x-riak-vclock"])
    assert "x-dynamo-warning" not in told.headers
    assert (await talk.get(ANN)).status == 200


@pytest.mark.parametrize("path", [ANN, "/buckets/newest/keys/ann"])
async def test_a_delete_with_it_stores_nothing_and_says_so(talk, path):
    before = await stored(talk, path)
    told = await talk.ask("DELETE", path, {"X-Riak-Vclock": await stored(talk, BOB)})
    assert (told.status, "x-dynamo-warning" in told.headers) == (204, True)
    assert (await talk.get(path)).headers["x-riak-vclock"] == before


@pytest.mark.parametrize(("key_hash", "statuses"), [(b"", (204, 200)), (b"anothers", (409, 200))])
async def test_the_same_dots_count_unbound_but_not_from_another_key(talk, key_hash, statuses):
    dots = decode_context(base64.b64decode(await stored(talk, ANN)))
    context = base64.b64encode(bind_context_to_key(encode_context(dots), key_hash)).decode()
    told = await talk.put(ANN, X_Riak_Vclock=context, X_Riak_If_Not_Modified=context)
    assert (told.status, (await talk.get(ANN)).status) == statuses


async def test_a_short_context_is_still_known_as_one(node):
    key, heads = Key(b"t", b"b", b"k"), ShortContext({b"an actor": 7})
    encoded = ContextBinder(node).bind_to_key(key, encode_context(heads))
    covered = context_for_key(key, decode_context(encoded))
    assert (type(covered), covered) == (ShortContext, heads)


@pytest.mark.parametrize("size_bytes", [1, 2**21])
async def test_reads_and_reports_give_the_same_context(talk, size_bytes):
    await talk.put("/buckets/b/keys/k", bytes(size_bytes))
    context = (await talk.get("/buckets/b/keys/k")).headers["x-riak-vclock"]
    for report in ("local", "copies"):
        assert json.loads((await talk.get(f"/admin/{report}/b/k")).body)["context"] == context


async def test_a_context_from_before_a_flush_replaces_no_later_write(talk):
    before = await stored(talk, ANN)
    assert (await talk.ask("POST", f"{CARTS}/flush", body=b"")).status == 204
    await talk.put(ANN)
    assert "x-dynamo-warning" not in (await talk.put(ANN, X_Riak_Vclock=before)).headers
    assert (await talk.get(ANN)).status == 300


async def test_the_client_warns_of_it_in_bulk_requests_and_data_types(node):
    async with serving(node) as server, Client([f"http://127.0.0.1:{server.port}"]) as client:
        carts = client.bucket("carts")
        await carts.put_many({"ann": b"milk", "bob": b"beer"})
        [bob] = await carts.get_many(["bob"])
        with pytest.warns(UsageWarning, match="another key"):
            deleted = await carts.delete_many([("ann", bob.context), ("bob", bob.context)])
        assert deleted == [False, True]
        with pytest.warns(UsageWarning, match="another key"):
            assert not await carts.delete("ann", context=bob.context)
        assert await carts.get("ann")

        await client.create_bucket_type("maps", {"datatype": "map"})
        await client.activate_bucket_type("maps")
        ann, bob = map(client.bucket("users", bucket_type="maps").map, ("ann", "bob"))
        for one in (ann, bob):
            await one.update({"name": "x", "admin": True})
        changes = {"name": None, "admin": False, "city": "Oslo"}
        with pytest.warns(UsageWarning, match="another key"):
            await ann.update(changes, context=(await bob.get()).context)
        assert (await ann.get()).value == {"name": "x", "admin": True, "city": "Oslo"}
