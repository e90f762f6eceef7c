import asyncio
import base64
import json
import re

import pytest

from dynamo.core.encoding.codec import encode_context
from dynamo.core.ids import Actor, Key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.receipts import decode_receipt
from dynamo.http.render import http_date
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.tracing import Trace
from dynamo.node.updates.object_requests import ObjectRequests
from tests.support.http_client import PLAIN
from tests.unit.http.nodes import STARTED_AT_MS, add_members

pytestmark = pytest.mark.core

K = "/buckets/b/keys/k"
M = "/types/multi/buckets/b/keys/k"
PARTS = {"Accept": "multipart/mixed"}


def vtags(text):
    head, *tags = text.splitlines()
    assert head == "Siblings:"
    return tags


# -- one value -----------------------------------------------------------------------------------


async def test_put_and_get(client):
    stored = await client.put(K, b"hello")
    assert (stored.status, stored.body) == (204, b"")
    assert "x-riak-vclock" not in stored.headers
    response = await client.get(K)
    assert (response.status, response.body) == (200, b"hello")
    assert response.headers["content-type"] == "text/plain"
    assert response.headers["link"] == '</buckets/b>; rel="up"'
    assert response.headers["last-modified"] == http_date(STARTED_AT_MS)
    assert response.headers["vary"] == "Accept-Encoding"
    assert re.fullmatch('"[0-9A-Za-z]+"', response.headers["etag"])
    assert base64.b64decode(response.headers["x-riak-vclock"], validate=True)


async def test_head_matches_get_without_body(client):
    await client.put(K, b"hello")
    get, head = await client.get(K), await client.ask("HEAD", K)
    assert (head.status, head.headers) == (200, get.headers)
    assert head.headers["content-length"] == "5"


@pytest.mark.parametrize(
    ("content_type", "kept"),
    [
        ("A/B", "A/B"),
        ("text/plain;charset=UTF-8", "text/plain; charset=UTF-8"),
        ('text/html ;  charset="x"', 'text/html; charset="x"'),
        ("a/b; x=y; charset=z; v", "a/b; charset=z"),
        ("a/b; boundary=charset=z", "a/b"),
        ("a/b;", "a/b"),
        ("a/b; charset", "a/b"),
    ],
)
async def test_media_type_and_charset_are_preserved(client, content_type, kept):
    await client.ask("PUT", K, {"Content-Type": content_type}, b"x")
    assert (await client.get(K)).headers["content-type"] == kept


async def test_metadata_indexes_and_links_round_trip(client):
    headers = [
        ("Content-Type", "text/plain"),
        ("Content-Encoding", "gzip"),
        ("X-Riak-Meta-Color", "bl\udcffue é"),
        ("X-Riak-Meta-Empty", ""),
        ("X-Riak-Index-age_int", "7, 5"),
        ("X-Riak-Index-name_bin", "Zed, yy"),
        ("Link", '</buckets/b/keys/x%2Cy>; riaktag="t"'),
    ]
    await client.ask("PUT", K, headers, b"\x00\xff")
    response = await client.get(K)
    assert response.body == b"\x00\xff"
    assert response.headers["content-encoding"] == "gzip"
    assert response.headers["x-riak-meta-color"] == "bl\udcffue é"
    assert response.headers["x-riak-meta-empty"] == ""
    assert response.headers["x-riak-index-age_int"] == "5, 7"
    assert response.headers["x-riak-index-name_bin"] == "Zed, yy"
    assert (
        response.headers["link"] == '</buckets/b>; rel="up", </buckets/b/keys/x%2Cy>; riaktag="t"'
    )
    assert "vary" not in response.headers


async def test_path_styles_address_same_object(client):
    await client.put("/riak/b/k", b"hello")
    for path in (K, "/types/default/buckets/b/keys/k", "//buckets/b/keys/k"):
        assert (await client.get(path)).body == b"hello"
    assert (await client.get("/riak/b/k")).headers["link"] == '</riak/b>; rel="up"'
    assert (await client.get(M)).status == 404


async def test_names_may_contain_arbitrary_bytes(client):
    await client.put("/buckets/%00%ff/keys/a%2Fb%20c", b"x")
    assert (await client.get("/buckets/%00%FF/keys/a%2fb%20c")).status == 200


