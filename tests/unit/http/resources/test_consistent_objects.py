"""HTTP requests for objects in consistent buckets."""

import json

import pytest

from tests.support.http_client import PLAIN

BUCKET = "/types/one/buckets/b"
K = f"{BUCKET}/keys/k"


@pytest.fixture(autouse=True)
async def consistent_type(node):
    await node.bucket_types.create(b"one", {"consistent": True, "n_val": 1})
    await node.bucket_types.activate(b"one")


async def test_write_requires_current_context_or_etag(client):
    first = (await client.put(f"{K}?returnbody=true", b"1")).headers
    assert (await client.put(K, b"blind")).status == 412
    assert (await client.put(K, b"2", X_Riak_Vclock=first["x-riak-vclock"])).status == 204
    assert (await client.put(K, X_Riak_Vclock=first["x-riak-vclock"])).status == 412
    assert (await client.put(K, If_Match=first["etag"])).status == 412
    assert (await client.put(K, X_Riak_If_Not_Modified=first["x-riak-vclock"])).status == 409
    assert (await client.ask("DELETE", K, {"If-Match": first["etag"]})).status == 412
    second = await client.get(K)
    assert second.body == b"2"
    assert (await client.get(K, If_None_Match=second.headers["etag"])).status == 304
    assert (await client.ask("DELETE", K, {"If-Match": second.headers["etag"]})).status == 204


async def test_deleted_key_looks_like_missing_key(client):
    never = await client.get(K)
    await client.put(K)
    assert [(await client.ask("DELETE", K)).status for _ in range(2)] == [204, 404]
    deleted = await client.get(K)
    assert (deleted.status, deleted.headers.keys()) == (404, never.headers.keys())


async def test_key_created_by_post_is_indexed(client):
    made = await client.ask(
        "POST", f"{BUCKET}/keys", {**PLAIN, "X-Riak-Index-user_bin": "ann"}, b"x"
    )
    name = made.headers["location"].rpartition("/")[2]
    assert json.loads((await client.get(f"{BUCKET}/index/user_bin/ann")).body)["keys"] == [name]


async def test_bulk_put_of_existing_key_returns_412_with_reason(client):
    await client.put(K)
    body = json.dumps({"keys": [{"key": "k", "value": "x"}, {"key": "j", "value": "x"}]}).encode()
    answer = await client.ask("POST", f"{BUCKET}/bulk/put", {}, body)
    taken, free = json.loads(answer.body)["results"]
    assert (taken["status"], taken["definite"], free["status"]) == (412, True, 204)
    assert "current context" in taken["error"]


async def test_rejected_write_returns_session_token_and_requests_are_counted(node, client):
    await client.put(K)
    assert "x-dynamo-session" in (await client.put(K, X_Dynamo_Session="new")).headers
    await client.get(K)
    assert (node.stats.counters.node_gets, node.stats.counters.node_puts) == (1, 2)


async def stale_and_current_context(client, path=K):
    stale = (await client.put(f"{path}?returnbody=true", b"1")).headers["x-riak-vclock"]
    current = await client.put(f"{path}?returnbody=true", b"2", X_Riak_Vclock=stale)
    return stale, current.headers["x-riak-vclock"]


@pytest.mark.parametrize(("method", "more"), [("DELETE", {}), ("POST", {**PLAIN, "If-Match": "*"})])
async def test_every_write_honours_if_not_modified(client, method, more):
    stale, current = await stale_and_current_context(client)
    assert (await client.ask(method, K, {**more, "X-Riak-If-Not-Modified": stale})).status == 409
    assert (await client.get(K)).body == b"2"
    assert (await client.ask(method, K, {**more, "X-Riak-If-Not-Modified": current})).status == 204


async def test_delete_in_ordinary_bucket_honours_if_not_modified(client):
    stale, _ = await stale_and_current_context(client, path := "/buckets/b/keys/k")
    assert (await client.ask("DELETE", path, {"X-Riak-If-Not-Modified": stale})).status == 409


async def test_touch_with_context_is_rejected(client):
    stale, _ = await stale_and_current_context(client)
    assert (await client.ask("POST", f"{K}/touch?ttl_s=9", {"X-Riak-Vclock": stale})).status == 400
    assert "x-dynamo-ttl" not in (await client.get(K)).headers


async def test_412_includes_remedy_only_in_consistent_bucket(client):
    missing = (await client.get(K)).headers["x-dynamo-context"]
    stale, _ = await stale_and_current_context(client)
    await client.put(ordinary := "/buckets/b/keys/k")
    for refusal in [
        await client.put(K),
        await client.put(K, If_None_Match="*", Content_Type="nonsense"),  # checked by a read
        await client.ask("DELETE", K, {"X-Riak-Vclock": stale}),
        await client.ask("DELETE", K, {"X-Riak-Vclock": missing}),
    ]:
        assert (refusal.status, refusal.headers["content-type"]) == (412, "text/plain")
        assert b"current context" in refusal.body
    assert (await client.put(ordinary, If_None_Match="*")).headers["content-type"] == "text/html"
