"""Each key of a bulk request behaves as it would in a separate request."""

import asyncio
import json
from base64 import b64encode

import pytest

from dynamo.core.bulk.bulk import BYTES_MAX, KEYS_MAX
from dynamo.core.users.permissions import Permission
from tests.support.http_client import connected, serving, serving_client
from tests.unit.http import nodes
from tests.unit.http.authenticated import front_end
from tests.unit.http.nodes import HeldReads, add_members, running, until

B = "/buckets/b"
M = "/types/multi/buckets/b"
LWW = "/types/lww/buckets/b"


async def send(client, path, keys, headers=()):
    return await client.ask("POST", path, headers, json.dumps({"keys": keys}).encode())


async def bulk(client, path, keys, headers=()):
    response = await send(client, path, keys, headers)
    assert response.status == 200, response.body
    answer = json.loads(response.body)
    assert answer["failed"] == sum("error" in result for result in answer["results"])
    return answer["results"]


def pairs(**values):
    return [{"key": key, "value": value} for key, value in values.items()]


def statuses(results):
    return [result["status"] for result in results]


def texts(result):
    return sorted(value["value"] for value in result["values"])


async def test_bulk_put_get_and_delete(client):
    assert await bulk(client, f"{B}/bulk/put", pairs(a="é", b="")) == [
        {"key": "a", "status": 204},
        {"key": "b", "status": 204},
    ]
    a, missing, b = await bulk(client, f"{B}/bulk/get", ["a", "x", {"key": "b"}])
    alone = await client.get(f"{B}/keys/a")
    absent = (await client.get(f"{B}/keys/x")).headers["x-dynamo-context"]
    assert (texts(a), texts(b)) == (["é"], [""])
    assert missing == {"key": "x", "status": 404, "context": absent}
    assert (alone.text, alone.headers["x-riak-vclock"]) == ("é", a["context"])
    assert statuses(await bulk(client, f"{B}/bulk/delete", ["a", "x"])) == [204, 404]
    [deleted] = await bulk(client, f"{B}/bulk/get", ["a"])
    assert (deleted["status"], "context" in deleted, "values" in deleted) == (404, True, False)
    assert await bulk(client, f"{B}/bulk/get", []) == []


async def test_bulk_get_and_put_round_trip_metadata(client):
    headers = {
        "Content-Type": "image/png",
        "Content-Encoding": "br",
        "X-Riak-Meta-Author": "ren\udce9",
        "X-Riak-Index-Year_int": "1, 2",
        "Link": '</buckets/c/keys/%FF>; riaktag="t"',
    }
    await client.ask("PUT", f"{B}/keys/%FF", headers, b"\xff\0")
    [found] = await bulk(client, f"{B}/bulk/get", [{"key_base64": "/w=="}])
    [value] = found["values"]
    assert (found["key_base64"], value["value_base64"]) == ("/w==", b64encode(b"\xff\0").decode())
    del value["modified_at_ms"]
    await bulk(client, f"{B}/bulk/put", [{"key": "copy", **value}])
    first, copy = await client.get(f"{B}/keys/%FF"), await client.get(f"{B}/keys/copy")
    for response in (first, copy):
        del response.headers["etag"], response.headers["x-riak-vclock"]
    assert copy == first


async def test_bulk_returns_siblings_and_honors_context(client):
    await bulk(client, f"{M}/bulk/put", pairs(k="milk") + pairs(k="bread"))
    seen, again = await bulk(client, f"{M}/bulk/get", ["k", "k"])
    assert (seen["status"], texts(seen), again) == (300, ["bread", "milk"], seen)
    await client.put(f"{M}/keys/k", b"eggs")
    await bulk(client, f"{M}/bulk/put", [{"key": "k", "value": "both", "context": seen["context"]}])
    [after] = await bulk(client, f"{M}/bulk/get", ["k"])
    assert texts(after) == ["both", "eggs"]
    await client.put(f"{M}/keys/k", b"tea")
    await bulk(client, f"{M}/bulk/delete", [{"key": "k", "context": after["context"]}])
    [last] = await bulk(client, f"{M}/bulk/get", ["k"])
    assert {value.get("value", value.get("deleted")) for value in last["values"]} == {"tea", True}


async def test_duplicate_keys_are_written_in_order(client):
    await bulk(client, f"{B}/bulk/put", pairs(a="1", b="1") + pairs(a="2") + pairs(a="3", b="2"))
    assert [*map(texts, await bulk(client, f"{B}/bulk/get", ["a", "b"]))] == [["3"], ["2"]]
    assert statuses(await bulk(client, f"{B}/bulk/delete", ["a", "a"])) == [204, 404]


async def test_per_value_ttl_overrides_request_ttl(client, monkeypatch):
    values = [
        *pairs(a="v"),
        *({"key": f"{ttl_s}", "value": "v", "ttl_s": ttl_s} for ttl_s in (0, 90)),
    ]
    stored = await bulk(client, f"{B}/bulk/put?ttl_s=60", values)
    assert [result.get("ttl_s") for result in stored] == [60, None, 90]
    monkeypatch.setattr(nodes, "STARTED_AT_MS", nodes.STARTED_AT_MS + 61_000)
    found = await bulk(client, f"{B}/bulk/get", ["a", "0", "90"])
    assert (statuses(found), found[2]["values"][0]["ttl_s"]) == ([404, 200, 200], 29)