@pytest.mark.parametrize("path", [f"/buckets/{'b' * 401}/keys/k", f"/buckets/b/keys/{'k' * 8193}"])
@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
async def test_overlong_name_is_rejected(client, path, method):
    response = await client.ask(method, path, PLAIN, b"x")
    assert response.status == 400


async def test_missing_key_returns_404(client):
    for method in ("GET", "DELETE"):
        response = await client.ask(method, K)
        assert (response.status, response.text) == (404, "not found\n")
        assert response.headers["content-type"] == "text/plain"
        assert "x-riak-vclock" not in response.headers


@pytest.mark.parametrize("bucket_type", ["nosuch", "asleep"])
@pytest.mark.parametrize("method", ["GET", "PUT", "POST", "DELETE"])
async def test_unknown_bucket_type_returns_404_with_name(client, bucket_type, method):
    response = await client.ask(method, f"/types/{bucket_type}/buckets/b/keys/k", PLAIN, b"x")
    assert (response.status, response.text) == (404, f"Unknown bucket type: {bucket_type}")


@pytest.mark.parametrize(
    ("method", "path", "sent", "expected"),
    [
        ("PUT", K, "text/html; charset=utf-8; x=y", "text/html; charset=utf-8"),
        ("POST", K, "a/b", "a/b"),
        ("PUT", f"{K}?returnbody=true", "a/b", "a/b"),
        ("DELETE", K, "a/b", "text/html"),
        ("PUT", "/buckets/b/props", "application/json", "application/json"),
        ("PUT", "/types/multi/props", "application/json", "application/json"),
        ("DELETE", "/buckets/b/props", "a/b", "application/json"),
        ("PUT", "/admin/bucket-types/new", "application/json", "application/json"),
    ],
)
async def test_empty_response_has_content_type(client, method, path, sent, expected):
    await client.put(K)
    body = b'{"props":{}}' if sent == "application/json" else b""
    answer = await client.ask(method, path, {"Content-Type": sent}, body)
    assert (answer.status, answer.headers["content-type"]) == (204, expected)


# -- ways to store -------------------------------------------------------------------------------


async def test_put_with_returnbody_matches_get(client):
    response = await client.put(f"{K}?returnbody=true", b"hello", X_Riak_Meta_A="1")
    read = await client.get(K)
    assert read.headers.pop("cache-control") == "no-cache"
    assert response == read
    assert response.status == 200
    empty = await client.put(f"{K}?returnbody=true", b"")
    assert (empty.status, empty.body) == (204, b"")
    assert empty.headers["x-riak-vclock"] != response.headers["x-riak-vclock"]


@pytest.mark.parametrize(
    ("path", "prefix"),
    [
        ("/buckets/b/keys", "/buckets/b/keys/"),
        ("/riak/b", "/riak/b/"),
        ("/types/multi/buckets/a%20b/keys", "/types/multi/buckets/a%20b/keys/"),
    ],
)
async def test_post_without_key_generates_key(client, path, prefix):
    responses = [await client.ask("POST", path, PLAIN, b"auto") for _ in range(2)]
    locations = [answer.headers["location"] for answer in responses]
    assert [answer.status for answer in responses] == [201, 201]
    assert len(set(locations)) == 2
    for location in locations:
        assert re.fullmatch("[0-9A-Za-z]{27}", location.removeprefix(prefix))
        assert (await client.get(location)).body == b"auto"
    shown = await client.ask("POST", f"{path}?returnbody=true", PLAIN, b"auto")
    assert (shown.status, shown.body) == (201, b"auto")
    assert "x-riak-vclock" in shown.headers


async def test_post_to_key_acts_as_put(client):
    assert (await client.ask("POST", K, PLAIN, b"x")).status == 204
    assert (await client.get(K)).body == b"x"


async def test_put_requires_valid_content_type(client):
    for headers in ({}, {"Content-Type": ""}):
        response = await client.ask("PUT", f"{K}?r=abc", headers, b"x")
        assert (response.status, response.text) == (400, "Missing Content-Type request header")
    response = await client.ask("PUT", K, {"Content-Type": "text"}, b"x")
    assert response.status == 415
    assert response.text == '"text" is not a valid media type for the Content-type header.\n'
    assert (await client.get(K)).status == 404


