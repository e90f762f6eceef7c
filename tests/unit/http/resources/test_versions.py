"""The `versions` route: the paper's get and put as JSON."""

import gzip
import json
import random
from base64 import b64decode, b64encode
from urllib.parse import urlencode
from uuid import UUID

import pytest

from dynamo.api.memory.buffers import Reservation
from dynamo.core.bulk.bulk import BYTES_MAX
from dynamo.core.datatypes.members import selector
from dynamo.core.sizes import UNCHARGED_BYTES_MAX
from dynamo.core.users.permissions import Permission
from dynamo.errors import DeadlineExceeded, OutcomeUnknown
from dynamo.http.failures import reply_for_error
from dynamo.http.json_errors import format_error_for_path
from tests.search import sized
from tests.support.http_client import connected, serving, serving_client
from tests.unit.http.authenticated import front_end
from tests.unit.http.nodes import running

pytestmark = pytest.mark.core

KEY = "/types/multi/buckets/b/keys/k"
VERSIONS = f"{KEY}/versions"
BUCKETS = ["/buckets/b", "/types/multi/buckets/b", "/types/one/buckets/b"]
CURL_HEADERS = {"Content-Type": "application/x-www-form-urlencoded"}


@pytest.fixture
async def consistent_type(node):
    await node.bucket_types.create(b"one", {"consistent": True, "n_val": 1})
    await node.bucket_types.activate(b"one")


async def put(client, path=VERSIONS, headers=(), **fields):
    return await client.ask("PUT", path, CURL_HEADERS | dict(headers), json.dumps(fields).encode())


async def delete(client, path=VERSIONS, headers=(), **fields):
    body = json.dumps(fields).encode()
    return await client.ask("DELETE", path, CURL_HEADERS | dict(headers), body)


def document_of(response):
    assert response.headers["content-type"] == "application/json"
    return json.loads(response.body)


def values_of(response):
    return sorted(
        entry["value"].encode() if "value" in entry else b64decode(entry["value_base64"])
        for entry in document_of(response)["values"]
        if not entry.get("deleted")
    )


def error_of(response):
    """The status and code of an error, which must be JSON and definite."""
    document = document_of(response)
    assert document["code"] == response.headers["x-dynamo-error"]
    assert document["definite"] is True
    assert "<html>" not in document["error"]
    return response.status, document["code"]


async def test_write_with_context_merges_concurrent_values(client):
    await put(client, value="milk")
    conflict = await client.ask("POST", VERSIONS, CURL_HEADERS, b'{"value":"eggs"}')
    assert (conflict.status, values_of(conflict)) == (200, [b"eggs", b"milk"])
    assert document_of(conflict)["clock"] == {"n1": 2}
    merged = await put(client, value="eggs, milk", context=document_of(conflict)["context"])
    assert values_of(merged) == [b"eggs, milk"]
    assert list(document_of(merged)) == ["values", "context", "clock"]


async def test_missing_key_has_a_context_and_no_values(client):
    missing = await client.get(VERSIONS)
    await put(client, value="milk")
    await client.ask("DELETE", KEY)
    deleted = await client.get(VERSIONS)
    assert error_of(missing) == error_of(deleted) == (404, "not-found")
    assert document_of(missing)["values"] == document_of(deleted)["values"] == []
    assert document_of(missing)["context"] != document_of(deleted)["context"]
    assert document_of(deleted)["context"] == (await client.get(KEY)).headers["x-riak-vclock"]


async def read_by_riak_route(client, path):
    """The sorted live values of a key, and its context."""
    response = await client.get(path)
    reads = [response]
    if response.status == 300:
        reads = [await client.get(f"{path}?vtag={tag}") for tag in response.text.split()[1:]]
    live = [read for read in reads if read.status == 200 and "x-riak-deleted" not in read.headers]
    context = response.headers.get("x-riak-vclock", response.headers.get("x-dynamo-context"))
    return sorted(read.body for read in live), context


def random_value(rng):
    """A value, and the field that represents it."""
    if rng.random() < 0.5:
        text = "".join(rng.choices('a"\\\n\0é😀', k=rng.randrange(6)))
        return text.encode(), {"value": text}
    binary = rng.randbytes(rng.randrange(6))
    return binary, {"value_base64": b64encode(binary).decode()}


def context_header(context):
    return {"X-Riak-Vclock": context} if context else {}


