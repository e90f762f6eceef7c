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
from dynamo.node.requests.tracing import Trace
from tests.support.http_client import PLAIN
from tests.unit.http.nodes import STARTED_AT_MS, add_members

K = "/buckets/b/keys/k"
M = "/types/multi/buckets/b/keys/k"
PARTS = {"Accept": "multipart/mixed"}


def vtags(text):
    head, *tags = text.splitlines()
    assert head == "Siblings:"
    return tags


# -- one value -----------------------------------------------------------------------------------


async def test_what_is_stored_is_read(talk):
    stored = await talk.put(K, b"hello")
    assert (stored.status, stored.body) == (204, b"")
    assert "x-riak-vclock" not in stored.headers
    told = await talk.get(K)
    assert (told.status, told.body) == (200, b"hello")
    assert told.headers["content-type"] == "text/plain"
    assert told.headers["link"] == '</buckets/b>; rel="up"'
    assert told.headers["last-modified"] == http_date(STARTED_AT_MS)
    assert told.headers["vary"] == "Accept-Encoding"
    assert re.fullmatch('"[0-9A-Za-z]+"', told.headers["etag"])
    assert base64.b64decode(told.headers["x-riak-vclock"], validate=True)


async def test_head_is_get_without_the_body(talk):
    await talk.put(K, b"hello")
    get, head = await talk.get(K), await talk.ask("HEAD", K)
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
async def test_of_a_content_type_its_media_type_and_charset_are_kept_byte_for_byte(
    talk, content_type, kept
):
    await talk.ask("PUT", K, {"Content-Type": content_type}, b"x")
    assert (await talk.get(K)).headers["content-type"] == kept


async def test_everything_that_travels_with_a_value_comes_back(talk):
    headers = [
        ("Content-Type", "text/plain"),
        ("Content-Encoding", "gzip"),
        ("X-Riak-Meta-Color", "bl\udcffue é"),
        ("X-Riak-Meta-Empty", ""),
        ("X-Riak-Index-age_int", "7, 5"),
        ("X-Riak-Index-name_bin", "Zed, yy"),
        ("Link", '</buckets/b/keys/x%2Cy>; riaktag="t"'),
    ]
    await talk.ask("PUT", K, headers, b"\x00\xff")
    told = await talk.get(K)
    assert told.body == b"\x00\xff"
    assert told.headers["content-encoding"] == "gzip"
    assert told.headers["x-riak-meta-color"] == "bl\udcffue é"
    assert told.headers["x-riak-meta-empty"] == ""
    assert told.headers["x-riak-index-age_int"] == "5, 7"
    assert told.headers["x-riak-index-name_bin"] == "Zed, yy"
    assert told.headers["link"] == '</buckets/b>; rel="up", </buckets/b/keys/x%2Cy>; riaktag="t"'
    assert "vary" not in told.headers


async def test_the_three_styles_name_the_same_data(talk):
    await talk.put("/riak/b/k", b"hello")
    for path in (K, "/types/default/buckets/b/keys/k", "/buckets//b/keys/k/"):
        assert (await talk.get(path)).body == b"hello"
    assert (await talk.get("/riak/b/k")).headers["link"] == '</riak/b>; rel="up"'
    assert (await talk.get(M)).status == 404


async def test_names_are_bytes(talk):
    await talk.put("/buckets/%00%ff/keys/a%2Fb+c", b"x")
    assert (await talk.get("/buckets/%00%FF/keys/a%2fb%20c")).status == 200


@pytest.mark.parametrize("path", [f"/buckets/{'b' * 401}/keys/k", f"/buckets/b/keys/{'k' * 8193}"])
@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
async def test_a_name_that_is_too_long_is_refused(talk, path, method):
    told = await talk.ask(method, path, PLAIN, b"x")
    assert told.status == 400


async def test_what_is_not_there_is_not_found(talk):
    for method in ("GET", "DELETE"):
        told = await talk.ask(method, K)
        assert (told.status, told.text) == (404, "not found\n")
        assert told.headers["content-type"] == "text/plain"
        assert "x-riak-vclock" not in told.headers


