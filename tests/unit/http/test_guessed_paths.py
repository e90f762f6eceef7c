"""A guessed URL gets a response that shows the right form."""

import re

import pytest


@pytest.mark.parametrize(
    ("method", "guess", "route"),
    [("GET", "/health", "/admin/health"), ("PUT", "/kv/foo", "/buckets/BUCKET/keys/KEY")],
)
async def test_unknown_path_gets_an_html_page_with_the_right_route(client, method, guess, route):
    response = await client.ask(method, guess, {}, b"")
    assert (response.status, response.headers["content-type"]) == (404, "text/html")
    assert route in response.text


async def test_every_suggested_route_works_without_a_warning(client):
    await client.put("/buckets/BUCKET/keys/KEY")
    paths = re.findall(r"^ +(/\S+)", (await client.get("/unknown")).text, re.M)
    assert paths
    for path in paths:
        response = await client.get(path)
        assert (response.status, response.headers.get("x-dynamo-warning")) == (200, None), path


@pytest.mark.parametrize(
    ("path", "parameter"),
    [
        ("/buckets", "buckets=true"),
        ("/riak", "buckets=true"),
        ("/buckets/b/keys", "keys=true"),
        ("/types/two/buckets/b/keys", "keys=true"),
    ],
)
async def test_listing_without_its_parameter_is_rejected(client, path, parameter):
    response = await client.get(path)
    assert (response.status, parameter in response.text) == (400, True)


@pytest.mark.parametrize("path", ["/riak/b", "/buckets/b/keys?prefix=a"])
async def test_request_that_needs_no_listing_parameter_gets_no_warning(client, path):
    assert "x-dynamo-warning" not in (await client.get(path)).headers
