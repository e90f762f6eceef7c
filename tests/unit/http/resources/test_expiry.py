"""TTLs, touches and session tokens over HTTP, on one node whose clock the test sets."""

import json

import pytest

from dynamo.api.expiry import dormant_ttl_warnings
from tests.unit.http import nodes

K = "/buckets/b/keys/k"
M = "/types/multi/buckets/b/keys/k"
TTL, SESSION = "x-dynamo-ttl", "x-dynamo-session"
NEW = {SESSION: "new"}


@pytest.fixture
def wait(monkeypatch):
    """Sets the wall clock forward by some seconds."""
    return lambda s: monkeypatch.setattr(nodes, "STARTED_AT_MS", nodes.STARTED_AT_MS + 1000 * s)


async def set_properties(talk, **properties):
    body = json.dumps({"props": properties}).encode()
    return await talk.put("/buckets/b/props", body, **{"Content-Type": "application/json"})


async def listed(talk):
    keys, buckets = (
        await talk.get("/buckets/b/keys?keys=true"),
        await talk.get("/buckets?buckets=true"),
    )
    return json.loads(keys.body)["keys"], json.loads(buckets.body)["buckets"]


async def test_a_value_is_read_and_listed_until_it_expires(node, talk, wait):
    assert (await talk.put(f"{K}?ttl_s=60.5", b"v")).headers[TTL] == "60.500"
    wait(60)
    told = await talk.get(K)
    assert (told.body, told.headers[TTL], await listed(talk)) == (b"v", "0.500", (["k"], ["b"]))
    assert (await talk.get(K, **{"If-None-Match": told.headers["etag"]})).headers[TTL] == "0.500"
    wait(1)
    told = await talk.get(K)
    assert (told.status, told.headers["x-dynamo-expired"]) == (404, "true")
    assert await listed(talk) == ([], [])
    assert (await talk.put(K, b"new", **{"If-None-Match": "*"})).status == 204
    assert TTL not in (await talk.get(K)).headers
    await talk.get(f"{K}2")
    counted = node.stats.counters
    assert (counted.read_hits, counted.read_misses, counted.read_expired) == (3, 2, 1)


async def test_a_request_overrides_the_ttl_and_the_jitter_of_its_bucket(talk):
    assert (await set_properties(talk, ttl_s=60, ttl_jitter=0.1)).status == 204
    drawn = [float((await talk.put(K, b"v")).headers[TTL]) for _ in range(40)]
    assert 54 <= min(drawn) < 56 < 64 < max(drawn) <= 66
    assert (await talk.put(f"{K}?ttl_jitter=0", b"v")).headers[TTL] == "60.000"
    assert 9 <= float((await talk.put(f"{K}?ttl_s=10&returnbody=true", b"v")).headers[TTL]) <= 11
    assert TTL not in (await talk.put(f"{K}?ttl_s=0", b"v")).headers


async def test_each_sibling_expires_alone(talk, wait):
    for ttl_s in (5, 50, 500):
        await talk.put(f"{M}?ttl_s={ttl_s}", b"%d" % ttl_s)
    tag = (await talk.get(M)).headers["etag"]
    wait(10)
    told = await talk.get(M, **{"Accept": "multipart/mixed", "If-None-Match": tag})
    assert told.status == 300
    assert [b"TTL: 40.000" in told.body, told.body.count(b"X-Dynamo-TTL")] == [True, 2]
    wait(100)
    assert (await talk.get(M)).body == b"500"


@pytest.mark.parametrize("path", [K, M])
async def test_a_touch_changes_only_the_expiry(talk, wait, path):
    await talk.put(path, b"v")
    before = await talk.get(path)
    touched = await talk.ask("POST", f"{path}/touch?ttl_s=10")
    assert (touched.status, touched.headers[TTL]) == (204, "10.000")
    wait(9)
    await talk.ask("POST", f"{path}/touch?ttl_s=0")
    wait(9)
    after = await talk.get(path)
    assert (after.body, after.headers["etag"]) == (b"v", before.headers["etag"])
    await talk.put(path, b"new", **{"X-Riak-Vclock": before.headers["x-riak-vclock"]})
    assert (await talk.get(path)).body == b"new"


async def test_a_touch_of_a_missing_deleted_or_expired_key_is_404(talk, wait):
    await talk.put(f"{K}1", b"v")
    await talk.ask("DELETE", f"{K}1")
    await talk.put(f"{K}2?ttl_s=1", b"v")
    wait(1)
    for number in range(3):
        assert (await talk.ask("POST", f"{K}{number}/touch?ttl_s=10")).status == 404
        assert (await talk.get(f"{K}{number}")).status == 404


async def test_a_delete_of_an_expired_value_holds_when_the_clock_goes_back(talk, wait):
    await talk.put(f"{K}?ttl_s=1", b"v")
    wait(100)
    assert (await talk.ask("DELETE", K)).status == 404
    wait(-100)
    assert (await talk.get(K)).status == 404


async def test_bad_ttls_and_tokens_are_400_and_store_nothing(talk):
    ttls = ["-1", "315360001", "soon", "", "nan", "inf", "1e99", "0.0001", "1_0", "%D9%A1"]
    queries = [f"ttl_s={one}" for one in ttls] + ["ttl_s=1&ttl_jitter=1", "ttl_jitter=0.1", "ttl=1"]
    for query in queries:
        told = await talk.put(f"{K}?{query}", b"v")
        assert (told.status, b"ttl_" in told.body) == (400, True), query
    for method, path in (("GET", "?ttl_s=1"), ("DELETE", "?ttl_s=1"), ("POST", "/touch")):
        assert (await talk.ask(method, K + path)).status == 400
    assert (await talk.put(K, b"v", **{SESSION: "stale"})).status == 400
    assert (await set_properties(talk, ttl_s="soon")).status == 400
    assert (await talk.get(K)).status == 404


async def test_every_answer_to_a_request_with_a_token_has_the_next(talk):
    token = (await talk.put(K, b"v", **NEW)).headers[SESSION]
    tokens = {token}
    for method, path, status in (
        ("POST", "/touch?ttl_s=9", 204),
        ("DELETE", "", 204),
        ("GET", "", 404),
    ):
        told = await talk.ask(method, K + path, headers={SESSION: token})
        assert told.status == status
        tokens.add(token := told.headers[SESSION])
    assert len(tokens) == 3
    assert SESSION not in (await talk.get(K)).headers


async def test_at_level_1_each_feature_is_refused_and_a_stored_ttl_has_no_effect(node, talk):
    await set_properties(talk, ttl_s=5)
    node.view.level = 1
    refused = [
        await talk.put(f"{K}?ttl_s=1", b"v"),
        await talk.ask("POST", f"{K}/touch"),
        await talk.put(K, b"v", **NEW),
        await talk.get(K, **NEW),
        await set_properties(talk, ttl_s=6),
    ]
    for told in refused:
        assert (told.status, b"dynamo cluster upgrade" in told.body) == (409, True)
    assert (await talk.get(K)).status == 404
    assert TTL not in (await talk.put(K, b"v")).headers
    assert ["'b'" in warning for warning in dormant_ttl_warnings(node)] == [True]
    assert (await set_properties(talk, ttl_s=0)).status == 204
    assert not dormant_ttl_warnings(node)