async def test_bulk_get_returns_datatype_as_object(client):
    path = "/types/counters/buckets/b"
    await client.ask("POST", f"{path}/datatypes/k", {"Content-Type": "application/json"}, b"5")
    [[value]] = [result["values"] for result in await bulk(client, f"{path}/bulk/get", ["k"])]
    assert (value["value"], value["content_type"]) == ("5", "application/riak_counter")
    assert statuses(await bulk(client, f"{path}/bulk/delete", ["k"])) == [204]


async def test_invalid_item_does_not_fail_others():
    wrong = [
        {"key": ""},
        {"key": "\ud800"},
        {"key_base64": "YQ=="},
        {"value": None},
        {"context": "YQ=="},
        {"ttl_s": -1},
        {"content_type": "text"},
        {"content_type": "text/plain\r\nSet-Cookie: a"},
        {"content_encoding": "\n"},
        {"meta": {"a": "\r\nb: c"}},
        {"meta": {"a: b": "c"}},
        {"meta": {"a": "1", "A": "2"}},
        {"meta": {"a": "x" * 40_000}},
        {"indexes": [["a_int", "x"]]},
        {"links": [["b", "", "t"]]},
    ]
    items = [{"key": "k", "value": "v", **fields} for fields in wrong]
    async with running(object_bytes_max=1000) as node, serving_client(node) as client:
        results = await bulk(client, f"{B}/bulk/put", [*items, *pairs(k="x" * 1000, good="v")])
        assert statuses(results) == [400] * len(wrong) + [413, 204]
        assert all(result["definite"] for result in results[:-1])
        assert statuses(await bulk(client, f"{B}/bulk/get", ["k", "", "good"])) == [404, 400, 200]


@pytest.mark.parametrize(
    ("path", "keys", "headers", "status"),
    [
        (f"{B}/bulk/put", pairs(a="v") * (KEYS_MAX + 1), {}, 400),
        (f"{B}/bulk/put", [*pairs(a="v"), {"key": "b", "value": 1}], {}, 400),
        (f"{B}/bulk/put", [{"key": "a", "value": "v", "ttl": 5}], {}, 400),
        (f"{B}/bulk/put", pairs(a="v"), {"If-None-Match": "*"}, 400),
        (f"{B}/bulk/put", pairs(a="v"), {"X-Dynamo-Session": "new"}, 400),
        (f"{B}/bulk/put?w=2", pairs(a="v"), {}, 400),
        (f"{B}/bulk/put?returnbody=true", pairs(a="v"), {}, 400),
        (f"{B}/bulk/get?ttl_s=5", ["a"], {}, 400),
        (f"{B}/bulk/put", pairs(a="v" * BYTES_MAX), {}, 413),
        ("/types/none/buckets/b/bulk/put", pairs(a="v"), {}, 404),
    ],
)
async def test_invalid_request_stores_nothing(node, client, path, keys, headers, status):
    assert (await send(client, path, keys, headers)).status == status
    assert node.stats.counters.node_puts == 0


async def test_response_size_is_bounded_for_repeated_key(client):
    await client.put(f"{B}/keys/k", b"x" * (BYTES_MAX // 3))
    assert statuses(await bulk(client, f"{B}/bulk/get", ["k"] * 4)) == [200, 200, 413, 413]


async def test_each_result_reports_unreachable_primaries(node, client):
    add_members(node, n2=(0, 1, 2, 3))
    keys = [f"k{number}" for number in range(12)]
    alone = [await client.get(f"{B}/keys/{key}") for key in keys]
    primaries = [0 if "x-dynamo-primaries" in response.headers else None for response in alone]
    assert set(primaries) == {0, None}
    results = await bulk(client, f"{B}/bulk/get", keys)
    assert [(r["status"], r.get("primaries")) for r in results] == [(404, p) for p in primaries]
    deleted = await bulk(client, f"{B}/bulk/delete", keys)
    assert [(result["status"], result.get("definite")) for result in deleted] == [
        (503, True) if none == 0 else (404, None) for none in primaries
    ]
    deleted = await bulk(client, f"{LWW}/bulk/delete", keys)
    results = await bulk(client, f"{LWW}/bulk/get", keys)
    assert {result.get("primaries") for result in results} == {0, None}
    assert [(r["status"], r.get("primaries")) for r in deleted] == [
        (404, result.get("primaries")) for result in results
    ]
    stored = await bulk(client, f"{B}/bulk/put?pw=1", [{"key": key, "value": ""} for key in keys])
    assert [(result["status"], result.get("definite")) for result in stored] == [
        (503, True) if none == 0 else (204, None) for none in primaries
    ]


async def test_each_key_counts_for_the_rate_limit():
    async with front_end() as at:
        login = await at.user((Permission.PUT,), requests_per_s=3)
        items = [{"key": f"{number}", "value": ""} for number in range(100)]
        results = await bulk(at.client, f"{B}/bulk/put", items, login)
    assert (statuses(results)[:3], results[-1]["status"]) == ([204] * 3, 429)
    assert (results[-1]["definite"], results[-1]["retry_after_s"] > 0) == (True, True)


async def test_each_key_counts_for_admission():
    async with (
        running(requests_in_flight_max=10) as node,
        serving(node) as server,
        connected(server) as one,
        connected(server) as other,
    ):
        held = HeldReads(node)
        reading = asyncio.create_task(bulk(one, f"{B}/bulk/get", ["k"] * 10))
        await until(lambda: held.waiting)
        page = b'{"keys": ["k"]}'
        assert (await other.ask("POST", f"{B}/bulk/get", {}, page)).status == 503
        held.let_go.set()
        await reading
        assert (await other.get(f"{B}/keys/k")).status == 404
