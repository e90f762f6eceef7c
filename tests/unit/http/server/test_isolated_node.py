"""A node that fails its readiness check ends the connections whose requests miss their quorums."""

import pytest

from tests.support.http_client import serving_client
from tests.unit.http.nodes import add_members, running

K = "/buckets/b/keys/k"
JSON = {"Content-Type": "application/json"}


@pytest.fixture
async def isolated_client():
    async with running(n_val=3) as node, serving_client(node) as client:
        add_members(node, n2=(0,), n3=(3,))
        assert (await client.get("/ready?quorum=http")).status == 503
        yield client


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("GET", K, None),
        ("PUT", K, b"1"),
        ("DELETE", K, None),
        ("GET", f"{K}/versions", None),
        ("GET", "/buckets/b/keys?keys=true", None),
        ("GET", "/buckets/b/index/a_bin/x", None),
        ("POST", "/buckets/b/bulk/get", b'{"keys": ["k"]}'),
    ],
)
async def test_quorum_error_closes_the_connection(isolated_client, method, path, body):
    response = await isolated_client.ask(method, path, JSON, body)
    assert "quorum-not-met" in response.headers.get("x-dynamo-error", response.text)
    assert response.headers.get("connection") == "close"


async def test_successful_request_keeps_the_connection(isolated_client):
    response = await isolated_client.put(f"{K}?w=1&dw=1")
    assert (response.status, response.headers.get("connection")) == (204, None)


async def test_pipelined_requests_are_answered_before_the_connection_closes(isolated_client):
    isolated_client.writer.write(f"GET {K} HTTP/1.1\r\nHost: x\r\n\r\n".encode() * 3)
    responses = [await isolated_client.hear() for _ in range(3)]
    assert [response.headers.get("connection") for response in responses] == [None, None, "close"]


async def test_node_without_a_load_balancer_keeps_the_connection():
    async with running(n_val=3) as node, serving_client(node) as client:
        add_members(node, n2=(0,), n3=(3,))
        response = await client.get(K)
        assert (response.status, response.headers.get("connection")) == (503, None)


async def test_recovered_node_keeps_the_connection_after_a_quorum_error():
    async with running(n_val=3) as node, serving_client(node) as client:
        add_members(node, n2=(0,), n3=(3,))
        assert (await client.get("/ready?quorum=http")).status == 503
        node.view.mark_reachable("n2")
        response = await client.get(f"{K}?pr=3")
        assert (response.status, response.headers.get("connection")) == (503, None)
