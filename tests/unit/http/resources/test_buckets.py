import asyncio
import json
from unittest.mock import Mock

import pytest

from dynamo.core.quorums.quorum import Conflicts, ReadQuorum
from dynamo.errors import QuorumError
from dynamo.http.resources import buckets
from tests.support.http_client import connected, serving, talking
from tests.unit.http.nodes import PROPERTIES, TYPE_PROPERTIES, running, until

AS_JSON = {"Content-Type": "application/json"}
B = "/buckets/b/props"
FORM = """ PUT must be a JSON object of the form:
{"props":{...bucket properties...}}"""


def stream(told):
    """The JSON objects of a stream, which have nothing between them."""
    assert told.headers["transfer-encoding"] == "chunked"
    decoder, text, objects = json.JSONDecoder(), told.text, []
    while text:
        value, end = decoder.raw_decode(text)
        objects.append(value)
        text = text[end:]
    return objects


async def change(talk, path, said):
    return await talk.ask("PUT", path, AS_JSON, json.dumps(said).encode())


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
async def test_properties_are_shown(talk, path, properties):
    told = await talk.get(path)
    head = await talk.ask("HEAD", path)
    assert (told.status, told.headers["content-type"]) == (200, "application/json")
    assert json.loads(told.body) == {"props": properties}
    assert b" " not in told.body
    assert (head.status, head.headers) == (200, told.headers)


@pytest.mark.parametrize(
    "path", [B, "/riak/b", "/types/multi/buckets/b/props", "/types/multi/props"]
)
async def test_properties_can_be_changed(talk, path):
    assert (await change(talk, path, {"props": {"n_val": 2, "foo": "bar"}})).status == 204
    shown = json.loads((await talk.get(path)).body)["props"]
    shown.pop("claimant", None)  # Riak refuses it, even as it was shown
    assert (shown["n_val"], shown["foo"], shown["w"]) == (2, "bar", "quorum")
    assert (await change(talk, path, {"props": shown})).status == 204


async def test_changed_properties_count_at_once(node, talk):
    await change(talk, B, {"props": {"allow_mult": "true"}})
    await talk.put("/buckets/b/keys/k", b"1")
    await talk.put("/buckets/b/keys/k", b"2")
    assert (await talk.get("/buckets/b/keys/k")).status == 300
    assert (await talk.ask("DELETE", B)).status == 204
    assert (await talk.get("/buckets/b/keys/k")).status == 200
    assert json.loads((await talk.get(B)).body)["props"] == {"name": "b", **PROPERTIES}
    assert (await talk.ask("DELETE", B)).status == 204


@pytest.mark.parametrize("path", [B, "/riak/b", "/types/multi/props", "/admin/bucket-types/carts"])
async def test_a_body_of_properties_has_a_bound_of_its_own(path):
    async with running(object_bytes_max=2**25) as node, talking(node) as talk:
        head = f"PUT {path} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"
        talk.writer.write(f"{head}Content-Length: {2**24}\r\n\r\n".encode())
        told = await talk.hear()
        assert told.status == 413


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
async def test_wrong_properties_are_named_and_nothing_is_changed(talk, changes, reasons):
    told = await change(talk, B, {"props": {"w": 1, **changes}})
    assert (told.status, told.headers["content-type"]) == (400, "application/json")
    assert json.loads(told.body) == reasons
    assert json.loads((await talk.get(B)).body)["props"] == {"name": "b", **PROPERTIES}


@pytest.mark.parametrize(
    "body",
    [b"", b"{x", b'{"x":1}', b"[1]", b'{"props":[]}', b"\xff", b"[" * 100_000, b'{"props":1e999}'],
)
async def test_a_body_of_another_form_is_refused(talk, body):
    told = await talk.ask("PUT", B, AS_JSON, body)
    assert (told.status, told.text) == (400, f"bucket{FORM}")
    told = await talk.ask("PUT", "/types/multi/props", AS_JSON, body)
    assert (told.status, told.text) == (400, f"bucket type{FORM}")


async def test_properties_must_be_json(talk):
    body = b'{"props":{"n_val":2}}'
    assert (await talk.put(B, body)).status == 415
    assert (await talk.ask("PUT", B, {}, body)).status == 415
    charset = {"Content-Type": "application/json; charset=utf-8"}
    assert (await talk.ask("PUT", B, charset, body)).status == 204
    assert (await talk.get(B, Accept="text/plain")).status == 406


@pytest.mark.parametrize(
    ("path", "said"),
    [
        ("/types/nosuch/buckets/b/props", "no_type"),
        ("/types/nosuch/props", "not_active"),
    ],
)
async def test_changes_of_what_is_not_there_are_refused(talk, path, said):
    told = await change(talk, path, {"props": {"n_val": 2}})
    assert (told.status, json.loads(told.body)) == (400, said)