async def test_invalid_headers_are_rejected_before_storing(client):
    for name, text in [
        ("Link", "garbage"),
        ("X-Riak-Index-a", "1"),
        ("X-Riak-Vclock", "not!base64"),
    ]:
        response = await client.ask("PUT", K, {**PLAIN, name: text}, b"x")
        assert response.status == 400
        assert response.headers["content-type"] == "text/plain"
    assert (await client.ask("DELETE", K, {"X-Riak-Vclock": "AAAA"})).status == 400
    assert (await client.get(K, X_Riak_Vclock="not!base64")).status == 404


async def test_put_accepts_chunked_body(client):
    client.writer.write(
        f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n"
        "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n".encode()
    )
    await client.writer.drain()
    client.writer.write(b"2\r\nde\r\n0\r\n\r\n")
    assert (await client.hear()).status == 204
    assert (await client.get(K)).body == b"abcde"


# -- siblings ------------------------------------------------------------------------------------


async def two_siblings(client, path=M):
    await client.put(path, b"A")
    await client.ask("PUT", path, {"Content-Type": "a/b", "X-Riak-Meta-Who": "bob"}, b"B")
    return vtags((await client.get(path)).text)


async def test_siblings_are_listed_by_vtag(client):
    tags = await two_siblings(client)
    assert len(tags) == 2
    response = await client.get(M)
    assert response.status == 300
    assert response.headers["content-type"] == "text/plain"
    assert response.headers["vary"] == "Accept, Accept-Encoding"
    assert response.headers["etag"].strip('"') not in tags
    assert response.headers.keys().isdisjoint({"link", "x-riak-meta-who"})
    bodies = set()
    for tag in tags:
        one = await client.get(f"{M}?vtag={tag}")
        assert one.status == 200
        assert one.headers["etag"] == f'"{tag}"'
        bodies.add(one.body)
    assert bodies == {b"A", b"B"}
    assert (await client.get(f"{M}?vtag=bogus")).status == 404
    assert (await client.get(f"{M}?vtag={tags[0]}", **PARTS)).status == 406


async def test_siblings_are_multipart_when_preferred(client):
    tags = await two_siblings(client)
    for accept in ("multipart/mixed", "multipart/mixed, */*;q=0.5"):
        response = await client.get(M, Accept=accept)
        assert response.status == 300
        boundary = re.fullmatch(
            r"multipart/mixed; boundary=([0-9A-Za-z]+)", response.headers["content-type"]
        )
        assert boundary
        assert response.text.startswith(f"\r\n--{boundary[1]}\r\nContent-Type: ")
        assert response.text.endswith(f"\r\n--{boundary[1]}--\r\n")
        assert all(f"\r\nEtag: {tag}\r\n" in response.text for tag in tags)
        assert "\r\nX-Riak-Meta-who: bob\r\n" in response.text
    for accept in ("*/*", "text/plain", "*/*, multipart/mixed;q=0.5"):
        assert (await client.get(M, Accept=accept)).headers["content-type"] == "text/plain"
    assert (await client.get(M, Accept="image/png")).status == 406
    head = await client.ask("HEAD", M, PARTS)
    assert (head.status, int(head.headers["content-length"]) > 100) == (300, True)


async def test_returnbody_with_siblings_is_multipart(client):
    await client.put(M, b"A")
    response = await client.put(f"{M}?returnbody=true", b"B")
    assert response.status == 300
    assert response.headers["content-type"].startswith("multipart/mixed; boundary=")
    assert response.text.count("\r\nEtag: ") == 2


async def test_sibling_context_replaces_siblings_but_not_later_writes(client):
    await two_siblings(client)
    context = (await client.get(M)).headers["x-riak-vclock"]
    await client.put(M, b"C")
    await client.put(M, b"D", X_Riak_Vclock=context)
    response = await client.get(M, **PARTS)
    assert response.status == 300
    assert [f"\r\n\r\n{body}\r\n" in response.text for body in "ABCD"] == [
        False,
        False,
        True,
        True,
    ]


