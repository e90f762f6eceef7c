"""A client's connections are shared by its users, but never by two loops or processes."""

import asyncio
import os
from concurrent.futures import Future

import pytest

from dynamo import Client
from dynamo.client.network.connections import LoopConnections
from dynamo.errors import BadRequest
from tests.unit.client.scripted import HELLO, node, shows


async def test_nested_context_does_not_close_client():
    async with node(shows()) as one, Client([one.url]) as client:
        async with client:
            await client.bucket("b").get("k")
        assert (await client.bucket("b").get("k")).value == HELLO
    with pytest.raises(BadRequest):
        await client.ping()


async def test_client_must_be_opened_again_in_another_event_loop():
    async def read(client):
        with pytest.raises(BadRequest, match="event loop"):
            await client.bucket("b").get("k")
        async with client:
            return await client.bucket("b").get("k")

    async with node(shows()) as one, Client([one.url]) as client:
        assert (await asyncio.to_thread(asyncio.run, read(client))).value == HELLO
        assert (await client.bucket("b").get("k")).value == HELLO


async def test_forked_process_does_not_use_or_close_connections(monkeypatch):
    async with node(shows()) as one, Client([one.url]) as client:
        with monkeypatch.context() as forked:
            forked.setattr(os, "getpid", lambda: 0)
            for use in (client.bucket("b").get("k"), client.__aenter__()):
                with pytest.raises(BadRequest, match="fork"):
                    await use
            await client.__aexit__(None, None, None)
        assert one.requests == []
        assert (await client.bucket("b").get("k")).value == HELLO


@pytest.mark.parametrize("iterations", range(5))
async def test_wait_keeps_a_cancellation_that_arrives_with_the_result(iterations):
    future = Future()
    task = asyncio.create_task(LoopConnections(pytest.fail).wait(future, 60))
    await asyncio.sleep(0)
    future.set_result(None)
    for _ in range(iterations):
        await asyncio.sleep(0)
    was_running = task.cancel()
    await asyncio.wait([task])
    assert task.cancelled() == was_running


async def test_wait_times_out_during_the_cleanup_of_a_cancelled_task():
    async def clean_up():
        asyncio.current_task().cancel()
        try:
            await asyncio.sleep(60)
        finally:
            await LoopConnections(pytest.fail).wait(Future(), 0.001)

    with pytest.raises(TimeoutError):
        await asyncio.create_task(clean_up())