@pytest.mark.usefixtures("consistent_type")
@pytest.mark.parametrize("seed", range(sized(2, thorough=30)))
@pytest.mark.parametrize("bucket", BUCKETS)
async def test_both_routes_store_and_return_the_same_values(client, bucket, seed):
    """One random history, with current and stale contexts, is applied to one key per route."""
    rng = random.Random(seed)
    riak_key = f"{bucket}/keys/k"
    json_key = f"{bucket}/keys/versions"
    history = [{riak_key: None, json_key: None}]
    for _ in range(25):
        contexts = rng.choice([history[-1], rng.choice(history)])
        if rng.random() < 0.2:
            for key, context in contexts.items():
                await client.ask("DELETE", key, context_header(context))
        else:
            value, field = random_value(rng)
            expected = await client.put(riak_key, value, **context_header(contexts[riak_key]))
            stored = await put(client, f"{json_key}/versions", context=contexts[json_key], **field)
            assert (expected.status, stored.status) in ((204, 200), (412, 412))
            if stored.status == 200:
                assert value in values_of(stored)
                assert stored.body == (await client.get(f"{json_key}/versions")).body
        values = {}
        latest = {}
        for key in contexts:
            values[key], latest[key] = await read_by_riak_route(client, key)
            read = await client.get(f"{key}/versions")
            assert read.status == (200 if values[key] else 404)
            assert (values_of(read), document_of(read).get("context")) == (values[key], latest[key])
        assert values[riak_key] == values[json_key]
        history.append(latest)


@pytest.mark.parametrize(
    "path", ["/buckets/versions/keys/versions", "/riak/b/versions", f"{KEY}%2Fversions"]
)
async def test_key_named_versions_is_an_ordinary_key(client, path):
    assert (await client.get(path)).text == "not found\n"
    assert (await client.put(path, b"milk")).status == 204
    assert (await client.get(path)).body == b"milk"


async def test_metadata_and_ttl_are_stored(client):
    await put(client, value="[]", content_type="application/json", meta={"by": "ann"}, ttl_s=60)
    headers = (await client.get(KEY)).headers
    assert (headers["content-type"], headers["x-riak-meta-by"]) == ("application/json", "ann")
    assert 0 < float(headers["x-dynamo-ttl"]) <= 60


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"value": "x", "contxt": "AA=="}, "contxt"),
        ({"value": "x", "context": "AAAA"}, "earlier read"),
        ({"value": "x", "key": "other"}, "path"),
        ({"value": "x", "ttl_s": -1}, "ttl_s"),
        ({"value": "x", "content_type": "a/b\r\nX: y"}, "line breaks"),
        ({"value": "\ud800 is unpaired"}, "Unicode"),
        ({"value": "cut \ud83d"}, "half of a surrogate pair"),
        ({"value": "\ude00"}, "half of a surrogate pair"),
        ({"value": "x", "meta": {"by": "\ud83d"}}, "half of a surrogate pair"),
        ({"value": "x", "deleted": True}, "send a delete"),
        ({"value": ["x"]}, "$.value"),
        ({}, "value_base64"),
    ],
)
async def test_invalid_body_is_rejected(client, fields, cause):
    response = await put(client, **fields)
    assert error_of(response) == (400, "bad-request")
    assert cause in document_of(response)["error"]
    assert (await client.get(KEY)).status == 404


@pytest.mark.parametrize(
    ("method", "path", "headers", "expected"),
    [
        ("GET", f"{VERSIONS}?r=9", {}, (400, "quorum-too-large")),
        ("PUT", VERSIONS, {"X-Riak-Vclock": "AA=="}, (400, "bad-request")),
        ("PUT", VERSIONS, {"Invalid Name": "x"}, (400, "bad-request")),
        ("POST", VERSIONS, {"Origin": "http://other.example"}, (403, "cross-site-request")),
        ("GET", VERSIONS.replace("multi", "none"), {}, (404, "unknown-bucket-type")),
        ("TRACE", VERSIONS, {}, (405, "method-not-allowed")),
        ("DELETE", VERSIONS, {}, (400, "bad-request")),
        ("GET", "/buckets/b/keys//versions", {}, (400, "bad-request")),
        ("PUT", VERSIONS, {"If-Match": '"other"'}, (412, "condition-failed")),
        ("PATCH", VERSIONS, {}, (501, "not-implemented")),
        ("PUT", VERSIONS, {"X-Dynamo-Deadline": "1000000000000"}, (503, "deadline-passed")),
        ("GET", "/types/two/buckets/b/keys/k/versions?r=2", {}, (503, "quorum-not-met")),
    ],
)
async def test_errors_are_json(client, method, path, headers, expected):
    assert error_of(await client.ask(method, path, headers, b'{"value":"x"}')) == expected