async def test_last_write_wins_without_allow_mult(client):
    for path in (K, "/types/lww/buckets/b/keys/k", "/types/once/buckets/b/keys/k"):
        await client.put(path, b"1")
        await client.put(path, b"2")
        response = await client.get(path)
        assert (response.status, response.body) == (200, b"2")


# -- deleting ------------------------------------------------------------------------------------


async def test_deleted_key_returns_404_with_deleted_header(client):
    await client.put(K, b"x")
    response = await client.ask("DELETE", K)
    assert (response.status, response.body) == (204, b"")
    for method in ("GET", "HEAD"):
        gone = await client.ask(method, K)
        assert gone.status == 404
        assert gone.headers["x-riak-deleted"] == "true"
    assert (await client.get(K)).text == "not found\n"
    context = gone.headers["x-riak-vclock"]
    await client.put(K, b"again", X_Riak_Vclock=context)
    assert (await client.get(K)).body == b"again"


async def test_small_siblings_are_json_when_only_json_is_accepted(client):
    await client.put(M, b"milk")
    await client.put(M, b"\xff")
    response = await client.get(M, Accept="application/json")
    document = json.loads(response.body)
    assert (response.status, document["context"]) == (300, response.headers["x-riak-vclock"])
    assert {one.get("value") or one["value_base64"] for one in document["values"]} == {
        "milk",
        "/w==",
    }
    assert (await client.get(M, Accept="application/json, */*;q=0.1")).text.startswith("Siblings:")
    await client.put(M, bytes(2**22))
    assert (await client.get(M, Accept="application/json")).status == 406


async def test_delete_with_context_succeeds_for_missing_key(client):
    await client.put(K, b"x")
    context = (await client.get(K)).headers["x-riak-vclock"]
    await client.ask("POST", "/buckets/b/flush", body=b"")
    assert (await client.ask("DELETE", K, {"X-Riak-Vclock": context})).status == 204


async def test_delete_keeps_values_outside_its_context(client):
    await client.put(M, b"old")
    context = (await client.get(M)).headers["x-riak-vclock"]
    await client.put(M, b"new", X_Riak_Vclock=context)
    await client.ask("DELETE", M, {"X-Riak-Vclock": context})
    response = await client.get(M)
    assert response.status == 300
    parts = (await client.get(M, **PARTS)).text
    assert parts.count("\r\nX-Riak-Deleted: true\r\n") == 1
    assert "\r\n\r\nnew\r\n" in parts
    deleted = {}
    for tag in vtags(response.text):
        one = await client.get(f"{M}?vtag={tag}")
        deleted[one.headers.get("x-riak-deleted")] = (one.status, one.body)
    assert deleted == {"true": (200, b""), None: (200, b"new")}
    await client.ask("DELETE", M, {"X-Riak-Vclock": response.headers["x-riak-vclock"]})
    assert (await client.get(M)).status == 404


# -- what the client takes -----------------------------------------------------------------------


async def test_unacceptable_content_type_returns_406(client):
    await client.ask("PUT", K, {"Content-Type": "application/json; charset=utf-8"}, b"{}")
    for accept in ("image/png", "multipart/mixed"):
        assert (await client.get(K, Accept=accept)).status == 406
    assert (await client.get(K, Accept_Charset="iso-8859-1")).status == 406
    assert (await client.get(K, Accept="text/*;q=0.5, application/json")).status == 200
    assert (await client.put(K, b"x", Accept="image/png")).status == 406


async def test_range_request_returns_partial_content(client):
    await client.put(K, b"0123456789")
    response = await client.get(K, Range="bytes=2-4")
    assert (response.status, response.body) == (206, b"234")
    assert response.headers["content-range"] == "bytes 2-4/10"
    assert (await client.get(K, Range="bytes=99-")).status == 200
    assert (await client.get(K, Range="bytes=2-4", If_Range='"x"')).status == 200


async def test_unacceptable_encoding_returns_406_and_stores_nothing(client):
    none = {"Accept-Encoding": "br, identity;q=0"}
    encoded = "/buckets/b/keys/encoded"
    await client.put(K)
    await client.put(encoded, Content_Encoding="br")
    await two_siblings(client)
    for method, path in (("GET", K), ("GET", M), ("PUT", K), ("GET", "/buckets/b/props")):
        response = await client.ask(method, path, {**PLAIN, **none}, b"no")
        assert response.status == 406, (method, path)
    assert (await client.get(K)).body == b"x"
    assert (await client.ask("GET", encoded, none)).headers["content-encoding"] == "br"


