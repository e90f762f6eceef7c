"""TTL and session parameters, and detection of nodes that ignore them."""

import asyncio
import time
from http.cookies import SimpleCookie

import pytest

from dynamo import Client, Session, SyncClient, UsageWarning
from dynamo.client.errors import Refused, Unsupported
from dynamo.errors import BadRequest
from tests.unit.client.scripted import MISSING, STORED, VCLOCK, node, says, shows

EXPIRES = says(204, X_Dynamo_TTL="59.9")


def gives(token):
    return says(204, X_Dynamo_Session=token)


async def test_put_and_touch_send_ttl():
    async with node(EXPIRES, MISSING, EXPIRES, EXPIRES, MISSING) as one:
        async with Client([one.url]) as client:
            bucket = client.bucket("b")
            await bucket.put("k", b"", ttl_s=60, ttl_jitter=0.1)
            await bucket.update("k", lambda _: b"", ttl_s=60)
            assert await bucket.touch("k", ttl_s=60)
            assert not await bucket.touch("k", ttl_s=60)
        sent = [(request.method, request.query.get("ttl_s")) for request in one.requests]
        assert sent == [("POST", "60"), ("GET", None), ("POST", "60"), *[("POST", "60")] * 2]
        assert one.requests[0].query["ttl_jitter"] == "0.1"


async def test_unconfirmed_ttl_raises_unsupported_without_retry():
    async with node(STORED) as one, Client([one.url]) as client:
        await client.bucket("b").put("k", b"", ttl_s=0)
        with pytest.raises(Unsupported) as failed:
            await client.bucket("b").put("k", b"", ttl_s=60)
    assert not failed.value.definite
    assert len(one.requests) == 2


@pytest.mark.parametrize(("second", "longest_s"), [(b"X-Dynamo-TTL: 9.5\r\n", 9.5), (b"", None)])
async def test_ttl_is_longest_among_siblings(second, longest_s):
    part = b"\r\n--x\r\nContent-Type: a/b\r\n%b\r\n"
    body = part % b"X-Dynamo-TTL: 3\r\n" + part % second + part % b"X-Riak-Deleted: true\r\n"
    several = shows(body + b"\r\n--x--\r\n", 300, "multipart/mixed; boundary=x")
    single = says(200, Content_Type="a/b", X_Dynamo_TTL="1.5", **VCLOCK)
    async with node(several, single, MISSING) as one, Client([one.url]) as client:
        found = [await client.bucket("b").get("k") for _ in range(3)]
    assert [each.ttl_s for each in found] == [longest_s, 1.5, None]


async def test_session_merges_tokens_from_concurrent_requests_and_can_be_resumed():
    async with node(gives("a"), gives("b"), gives("c"), gives("d")) as one:
        async with Client([one.url]) as client:
            bucket, session = client.bucket("b"), Session()
            await bucket.put("k", b"", session=session)
            await asyncio.gather(*(bucket.put(key, b"", session=session) for key in "xy"))
            assert SimpleCookie({"s": session.token})["s"].coded_value == session.token
            elsewhere = Session(session.token)
            await bucket.delete("k", session=elsewhere)
        sent = [sorted(each.headers["X-Dynamo-Session"].split(",")) for each in one.requests]
        assert sent == [["new"], ["a"], ["a"], ["b", "c"]]
        assert elsewhere.token == "d"


@pytest.mark.parametrize(
    ("answer", "error"), [(shows(), Unsupported), (MISSING, Unsupported), (says(409), Refused)]
)
async def test_read_fails_if_server_ignores_session(answer, error):
    async with node(answer) as old, Client([old.url]) as client:
        with pytest.raises(error) as failed:
            await client.bucket("b").get("k", session=Session())
    assert failed.value.definite


@pytest.mark.parametrize("cookie", ["a\r\nb", "é", "a::b"])
def test_invalid_session_token_is_rejected(cookie):
    with pytest.raises(BadRequest):
        Session(cookie)


async def test_request_id_is_sent_with_every_request():
    async with node(MISSING, STORED) as one, Client([one.url]) as client:
        await client.bucket("b").update("k", lambda _: b"", request_id="r-1")
        with pytest.raises(BadRequest):
            await client.bucket("b").get("k", request_id="two\nlines")
    assert [request.headers["x-request-id"] for request in one.requests] == ["r-1", "r-1"]
    assert "request_id" not in one.requests[0].query


def lives(ttl):
    return says(200, b"v", Content_Type="a/b", X_Riak_Vclock="AQI=", X_Dynamo_TTL=ttl)


@pytest.mark.parametrize(("read", "keep"), [(lives("5.000"), "all"), (MISSING, None)])
async def test_update_leaves_the_expiry_of_an_existing_value_to_the_node(read, keep):
    async with node(read, EXPIRES) as one, Client([one.url]) as client:
        await client.bucket("b").update("k", lambda _: b"", keep_ttl=True, ttl_s=60)
    query = one.requests[1].query
    assert (query.getall("ttl_s"), query.get("keep")) == (["60"], keep)


async def test_update_returns_none_if_value_expires_meanwhile():
    async with node(lives("0.001"), says(412), MISSING) as one, Client([one.url]) as client:
        assert await client.bucket("b").update("k", lambda _: time.sleep(0.002) or b"new") is None
    assert len(one.requests) == 3


async def test_update_names_the_upgrade_order_to_a_node_of_the_previous_release():
    old = says(400, b"this endpoint does not support the query parameter plain_names: use w")
    async with node(old) as one, Client([one.url]) as client:
        with pytest.raises(Refused, match="upgrade all nodes first"):
            await client.bucket("b", bucket_type="maps").map("k").update({"name": "ann"})


WARNED_LISTING = says(
    200,
    b'{"keys":["a"],"buckets":["a"]}{"keys":[],"buckets":[]}',
    X_Dynamo_Warning="ignored-header: X-Example has no effect",
)


async def test_listings_and_queries_issue_server_warning_once():
    page = says(200, b'{"keys":["a"]}', X_Dynamo_Warning="ignored-header: X-Example has no effect")
    async with node(page, WARNED_LISTING) as one, Client(one.url) as client:
        bucket = client.bucket("b")
        for names in (bucket.query("f_bin", "x"), bucket.list_keys(), client.list_buckets()):
            with pytest.warns(UsageWarning, match="X-Example") as warned:
                assert [name async for name in names] == ["a"]
            assert [warning.filename for warning in warned] == [__file__]


async def test_blocking_listing_issues_server_warning_at_caller():
    def list_keys(url):
        with SyncClient(url) as client:
            return list(client.bucket("b").list_keys())

    async with node(WARNED_LISTING) as one:
        with pytest.warns(UsageWarning, match="X-Example") as warned:
            assert await asyncio.to_thread(list_keys, one.url) == ["a"]
    assert [warning.filename for warning in warned] == [__file__]


async def test_unknown_path_fails_a_transaction_definitely():
    unknown_path = says(404, Content_Type="text/html", X_Dynamo_Error="unknown-path")
    async with node(MISSING, unknown_path) as one, Client([one.url], direct=False) as client:
        bucket = client.bucket("b", bucket_type="consistent")
        with pytest.raises(Refused, match="does not support this path") as raised:
            await client.update([(bucket, "k")], lambda _value: None)
    assert raised.value.definite
