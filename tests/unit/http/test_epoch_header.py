"""Responses include the current placement epoch if the client's epoch is outdated."""

import pytest

from tests.support.http_client import PLAIN, connected, serving

K = "/buckets/b/keys/k"


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        ("GET", K, 404),
        ("HEAD", "/riak/b/k", 404),
        ("PUT", K, 204),
        ("DELETE", f"{K}?w=x", 400),
        ("PUT", f"/types/two{K}?pw=2", 503),
    ],
)
async def test_object_responses_include_newer_epoch(node, client, method, path, status):
    response = await client.ask(method, path, {**PLAIN, "x-dynamo-epoch": "0"}, b"x")
    assert (response.status, response.headers["x-dynamo-epoch"]) == (status, str(node.ring.epoch))


async def test_rejection_includes_epoch_only_if_requested(node):
    async with serving(node) as server, connected(server) as client:
        server.dispatcher.admission.in_flight = node.config.requests_in_flight_max
        response = await client.get(K, X_Dynamo_Epoch="0")
        assert (response.status, response.headers["x-dynamo-epoch"]) == (503, str(node.ring.epoch))
        assert "x-dynamo-epoch" not in (await client.get(K)).headers


async def test_epoch_header_is_omitted_unless_client_is_stale(node, client):
    for known in (node.ring.epoch, node.ring.epoch + 1, "", "-1", "x", "²", "9" * 5000):
        response = await client.get(K, X_Dynamo_Epoch=known)
        assert (response.status, response.headers.get("x-dynamo-epoch")) == (404, None)
    assert "x-dynamo-epoch" not in (await client.get(K)).headers
    assert "x-dynamo-epoch" not in (await client.get("/buckets/b/props", X_Dynamo_Epoch=0)).headers