async def test_default_type_update_applies_to_buckets_without_a_type(talk):
    response = await change(talk, "/types/default/props", {"props": {"r": "all"}})
    assert response.status == 204
    assert json.loads((await talk.get(B)).body)["props"]["r"] == "all"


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
async def test_an_unknown_type_is_a_page_not_found(talk, method, path):
    told = await talk.ask(method, path)
    assert (told.status, told.headers["content-type"]) == (404, "text/html")


async def test_properties_that_are_too_many_or_odd_are_refused(talk):
    told = await change(talk, B, {"props": {"foo": "x" * 70_000}})
    assert told.status == 400
    told = await talk.ask("PUT", B, AS_JSON, b'{"props":{"foo":NaN}}')
    assert told.status == 400
    told = await talk.ask("PUT", B, AS_JSON, b'{"props":{"\\ud800":"\\udfff"}}')
    assert told.status == 204
    assert "\ud800" in json.loads((await talk.get(B)).body)["props"]


# -- lists ---------------------------------------------------------------------------------------


async def five_keys(talk):
    for i in range(5):
        await talk.put(f"/buckets/b/keys/k{i}")
    return {f"k{i}" for i in range(5)}


async def test_keys_are_listed_whole(talk):
    assert (await talk.get("/buckets/b/keys?keys=true")).body == b'{"keys":[]}'
    names = await five_keys(talk)
    told = await talk.get("/buckets/b/keys?keys=true")
    assert (told.status, told.headers["content-type"]) == (200, "application/json")
    assert set(json.loads(told.body)["keys"]) == names
    typed = await talk.get("/types/default/buckets/b/keys?keys=true")
    assert typed.body == told.body


async def test_keys_are_listed_as_a_stream(talk):
    names = await five_keys(talk)
    objects = stream(await talk.get("/buckets/b/keys?keys=stream"))
    head = await talk.ask("HEAD", "/buckets/b/keys?keys=stream")
    assert (head.status, head.body) == (200, b"")
    assert (await talk.get("/ping")).status == 200
    assert all(isinstance(entry, dict) and set(entry) == {"keys"} for entry in objects)
    assert {name for entry in objects for name in entry["keys"]} == names
    assert objects[-1] == {"keys": []}


@pytest.mark.parametrize("query", ["", "?keys=false", "?keys=abc"])
async def test_keys_are_not_listed_unasked(talk, query):
    await talk.put("/buckets/b/keys/k")
    assert (await talk.get(f"/buckets/b/keys{query}")).body == b"{}"


async def test_old_paths_list_keys_along_with_properties(talk):
    shown = {"props": {"name": "b", **PROPERTIES}}
    await talk.put("/riak/b/k")
    assert json.loads((await talk.get("/riak/b?keys=true")).body) == {**shown, "keys": ["k"]}
    assert (await talk.get("/riak/b?keys=true&props=false")).body == b'{"keys":["k"]}'
    assert stream(await talk.get("/riak/b?keys=stream")) == [
        shown,
        {"keys": ["k"]},
        {"keys": []},
    ]
    assert stream(await talk.get("/riak/b?keys=stream&props=false"))[0] == {}
    assert json.loads((await talk.get("/riak/b")).body) == shown
    assert (await talk.get("/riak/b?props=false")).status == 404


@pytest.mark.parametrize("path", ["/buckets", "/riak", "/types/default/buckets"])
async def test_buckets_are_listed(talk, path):
    for bucket in "abc":
        await talk.put(f"/buckets/{bucket}/keys/k")
    await talk.put("/types/multi/buckets/other/keys/k")
    assert (await talk.get(path)).body == b'{"buckets":[]}'
    whole = json.loads((await talk.get(f"{path}?buckets=true")).body)
    assert sorted(whole["buckets"]) == ["a", "b", "c"]
    *pages, last = stream(await talk.get(f"{path}?buckets=stream"))
    assert sorted(name for page in pages for name in page["buckets"]) == ["a", "b", "c"]
    assert last == {"buckets": []}
    typed = await talk.get("/types/multi/buckets?buckets=true")
    assert typed.body == b'{"buckets":["other"]}'


@pytest.mark.parametrize(
    ("n_val", "query", "said"),
    [(1, "&timeout=0", "timeout"), (3, "", "insufficient_vnodes_available")],
)
async def test_a_list_that_fails_says_so_with_status_200(n_val, query, said):
    async with running(n_val=n_val) as node, talking(node) as talk:
        for path in ("/buckets/b/keys?keys=", "/buckets?buckets="):
            whole = await talk.get(f"{path}true{query}")
            assert (whole.status, json.loads(whole.body)) == (200, {"error": said})
            assert stream(await talk.get(f"{path}stream{query}")) == [{"error": said}]


