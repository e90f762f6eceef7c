"""A client that names an old placement is told the epoch of the new one."""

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
async def test_every_answer_about_an_object_names_a_newer_epoch(node, talk, method, path, status):
    told = await talk.ask(method, path, {**PLAIN, "x-dynamo-epoch": "0"}, b"x")
    assert (told.status, told.headers["x-dynamo-epoch"]) == (status, str(node.ring.epoch))


async def test_a_refusal_names_it_only_to_those_who_ask(node):
    async with serving(node) as server, connected(server) as talk:
        server.dispatcher.admission.in_flight = node.config.requests_in_flight_max
        told = await talk.get(K, X_Dynamo_Epoch="0")
        assert (told.status, told.headers["x-dynamo-epoch"]) == (503, str(node.ring.epoch))
        assert "x-dynamo-epoch" not in (await talk.get(K)).headers


async def test_nothing_is_added_otherwise(node, talk):
    for known in (node.ring.epoch, node.ring.epoch + 1, "", "-1", "x", "²", "9" * 5000):
        told = await talk.get(K, X_Dynamo_Epoch=known)
        assert (told.status, told.headers.get("x-dynamo-epoch")) == (404, None)
    assert "x-dynamo-epoch" not in (await talk.get(K)).headers
    assert "x-dynamo-epoch" not in (await talk.get("/buckets/b/props", X_Dynamo_Epoch=0)).headers
