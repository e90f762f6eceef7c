import asyncio
import json
from unittest.mock import Mock

import pytest

from dynamo.core.quorums.quorum import Conflicts, ReadQuorum
from dynamo.errors import QuorumError
from dynamo.http.resources import buckets
from tests.support.http_client import connected, serving, serving_client
from tests.unit.http.nodes import PROPERTIES, TYPE_PROPERTIES, running, until

AS_JSON = {"Content-Type": "application/json"}
B = "/buckets/b/props"
FORM = """ PUT must be a JSON object of the form:
{"props":{...bucket properties...}}"""


def stream(response):
    """The JSON objects of a stream, which have nothing between them."""
    assert response.headers["transfer-encoding"] == "chunked"
    decoder, text, objects = json.JSONDecoder(), response.text, []
    while text:
        value, end = decoder.raw_decode(text)
        objects.append(value)
        text = text[end:]
    return objects


async def change(client, path, document):
    return await client.ask("PUT", path, AS_JSON, json.dumps(document).encode())


async def endless(*_, **__):
    """A listing that goes on for ever, a page each time the loop comes round."""
    while True:
        yield [b"k"]
        await asyncio.sleep(0)


# -- properties ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("path", "properties"),
    [
        (B, {"name": "b", **PROPERTIES}),
        ("/riak/b", {"name": "b", **PROPERTIES}),
        ("/types/default/buckets/b/props", {"name": "b", **PROPERTIES}),
        ("/types/multi/buckets/b/props", {"name": "b", **TYPE_PROPERTIES}),
        ("/types/multi/props", TYPE_PROPERTIES),
        ("/types/default/props", PROPERTIES),
        ("/types/counters/props", {**TYPE_PROPERTIES, "datatype": "counter"}),
    ],
)
async def test_get_properties(client, path, properties):
    response = await client.get(path)
    head = await client.ask("HEAD", path)
    assert (response.status, response.headers["content-type"]) == (200, "application/json")
    assert json.loads(response.body) == {"props": properties}
    assert b" " not in response.body
    assert (head.status, head.headers) == (200, response.headers)


@pytest.mark.parametrize(
    "path", [B, "/riak/b", "/types/multi/buckets/b/props", "/types/multi/props"]
)
async def test_update_properties(client, path):
    assert (await change(client, path, {"props": {"n_val": 2, "x_foo": "bar"}})).status == 204
    shown = json.loads((await client.get(path)).body)["props"]
    assert (shown["n_val"], shown["x_foo"], shown["w"]) == (2, "bar", "quorum")
    assert (await change(client, path, {"props": shown})).status == 204


async def test_property_changes_apply_immediately(node, client):
    await change(client, B, {"props": {"allow_mult": "true"}})
    await client.put("/buckets/b/keys/k", b"1")
    await client.put("/buckets/b/keys/k", b"2")
    assert (await client.get("/buckets/b/keys/k")).status == 300
    await change(client, B, {"props": {"allow_mult": "false"}})
    assert (await client.get("/buckets/b/keys/k")).status == 200
    assert (await client.ask("DELETE", B)).status == 204
    assert (await client.get("/buckets/b/keys/k")).status == 300
    await client.put("/buckets/b/keys/k", b"3")
    assert (await client.get("/buckets/b/keys/k")).text == "3"
    assert json.loads((await client.get(B)).body)["props"] == {"name": "b", **PROPERTIES}
    assert (await client.ask("DELETE", B)).status == 204


@pytest.mark.parametrize("path", [B, "/riak/b", "/types/multi/props", "/admin/bucket-types/carts"])
async def test_properties_body_has_separate_size_limit(path):
    async with running(object_bytes_max=2**25) as node, serving_client(node) as client:
        head = f"PUT {path} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"
        client.writer.write(f"{head}Content-Length: {2**24}\r\n\r\n".encode())
        response = await client.hear()
        assert response.status == 413


@pytest.mark.parametrize(
    ("changes", "reasons"),
    [
        ({"n_val": "abc"}, {"n_val": "not_integer"}),
        (
            {"allow_mult": "maybe", "r": "zzz"},
            {"allow_mult": "not_boolean", "r": "not_valid_quorum"},
        ),
    ],
)
async def test_invalid_properties_are_listed_and_none_are_applied(client, changes, reasons):
    response = await change(client, B, {"props": {"w": 1, **changes}})
    assert (response.status, response.headers["content-type"]) == (400, "application/json")
    assert json.loads(response.body) == reasons
    assert json.loads((await client.get(B)).body)["props"] == {"name": "b", **PROPERTIES}


