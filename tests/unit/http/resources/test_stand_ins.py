"""HTTP responses and client warnings for keys whose only primary is unreachable."""

import base64
import json

import pytest

from dynamo import TEXT, Client, PartialResultWarning, StandInWarning
from dynamo.core.encoding.codec import encode_context
from dynamo.errors import QuorumError
from tests.support.http_client import PLAIN, serving
from tests.unit.http.nodes import add_members, running

pytestmark = pytest.mark.core

SLOPPY = "sloppy_condition=true"
IF_ABSENT = {**PLAIN, "If-None-Match": "*"}
JSON = {"Content-Type": "application/json"}


@pytest.fixture
async def node():
    async with running() as node:
        await node.bucket_types.create(b"sets", {"datatype": "set"})
        await node.bucket_types.activate(b"sets")
        await node.bucket_types.create(b"maps", {"datatype": "map"})
        await node.bucket_types.activate(b"maps")
        add_members(node, n2=tuple(range(7)))
        yield node


@pytest.fixture
async def python_client(node):
    async with serving(node) as server, Client([f"http://127.0.0.1:{server.port}"]) as client:
        yield client


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (("HEAD", "/buckets/b/keys/k"), 404),
        (("DELETE", "/types/lww/buckets/b/keys/k"), 404),
        (("DELETE", "/types/multi/buckets/b/keys/k"), 404),
        (("POST", "/buckets/b/keys/k/touch?ttl_s=9"), 404),
        (("PUT", f"/buckets/b/keys/k?{SLOPPY}", {**PLAIN, "If-Match": "*"}, b"x"), 412),
        (("PUT", f"/types/multi/buckets/b/keys/k?{SLOPPY}", IF_ABSENT, b"x"), 204),
        (("POST", "/types/sets/buckets/b/datatypes/k", JSON, b'{"remove":"x"}'), 412),
        (("POST", "/types/counters/buckets/b/datatypes/k?returnbody=true", JSON, b"1"), 200),
        (("POST", "/types/counters/buckets/b/datatypes", JSON, b"1"), 201),
    ],
)
async def test_response_reports_zero_primaries(client, request_, status):
    response = await client.ask(*request_)
    assert (response.status, response.headers.get("x-dynamo-primaries")) == (status, "0")


async def test_rendered_datatype_is_not_stored_unless_a_primary_can_be_asked(client):
    path = "/buckets/b/keys/k/versions"
    context = json.loads((await client.get(path)).body)["context"]
    entry = {"value": "5", "content_type": "application/riak_counter", "context": context}
    assert (await client.ask("PUT", path, JSON, json.dumps(entry).encode())).status == 503
    assert (await client.get(path)).status == 404


async def test_removal_of_an_unreachable_item_is_told_to_retry_after_healing(client):
    context = base64.b64encode(encode_context({b"primary!": 1})).decode()
    removal = json.dumps({"remove": "x", "context": context}).encode()
    response = await client.ask("POST", "/types/sets/buckets/b/datatypes/k", JSON, removal)
    assert (response.status, response.headers["x-dynamo-definite"]) == (503, "true")
    reason, remedy = response.body.decode().splitlines()
    assert reason == "no reachable replica has seen this context; read the key again"
    assert "after the partition heals" in remedy


@pytest.mark.parametrize(
    ("path", "result"),
    [
        ("/buckets/b/count?", {"count": 0}),
        ("/buckets/b/keys?keys=true&prefix=k&", {"keys": []}),
        ("/buckets/b/keys?keys=stream&", {"keys": []}),
        ("/buckets?buckets=true&", {"buckets": []}),
        ("/buckets?buckets=stream&", {"buckets": []}),
    ],
)
async def test_listing_without_primaries_fails_or_is_marked(client, path, result):
    refused = await client.get(f"{path}allow_partial=false")
    assert (refused.status, refused.headers["x-dynamo-error"]) == (503, "quorum-not-met")
    assert "allow_partial=true" in refused.text
    marked = await client.get(f"{path}allow_partial=true")
    assert json.loads(marked.body) == {**result, "partial": True}


