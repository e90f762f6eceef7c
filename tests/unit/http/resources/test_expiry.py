"""TTLs, touches and session tokens over HTTP, on one node whose clock the test sets."""

import json

import pytest

from tests.unit.http import nodes

K = "/buckets/b/keys/k"
M = "/types/multi/buckets/b/keys/k"
TTL, SESSION = "x-dynamo-ttl", "x-dynamo-session"
NEW = {SESSION: "new"}


@pytest.fixture
def wait(monkeypatch):
    """Sets the wall clock forward by some seconds."""
    return lambda s: monkeypatch.setattr(nodes, "STARTED_AT_MS", nodes.STARTED_AT_MS + 1000 * s)


async def set_properties(client, **properties):
    body = json.dumps({"props": properties}).encode()
    return await client.put("/buckets/b/props", body, **{"Content-Type": "application/json"})


async def listed(client):
    keys, buckets = (
        await client.get("/buckets/b/keys?keys=true"),
        await client.get("/buckets?buckets=true"),
    )
    return json.loads(keys.body)["keys"], json.loads(buckets.body)["buckets"]


async def test_value_is_readable_and_listed_until_expiry(node, client, wait):
    assert (await client.put(f"{K}?ttl_s=60.5", b"v")).headers[TTL] == "60.500"
    wait(60)
    response = await client.get(K)
    assert (response.body, response.headers[TTL], await listed(client)) == (
        b"v",
        "0.500",
        (["k"], ["b"]),
    )
    assert (await client.get(K, **{"If-None-Match": response.headers["etag"]})).headers[
        TTL
    ] == "0.500"
    wait(1)
    response = await client.get(K)
    assert (response.status, response.headers["x-dynamo-expired"]) == (404, "true")
    assert await listed(client) == ([], [])
    assert (await client.put(K, b"new", **{"If-None-Match": "*"})).status == 204
    assert TTL not in (await client.get(K)).headers
    await client.get(f"{K}2")
    counted = node.stats.counters
    assert (counted.read_hits, counted.read_misses, counted.read_expired) == (3, 2, 1)


async def test_request_overrides_bucket_ttl_and_jitter(client):
    assert (await set_properties(client, ttl_s=60, ttl_jitter=0.1)).status == 204
    drawn = [float((await client.put(K, b"v")).headers[TTL]) for _ in range(40)]
    assert 54 <= min(drawn) < 56 < 64 < max(drawn) <= 66
    assert (await client.put(f"{K}?ttl_jitter=0", b"v")).headers[TTL] == "60.000"
    assert 9 <= float((await client.put(f"{K}?ttl_s=10&returnbody=true", b"v")).headers[TTL]) <= 11
    assert TTL not in (await client.put(f"{K}?ttl_s=0", b"v")).headers


async def test_siblings_expire_independently(client, wait):
    for ttl_s in (5, 50, 500):
        await client.put(f"{M}?ttl_s={ttl_s}", b"%d" % ttl_s)
    tag = (await client.get(M)).headers["etag"]
    wait(10)
    response = await client.get(M, **{"Accept": "multipart/mixed", "If-None-Match": tag})
    assert response.status == 300
    assert [b"TTL: 40.000" in response.body, response.body.count(b"X-Dynamo-TTL")] == [True, 2]
    wait(100)
    assert (await client.get(M)).body == b"500"


@pytest.mark.parametrize("path", [K, M])
async def test_touch_changes_only_expiry(client, wait, path):
    await client.put(path, b"v")
    before = await client.get(path)
    touched = await client.ask("POST", f"{path}/touch?ttl_s=10")
    assert (touched.status, touched.headers[TTL]) == (204, "10.000")
    wait(9)
    await client.ask("POST", f"{path}/touch?ttl_s=0")
    wait(9)
    after = await client.get(path)
    assert (after.body, after.headers["etag"]) == (b"v", before.headers["etag"])
    await client.put(path, b"new", **{"X-Riak-Vclock": before.headers["x-riak-vclock"]})
    assert (await client.get(path)).body == b"new"


async def test_touch_of_missing_deleted_or_expired_key_returns_404(client, wait):
    await client.put(f"{K}1", b"v")
    await client.ask("DELETE", f"{K}1")
    await client.put(f"{K}2?ttl_s=1", b"v")
    wait(1)
    for number in range(3):
        assert (await client.ask("POST", f"{K}{number}/touch?ttl_s=10")).status == 404
        assert (await client.get(f"{K}{number}")).status == 404


async def test_deleted_expired_value_stays_deleted_when_clock_goes_back(client, wait):
    await client.put(f"{K}?ttl_s=1", b"v")
    wait(100)
    assert (await client.ask("DELETE", K)).status == 404
    wait(-100)
    assert (await client.get(K)).status == 404


async def test_invalid_ttl_or_token_returns_400_and_stores_nothing(client):
    ttls = ["-1", "315360001", "soon", "", "nan", "inf", "1e99", "0.0001", "1_0", "%D9%A1"]
    queries = [f"ttl_s={one}" for one in ttls] + ["ttl_s=1&ttl_jitter=1", "ttl_jitter=0.1", "ttl=1"]
    for query in queries:
        response = await client.put(f"{K}?{query}", b"v")
        assert (response.status, b"ttl_" in response.body) == (400, True), query
    for method, path in (("GET", "?ttl_s=1"), ("DELETE", "?ttl_s=1"), ("POST", "/touch")):
        assert (await client.ask(method, K + path)).status == 400
    assert (await client.put(K, b"v", **{SESSION: "stale"})).status == 400
    assert (await set_properties(client, ttl_s="soon")).status == 400
    assert (await client.get(K)).status == 404


async def test_response_includes_session_token_when_request_has_one(client):
    token = (await client.put(K, b"v", **NEW)).headers[SESSION]
    tokens = {token}
    for method, path, status in (
        ("POST", "/touch?ttl_s=9", 204),
        ("DELETE", "", 204),
        ("GET", "", 404),
    ):
        response = await client.ask(method, K + path, headers={SESSION: token})
        assert response.status == status
        tokens.add(token := response.headers[SESSION])
    assert len(tokens) == 3
    assert SESSION not in (await client.get(K)).headers