@pytest.mark.parametrize(
    "body",
    [b"", b"{x", b'{"x":1}', b"[1]", b'{"props":[]}', b"\xff", b"[" * 100_000, b'{"props":1e999}'],
)
async def test_malformed_properties_body_is_rejected(client, body):
    response = await client.ask("PUT", B, AS_JSON, body)
    assert (response.status, response.text) == (400, f"bucket{FORM}")
    response = await client.ask("PUT", "/types/multi/props", AS_JSON, body)
    assert (response.status, response.text) == (400, f"bucket type{FORM}")


async def test_properties_must_be_json(client):
    body = b'{"props":{"n_val":2}}'
    assert (await client.put(B, body)).status == 415
    assert (await client.ask("PUT", B, {}, body)).status == 415
    charset = {"Content-Type": "application/json; charset=utf-8"}
    assert (await client.ask("PUT", B, charset, body)).status == 204
    assert (await client.get(B, Accept="text/plain")).status == 406


@pytest.mark.parametrize(
    ("path", "error"),
    [
        ("/types/nosuch/buckets/b/props", "no_type"),
        ("/types/nosuch/props", "not_active"),
    ],
)
async def test_update_of_missing_type_is_rejected(client, path, error):
    response = await change(client, path, {"props": {"n_val": 2}})
    assert (response.status, json.loads(response.body)) == (400, error)


async def test_default_type_update_applies_to_buckets_without_a_type(client):
    response = await change(client, "/types/default/props", {"props": {"r": "all"}})
    assert response.status == 204
    assert json.loads((await client.get(B)).body)["props"]["r"] == "all"


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/types/nosuch/props"),
        ("GET", "/types/nosuch/buckets/b/props"),
        ("DELETE", "/types/nosuch/buckets/b/props"),
        ("GET", "/types/nosuch/buckets/b/keys?keys=true"),
        ("GET", "/types/nosuch/buckets?buckets=true"),
    ],
)
async def test_unknown_type_returns_html_404(client, method, path):
    response = await client.ask(method, path)
    assert (response.status, response.headers["content-type"]) == (404, "text/html")


async def test_oversized_and_nan_properties_are_rejected(client):
    response = await change(client, B, {"props": {"x_foo": "x" * 70_000}})
    assert response.status == 400
    response = await client.ask("PUT", B, AS_JSON, b'{"props":{"x_foo":NaN}}')
    assert response.status == 400
    response = await client.ask("PUT", B, AS_JSON, b'{"props":{"x_\\ud800":"\\udfff"}}')
    assert response.status == 204
    assert "x_\ud800" in json.loads((await client.get(B)).body)["props"]


# -- lists ---------------------------------------------------------------------------------------


async def five_keys(client):
    for i in range(5):
        await client.put(f"/buckets/b/keys/k{i}")
    return {f"k{i}" for i in range(5)}


async def test_list_keys(client):
    assert (await client.get("/buckets/b/keys?keys=true")).body == b'{"keys":[]}'
    names = await five_keys(client)
    response = await client.get("/buckets/b/keys?keys=true")
    assert (response.status, response.headers["content-type"]) == (200, "application/json")
    assert set(json.loads(response.body)["keys"]) == names
    typed = await client.get("/types/default/buckets/b/keys?keys=true")
    assert typed.body == response.body


async def test_list_keys_as_stream(client):
    names = await five_keys(client)
    objects = stream(await client.get("/buckets/b/keys?keys=stream"))
    head = await client.ask("HEAD", "/buckets/b/keys?keys=stream")
    assert (head.status, head.body) == (200, b"")
    assert (await client.get("/ping")).status == 200
    assert all(isinstance(entry, dict) and set(entry) == {"keys"} for entry in objects)
    assert {name for entry in objects for name in entry["keys"]} == names
    assert objects[-1] == {"keys": []}


async def test_key_listing_requires_keys_parameter(client):
    await client.put("/buckets/b/keys/k")
    assert (await client.get("/buckets/b/keys?keys=false")).body == b"{}"
    for query in ("", "?keys=abc"):
        assert (await client.get(f"/buckets/b/keys{query}")).status == 400


