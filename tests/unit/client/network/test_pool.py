"""Requests that wait for a connection to a stalled node."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from dynamo import Client
from dynamo.client.network import transport
from tests.unit.client.scripted import STORED, is_silent, node


@pytest.fixture(autouse=True)
def one_connection_per_endpoint(monkeypatch):
    monkeypatch.setattr(transport, "_ENDPOINT_CONNECTIONS_MAX", 1)


def put(client, timeout_s):
    return client.bucket("b").put("k", b"v", timeout_s=timeout_s)


async def test_write_that_never_got_a_connection_fails_definitely():
    async with node(is_silent) as one, Client([one.url]) as client:
        sent, queued = await asyncio.gather(put(client, 2), put(client, 1), return_exceptions=True)
    assert (sent.definite, queued.definite, len(one.requests)) == (False, True, 1)


async def test_queued_writes_fail_over_from_frozen_nodes():
    async with AsyncExitStack() as stack:
        frozen = [await stack.enter_async_context(node(STORED, is_silent)) for _ in range(2)]
        healthy = await stack.enter_async_context(node(STORED))
        client = await stack.enter_async_context(Client([one.url for one in (*frozen, healthy)]))
        for _ in range(3):
            await put(client, 5)
        for one in frozen:
            one.is_deaf = True
        results = await asyncio.gather(*(put(client, 5) for _ in range(12)), return_exceptions=True)
    assert [len(one.requests) for one in frozen] == [2, 2]
    assert results.count(None) == 10