@pytest.mark.parametrize(
    "ask",
    [
        lambda client, **options: client.bucket("b").count_keys(**options),
        lambda client, **options: anext(client.bucket("b").list_keys(**options), None),
        lambda client, **options: anext(client.list_buckets(**options), None),
    ],
)
async def test_client_raises_or_warns_if_listing_is_incomplete(python_client, ask):
    with pytest.raises(QuorumError):
        await ask(python_client)
    with pytest.warns(PartialResultWarning):
        await ask(python_client, allow_partial=True)


async def test_bulk_put_reports_zero_primaries_per_key(client):
    response = await client.ask(
        "POST", "/buckets/b/bulk/put", JSON, b'{"keys":[{"key":"k","value":"x"}]}'
    )
    assert [one["primaries"] for one in json.loads(response.body)["results"]] == [0]


async def test_put_and_delete_warn_of_possible_older_value(python_client):
    bucket = python_client.bucket("b", codec=TEXT)
    for write in (bucket.put("k", "x"), bucket.put_many({"l": "x"})):
        with pytest.warns(StandInWarning, match="older value"):
            await write
    seen = await bucket.get("k")
    with pytest.warns(StandInWarning, match="older value"):
        assert await bucket.delete("k", context=seen.context)


@pytest.mark.parametrize("query", ["", "?pr=1", "?pw=1"])
async def test_delete_without_context_is_refused_and_suggests_no_weaker_quorum(client, query):
    await client.put("/buckets/b/keys/k", b"x")
    response = await client.ask("DELETE", f"/buckets/b/keys/k{query}")
    assert (response.status, response.headers["x-dynamo-definite"]) == (503, "true")
    assert "weaker" not in response.headers["x-dynamo-explanation"]
    bulk = await client.ask("POST", f"/buckets/b/bulk/delete{query}", JSON, b'{"keys":["k"]}')
    [result] = json.loads(bulk.body)["results"]
    assert (result["status"], result["definite"]) == (503, True)
    assert "weaker" not in result["explanation"]
    assert (await client.get("/buckets/b/keys/k")).text == "x"


async def test_delete_with_context_suggests_a_weaker_quorum(client):
    stored = await client.put("/buckets/b/keys/k?returnbody=true", b"x")
    context = stored.headers["x-riak-vclock"]
    for path, headers, document in (
        ("keys/k", {"X-Riak-Vclock": context}, {}),
        ("keys/k/versions", JSON, {"context": context}),
    ):
        body = json.dumps(document).encode()
        response = await client.ask("DELETE", f"/buckets/b/{path}?pw=1", headers, body)
        assert response.headers["x-dynamo-explanation"].endswith("pw=0")
    body = json.dumps({"keys": [{"key": "k", "context": context}]}).encode()
    bulk = await client.ask("POST", "/buckets/b/bulk/delete?pw=1", JSON, body)
    assert json.loads(bulk.body)["results"][0]["explanation"].endswith("pw=0")


async def test_delete_without_context_warns_if_last_write_wins(python_client):
    bucket = python_client.bucket("b", bucket_type="lww", codec=TEXT)
    with pytest.warns(StandInWarning, match="older value"):
        await bucket.put_many({"k": "x", "l": "x"})
    with pytest.warns(StandInWarning, match="older value"):
        assert await bucket.delete("k")
    with pytest.warns(StandInWarning, match="older value"):
        assert await bucket.delete_many(["l"]) == [True]


async def test_precautionary_delete_does_not_report_a_value(python_client):
    bucket = python_client.bucket("b", bucket_type="lww", codec=TEXT)
    with pytest.warns(StandInWarning, match="older value"):
        assert await bucket.delete("k") is False
    with pytest.warns(StandInWarning, match="older value"):
        assert await bucket.delete_many(["l"]) == [False]


async def test_writes_that_could_hide_a_value_are_not_applied(python_client):
    bucket = python_client.bucket("b", codec=TEXT)
    create = bucket.put("k", "x", if_none_match=True, sloppy_condition=True)
    for write in (bucket.update("k", pytest.fail, sloppy_quorum=True), create):
        with pytest.raises(QuorumError) as refused:
            await write
        assert (refused.value.what, refused.value.definite) == ("PR", True)
    with pytest.warns(StandInWarning):
        assert await bucket.get_or_load("k", lambda: "loaded") == "loaded"
    assert not await bucket.get("k", allow_partial=True)


