"""Estimates of bucket sizes. The sample is scaled down so that a few hundred keys exceed it."""

import asyncio
import json
import random

import pytest

from dynamo.node.reports import size_sampler
from tests.simulation.support.ports import run_with_ports
from tests.support.redis_client import RespClient

pytestmark = pytest.mark.simulation

REPLICAS = 3
LARGE_BYTES = 300_000


async def fill(client, bucket, keys, value_bytes):
    value = random.Random(0).randbytes(value_bytes)
    for number in range(keys):
        response = await client.put(f"/buckets/{bucket}/keys/{number}?w=3", value)
        assert response.status == 204


async def fill_chunked_hash(connect):
    connection = await connect("n1", 6379)
    redis = RespClient(connection.reader, connection.writer)
    rng = random.Random(0)
    words = [word for field in range(1000) for word in (str(field), rng.randbytes(1000))]
    assert await redis.ask("HSET", "huge", *words) == 1000
    await asyncio.sleep(1)


async def fetch_sizes(client):
    report = json.loads((await client.get("/admin/bucket-sizes")).body)
    sizes = {
        size["bucket"]: (size["estimated_keys"], size["estimated_bytes"] / REPLICAS)
        for size in report["buckets"]
    }
    return sizes, report["silent"]


def test_huge_values_outside_the_sample_are_found_on_full_cold_disks(monkeypatch):
    monkeypatch.setattr(size_sampler, "SAMPLED_KEYS_MAX", 2)

    async def story(world, connect):
        client = await connect("n1")
        await fill(client, "small", 200, 10)
        await fill(client, "videos", 2, LARGE_BYTES)
        await fill_chunked_hash(connect)
        assert any(node.stores.objects.chunks.exist for node in world.running_nodes())
        blocking_reads = []
        for machine in world.machines.values():
            machine.disk.full = True
            machine.engine.set_cold(True)
            machine.engine.on_stall = blocking_reads.append
        sizes, _ = await fetch_sizes(client)
        assert list(sizes) == ["0", "videos", "small"]
        assert sizes["0"] == pytest.approx((1, 1_000_000), rel=0.1)
        assert sizes["videos"] == pytest.approx((2, 2 * LARGE_BYTES), rel=0.01)
        assert not blocking_reads

    run_with_ports(story)


@pytest.mark.parametrize(("limit", "value"), [("SAMPLED_KEYS_MAX", 20), ("PASS_READS_MAX", 80)])
def test_partial_sample_is_extrapolated(monkeypatch, limit, value):
    monkeypatch.setattr(size_sampler, limit, value)

    async def story(world, connect):
        client = await connect("n1")
        await fill(client, "b", 400, 2000)
        sizes, _ = await fetch_sizes(client)
        assert sizes["b"] == pytest.approx((400, 400 * 2100), rel=0.2)
        assert sizes["b"][0] != 400

    run_with_ports(story)


def test_bucket_with_too_many_large_objects_is_sampled_and_hides_no_other(monkeypatch):
    monkeypatch.setattr(size_sampler, "LARGE_OBJECTS_MAX", 1)

    async def story(world, connect):
        client = await connect("n1")
        await fill(client, "a", 6, LARGE_BYTES)
        await fill(client, "b", 1, LARGE_BYTES)
        sizes, _ = await fetch_sizes(client)
        assert sizes["a"] == pytest.approx((6, 6 * LARGE_BYTES), rel=0.01)
        assert sizes["b"] == pytest.approx((1, LARGE_BYTES), rel=0.01)

    run_with_ports(story)


def test_key_count_excludes_tombstones_and_allows_for_dead_and_older_nodes():
    async def story(world, connect):
        client = await connect("n1")
        await fill(client, "b", 90, 10)
        for number in range(30):
            await client.ask("DELETE", f"/buckets/b/keys/{number}?w=3")
        world.crash("n4")
        del world.node("n5").reports.report_requests.deferred_offers["bucket-sizes"]
        sizes, silent = await fetch_sizes(client)
        assert silent == ["n4", "n5"]
        assert sizes["b"][0] == pytest.approx(60, rel=0.15)

    run_with_ports(story)


@pytest.mark.parametrize("value_bytes", [10, LARGE_BYTES])
def test_key_count_excludes_expired_values(value_bytes):
    async def story(world, connect):
        client = await connect("n1")
        await fill(client, "b", 1, value_bytes)
        value = random.Random(0).randbytes(value_bytes)
        assert (await client.put("/buckets/b/keys/brief?w=3&ttl_s=1", value)).status == 204
        await asyncio.sleep(2)
        sizes, _ = await fetch_sizes(client)
        assert sizes["b"][0] == 1

    run_with_ports(story)


@pytest.mark.parametrize(("keys", "value_bytes"), [(40, 10), (12, LARGE_BYTES)])
def test_key_count_excludes_copies_that_a_rebalance_left_behind(keys, value_bytes):
    async def story(world, connect):
        client = await connect("n1")
        await fill(client, "b", keys, value_bytes)
        await world.start(world.add_machine())
        await asyncio.sleep(6)
        assert "n6" in world.node("n1").ring.nodes
        sizes, _ = await fetch_sizes(client)
        assert sizes["b"][0] == keys

    run_with_ports(story)