async def test_a_list_that_disks_fail_says_which(node, talk, monkeypatch):
    error = QuorumError("R", needed=2, got=1, definite=True)
    error.reason = "n2: cannot read objects"

    async def failing(*_, **__):
        yield [b"k"]
        raise error

    monkeypatch.setattr(node.key_lister, "list_keys", failing)
    told = await talk.get("/buckets/b/keys?keys=true")
    assert json.loads(told.body)["reason"] == error.reason
    first, last = stream(await talk.get("/buckets/b/keys?keys=stream"))
    assert (first, last["reason"]) == ({"keys": ["k"]}, error.reason)


async def test_a_list_has_the_time_it_asks_for(node, talk, monkeypatch):
    keys, of_types = Mock(wraps=node.key_lister.list_keys), Mock(wraps=node.key_lister.list_buckets)
    monkeypatch.setattr(node.key_lister, "list_keys", keys)
    monkeypatch.setattr(node.key_lister, "list_buckets", of_types)
    await talk.get("/buckets/b/keys?keys=true&timeout=1")
    await talk.get("/buckets/b/keys?keys=true")
    await talk.get("/buckets?buckets=true")
    await talk.get("/buckets?buckets=true&timeout=999999999")
    told = await talk.get("/buckets/b/keys?keys=true&timeout=x")
    assert [call.kwargs["timeout_s"] for call in keys.mock_calls] == [0.001, 480.0]
    assert [call.kwargs["timeout_s"] for call in of_types.mock_calls] == [300.0, 300.0]
    assert (told.status, told.text) == (400, 'Bad timeout value "x"\n')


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
async def test_a_bad_timeout_is_refused_wherever_a_list_could_be(talk, path, status):
    assert (await talk.get(f"{path}&timeout=soon")).status == status


async def test_a_list_is_asked_of_as_many_as_a_read_is(node, talk, monkeypatch):
    keys = Mock(wraps=node.key_lister.list_keys)
    monkeypatch.setattr(node.key_lister, "list_keys", keys)
    await change(talk, B, {"props": {"n_val": 5, "r": 4, "allow_mult": True}})
    await talk.get("/buckets/b/keys?keys=true")
    await talk.get("/types/strict/buckets/b/keys?keys=true")
    await talk.get("/types/lww/buckets/b/keys?keys=true")
    assert [call.args[1:] for call in keys.mock_calls] == [
        (ReadQuorum(n=5, r=4), Conflicts.SIBLINGS),
        (ReadQuorum(n=1, r=1, pr=1, sloppy=False), Conflicts.SIBLINGS),
        (ReadQuorum(n=1, r=1), Conflicts.LAST_WRITE_WINS),
    ]


async def test_no_list_is_begun_of_what_cannot_be_a_bucket(talk):
    for listing in ("true", "stream"):
        told = await talk.get(f"/buckets/{'b' * 401}/keys?keys={listing}")
        assert told.status == 400


async def test_a_list_that_comes_whole_has_a_bound(talk, monkeypatch):
    monkeypatch.setattr(buckets, "LIST_BYTES_MAX", 20)
    await five_keys(talk)
    assert list(json.loads((await talk.get("/buckets/b/keys?keys=true")).body)) == ["error"]
    assert stream(await talk.get("/buckets/b/keys?keys=stream"))[-1] == {"keys": []}


async def test_lists_that_come_whole_share_a_bound(node, monkeypatch):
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
    assert [list(json.loads(told.body)) for told in answers] == [["error"], ["keys"], ["keys"]]


async def test_names_that_are_no_text_are_listed_in_ascii(talk):
    await talk.put("/buckets/b/keys/%ff%C3%A9")
    told = await talk.get("/buckets/b/keys?keys=true")
    assert told.body == b'{"keys":["\\udcff\\u00e9"]}'
    assert (await talk.get("/buckets/b/keys?keys=true", Accept="text/plain")).status == 406


@pytest.mark.parametrize("line", ["", "Connection: keep-alive\r\n"])
async def test_a_stream_to_an_old_client_ends_with_the_connection(talk, line):
    await five_keys(talk)
    talk.writer.write(f"GET /buckets/b/keys?keys=stream HTTP/1.0\r\n{line}\r\n".encode())
    answer = await talk.reader.read()
    assert b"Connection: close" in answer
    assert b"chunked" not in answer
    assert answer.endswith(b'{"keys":[]}')


async def test_a_stream_nobody_hears_is_given_up(node, talk, monkeypatch):
    listing = endless()
    monkeypatch.setattr(node.key_lister, "list_keys", lambda *_, **__: listing)
    talk.writer.write(b"GET /buckets/b/keys?keys=stream HTTP/1.1\r\nHost: x\r\n\r\n")
    await talk.reader.readuntil(b'{"keys":["k"]}')
    talk.writer.close()
    await until(lambda: listing.ag_frame is None)