async def test_legacy_path_lists_keys_with_properties(client):
    shown = {"props": {"name": "b", **PROPERTIES}}
    await client.put("/riak/b/k")
    assert json.loads((await client.get("/riak/b?keys=true")).body) == {**shown, "keys": ["k"]}
    assert (await client.get("/riak/b?keys=true&props=false")).body == b'{"keys":["k"]}'
    assert stream(await client.get("/riak/b?keys=stream")) == [
        shown,
        {"keys": ["k"]},
        {"keys": []},
    ]
    assert stream(await client.get("/riak/b?keys=stream&props=false"))[0] == {}
    assert json.loads((await client.get("/riak/b")).body) == shown
    assert (await client.get("/riak/b?props=false")).status == 404


@pytest.mark.parametrize("path", ["/buckets", "/riak", "/types/default/buckets"])
async def test_buckets_are_listed(client, path):
    for bucket in "abc":
        await client.put(f"/buckets/{bucket}/keys/k")
    await client.put("/types/multi/buckets/other/keys/k")
    assert (await client.get(path)).status == 400
    whole = json.loads((await client.get(f"{path}?buckets=true")).body)
    assert sorted(whole["buckets"]) == ["a", "b", "c"]
    *pages, last = stream(await client.get(f"{path}?buckets=stream"))
    assert sorted(name for page in pages for name in page["buckets"]) == ["a", "b", "c"]
    assert last == {"buckets": []}
    typed = await client.get("/types/multi/buckets?buckets=true")
    assert typed.body == b'{"buckets":["other"]}'


@pytest.mark.parametrize(
    ("n_val", "query", "code"), [(1, "&timeout=0", "timeout"), (3, "", "quorum-not-met")]
)
async def test_listing_that_fails_before_its_first_key_returns_503(n_val, query, code):
    async with running(n_val=n_val) as node, serving_client(node) as client:
        for path in ("/buckets/b/keys?keys=", "/buckets?buckets="):
            for mode in ("true", "stream"):
                response = await client.get(f"{path}{mode}{query}")
                assert (response.status, response.headers["x-dynamo-error"]) == (503, code)


async def test_listing_error_includes_disk_failure_reason(node, client, monkeypatch):
    error = QuorumError("R", needed=2, got=1, definite=True)
    error.reason = "n2: cannot read objects"

    async def failing(*_, **__):
        yield [b"k"]
        raise error

    monkeypatch.setattr(node.key_lister, "list_keys", failing)
    response = await client.get("/buckets/b/keys?keys=true")
    assert (response.status, response.text.splitlines()[1]) == (503, error.reason)
    first, last = stream(await client.get("/buckets/b/keys?keys=stream"))
    assert first == {"keys": ["k"]}
    assert last == {"error": "insufficient_vnodes_available", "reason": error.reason}


async def test_listing_honors_timeout_parameter(node, client, monkeypatch):
    keys, of_types = Mock(wraps=node.key_lister.list_keys), Mock(wraps=node.key_lister.list_buckets)
    monkeypatch.setattr(node.key_lister, "list_keys", keys)
    monkeypatch.setattr(node.key_lister, "list_buckets", of_types)
    await client.get("/buckets/b/keys?keys=true&timeout=1")
    await client.get("/buckets/b/keys?keys=true")
    await client.get("/buckets?buckets=true")
    await client.get("/buckets?buckets=true&timeout=999999999")
    response = await client.get("/buckets/b/keys?keys=true&timeout=x")
    assert [call.kwargs["timeout_s"] for call in keys.mock_calls] == [0.001, 480.0]
    assert [call.kwargs["timeout_s"] for call in of_types.mock_calls] == [300.0, 300.0]
    assert (response.status, response.text) == (400, 'Bad timeout value "x"\n')


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/buckets/b/keys?keys=stream", 400),
        ("/buckets/b/keys?keys=none", 400),
        ("/types/multi/buckets/b/keys?keys=true", 400),
        ("/riak/b?keys=true", 400),
        ("/riak/b?props=true", 200),
        ("/buckets?buckets=stream", 400),
        ("/riak?buckets=true", 400),
        ("/types/nosuch/buckets?buckets=true", 400),
    ],
)
async def test_listing_routes_reject_invalid_timeout(client, path, status):
    assert (await client.get(f"{path}&timeout=soon")).status == status


