"""A request never discards or misreports a value that its client has not seen."""

import pytest

from dynamo.http.render import http_date
from tests.support.http_client import PLAIN
from tests.unit.http.nodes import STARTED_AT_MS

KEY = "/buckets/b/keys/k"
MULTI = "/types/multi/buckets/b/keys/k"
RIAK_CLIENT = {"Accept": "multipart/mixed;q=0.1, */*"}


async def read_one_of_two_siblings(client, headers=()):
    await client.put(MULTI, b"A")
    await client.put(MULTI, b"B")
    tag = (await client.get(MULTI)).text.split()[1]
    return await client.ask("GET", f"{MULTI}?vtag={tag}", headers)


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize("header", ["X-Riak-Vclock", "X-Riak-If-Not-Modified"])
async def test_context_of_one_sibling_cannot_discard_the_others(client, method, header):
    context = (await read_one_of_two_siblings(client)).headers["x-riak-vclock"]
    headers, body = (PLAIN, b"C") if method == "PUT" else ({}, None)
    response = await client.ask(method, MULTI, {**headers, header: context}, body)
    assert response.status == 400
    assert "without vtag" in response.text
    assert len((await client.get(MULTI)).text.split()[1:]) == 2


async def test_riak_client_gets_the_whole_context_with_one_sibling(client):
    one = await read_one_of_two_siblings(client, RIAK_CLIENT)
    await client.put(MULTI, b"C", X_Riak_Vclock=one.headers["x-riak-vclock"])
    assert (await client.get(MULTI)).body == b"C"


async def test_vtag_of_the_only_value_has_the_whole_context(client):
    await client.put(MULTI, b"A")
    whole = await client.get(MULTI)
    one = await client.get(f"{MULTI}?vtag={whole.headers['etag'][1:-1]}")
    assert one.headers["x-riak-vclock"] == whole.headers["x-riak-vclock"]


@pytest.mark.parametrize(
    ("method", "path", "headers", "body"),
    [
        ("PUT", KEY, PLAIN, b"mine"),
        ("PUT", f"{KEY}/versions", {"Content-Type": "application/json"}, b'{"value":"mine"}'),
        ("DELETE", KEY, {}, None),
    ],
)
async def test_date_cannot_discard_a_write_of_the_same_second(client, method, path, headers, body):
    async def write_if_unmodified(date):
        return await client.ask(method, path, {**headers, "If-Unmodified-Since": date}, body)

    await client.put(KEY, b"first")
    date = (await client.get(KEY)).headers["last-modified"]
    await client.put(KEY, b"unseen")
    response = await write_if_unmodified(date)
    assert response.status == 400
    assert "If-Match" in response.text
    assert (await write_if_unmodified(http_date(STARTED_AT_MS - 1000))).status == 412
    assert (await client.get(KEY)).body == b"unseen"
    assert (await write_if_unmodified(http_date(STARTED_AT_MS + 1000))).status in (200, 204)


async def test_date_with_a_context_keeps_a_write_of_the_same_second(client):
    await client.put(KEY, b"first")
    read = (await client.get(KEY)).headers
    await client.put(KEY, b"unseen")
    response = await client.put(
        KEY, b"mine", If_Unmodified_Since=read["last-modified"], X_Riak_Vclock=read["x-riak-vclock"]
    )
    assert response.status == 204
    assert "unseen" in (await client.get(KEY, Accept="multipart/mixed")).text


async def test_plain_object_does_not_read_as_a_counter_of_zero(client):
    await client.put(KEY, b"41")
    response = await client.get("/buckets/b/counters/k")
    assert response.status == 400
    assert "plain object" in response.text
    await client.ask("DELETE", KEY)
    assert (await client.get("/buckets/b/counters/k")).status == 404