@pytest.mark.parametrize("bucket_type", ["nosuch", "asleep"])
@pytest.mark.parametrize("method", ["GET", "PUT", "POST", "DELETE"])
async def test_an_unknown_type_is_named(talk, bucket_type, method):
    told = await talk.ask(method, f"/types/{bucket_type}/buckets/b/keys/k", PLAIN, b"x")
    assert (told.status, told.text) == (404, f"Unknown bucket type: {bucket_type}")


@pytest.mark.parametrize(
    ("method", "path", "sent", "told"),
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
async def test_an_answer_without_a_body_has_a_type_as_well(talk, method, path, sent, told):
    await talk.put(K)
    body = b'{"props":{}}' if sent == "application/json" else b""
    answer = await talk.ask(method, path, {"Content-Type": sent}, body)
    assert (answer.status, answer.headers["content-type"]) == (204, told)


# -- ways to store -------------------------------------------------------------------------------


async def test_a_store_can_show_what_it_stored(talk):
    told = await talk.put(f"{K}?returnbody=true", b"hello", X_Riak_Meta_A="1")
    read = await talk.get(K)
    assert read.headers.pop("cache-control") == "no-cache"
    assert told == read
    assert told.status == 200
    empty = await talk.put(f"{K}?returnbody=true", b"")
    assert (empty.status, empty.body) == (204, b"")
    assert empty.headers["x-riak-vclock"] != told.headers["x-riak-vclock"]


@pytest.mark.parametrize(
    ("path", "prefix"),
    [
        ("/buckets/b/keys", "/buckets/b/keys/"),
        ("/riak/b", "/riak/b/"),
        ("/types/multi/buckets/a%20b/keys", "/types/multi/buckets/a+b/keys/"),
    ],
)
async def test_a_post_without_a_key_draws_one(talk, path, prefix):
    told = [await talk.ask("POST", path, PLAIN, b"auto") for _ in range(2)]
    locations = [answer.headers["location"] for answer in told]
    assert [answer.status for answer in told] == [201, 201]
    assert len(set(locations)) == 2
    for location in locations:
        assert re.fullmatch("[0-9A-Za-z]{27}", location.removeprefix(prefix))
        assert (await talk.get(location)).body == b"auto"
    shown = await talk.ask("POST", f"{path}?returnbody=true", PLAIN, b"auto")
    assert (shown.status, shown.body) == (201, b"auto")
    assert "x-riak-vclock" in shown.headers


async def test_a_post_to_a_key_is_a_put(talk):
    assert (await talk.ask("POST", K, PLAIN, b"x")).status == 204
    assert (await talk.get(K)).body == b"x"


async def test_a_store_without_a_content_type_is_refused(talk):
    for headers in ({}, {"Content-Type": ""}):
        told = await talk.ask("PUT", f"{K}?r=abc", headers, b"x")
        assert (told.status, told.text) == (400, "Missing Content-Type request header")
    told = await talk.ask("PUT", K, {"Content-Type": "text"}, b"x")
    assert told.status == 415
    assert told.text == '"text" is not a valid media type for the Content-type header.\n'
    assert (await talk.get(K)).status == 404


async def test_wrong_headers_are_refused_before_anything_is_stored(talk):
    for name, text in [
        ("Link", "garbage"),
        ("X-Riak-Index-a", "1"),
        ("X-Riak-Vclock", "not!base64"),
    ]:
        told = await talk.ask("PUT", K, {**PLAIN, name: text}, b"x")
        assert told.status == 400
        assert told.headers["content-type"] == "text/plain"
    assert (await talk.ask("DELETE", K, {"X-Riak-Vclock": "AAAA"})).status == 400
    assert (await talk.get(K, X_Riak_Vclock="not!base64")).status == 404


async def test_chunks_are_a_body_too(talk):
    talk.writer.write(
        f"PUT {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\n"
        "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n".encode()
    )
    await talk.writer.drain()
    talk.writer.write(b"2\r\nde\r\n0\r\n\r\n")
    assert (await talk.hear()).status == 204
    assert (await talk.get(K)).body == b"abcde"


# -- siblings ------------------------------------------------------------------------------------


async def two_siblings(talk, path=M):
    await talk.put(path, b"A")
    await talk.ask("PUT", path, {"Content-Type": "a/b", "X-Riak-Meta-Who": "bob"}, b"B")
    return vtags((await talk.get(path)).text)


async def test_siblings_are_listed_by_their_tags(talk):
    tags = await two_siblings(talk)
    assert len(tags) == 2
    told = await talk.get(M)
    assert told.status == 300
    assert told.headers["content-type"] == "text/plain"
    assert told.headers["vary"] == "Accept, Accept-Encoding"
    assert told.headers["etag"].strip('"') not in tags
    assert told.headers.keys().isdisjoint({"link", "x-riak-meta-who"})
    bodies = set()
    for tag in tags:
        one = await talk.get(f"{M}?vtag={tag}")
        assert one.status == 200
        assert one.headers["etag"] == f'"{tag}"'
        assert one.headers["x-riak-vclock"] == told.headers["x-riak-vclock"]
        bodies.add(one.body)
    assert bodies == {b"A", b"B"}
    assert (await talk.get(f"{M}?vtag=bogus")).status == 404
    assert (await talk.get(f"{M}?vtag={tags[0]}", **PARTS)).status == 406


async def test_siblings_come_whole_if_parts_are_preferred(talk):
    tags = await two_siblings(talk)
    for accept in ("multipart/mixed", "multipart/mixed, */*;q=0.5"):
        told = await talk.get(M, Accept=accept)
        assert told.status == 300
        boundary = re.fullmatch(
            r"multipart/mixed; boundary=([0-9A-Za-z]+)", told.headers["content-type"]
        )
        assert boundary
        assert told.text.startswith(f"\r\n--{boundary[1]}\r\nContent-Type: ")
        assert told.text.endswith(f"\r\n--{boundary[1]}--\r\n")
        assert all(f"\r\nEtag: {tag}\r\n" in told.text for tag in tags)
        assert "\r\nX-Riak-Meta-who: bob\r\n" in told.text
    for accept in ("*/*", "text/plain", "*/*, multipart/mixed;q=0.5"):
        assert (await talk.get(M, Accept=accept)).headers["content-type"] == "text/plain"
    assert (await talk.get(M, Accept="image/png")).status == 406
    head = await talk.ask("HEAD", M, PARTS)
    assert (head.status, int(head.headers["content-length"]) > 100) == (300, True)


async def test_a_store_that_makes_siblings_shows_them_in_parts(talk):
    await talk.put(M, b"A")
    told = await talk.put(f"{M}?returnbody=true", b"B")
    assert told.status == 300
    assert told.headers["content-type"].startswith("multipart/mixed; boundary=")
    assert told.text.count("\r\nEtag: ") == 2


async def test_the_context_of_siblings_replaces_them_all_and_nothing_later(talk):
    await two_siblings(talk)
    context = (await talk.get(M)).headers["x-riak-vclock"]
    await talk.put(M, b"C")
    await talk.put(M, b"D", X_Riak_Vclock=context)
    told = await talk.get(M, **PARTS)
    assert told.status == 300
    assert [f"\r\n\r\n{body}\r\n" in told.text for body in "ABCD"] == [
        False,
        False,
        True,
        True,
    ]


async def test_without_siblings_the_last_write_is_all_there_is(talk):
    for path in (K, "/types/lww/buckets/b/keys/k", "/types/once/buckets/b/keys/k"):
        await talk.put(path, b"1")
        await talk.put(path, b"2")
        told = await talk.get(path)
        assert (told.status, told.body) == (200, b"2")


# -- deleting ------------------------------------------------------------------------------------


async def test_what_is_deleted_is_gone_and_says_so(talk):
    await talk.put(K, b"x")
    told = await talk.ask("DELETE", K)
    assert (told.status, told.body) == (204, b"")
    for method in ("GET", "HEAD"):
        gone = await talk.ask(method, K)
        assert gone.status == 404
        assert gone.headers["x-riak-deleted"] == "true"
    assert (await talk.get(K)).text == "not found\n"
    context = gone.headers["x-riak-vclock"]
    await talk.put(K, b"again", X_Riak_Vclock=context)
    assert (await talk.get(K)).body == b"again"


async def test_siblings_come_as_json_if_no_other_form_is_accepted_and_they_are_small(talk):
    await talk.put(M, b"milk")
    await talk.put(M, b"\xff")
    told = await talk.get(M, Accept="application/json")
    said = json.loads(told.body)
    assert (told.status, said["context"]) == (300, told.headers["x-riak-vclock"])
    assert {one.get("value") or one["value_base64"] for one in said["values"]} == {"milk", "/w=="}
    assert (await talk.get(M, Accept="application/json, */*;q=0.1")).text.startswith("Siblings:")
    await talk.put(M, bytes(2**22))
    assert (await talk.get(M, Accept="application/json")).status == 406


async def test_a_delete_with_a_context_is_done_even_where_nothing_is(talk):
    await talk.put(K, b"x")
    context = (await talk.get(K)).headers["x-riak-vclock"]
    assert (
        await talk.ask("DELETE", "/buckets/b/keys/other", {"X-Riak-Vclock": context})
    ).status == 204


async def test_a_delete_leaves_what_its_context_does_not_cover(talk):
    await talk.put(M, b"old")
    context = (await talk.get(M)).headers["x-riak-vclock"]
    await talk.put(M, b"new", X_Riak_Vclock=context)
    await talk.ask("DELETE", M, {"X-Riak-Vclock": context})
    told = await talk.get(M)
    assert told.status == 300
    parts = (await talk.get(M, **PARTS)).text
    assert parts.count("\r\nX-Riak-Deleted: true\r\n") == 1
    assert "\r\n\r\nnew\r\n" in parts
    deleted = {}
    for tag in vtags(told.text):
        one = await talk.get(f"{M}?vtag={tag}")
        deleted[one.headers.get("x-riak-deleted")] = (one.status, one.body)
    assert deleted == {"true": (200, b""), None: (200, b"new")}
    await talk.ask("DELETE", M, {"X-Riak-Vclock": told.headers["x-riak-vclock"]})
    assert (await talk.get(M)).status == 404


# -- what the client takes -----------------------------------------------------------------------


async def test_a_value_of_a_type_that_is_not_admitted_is_not_sent(talk):
    await talk.ask("PUT", K, {"Content-Type": "application/json; charset=utf-8"}, b"{}")
    for accept in ("image/png", "multipart/mixed"):
        assert (await talk.get(K, Accept=accept)).status == 406
    assert (await talk.get(K, Accept_Charset="iso-8859-1")).status == 406
    assert (await talk.get(K, Accept="text/*;q=0.5, application/json")).status == 200
    assert (await talk.put(K, b"x", Accept="image/png")).status == 406


async def test_a_part_of_a_value_can_be_read(talk):
    await talk.put(K, b"0123456789")
    told = await talk.get(K, Range="bytes=2-4")
    assert (told.status, told.body) == (206, b"234")
    assert told.headers["content-range"] == "bytes 2-4/10"
    assert (await talk.get(K, Range="bytes=99-")).status == 200
    assert (await talk.get(K, Range="bytes=2-4", If_Range='"x"')).status == 200


async def test_who_takes_no_encoding_that_there_is_gets_no_answer_and_stores_nothing(talk):
    none = {"Accept-Encoding": "br, identity;q=0"}
    encoded = "/buckets/b/keys/encoded"
    await talk.put(K)
    await talk.put(encoded, Content_Encoding="br")
    await two_siblings(talk)
    for method, path in (("GET", K), ("GET", M), ("PUT", K), ("GET", "/buckets/b/props")):
        told = await talk.ask(method, path, {**PLAIN, **none}, b"no")
        assert told.status == 406, (method, path)
    assert (await talk.get(K)).body == b"x"
    assert (await talk.ask("GET", encoded, none)).headers["content-encoding"] == "br"


# -- who took part -------------------------------------------------------------------------------


@pytest.mark.parametrize("primaries", [0, 1])
async def test_an_answer_that_rests_on_stand_ins_alone_tells_so(node, talk, primaries):
    if not primaries:
        add_members(node, n2=tuple(range(7)))  # and it is down
    other = "/buckets/b/keys/other"
    gone = "/buckets/b/keys/gone"
    await talk.put(K)
    await two_siblings(talk)
    await talk.put(gone)
    tag = (await talk.get(K)).headers["etag"]
    context = (await talk.get(K)).headers["x-riak-vclock"]
    await talk.ask("DELETE", gone)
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
        ("PUT", K, {"If-None-Match": "*"}, 412),
        ("PUT", other, {"X-Riak-If-Not-Modified": context}, 409),
        ("DELETE", K, {"If-Match": '"zzz"'}, 412),
        ("DELETE", other, {}, 404),
    ):
        told = await talk.ask(method, path, {**PLAIN, **headers}, b"x")
        assert told.status == status, (method, path, headers)
        said = told.headers.get("x-dynamo-primaries")
        assert said == (None if primaries else "0"), (method, path, headers)


