"""What the requests for the objects of a consistent bucket look like in HTTP."""

import json

import pytest

from tests.support.http_client import PLAIN

BUCKET = "/types/one/buckets/b"
K = f"{BUCKET}/keys/k"


@pytest.fixture(autouse=True)
async def consistent_type(node):
    await node.bucket_types.create(b"one", {"consistent": True, "n_val": 1})
    await node.bucket_types.activate(b"one")


async def test_a_write_needs_the_current_context_or_etag(talk):
    first = (await talk.put(f"{K}?returnbody=true", b"1")).headers
    assert (await talk.put(K, b"blind")).status == 412
    assert (await talk.put(K, b"2", X_Riak_Vclock=first["x-riak-vclock"])).status == 204
    assert (await talk.put(K, X_Riak_Vclock=first["x-riak-vclock"])).status == 412
    assert (await talk.put(K, If_Match=first["etag"])).status == 412
    assert (await talk.put(K, X_Riak_If_Not_Modified=first["x-riak-vclock"])).status == 409
    assert (await talk.ask("DELETE", K, {"If-Match": first["etag"]})).status == 412
    second = await talk.get(K)
    assert second.body == b"2"
    assert (await talk.get(K, If_None_Match=second.headers["etag"])).status == 304
    assert (await talk.ask("DELETE", K, {"If-Match": second.headers["etag"]})).status == 204


async def test_a_deleted_key_looks_as_if_it_was_never_written(talk):
    never = await talk.get(K)
    await talk.put(K)
    assert [(await talk.ask("DELETE", K)).status for _ in range(2)] == [204, 404]
    deleted = await talk.get(K)
    assert (deleted.status, deleted.headers.keys()) == (404, never.headers.keys())


async def test_a_post_creates_a_key_that_a_query_finds(talk):
    made = await talk.ask("POST", f"{BUCKET}/keys", {**PLAIN, "X-Riak-Index-user_bin": "ann"}, b"x")
    name = made.headers["location"].rpartition("/")[2]
    assert json.loads((await talk.get(f"{BUCKET}/index/user_bin/ann")).body)["keys"] == [name]


async def test_a_key_of_a_bulk_request_that_exists_gets_412_and_a_sentence(talk):
    await talk.put(K)
    body = json.dumps({"keys": [{"key": "k", "value": "x"}, {"key": "j", "value": "x"}]}).encode()
    answer = await talk.ask("POST", f"{BUCKET}/bulk/put", {}, body)
    taken, free = json.loads(answer.body)["results"]
    assert (taken["status"], taken["definite"], free["status"]) == (412, True, 204)
    assert "current context" in taken["error"]


async def test_a_refusal_keeps_the_session_and_a_read_counts_as_a_get(node, talk):
    await talk.put(K)
    assert "x-dynamo-session" in (await talk.put(K, X_Dynamo_Session="new")).headers
    await talk.get(K)
    assert (node.stats.counters.node_gets, node.stats.counters.node_puts) == (1, 2)


async def stale_and_current_context(talk, path=K):
    stale = (await talk.put(f"{path}?returnbody=true", b"1")).headers["x-riak-vclock"]
    current = await talk.put(f"{path}?returnbody=true", b"2", X_Riak_Vclock=stale)
    return stale, current.headers["x-riak-vclock"]


@pytest.mark.parametrize(("method", "more"), [("DELETE", {}), ("POST", {**PLAIN, "If-Match": "*"})])
async def test_every_write_honours_if_not_modified(talk, method, more):
    stale, current = await stale_and_current_context(talk)
    assert (await talk.ask(method, K, {**more, "X-Riak-If-Not-Modified": stale})).status == 409
    assert (await talk.get(K)).body == b"2"
    assert (await talk.ask(method, K, {**more, "X-Riak-If-Not-Modified": current})).status == 204


async def test_a_delete_in_an_ordinary_bucket_honours_if_not_modified(talk):
    stale, _ = await stale_and_current_context(talk, path := "/buckets/b/keys/k")
    assert (await talk.ask("DELETE", path, {"X-Riak-If-Not-Modified": stale})).status == 409


async def test_a_touch_with_a_context_is_refused(talk):
    stale, _ = await stale_and_current_context(talk)
    assert (await talk.ask("POST", f"{K}/touch?ttl_s=9", {"X-Riak-Vclock": stale})).status == 400
    assert "x-dynamo-ttl" not in (await talk.get(K)).headers


async def test_a_412_names_its_remedy_only_in_a_consistent_bucket(talk):
    await talk.put(K)
    other, _ = await stale_and_current_context(talk, ordinary := "/buckets/b/keys/k")
    for refusal in [
        await talk.put(K),
        await talk.put(K, If_None_Match="*", Content_Type="nonsense"),  # checked by a read
        await talk.ask("DELETE", K, {"X-Riak-Vclock": other}),
    ]:
        assert (refusal.status, refusal.headers["content-type"]) == (412, "text/plain")
        assert b"current context" in refusal.body
    assert (await talk.put(ordinary, If_None_Match="*")).headers["content-type"] == "text/html"