async def test_write_requires_both_grants_and_access_errors_are_json():
    async with front_end() as front:
        client = front.client
        assert error_of(await put(client, value="x")) == (401, "unauthenticated")
        for permission in (Permission.GET, Permission.PUT):
            login = await front.user((permission,))
            response = await put(client, headers=login, value="x")
            assert error_of(response) == (403, "permission-denied")
        login = await front.user((Permission.GET,), (Permission.PUT,))
        assert values_of(await put(client, headers=login, value="x")) == [b"x"]


async def test_rate_limit_error_says_when_to_retry():
    async with front_end() as front:
        login = await front.user((Permission.GET,), requests_per_s=1)
        responses = [await front.client.get(VERSIONS, **login) for _ in range(20)]
    limited = next(response for response in responses if response.status != 404)
    assert error_of(limited) == (429, "rate-limited")
    assert document_of(limited)["retry_after_s"] >= 1


async def test_long_error_is_json_if_the_client_accepts_gzip(client):
    response = await client.get(f"{VERSIONS}?timeout={'x' * 4000}", Accept_Encoding="gzip")
    if "content-encoding" in response.headers:
        response = response._replace(body=gzip.decompress(response.body))
    assert error_of(response) == (400, "bad-request")


def test_write_with_unknown_outcome_is_not_definite():
    error = OutcomeUnknown("the coordinator failed")
    error.acks = 1
    reply = format_error_for_path(reply_for_error(error, "PUT"), "PUT", VERSIONS)
    document = json.loads(reply.body)
    assert (document["definite"], document["acks"]) == (False, 1)


async def test_etag_works_in_conditions(client):
    etag = (await put(client, value="1")).headers["etag"]
    assert (await client.get(VERSIONS, If_None_Match=etag)).status == 304
    assert values_of(await put(client, headers={"If-Match": etag}, value="2")) == [b"2"]
    assert (await put(client, headers={"If-Match": etag}, value="3")).status == 412


async def test_context_of_another_key_is_rejected(client):
    await put(client, value="1")
    other = document_of(await put(client, f"{KEY}2/versions", value="other"))
    response = await put(client, value="2", context=other["context"])
    assert (response.status, "different key" in document_of(response)["error"]) == (400, True)
    assert values_of(await client.get(VERSIONS)) == [b"1"]


@pytest.mark.usefixtures("consistent_type")
@pytest.mark.parametrize("bucket", BUCKETS[1:])
async def test_retry_neither_duplicates_a_value_nor_covers_an_unseen_one(node, client, bucket):
    path = f"{bucket}/keys/k/versions"
    key = {"Idempotency-Key": str(UUID(int=node.cluster_ms() << 80 | 7 << 76 | 2 << 62))}
    await put(client, path, key | {"X-Dynamo-Attempt": "1"}, value="first")
    first = await put(client, path, key | {"X-Dynamo-Attempt": "2"}, value="first")
    assert values_of(first) == [b"first"]
    await put(client, path, value="later", context=document_of(first)["context"])
    retry = await put(client, path, key | {"X-Dynamo-Attempt": "3"}, value="first")
    await put(client, path, value="last", context=document_of(retry)["context"])
    assert b"later" in values_of(retry) + values_of(await client.get(path))


@pytest.mark.parametrize("size_bytes", [BYTES_MAX - 20, BYTES_MAX + 1])
async def test_value_too_large_for_json_is_not_stored(node, size_bytes):
    async with serving(node) as server, connected(server) as writer, connected(server) as reader:
        response = await put(writer, value="x" * size_bytes)
        assert error_of(response) == (413, "too-large")
        assert f"PUT {KEY} " in document_of(response)["error"]
        assert (await reader.get(KEY)).status == 404


def assert_stored_without_context(response):
    assert response.status == 200
    assert document_of(response) == {"warning": response.headers["x-dynamo-warning"]}
    assert document_of(response)["warning"].startswith("values-omitted:")
    assert response.headers.keys().isdisjoint({"etag", "x-riak-vclock"})