# -- who took part -------------------------------------------------------------------------------


@pytest.mark.parametrize("primaries", [0, 1])
async def test_response_from_stand_ins_only_has_primaries_header(node, client, primaries):
    if not primaries:
        add_members(node, n2=tuple(range(7)))  # and it is down
    other = "/buckets/b/keys/other"
    gone = "/buckets/b/keys/gone"
    await client.put(K)
    await two_siblings(client)
    await client.put(gone)
    tag = (await client.get(K)).headers["etag"]
    seen = {"X-Riak-Vclock": (await client.get(gone)).headers["x-riak-vclock"]}
    await client.ask("DELETE", gone, seen)
    for method, path, headers, status in (
        ("GET", K, {}, 200),
        ("HEAD", K, {}, 200),
        ("GET", K, {"Range": "bytes=0-0"}, 206),
        ("GET", M, {}, 300),
        ("GET", K, {"If-None-Match": tag}, 304),
        ("GET", other, {}, 404),
        ("GET", gone, {}, 404),
        ("GET", f"{K}?vtag=none", {}, 404),
        ("GET", other, {"If-None-Match": "*"}, 404),
        ("GET", K, {"Accept": "image/png"}, 406),
        ("GET", K, {"If-Match": '"zzz"'}, 412),
        ("PUT", f"{K}?sloppy_condition=true", {"If-None-Match": "*"}, 412),
        (
            "PUT",
            f"{gone}?sloppy_condition=true",
            {"X-Riak-If-Not-Modified": seen["X-Riak-Vclock"]},
            409,
        ),
        ("DELETE", f"{K}?sloppy_condition=true", {"If-Match": '"zzz"'}, 412),
        ("DELETE", "/types/lww/buckets/b/keys/k", {}, 404),
    ):
        response = await client.ask(method, path, {**PLAIN, **headers}, b"x")
        assert response.status == status, (method, path, headers)
        header = response.headers.get("x-dynamo-primaries")
        assert header == (None if primaries else "0"), (method, path, headers)


async def test_primaries_header_is_set_on_writes_but_not_errors(node, client):
    add_members(node, n2=tuple(range(7)))
    responses = [
        await client.put(K),
        await client.put(f"{K}?returnbody=true&sloppy_condition=true", If_Match="*"),
        await client.get("/buckets/b/props"),
        await client.get("/types/nosuch/buckets/b/keys/k"),
        await client.get(f"{K}?r=9"),
        await client.ask("DELETE", K),
    ]
    seen = {"X-Riak-Vclock": responses[1].headers["x-riak-vclock"]}
    responses.append(await client.ask("DELETE", K, seen))
    assert [answer.status for answer in responses] == [204, 200, 200, 404, 400, 503, 204]
    primaries = [answer.headers.get("x-dynamo-primaries") for answer in responses]
    assert primaries == ["0", "0", None, None, None, None, "0"]


# -- conditions ----------------------------------------------------------------------------------


def vclock(context):
    return base64.b64encode(encode_context(context)).decode()


async def test_if_not_modified_accepts_short_and_full_contexts(node, client):
    many = {Actor(n.to_bytes(8)): 1 for n in range(1, 1000)}
    await client.put(K, X_Riak_Vclock=vclock(many))
    heads = (await client.get(K)).headers["x-riak-vclock"]
    assert len(heads) < 100
    assert (await client.put(K, X_Riak_If_Not_Modified=heads, X_Riak_Vclock=heads)).status == 204
    assert (await client.put(K, X_Riak_If_Not_Modified=heads)).status == 409
    key = Key(b"default", b"b", b"k")
    state = await node.coordinator.get(key, ReadQuorum(n=1, r=1), RequestScope(1.0))
    assert (
        await client.put(K, X_Riak_If_Not_Modified=vclock(state.version_vector()))
    ).status == 204


