"""A sent-back entry keeps its expiry on any replica, and loses no data if its write is slow."""

import asyncio
import json
from dataclasses import replace

import pytest

from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.key_under_test import OPTIONS, KeyUnderTest
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation]

CLUSTER = ClusterConfig(
    bucket_types={
        "carts": {"allow_mult": True, "ttl_s": 1000},
        "cache": {"allow_mult": False, "ttl_s": 1000},
    }
)


async def read_entry(key, node):
    document = json.loads((await key.ask(node, "GET", query="/versions")).body)
    [entry] = document["values"]
    return entry | {"context": document["context"]}


async def send_back(key, node, entry):
    reply = await key.ask(node, "PUT", json.dumps(entry).encode(), "/versions")
    assert reply.status == 200


@pytest.mark.parametrize("made_permanent_by", ["write", "touch"])
def test_entry_stays_permanent_on_a_side_that_has_only_its_expiring_predecessor(made_permanent_by):
    async def run(world):
        await world.start_all()
        await asyncio.sleep(1)
        key = KeyUnderTest(world, b"carts")
        current, _, outdated = key.primaries
        assert (await key.ask(current, "PUT", b"guest", "?w=3")).status == 204
        key.isolate([outdated, key.others[0]], for_s=10)
        await asyncio.sleep(5)
        if made_permanent_by == "write":
            await send_back(key, current, await read_entry(key, current) | {"ttl_s": 0})
        else:
            assert (await key.ask(current, "POST", query="/touch?ttl_s=0")).status < 300
        entry = await read_entry(key, current)
        assert entry["ttl_s"] == 0
        await send_back(key, outdated, entry)
        await asyncio.sleep(10)
        assert (await read_entry(key, current))["ttl_s"] == 0

    in_world(1, replace(OPTIONS, cluster=CLUSTER), run)


def test_entry_without_a_context_stays_permanent_on_a_side_that_lacks_its_key():
    async def run(world):
        await world.start_all()
        await asyncio.sleep(1)
        key = KeyUnderTest(world, b"carts")
        current, _, outdated = key.primaries
        key.isolate([outdated, key.others[0]], for_s=10)
        await asyncio.sleep(5)
        assert (await key.ask(current, "PUT", b"member", "?ttl_s=0")).status == 204
        entry = await read_entry(key, current)
        del entry["context"]
        await send_back(key, outdated, entry)
        assert (await read_entry(key, outdated))["ttl_s"] == 0

    in_world(1, replace(OPTIONS, cluster=CLUSTER), run)


def test_late_renewal_gets_the_default_ttl_after_its_key_was_collected():
    async def run(world):
        await world.start_all()
        key = KeyUnderTest(world, b"carts")
        node = key.primaries[0]
        assert (await key.ask(node, "PUT", b"session", "?ttl_s=1")).status == 204
        entry = await read_entry(key, node)
        del entry["ttl_s"]
        await asyncio.sleep(100)
        await send_back(key, node, entry)
        assert 990 < (await read_entry(key, node))["ttl_s"] <= 1000

    in_world(1, replace(OPTIONS, cluster=CLUSTER), run)


@pytest.mark.parametrize(
    "fields",
    [{}, {"modified_at_ms": 1}, {"content_type": "application/riak_counter"}],
    ids=["new entry", "sent back", "like a data type"],
)
def test_write_that_stalls_past_its_deadline_does_not_replace_a_newer_value(fields):
    async def run(world):
        await world.start_all()
        await asyncio.sleep(1)
        key = KeyUnderTest(world, b"cache")
        stalled, other, _ = key.primaries
        assert (await key.ask(other, "PUT", b"first", "?w=3")).status == 204
        context = (await read_entry(key, other))["context"]
        body = json.dumps({"value": "abandoned", "context": context} | fields).encode()
        headers = {"X-Dynamo-Deadline": world.node(stalled).cluster_ms() + 200}
        key.isolate([stalled], for_s=0.6)
        abandoned = asyncio.create_task(key.ask(stalled, "PUT", body, "/versions", headers))
        await asyncio.sleep(0.3)
        assert (await key.ask(other, "PUT", b"newer")).status == 204
        await abandoned
        await asyncio.sleep(5)
        assert (await read_entry(key, other))["value"] == "newer"

    in_world(1, replace(OPTIONS, cluster=CLUSTER), run)
