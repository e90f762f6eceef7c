"""Expiry and sessions: what the client sends, and that it notices a node that ignores them."""

import asyncio
from http.cookies import SimpleCookie

import pytest

from dynamo import Client, Session
from dynamo.client.errors import Refused, Unsupported
from dynamo.errors import BadRequest
from tests.unit.client.scripted import MISSING, STORED, VCLOCK, node, says, shows

EXPIRES = says(204, X_Dynamo_TTL="59.9")


def gives(token):
    return says(204, X_Dynamo_Session=token)


async def test_writes_and_touches_carry_the_expiry():
    async with node(EXPIRES, MISSING, EXPIRES, EXPIRES, MISSING) as one:
        async with Client([one.url]) as client:
            bucket = client.bucket("b")
            await bucket.put("k", b"", ttl_s=60, ttl_jitter=0.1)
            await bucket.update("k", lambda _: b"", ttl_s=60)
            assert await bucket.touch("k", ttl_s=60)
            assert not await bucket.touch("k", ttl_s=60)
        sent = [(request.method, request.query.get("ttl_s")) for request in one.requests]
        assert sent == [("PUT", "60"), ("GET", None), ("PUT", "60"), *[("POST", "60")] * 2]
        assert one.requests[0].query["ttl_jitter"] == "0.1"


async def test_an_expiry_that_the_node_does_not_repeat_is_an_error_and_is_not_sent_again():
    async with node(STORED) as old, Client([old.url]) as client:
        await client.bucket("b").put("k", b"", ttl_s=0)
        with pytest.raises(Unsupported) as failed:
            await client.bucket("b").put("k", b"", ttl_s=60)
    assert not failed.value.definite
    assert len(old.requests) == 2


async def test_a_node_without_touch_is_not_taken_for_a_missing_key():
    async with node(says(404, Content_Type="text/html")) as old, Client([old.url]) as client:
        with pytest.raises(Unsupported):
            await client.bucket("b").touch("k", ttl_s=60)


@pytest.mark.parametrize(("second", "longest_s"), [(b"X-Dynamo-TTL: 9.5\r\n", 9.5), (b"", None)])
async def test_a_key_has_the_time_left_of_its_last_value(second, longest_s):
    part = b"\r\n--x\r\nContent-Type: a/b\r\n%b\r\n"
    body = part % b"X-Dynamo-TTL: 3\r\n" + part % second + part % b"X-Riak-Deleted: true\r\n"
    several = shows(body + b"\r\n--x--\r\n", 300, "multipart/mixed; boundary=x")
    single = says(200, Content_Type="a/b", X_Dynamo_TTL="1.5", **VCLOCK)
    async with node(several, single, MISSING) as one, Client([one.url]) as client:
        found = [await client.bucket("b").get("k") for _ in range(3)]
    assert [each.ttl_s for each in found] == [longest_s, 1.5, None]


async def test_a_session_keeps_the_tokens_of_parallel_requests_and_travels_in_a_cookie():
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
async def test_a_read_that_ignored_the_session_is_not_returned(answer, error):
    async with node(answer) as old, Client([old.url]) as client:
        with pytest.raises(error) as failed:
            await client.bucket("b").get("k", session=Session())
    assert failed.value.definite


@pytest.mark.parametrize("cookie", ["a\r\nb", "é", "a::b"])
def test_a_token_that_cannot_be_sent_is_refused(cookie):
    with pytest.raises(BadRequest):
        Session(cookie)


async def test_all_requests_of_an_operation_carry_its_id():
    async with node(MISSING, STORED) as one, Client([one.url]) as client:
        await client.bucket("b").update("k", lambda _: b"", request_id="r-1")
        with pytest.raises(BadRequest):
            await client.bucket("b").get("k", request_id="two\nlines")
    assert [request.headers["x-request-id"] for request in one.requests] == ["r-1", "r-1"]
    assert "request_id" not in one.requests[0].query
