"""JSON values in the field `json`, in `/versions` and bulk requests."""

import gzip
import json
from base64 import b64decode
from uuid import UUID

import pytest

from dynamo.core.bulk.bulk import BYTES_MAX
from dynamo.core.bulk.embedded_json import DEPTH_MAX

BUCKET = "/types/multi/buckets/b"
KEY = f"{BUCKET}/keys/k"
VERSIONS = f"{KEY}/versions"
JSON = {"Content-Type": "application/json"}


async def put(client, entry, query="?json=true", headers=JSON):
    return await client.ask("PUT", VERSIONS + query, headers, entry)


async def bulk(client, operation, *entries):
    body = b'{"keys":[%b]}' % b",".join(entries)
    return await client.ask("POST", f"{BUCKET}/bulk/{operation}", JSON, body)


def entry_of(response):
    """The only entry in the response to a request for one key."""
    document = json.loads(response.body.decode())
    [result] = document.get("results", [document])
    [entry] = result["values"]
    return entry


def nested(depth):
    return b"[" * depth + b"]" * depth


@pytest.mark.parametrize(
    "text",
    [
        *(b"null", b"false", b"0", b'""', b"{}", b"[]", b"1e400", b"-0.10", b"1234567890" * 4),
        b'{ "a": 1,\r\n  "a": "\\ud83d\\ude00\\u00e9 \xc3\xa9" }',
        pytest.param(nested(DEPTH_MAX), id="deep"),
        pytest.param(b'["\\\\","\\"%b"]' % (b"[{" * DEPTH_MAX), id="brackets-in-string"),
    ],
)
@pytest.mark.parametrize("meta", [b"ann", b"\\udcff"], ids=["text", "bytes"])
@pytest.mark.parametrize("is_bulk", [False, True], ids=["versions", "bulk"])
async def test_json_is_stored_and_returned_byte_for_byte(client, text, meta, is_bulk):
    fields = b'"json": %b , "meta":{"by":"%b"}' % (text, meta)
    if is_bulk:
        await bulk(client, "put", b'{"key":"k",%b}' % fields)
        response = await bulk(client, "get?json=true", b'"k"')
    else:
        response = await put(client, b"{%b}" % fields)
    assert b'[{"json":%b,"content_type":"application/json",' % text in response.body
    assert "x-dynamo-warning" not in response.headers
    assert entry_of(await client.get(VERSIONS))["value"].encode() == text


async def test_every_response_of_versions_has_the_requested_form(client):
    first = json.loads((await put(client, b'{"json":1}', "")).body)
    assert first["values"][0]["value"] == "1"
    await put(client, b'{"json":2}')
    body = json.dumps({"context": first["context"]}).encode()
    assert b'{"json":2,' in (await client.ask("DELETE", f"{VERSIONS}?json=true", JSON, body)).body
    assert b'{"json":2,' in (await client.get(f"{VERSIONS}?json=TRUE")).body
    assert b'{"value":"2",' in (await client.get(f"{VERSIONS}?json=false")).body
    rejected = await client.get(f"{VERSIONS}?json=yes")
    assert (rejected.status, "json query parameter" in rejected.text) == (400, True)


@pytest.mark.parametrize(
    ("content_type", "field"),
    [
        ("application/json; charset=utf-8", "json"),
        ('Application/JSON ;charset="UTF-8"', "json"),
        ("application/vnd.api+JSON; v=2", "json"),
        ("application/json; charset=latin-1", "value_base64"),
        ("application/json-seq", "value"),
        ("text/plain; note=a/b+json", "value"),
    ],
)
async def test_entry_can_be_sent_back_with_its_content_type(client, content_type, field):
    await client.ask("PUT", KEY, {"Content-Type": content_type}, '"é"'.encode())
    read = await client.get(f"{VERSIONS}?json=true")
    assert field in entry_of(read)
    sent = entry_of(read) | {"context": json.loads(read.body)["context"]}
    stored = entry_of(await put(client, json.dumps(sent, ensure_ascii=False).encode()))
    assert (stored[field], stored["content_type"]) == (sent[field], sent["content_type"])


