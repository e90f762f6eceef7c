"""Disabling and copying the update queue, with an in-memory key in place of a cluster."""

import asyncio
import copy
import json
import os
import pickle
from types import SimpleNamespace

import pytest

from dynamo import JSON, Client, Found, SyncClient, Value
from dynamo.client import update_queue
from dynamo.client.bucket_requests import BucketRequestSender
from dynamo.client.buckets import BucketClient
from dynamo.errors import ConfigError


@pytest.fixture(autouse=True)
def stored_counter(monkeypatch):
    counts = [0]

    async def get(_bucket, _key, **_options):
        value = Value(body=b"%d" % counts[-1], content_type="application/json")
        await asyncio.sleep(0)
        return Found(siblings=(value,), context="context", etag="version", codec=JSON)

    async def write(_sender, request, _timeout_s):
        await asyncio.sleep(0)
        counts.append(json.loads(request.body))
        return SimpleNamespace(status=204, headers={})

    monkeypatch.setattr(BucketClient, "get", get)
    monkeypatch.setattr(BucketRequestSender, "_exchange_traced", write)
    monkeypatch.setattr(update_queue, "_CHECK_INTERVAL_S", 60)  # a slow machine is not a stall


async def increment(client, *, times):
    bucket = client.bucket("b", codec=JSON)
    return await asyncio.gather(*(bucket.update("k", lambda old: old + 1) for _ in range(times)))


async def test_option_disables_the_queue_of_a_client_and_its_copies():
    client = copy.deepcopy(Client(queue_updates=False))
    assert await increment(client, times=3) == [1, 1, 1]


async def test_bypass_is_exported_to_child_processes():
    with update_queue.bypass_update_queues():
        assert os.environ["DYNAMO_QUEUE_UPDATES"] == "0"
        assert await increment(Client(), times=2) == [1, 1]
    assert await increment(Client(), times=2) == [2, 3]


def test_invalid_variable_is_rejected(monkeypatch):
    monkeypatch.setenv("DYNAMO_QUEUE_UPDATES", "never")
    with pytest.raises(ConfigError, match="0 or 1"):
        Client()


async def test_closed_clients_can_be_pickled():
    async with Client() as client:
        await increment(client, times=1)
    assert await increment(pickle.loads(pickle.dumps(client)), times=1) == [2]
    with SyncClient() as blocking:
        pass
    pickle.loads(pickle.dumps(blocking)).close()