async def first_result(results):
    async for _, result in results:
        if isinstance(result, Exception):
            raise result
        return result


@pytest.mark.parametrize(
    "read",
    [
        lambda bucket, **options: bucket("default").get("k", **options),
        lambda bucket, **options: first_result(bucket("default").get_each(["k"], **options)),
        lambda bucket, **options: bucket("counters").counter("k").get(**options),
        lambda bucket, **options: bucket("sets").set("k").get(**options),
        lambda bucket, **options: bucket("sets").set("k").page(**options),
        lambda bucket, **options: bucket("maps").map("k").fields("a", **options),
        lambda bucket, **options: bucket("maps").map("partly").fields("a", "b", **options),
    ],
)
async def test_miss_raises_unless_the_caller_accepts_stand_ins(python_client, read):
    def bucket(bucket_type):
        return python_client.bucket("b", bucket_type=bucket_type)

    await bucket("maps").map("partly").update({"a": "1"})
    assert await bucket("maps").map("partly").fields("a")
    with pytest.raises(QuorumError, match="allow_partial=True") as refused:
        await read(bucket)
    assert refused.value.definite
    assert not (await read(bucket, allow_partial=True)).reached_primary


async def test_stand_ins_can_confirm_a_member_but_not_its_absence(python_client):
    members = python_client.bucket("b", bucket_type="sets").set("k")
    await members.add("new")
    with pytest.warns(StandInWarning):
        assert await members.contains("new")
    with pytest.raises(QuorumError):
        await members.contains("old")


async def test_conditional_put_accepts_the_read_quorums_that_a_node_may_suggest(python_client):
    bucket = python_client.bucket("b", bucket_type="multi", codec=TEXT)
    condition = {"if_none_match": True, "sloppy_condition": True}
    with pytest.raises(QuorumError, match="pr=0"):
        await bucket.put_returning("k", "x", pr=1, **condition)
    assert await bucket.put_returning("k", "x", pr=0, **condition)


async def test_condition_names_its_majority_and_the_way_to_give_it_up(python_client):
    bucket = python_client.bucket("b", bucket_type="multi", codec=TEXT)
    with pytest.raises(QuorumError, match=r"majority.*sloppy_condition=true") as refused:
        await bucket.put("k", "x", if_none_match=True)
    assert refused.value.definite


@pytest.mark.parametrize("options", [{}, {"sloppy_quorum": True}])
@pytest.mark.parametrize("bucket_type", ["default", "multi", "lww"])
async def test_update_without_resolver_needs_a_majority(python_client, bucket_type, options):
    bucket = python_client.bucket("b", bucket_type=bucket_type, codec=TEXT)
    await bucket.put_returning("k", "x")
    with pytest.raises(QuorumError, match="pass resolve=") as refused:
        await bucket.update("k", str.upper, **options)
    assert refused.value.definite
    assert "sloppy_condition" not in refused.value.explanation
    assert (await bucket.get("k")).value == "x"


async def test_update_without_resolver_does_not_decide_on_a_value_from_stand_ins(python_client):
    bucket = python_client.bucket("b", codec=TEXT)
    await bucket.put_returning("k", "x")
    with pytest.raises(QuorumError):
        await bucket.update("k", pytest.fail)


@pytest.mark.parametrize("bucket_type", ["default", "multi"])
async def test_update_with_resolver_needs_no_primary(python_client, bucket_type):
    bucket = python_client.bucket("b", bucket_type=bucket_type, codec=TEXT, resolve=max)
    assert await bucket.update("k", str) == "None"
    assert await bucket.update("k", str.upper) == "NONE"


@pytest.mark.parametrize(
    "ask",
    [
        lambda client: (
            client.bucket("b", bucket_type="sets").set("k").contains("x", allow_partial=True)
        ),
        lambda client: client.bucket("b", bucket_type="sets").set("k").count(allow_partial=True),
        lambda client: client.bucket("b", bucket_type="counters").counter("k").increment(),
    ],
)
async def test_result_without_primaries_field_warns(python_client, ask):
    with pytest.warns(StandInWarning):
        await ask(python_client)