async def test_conditional_get(client):
    await client.put(K, b"x")
    first = await client.get(K)
    response = await client.get(K, If_None_Match=first.headers["etag"])
    assert (response.status, response.body) == (304, b"")
    assert response.headers["etag"] == first.headers["etag"]
    assert "x-riak-vclock" not in response.headers
    assert (await client.get(K, If_Modified_Since=first.headers["last-modified"])).status == 200
    assert (await client.get(K, If_Match='"zzz"')).status == 412
    assert (await client.get(K, If_None_Match='"zzz"')).status == 200
    await two_siblings(client)
    siblings = await client.get(M)
    assert (await client.get(M, If_None_Match=siblings.headers["etag"])).status == 304


async def test_conditional_put(client):
    assert (await client.put(K, b"no", If_Match="*")).status == 412
    assert (await client.put(K, b"1", If_None_Match="*")).status == 204
    assert (await client.put(K, b"no", If_None_Match="*")).status == 412
    assert (await client.ask("POST", K, {**PLAIN, "If-None-Match": "*"}, b"no")).status == 412
    tag = (await client.get(K)).headers["etag"]
    assert (await client.put(K, b"no", If_Match='"zzz"')).status == 412
    assert (await client.ask("DELETE", K, {"If-Match": '"zzz"'})).status == 412
    now = http_date(STARTED_AT_MS)
    response = await client.put(K, b"2", If_Match=tag, If_Modified_Since=now)
    assert response.status == 204
    old = "Mon, 01 Jan 2001 00:00:00 GMT"
    assert (await client.put(K, b"no", If_Unmodified_Since=old)).status == 412
    assert (await client.get(K)).body == b"2"
    await client.ask("DELETE", K)
    assert (await client.put(K, b"no", If_Match="*")).status == 412
    assert (await client.put(K, b"3", If_None_Match="*")).status == 204


async def test_put_with_if_not_modified(client):
    await client.put(K, b"1")
    stale = (await client.get(K)).headers["x-riak-vclock"]
    await client.put(K, b"2")
    fresh = (await client.get(K)).headers["x-riak-vclock"]
    other = "/buckets/b/keys/other"
    assert (await client.put(K, b"no", X_Riak_If_Not_Modified=stale)).status == 409
    assert (await client.put(other, b"no", X_Riak_If_Not_Modified=fresh)).status == 400
    assert (await client.put(K, b"no", X_Riak_If_Not_Modified="not!base64")).status == 400
    assert (await client.put(K, b"3", X_Riak_If_Not_Modified=fresh)).status == 204
    assert (await client.get(K)).body == b"3"


async def test_if_not_modified_accepts_tombstone_context(client):
    await client.put(K, b"1")
    await client.ask("DELETE", K)
    deleted = (await client.get(K)).headers["x-riak-vclock"]
    response = await client.put(K, b"2", X_Riak_If_Not_Modified=deleted, X_Riak_Vclock=deleted)
    assert response.status == 204
    assert (await client.get(K)).body == b"2"
    assert (await client.put(K, b"no", X_Riak_If_Not_Modified=deleted)).status == 409


# -- quorums -------------------------------------------------------------------------------------


@pytest.fixture
def asked(node, monkeypatch):
    """The quorum and the timeout of each read and write that the node coordinates."""
    asked = []
    get, put = node.coordinator.get, node.coordinator.put

    def noted_get(key, quorum, scope, **how):
        asked.append(("get", quorum, scope.timeout_s))
        return get(key, quorum, scope, **how)

    def noted_put(key, value, context, quorum, conflicts, scope, **how):
        asked.append(("put", quorum, scope.timeout_s))
        return put(key, value, context, quorum, conflicts, scope, **how)

    monkeypatch.setattr(node.coordinator, "get", noted_get)
    monkeypatch.setattr(node.coordinator, "put", noted_put)
    return asked


async def test_request_parameters_set_quorum_and_timeout(client, asked):
    await client.put("/types/two/buckets/b/keys/k?w=2&pw=1&timeout=250", b"x")
    await client.get(f"{K}?r=1&sloppy_quorum=false&timeout=99999999999")
    await client.put("/types/strict/buckets/b/keys/k", b"x")
    assert asked == [
        ("put", WriteQuorum(n=2, w=2, pw=1, dw=2), 0.25),
        ("get", ReadQuorum(n=1, r=1, sloppy=False), 3600.0),
        ("put", WriteQuorum(n=1, w=1, pw=1, dw=1, sloppy=False), 60.0),
    ]