async def test_context_is_withheld_if_values_are_too_large_for_json(client):
    await client.put(KEY, b"x" * BYTES_MAX)
    assert_stored_without_context(await put(client, value="small"))
    read = await client.get(VERSIONS)
    assert error_of(read) == (413, "too-large")
    assert "context" not in document_of(read)
    assert f"GET {KEY} " in document_of(read)["error"]
    assert (await client.get(KEY)).status == 300


async def test_write_succeeds_without_context_if_response_exceeds_memory(client, monkeypatch):
    monkeypatch.setattr(Reservation, "try_output", lambda *_: False)
    assert_stored_without_context(await put(client, value="x" * UNCHARGED_BYTES_MAX))


async def test_conditional_write_succeeds_if_its_state_is_too_large_to_return():
    rng = random.Random(1)
    async with running(siblings_bytes_max=4096) as node, serving_client(node) as client:
        await client.put(KEY, rng.randbytes(2000))
        # Both values fit within the limit, but not together with their clock.
        value = b64encode(rng.randbytes(2000)).decode()
        response = await put(client, headers={"If-Match": "*"}, value_base64=value)
        assert_stored_without_context(response)
        assert len(values_of(await client.get(VERSIONS))) == 2


async def test_context_is_withheld_if_a_collection_is_only_summarized(client, monkeypatch):
    monkeypatch.setattr(selector, "SELECTED_MAX", 10)
    bucket = "/types/redis/buckets/0"
    for number in range(150):
        update = json.dumps({"add": f"{number:01000}"}).encode()
        await client.ask("POST", f"{bucket}/redis/k", {"Content-Type": "application/json"}, update)
    summary = await client.get(f"{bucket}/keys/k")
    assert summary.headers["content-type"] == "application/riak_summary"
    assert error_of(await client.get(f"{bucket}/keys/k/versions")) == (413, "too-large")


async def test_bulk_write_accepts_an_empty_context_and_read_only_fields(client):
    item = {"key": "k", "value": "x", "context": "", "modified_at_ms": 1, "deleted": False}
    await client.ask("POST", f"{BUCKETS[1]}/bulk/put", {}, json.dumps({"keys": [item]}).encode())
    [entry] = document_of(await client.get(VERSIONS))["values"]
    assert entry["modified_at_ms"] > 1


@pytest.mark.usefixtures("consistent_type")
@pytest.mark.parametrize("bucket", BUCKETS)
async def test_one_loop_creates_deletes_and_recreates_a_key(client, bucket):
    path = f"{bucket}/keys/k/versions"
    for value in (None, "a", "b", None, None, "c"):
        context = document_of(await client.get(path)).get("context", "")
        if value is None:
            response = await delete(client, path, context=context)
        else:
            response = await put(client, path, context=context, value=value, content_type="")
        expected = [value.encode()] if value else []
        assert (response.status, values_of(response)) == (200, expected)
        assert values_of(await client.get(path)) == expected


async def test_delete_keeps_and_returns_a_value_that_was_not_read(client):
    context = document_of(await put(client, value="milk"))["context"]
    await put(client, value="tea")
    assert values_of(await delete(client, context=context)) == [b"tea"]


async def test_delete_without_a_body_deletes_nothing_and_names_the_remedy(client):
    await put(client, value="milk")
    response = await client.ask("DELETE", VERSIONS)
    assert error_of(response) == (405, "method-not-allowed")
    assert f"DELETE {KEY} " in document_of(response)["error"]
    assert values_of(await client.get(VERSIONS)) == [b"milk"]


@pytest.mark.usefixtures("consistent_type")
@pytest.mark.parametrize("fields", [{}, {"context": None}, {"context": ""}])
@pytest.mark.parametrize("bucket", BUCKETS)
async def test_delete_with_an_empty_context_deletes_nothing(client, bucket, fields):
    path = f"{bucket}/keys/k/versions"
    await put(client, path, value="milk")
    assert error_of(await delete(client, path, **fields)) == (412, "condition-failed")
    assert values_of(await client.get(path)) == [b"milk"]


async def test_delete_honours_conditions_and_rejects_a_context_in_a_header(client):
    assert (await delete(client, headers={"If-Match": "*"})).status == 412
    context = document_of(await put(client, value="milk"))["context"]
    assert (await delete(client, headers={"If-Match": '"other"'}, context=context)).status == 412
    assert (await client.ask("DELETE", VERSIONS, context_header(context))).status == 400
    assert values_of(await client.get(VERSIONS)) == [b"milk"]