async def test_writes_that_reach_no_primary_say_so_and_refusals_do_not(node, talk):
    add_members(node, n2=tuple(range(7)))
    told = [
        await talk.put(K),
        await talk.put(f"{K}?returnbody=true", If_Match="*"),
        await talk.get("/buckets/b/keys"),
        await talk.get("/types/nosuch/buckets/b/keys/k"),
        await talk.get(f"{K}?r=9"),
        await talk.ask("DELETE", K),
    ]
    assert [answer.status for answer in told] == [204, 200, 200, 404, 400, 204]
    primaries = [answer.headers.get("x-dynamo-primaries") for answer in told]
    assert primaries == ["0", "0", None, None, None, "0"]


# -- conditions ----------------------------------------------------------------------------------


def vclock(context):
    return base64.b64encode(encode_context(context)).decode()


async def test_heads_of_a_long_history_are_a_condition_as_the_whole_context_of_before_is(
    node, talk
):
    many = {Actor(n.to_bytes(8)): 1 for n in range(1, 1000)}
    await talk.put(K, X_Riak_Vclock=vclock(many))
    heads = (await talk.get(K)).headers["x-riak-vclock"]
    assert len(heads) < 100
    assert (await talk.put(K, X_Riak_If_Not_Modified=heads, X_Riak_Vclock=heads)).status == 204
    assert (await talk.put(K, X_Riak_If_Not_Modified=heads)).status == 409
    key = Key(b"default", b"b", b"k")
    state = await node.coordinator.get(key, ReadQuorum(n=1, r=1), timeout_s=1.0)
    assert (await talk.put(K, X_Riak_If_Not_Modified=vclock(state.version_vector()))).status == 204