async def test_conditional_put_in_a_session_has_one_overall_timeout(client, asked, monkeypatch):
    update = ObjectRequests.update

    def noted_update(self, key, operation, read, write, scope, attempt):
        asked.append(("update", write, scope.timeout_s))
        return update(self, key, operation, read, write, scope, attempt)

    monkeypatch.setattr(ObjectRequests, "update", noted_update)
    stored = await client.put(f"{K}?timeout=5000", b"x", If_None_Match="*", X_Dynamo_Session="new")
    assert stored.status == 204
    (read, _, whole_s), (write, _, rest_s) = asked[:2]
    assert (read, write, whole_s) == ("get", "update", 5.0)
    assert 0 < rest_s < 5.0


@pytest.mark.parametrize(
    ("method", "query", "content_type"),
    [
        ("GET", "r=4", None),
        ("GET", "pr=4", None),
        ("PUT", "w=4", "text/plain"),
        ("POST", "node_confirms=4", "text/plain"),
        ("DELETE", "rw=4", "text/html"),
    ],
)
async def test_quorum_above_n_val_is_rejected(client, method, query, content_type):
    response = await client.ask(method, f"{K}?{query}", PLAIN, b"x")
    assert response.status == 400
    assert (
        response.text == "Specified w/dw/pw/node_confirms values invalid for bucket n value of 1\n"
    )
    assert response.headers.get("content-type") == content_type


async def test_error_lists_all_invalid_parameters(client):
    for method in ("GET", "PUT", "DELETE"):
        response = await client.ask(method, f"{K}?r=x&notfound_ok=7", PLAIN, b"x")
        assert response.status == 400
        assert [line.split(" ")[0] for line in response.text.splitlines()] == ["r", "notfound_ok"]
        assert response.text.endswith("\n")


async def test_zero_timeout_returns_503(client, asked):
    for method in ("GET", "PUT", "DELETE"):
        response = await client.ask(method, f"{K}?timeout=0", PLAIN, b"x")
        assert (response.status, response.text) == (503, "request timed out\n")
    assert asked == []


# -- receipts ------------------------------------------------------------------------------------


def halves(response):
    """Which halves a receipt has."""
    receipt = decode_receipt(response.headers["x-dynamo-replicas"])
    accounts = {"read": receipt.read, "write": receipt.write}
    assert all(account is None or account.coordinator == "n1" for account in accounts.values())
    return [name for name, account in accounts.items() if account is not None]


async def test_trace_is_returned_only_when_requested(client):
    keyless = await client.ask("POST", "/buckets/b/keys?trace=true", PLAIN, b"x")
    assert (keyless.status, halves(keyless)) == (201, ["write"])
    for method, status, wanted in [
        ("PUT", 204, ["write"]),
        ("POST", 204, ["write"]),
        ("GET", 200, ["read"]),
        ("HEAD", 200, ["read"]),
        ("DELETE", 204, ["read", "write"]),
        ("GET", 404, ["read"]),
        ("DELETE", 404, ["read"]),
    ]:
        body = b"x" if method in ("PUT", "POST") else None
        response = await client.ask(method, f"{K}?trace=true", PLAIN, body)
        assert (response.status, halves(response)) == (status, wanted), method
        plain = await client.ask(method, f"{K}?trace=false", PLAIN, body)
        assert "x-dynamo-replicas" not in plain.headers
    context = (await client.put(f"{K}?returnbody=true")).headers["x-riak-vclock"]
    response = await client.ask("DELETE", f"{K}?trace=true", {"X-Riak-Vclock": context})
    assert halves(response) == ["write"], "what a context covers need not be read"


async def test_trace_of_failed_precondition_contains_only_the_read(client):
    response = await client.put(f"{K}?trace=true", If_Match="*")
    assert (response.status, halves(response)) == (412, ["read"])
    response = await client.put(f"{K}?trace=true", If_None_Match="*")
    assert (response.status, halves(response)) == (204, ["read", "write"])