@pytest.mark.parametrize("name", ["context", "vclock", "Context"])
async def test_delete_with_a_context_in_the_query_deletes_nothing(client, name):
    context = document_of(await put(client, value="milk"))["context"]
    await put(client, value="tea")
    response = await client.ask("DELETE", f"{VERSIONS}?{urlencode({name: context})}")
    assert error_of(response) == (400, "bad-request")
    assert "body's context field" in document_of(response)["error"]
    assert values_of(await client.get(VERSIONS)) == [b"milk", b"tea"]


async def test_delete_succeeds_if_the_following_read_fails(client, monkeypatch):
    def fail(*_, **__):
        raise DeadlineExceeded(definite=True)

    context = document_of(await put(client, value="milk"))["context"]
    monkeypatch.setattr("dynamo.api.objects.ObjectService.get", fail)
    assert_stored_without_context(await delete(client, context=context))


async def test_delete_requires_both_grants():
    async with front_end() as front:
        for permission in (Permission.GET, Permission.DELETE):
            login = await front.user((permission,))
            assert (await front.client.ask("DELETE", VERSIONS, login)).status == 403


@pytest.mark.usefixtures("consistent_type")
async def test_stale_context_is_not_reported_as_a_missing_one(client):
    path = f"{BUCKETS[2]}/keys/k/versions"
    context = document_of(await put(client, path, value="1"))["context"]
    await put(client, path, value="2", context=context)
    assert "current version" in (await put(client, path, value="3", context=context)).text
    assert "current version" in (await delete(client, path, context=context)).text
    assert "without a version" in (await put(client, path, value="3", context="")).text


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_byte_order_mark_is_named(client, encoding):
    response = await client.ask("PUT", VERSIONS, {}, '{"value":"x"}'.encode(encoding))
    assert "byte order mark" in document_of(response)["error"]


@pytest.mark.parametrize("action", ["versions", "delete", "touch"])
@pytest.mark.parametrize("method", ["PUT", "POST", "DELETE"])
async def test_path_with_an_empty_key_changes_no_other_key(client, method, action):
    await client.put(f"/buckets/b/keys/{action}", b"kept")
    for path in (f"/buckets/b/keys//{action}", f"/types/default/buckets/b/keys///{action}/?w=1"):
        response = await client.ask(method, path, CURL_HEADERS, b'{"value":"x"}')
        assert response.status == 400
        assert "key in the path is empty" in response.text
    assert (await client.get(f"//buckets/b/keys/{action}")).body == b"kept"
    assert values_of(await client.get(f"/buckets/b/keys/{action}/versions/")) == [b"kept"]


@pytest.mark.parametrize(
    ("path", "fields", "remedy"),
    [
        ("a%2Bb/versions", {}, None),
        ("k/versions", {"content_type": "text/plain; charset=ISO-8859-1"}, None),
        ("k/versions", {"content_type": "text/plain; charset=UTF-16"}, "value_base64"),
        (
            "k/versions",
            {"content_type": 'text/html;Charset="latin1"', "value": "é"},
            "value_base64",
        ),
        ("k/versions", {"content_type": 'text/html; charset="UTF-8"', "value": "é"}, None),
    ],
)
async def test_text_is_rejected_if_its_charset_would_garble_it(client, path, fields, remedy):
    response = await put(client, f"/buckets/b/keys/{path}", **{"value": "x"} | fields)
    if remedy is None:
        assert (response.status, "warning" in document_of(response)) == (200, False)
    else:
        assert (response.status, remedy in document_of(response)["error"]) == (400, True)


async def test_bulk_write_rejects_text_in_another_charset(client):
    item = {"key": "k", "value": "é", "content_type": "text/plain; charset=latin1"}
    body = json.dumps({"keys": [item]}).encode()
    [result] = document_of(await client.ask("POST", "/buckets/b/bulk/put", {}, body))["results"]
    assert (result["status"], "value_base64" in result["error"]) == (400, True)


async def test_entry_in_another_charset_can_be_sent_back(client):
    body = "é".encode()
    await client.put(KEY, body, Content_Type="text/plain; charset=latin1")
    read = document_of(await client.get(VERSIONS))
    assert (await put(client, **read["values"][0], context=read["context"])).status == 200
    assert (await client.get(KEY)).body == body