async def test_a_read_can_be_spared(talk):
    await talk.put(K, b"x")
    first = await talk.get(K)
    told = await talk.get(K, If_None_Match=first.headers["etag"])
    assert (told.status, told.body) == (304, b"")
    assert told.headers["etag"] == first.headers["etag"]
    assert "x-riak-vclock" not in told.headers
    assert (await talk.get(K, If_Modified_Since=first.headers["last-modified"])).status == 304
    assert (await talk.get(K, If_Match='"zzz"')).status == 412
    assert (await talk.get(K, If_None_Match='"zzz"')).status == 200
    await two_siblings(talk)
    siblings = await talk.get(M)
    assert (await talk.get(M, If_None_Match=siblings.headers["etag"])).status == 304


async def test_a_write_can_depend_on_what_is_there(talk):
    assert (await talk.put(K, b"no", If_Match="*")).status == 412
    assert (await talk.put(K, b"1", If_None_Match="*")).status == 204
    assert (await talk.put(K, b"no", If_None_Match="*")).status == 412
    assert (await talk.ask("POST", K, {**PLAIN, "If-None-Match": "*"}, b"no")).status == 412
    tag = (await talk.get(K)).headers["etag"]
    assert (await talk.put(K, b"no", If_Match='"zzz"')).status == 412
    assert (await talk.ask("DELETE", K, {"If-Match": '"zzz"'})).status == 412
    now = http_date(STARTED_AT_MS)
    told = await talk.put(K, b"2", If_Match=tag, If_Modified_Since=now)
    assert told.status == 204
    old = "Mon, 01 Jan 2001 00:00:00 GMT"
    assert (await talk.put(K, b"no", If_Unmodified_Since=old)).status == 412
    assert (await talk.get(K)).body == b"2"
    await talk.ask("DELETE", K)
    assert (await talk.put(K, b"no", If_Match="*")).status == 412
    assert (await talk.put(K, b"3", If_None_Match="*")).status == 204