@pytest.mark.parametrize(
    ("body", "encoding"),
    [
        *((body, "") for body in (b"", b" ", b'{"a":', b"1 2", b'1,"deleted":true', b"NaN")),
        *((body, "") for body in (b'"\xff"', b"\xef\xbb\xbf1", b'"\\ud83d"', b'"a\nb"', b"1\0")),
        pytest.param(nested(DEPTH_MAX + 1), "", id="deep"),
        pytest.param(nested(100_000), "", id="very-deep"),
        pytest.param(gzip.compress(b"{}", mtime=0), "gzip", id="gzip"),
        (b"3", "br"),
    ],
)
async def test_value_that_cannot_be_embedded_is_returned_as_without_json(client, body, encoding):
    headers = JSON | ({"Content-Encoding": encoding} if encoding else {})
    await client.ask("PUT", KEY, headers, body)
    entry = entry_of(await client.get(VERSIONS))
    assert b64decode(entry.get("value_base64", "")) + entry.get("value", "").encode() == body
    assert entry_of(await client.get(f"{VERSIONS}?json=true")) == entry
    assert entry_of(await bulk(client, "get?json=true", b'"k"')) == entry


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        (b'"json":null,"value":""', "only one"),
        (b'"json":1,"value_base64":"MQ=="', "only one"),
        (b'"ttl_s":0', "or json"),
        (b'"json":1,"content_type":"text/plain"', "text/plain"),
        (b'"json":1,"content_type":"application/json;charset=utf-16"', "charset"),
        (b'"json":1,"content_encoding":"gzip"', "content_encoding"),
        (b'"json":"\xff"', "UTF-8"),
        (b'"json":["\\ud83d"]', "surrogate"),
        (b'"json":"\\udcff"', "surrogate"),
        pytest.param(b'"json":' + nested(DEPTH_MAX + 1), "nested", id="deep"),
    ],
)
async def test_invalid_entry_is_rejected_with_the_cause(client, fields, cause):
    response = await put(client, b"{%b}" % fields)
    stored = await bulk(client, "put", b'{"key":"k",%b}' % fields, b'{"key":"j","json":1}')
    failed, other = json.loads(stored.body)["results"]
    assert (response.status, failed["status"], other["status"]) == (400, 400, 204)
    assert cause in json.loads(response.body)["error"]
    assert cause in failed["error"]
    assert (await client.get(KEY)).status == 404


@pytest.mark.parametrize("text", [b"NaN", b"[1,]", pytest.param(nested(100_000), id="deep")])
@pytest.mark.parametrize("meta", [b"ann", b"\\udcff"], ids=["text", "bytes"])
async def test_request_that_cannot_be_parsed_is_rejected(client, text, meta):
    fields = b'"meta":{"by":"%b"},"json":%b' % (meta, text)
    assert (await put(client, b"{%b}" % fields)).status == 400
    assert (await bulk(client, "put", b'{"key":"k",%b}' % fields)).status == 400


async def test_invalid_key_does_not_affect_the_json_of_other_keys(client):
    await put(client, b'{"json":{"json":"\\"json\\":NaN"}}')
    response = await bulk(client, "get?json=true", b'"\\ud800"', b'"k"')
    invalid, found = json.loads(response.body)["results"]
    assert (invalid["status"], found["values"][0]["json"]) == (400, {"json": '"json":NaN'})


async def test_retry_in_the_other_form_is_the_same_write(node, client):
    await node.bucket_types.create(b"one", {"consistent": True, "n_val": 1})
    await node.bucket_types.activate(b"one")
    key = str(UUID(int=node.cluster_ms() << 80 | 7 << 76 | 2 << 62))
    as_text = b'{"value":"[1, 2]","content_type":"application/json"}'
    statuses = []
    for attempt, entry in enumerate([b'{"json": [1, 2] }', as_text, b'{"json":[1, 3]}'], 1):
        headers = {"Idempotency-Key": key, "X-Dynamo-Attempt": str(attempt)}
        response = await client.ask("PUT", "/types/one/buckets/b/keys/k/versions", headers, entry)
        statuses.append(response.status)
    assert statuses == [200, 200, 422]


async def test_conditions_and_size_limit_apply_to_json(client):
    tag = (await put(client, b'{"json":1}', "")).headers["etag"]
    assert (await put(client, b'{"json":2}', headers={"If-None-Match": "*"})).status == 412
    assert (await client.ask("GET", f"{VERSIONS}?json=true", {"If-None-Match": tag})).status == 304
    assert (await put(client, b'{"json":2}', headers={"If-Match": tag})).status == 200
    assert (await put(client, b'{"json":"%b"}' % (b"x" * (BYTES_MAX - 20)))).status == 413