async def test_listing_uses_read_quorum(node, client, monkeypatch):
    keys = Mock(wraps=node.key_lister.list_keys)
    monkeypatch.setattr(node.key_lister, "list_keys", keys)
    await change(client, B, {"props": {"n_val": 5, "r": 4, "allow_mult": True}})
    await client.get("/buckets/b/keys?keys=true")
    await client.get("/types/strict/buckets/b/keys?keys=true")
    await client.get("/types/lww/buckets/b/keys?keys=true")
    assert [call.args[1:] for call in keys.mock_calls] == [
        (ReadQuorum(n=5, r=4), Conflicts.SIBLINGS),
        (ReadQuorum(n=1, r=1, pr=1, sloppy=False), Conflicts.SIBLINGS),
        (ReadQuorum(n=1, r=1), Conflicts.LAST_WRITE_WINS),
    ]


async def test_listing_rejects_overlong_bucket_name(client):
    for listing in ("true", "stream"):
        response = await client.get(f"/buckets/{'b' * 401}/keys?keys={listing}")
        assert response.status == 400


async def test_buffered_listing_has_size_limit(client, monkeypatch):
    monkeypatch.setattr(buckets, "LIST_BYTES_MAX", 20)
    await five_keys(client)
    assert (await client.get("/buckets/b/keys?keys=true")).status == 400
    assert stream(await client.get("/buckets/b/keys?keys=stream"))[-1] == {"keys": []}


async def test_buffered_listings_share_memory_limit(node, monkeypatch):
    is_held, may_end = asyncio.Event(), asyncio.Event()

    async def pages(bucket, *_, **__):
        yield [b"k" * 60]
        if bucket == (b"default", b"slow"):
            is_held.set()
            await may_end.wait()

    monkeypatch.setattr(buckets, "ALL_LISTS_BYTES_MAX", 100)
    monkeypatch.setattr(node.key_lister, "list_keys", pages)
    async with serving(node) as server, connected(server) as one, connected(server) as other:
        slow = asyncio.create_task(one.get("/buckets/slow/keys?keys=true"))
        await until(is_held.is_set)
        refused = await other.get("/buckets/b/keys?keys=true")
        may_end.set()
        answers = refused, await slow, await other.get("/buckets/b/keys?keys=true")
    assert [response.status for response in answers] == [503, 200, 200]


async def test_non_ascii_keys_are_escaped_in_listing(client):
    await client.put("/buckets/b/keys/%ff%C3%A9")
    response = await client.get("/buckets/b/keys?keys=true")
    assert response.body == b'{"keys":["\\udcff\\u00e9"]}'
    assert (await client.get("/buckets/b/keys?keys=true", Accept="text/plain")).status == 406


@pytest.mark.parametrize("line", ["", "Connection: keep-alive\r\n"])
async def test_http_10_stream_ends_by_closing_connection(client, line):
    await five_keys(client)
    client.writer.write(f"GET /buckets/b/keys?keys=stream HTTP/1.0\r\n{line}\r\n".encode())
    answer = await client.reader.read()
    assert b"Connection: close" in answer
    assert b"chunked" not in answer
    assert answer.endswith(b'{"keys":[]}')


async def test_stream_is_cancelled_on_disconnect(node, client, monkeypatch):
    listing = endless()
    monkeypatch.setattr(node.key_lister, "list_keys", lambda *_, **__: listing)
    client.writer.write(b"GET /buckets/b/keys?keys=stream HTTP/1.1\r\nHost: x\r\n\r\n")
    await client.reader.readuntil(b'{"keys":["k"]}')
    client.writer.close()
    await until(lambda: listing.ag_frame is None)


async def test_rejected_properties_name_the_remedy(client):
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    as_form = await client.ask("PUT", "/buckets/b/props", form, b'{"props":{"n_val":1}}')
    assert as_form.status == 415
    assert "Content-Type: application/json" in as_form.headers["x-dynamo-explanation"]
    unwrapped = await client.ask("PUT", "/buckets/b/props", form, b'{"n":5}')
    assert unwrapped.status == 400
    assert '{"props":{"n_val":...}}' in unwrapped.text