async def test_a_put_can_depend_on_a_version(talk):
    await talk.put(K, b"1")
    stale = (await talk.get(K)).headers["x-riak-vclock"]
    await talk.put(K, b"2")
    fresh = (await talk.get(K)).headers["x-riak-vclock"]
    other = "/buckets/b/keys/other"
    assert (await talk.put(K, b"no", X_Riak_If_Not_Modified=stale)).status == 409
    assert (await talk.put(other, b"no", X_Riak_If_Not_Modified=fresh)).status == 409
    assert (await talk.put(K, b"no", X_Riak_If_Not_Modified="not!base64")).status == 400
    assert (await talk.put(K, b"3", X_Riak_If_Not_Modified=fresh)).status == 204
    assert (await talk.get(K)).body == b"3"


async def test_a_put_can_depend_on_a_key_being_deleted_still(talk):
    await talk.put(K, b"1")
    await talk.ask("DELETE", K)
    deleted = (await talk.get(K)).headers["x-riak-vclock"]
    told = await talk.put(K, b"2", X_Riak_If_Not_Modified=deleted, X_Riak_Vclock=deleted)
    assert told.status == 204
    assert (await talk.get(K)).body == b"2"
    assert (await talk.put(K, b"no", X_Riak_If_Not_Modified=deleted)).status == 409


