"""Two different names never address one key."""

import pytest

from tests.support.http_client import PLAIN

RIAK_CLIENTS = [
    {"X-Riak-ClientId": "py_ODk0NTYz"},
    {"Accept": "multipart/mixed, application/json, */*;q=0.5"},
    {"Accept": "multipart/mixed, */*;q=0.9"},
    {"User-Agent": "Apache-HttpClient/4.2.2 (java 1.5)"},
]


@pytest.mark.parametrize("method", ["GET", "PUT", "POST", "DELETE"])
@pytest.mark.parametrize(
    ("path", "remedy"),
    [
        ("/buckets/b%20c/keys/k+l", "%2B"),
        ("/buckets/b+c/keys/k%20l", "%2B"),
        ("/buckets/b%20c/keys/k+l/versions", "%2B"),
        ("/buckets/b%20c/keys/k%20l/", "%2F"),
        ("/buckets/b%20c/keys/k%20l/?timeout=1000", "%2F"),
        ("/buckets/b%20c/keys//k%20l", "%2F"),
        ("/buckets/b%20c//keys/k%20l", "%2F"),
        ("/buckets/b%20c/keys/k%20l//versions", "%2F"),
        ("/riak/b%20c/k%20l/", "%2F"),
        ("http://localhost:1/riak/b%20c/k%20l/", "%2F"),
        ("/buckets/b%20c/keys/k%20l#2", "%23"),
    ],
)
async def test_ambiguous_name_is_rejected(client, method, path, remedy):
    await client.put("/buckets/b%20c/keys/k%20l", b"kept")
    response = await client.ask(method, path, PLAIN, b"")
    assert (response.status, remedy in response.text) == (400, True)
    assert (await client.get("/buckets/b%20c/keys/k%20l")).body == b"kept"


@pytest.mark.parametrize("terms", ["a+b", "a/", "a//z"])
async def test_ambiguous_index_term_is_rejected(client, terms):
    assert (await client.get(f"/buckets/b/index/f_bin/{terms}")).status == 400


@pytest.mark.parametrize(
    "path",
    [
        "//buckets/b/keys/k",
        "/buckets/b/keys/k/versions/",
        "/buckets/b/keys/?keys=true&prefix=a+b//",
        "http://localhost:1/buckets/b/keys/k",
        "/ping/",
    ],
)
async def test_slash_that_is_not_next_to_a_name_is_ignored(client, path):
    await client.put("/buckets/b/keys/k")
    assert (await client.get(path)).status == 200


@pytest.mark.parametrize("headers", RIAK_CLIENTS)
async def test_plus_is_a_space_for_riak_clients(client, headers):
    await client.put("/buckets/b/keys/k%20l", b"space")
    response = await client.ask("GET", "/buckets/b/keys/k+l", headers)
    assert (response.body, response.headers.get("x-dynamo-warning")) == (b"space", None)