async def test_failed_request_has_trace(node, client):
    add_members(node, n2=(0,))
    node.view.mark_reachable("n2")  # so it is asked, in vain
    for method, half, acks in [("PUT", "write", "1"), ("GET", "read", None)]:
        response = await client.ask(method, "/types/two/buckets/b/keys/k?trace=true", PLAIN, b"x")
        assert (response.status, halves(response)) == (503, [half])
        assert response.headers.get("x-dynamo-acks") == acks


async def test_request_rejected_before_execution_has_no_trace(client):
    for query, status in [("r=x", 400), ("w=4&r=4", 400), ("timeout=0", 503)]:
        for method in ("GET", "PUT", "DELETE"):
            response = await client.ask(method, f"{K}?trace=true&{query}", PLAIN, b"x")
            assert response.status == status
            assert "x-dynamo-replicas" not in response.headers


async def test_trace_wait_ends_at_request_timeout(client, monkeypatch):
    monkeypatch.setattr(
        Trace, "record_answer", lambda self, node: None
    )  # so an answer is awaited for ever
    async with asyncio.timeout(10):
        response = await client.put(f"{K}?trace=true&timeout=20")
    assert (response.status, halves(response)) == (204, ["write"])


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("PUT", "/buckets/b/keys/k"),
        ("POST", "/buckets/b/keys"),
        ("GET", "/types/no/buckets/b/keys/k"),
    ],
)
async def test_request_id_is_logged_and_does_not_affect_response(client, caplog, method, path):
    caplog.set_level("INFO", "dynamo.node.reports.request_log")
    plain = await client.ask(method, path, PLAIN, b"v")
    named = await client.ask(method, path, {**PLAIN, "X-Request-Id": "\udcff" + "x" * 999}, b"v")
    assert named.status == plain.status
    logged = [record.request_id for record in caplog.records if record.msg == "request"]
    assert logged == ["?" + "x" * 127]


async def test_post_to_the_delete_path_deletes_and_honours_conditions(client):
    await client.put(K, b"v")
    etag = (await client.ask("GET", K)).headers["etag"]
    assert (await client.ask("POST", f"{K}/delete", {"If-Match": '"other"'}, b"")).status == 412
    assert (await client.ask("POST", f"{K}/delete", {"If-Match": etag}, b"")).status == 204
    assert (await client.ask("GET", K)).status == 404


async def test_value_posted_to_the_delete_path_is_rejected(client):
    await client.put(K, b"v")
    assert (await client.ask("POST", f"{K}/delete", PLAIN, b"meant for another key")).status == 400
    assert (await client.ask("GET", K)).status == 200


@pytest.mark.parametrize("has_context", [False, True])
async def test_put_after_a_completed_delete_leaves_one_value(client, has_context):
    context = (await client.put(f"{M}?returnbody=true", b"old")).headers["x-riak-vclock"]
    await client.ask("DELETE", M, {"X-Riak-Vclock": context} if has_context else {})
    await client.put(M, b"new")
    assert (await client.get(M)).body == b"new"


async def test_update_that_is_concurrent_with_a_delete_keeps_the_tombstone(client):
    context = (await client.put(f"{M}?returnbody=true", b"old")).headers["x-riak-vclock"]
    await client.ask("DELETE", M)
    await client.put(M, b"updated", X_Riak_Vclock=context)
    await client.put(M, b"without a context")
    siblings = (await client.get(M, Accept="multipart/mixed")).body
    assert b"X-Riak-Deleted" in siblings
    assert b"updated" in siblings


async def test_put_is_rejected_in_a_bucket_of_data_types(client):
    path = "/types/counters/buckets/b/keys/k"
    assert (await client.put(path)).status == 400
    assert (await client.get(path)).status == 404


@pytest.mark.parametrize(("stored", "shown"), [("image/svg+xml",) * 2, ("a/é", "a/%C3%A9")])
async def test_406_names_the_stored_media_type(client, stored, shown):
    await client.put("/buckets/b/keys/k", Content_Type=stored)
    response = await client.get("/buckets/b/keys/k", Accept="application/json")
    assert response.status == 406
    assert f"stored as {shown}:" in response.headers["x-dynamo-explanation"]