# -- quorums -------------------------------------------------------------------------------------


@pytest.fixture
def asked(node, monkeypatch):
    """The quorum and the timeout of each read and write that the node coordinates."""
    asked = []
    get, put = node.coordinator.get, node.coordinator.put

    def noted_get(key, quorum, *, timeout_s, **how):
        asked.append(("get", quorum, timeout_s))
        return get(key, quorum, timeout_s=timeout_s, **how)

    def noted_put(key, value, context, quorum, conflicts, *, timeout_s, **how):
        asked.append(("put", quorum, timeout_s))
        return put(key, value, context, quorum, conflicts, timeout_s=timeout_s, **how)

    monkeypatch.setattr(node.coordinator, "get", noted_get)
    monkeypatch.setattr(node.coordinator, "put", noted_put)
    return asked


async def test_a_request_asks_for_its_own_quorum_and_time(talk, asked):
    await talk.put("/types/two/buckets/b/keys/k?w=2&pw=1&timeout=250", b"x")
    await talk.get(f"{K}?r=1&sloppy_quorum=false&timeout=99999999999")
    await talk.put("/types/strict/buckets/b/keys/k", b"x")
    assert asked == [
        ("put", WriteQuorum(n=2, w=2, pw=1, dw=2), 0.25),
        ("get", ReadQuorum(n=1, r=1, sloppy=False), 3600.0),
        ("put", WriteQuorum(n=1, w=1, pw=1, dw=1, sloppy=False), 60.0),
    ]


async def test_below_level_6_a_condition_and_its_write_share_their_time(node, talk, asked):
    node.view.level = 5
    await talk.put(f"{K}?timeout=5000", b"x", If_None_Match="*")
    (read, _, whole_s), (write, _, rest_s) = asked
    assert (read, write, whole_s) == ("get", "put", 5.0)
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
async def test_more_than_there_are_replicas_cannot_be_asked_for(talk, method, query, content_type):
    told = await talk.ask(method, f"{K}?{query}", PLAIN, b"x")
    assert told.status == 400
    assert told.text == "Specified w/dw/pw/node_confirms values invalid for bucket n value of 1\n"
    assert told.headers.get("content-type") == content_type


async def test_all_wrong_parameters_are_named_on_every_method(talk):
    for method in ("GET", "PUT", "DELETE"):
        told = await talk.ask(method, f"{K}?r=x&notfound_ok=7", PLAIN, b"x")
        assert told.status == 400
        assert [line.split(" ")[0] for line in told.text.splitlines()] == ["r", "notfound_ok"]
        assert told.text.endswith("\n")


async def test_no_time_is_too_little(talk, asked):
    for method in ("GET", "PUT", "DELETE"):
        told = await talk.ask(method, f"{K}?timeout=0", PLAIN, b"x")
        assert (told.status, told.text) == (503, "request timed out\n")
    assert asked == []


# -- receipts ------------------------------------------------------------------------------------


def halves(told):
    """Which halves a receipt has."""
    receipt = decode_receipt(told.headers["x-dynamo-replicas"])
    accounts = {"read": receipt.read, "write": receipt.write}
    assert all(account is None or account.coordinator == "n1" for account in accounts.values())
    return [name for name, account in accounts.items() if account is not None]


async def test_a_receipt_is_given_to_whoever_asks_and_to_nobody_else(talk):
    keyless = await talk.ask("POST", "/buckets/b/keys?trace=true", PLAIN, b"x")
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
        told = await talk.ask(method, f"{K}?trace=true", PLAIN, body)
        assert (told.status, halves(told)) == (status, wanted), method
        plain = await talk.ask(method, f"{K}?trace=false", PLAIN, body)
        assert "x-dynamo-replicas" not in plain.headers
    context = (await talk.put(f"{K}?returnbody=true")).headers["x-riak-vclock"]
    told = await talk.ask("DELETE", f"{K}?trace=true", {"X-Riak-Vclock": context})
    assert halves(told) == ["write"], "what a context covers need not be read"


async def test_a_write_that_its_condition_stops_has_the_receipt_of_its_read(talk):
    told = await talk.put(f"{K}?trace=true", If_Match="*")
    assert (told.status, halves(told)) == (412, ["read"])
    told = await talk.put(f"{K}?trace=true", If_None_Match="*")
    assert (told.status, halves(told)) == (204, ["read", "write"])


async def test_a_request_that_fails_has_a_receipt_too(node, talk):
    add_members(node, n2=(0,))
    node.view.mark_reachable("n2")  # so it is asked, in vain
    for method, half, acks in [("PUT", "write", "1"), ("GET", "read", None)]:
        told = await talk.ask(method, "/types/two/buckets/b/keys/k?trace=true", PLAIN, b"x")
        assert (told.status, halves(told)) == (503, [half])
        assert told.headers.get("x-dynamo-acks") == acks


async def test_a_request_that_was_not_tried_has_no_receipt(talk):
    for query, status in [("r=x", 400), ("w=4&r=4", 400), ("timeout=0", 503)]:
        for method in ("GET", "PUT", "DELETE"):
            told = await talk.ask(method, f"{K}?trace=true&{query}", PLAIN, b"x")
            assert told.status == status
            assert "x-dynamo-replicas" not in told.headers


async def test_waiting_for_a_receipt_ends_with_the_requests_time(talk, monkeypatch):
    monkeypatch.setattr(
        Trace, "record_answer", lambda self, node: None
    )  # so an answer is awaited for ever
    async with asyncio.timeout(10):
        told = await talk.put(f"{K}?trace=true&timeout=20")
    assert (told.status, halves(told)) == (204, ["write"])


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("PUT", "/buckets/b/keys/k"),
        ("POST", "/buckets/b/keys"),
        ("GET", "/types/no/buckets/b/keys/k"),
    ],
)
async def test_any_request_id_is_logged_and_changes_no_answer(talk, caplog, method, path):
    caplog.set_level("INFO", "dynamo.node.reports.request_log")
    plain = await talk.ask(method, path, PLAIN, b"v")
    named = await talk.ask(method, path, {**PLAIN, "X-Request-Id": "\udcff" + "x" * 999}, b"v")
    assert named.status == plain.status
    logged = [record.request_id for record in caplog.records if record.msg == "request"]
    assert logged == ["?" + "x" * 127]


async def test_post_to_the_delete_path_deletes_and_honours_conditions(talk):
    await talk.put(K, b"v")
    etag = (await talk.ask("GET", K)).headers["etag"]
    assert (await talk.ask("POST", f"{K}/delete", {"If-Match": '"other"'}, b"")).status == 412
    assert (await talk.ask("POST", f"{K}/delete", {"If-Match": etag}, b"")).status == 204
    assert (await talk.ask("GET", K)).status == 404


async def test_value_posted_to_the_delete_path_is_rejected(talk):
    await talk.put(K, b"v")
    assert (await talk.ask("POST", f"{K}/delete", PLAIN, b"meant for another key")).status == 400
    assert (await talk.ask("GET", K)).status == 200
