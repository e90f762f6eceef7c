"""Listings, queries and counts include acknowledged writes that are waiting for stalled disks."""

import asyncio
import json

import pytest

from dynamo.core.ids import Bucket
from dynamo.core.queries.query import Completeness
from dynamo.node.coverage import scans
from tests.simulation.support.ports import run_with_ports

pytestmark = [pytest.mark.simulation]


def test_listings_agree_with_reads_while_two_disks_stall(monkeypatch):
    monkeypatch.setattr(scans, "PAGE_KEYS", 2)
    kept, deleted, changed, created = (
        [f"k{number}{suffix}" for number in range(count)]
        for suffix, count in (("a", 10), ("b", 10), ("c", 10), ("d", 25))
    )
    live, buckets = kept + changed + created, [f"b{number}" for number in range(10)]

    async def story(world, connect):
        async def write(key, colour, bucket="b"):
            client, path = await connect("n3"), f"/buckets/{bucket}/keys/{key}"
            headers = {"Content-Type": "text/plain", "X-Riak-Index-colour_bin": colour}
            request = ("PUT", path, headers, b"x") if colour else ("DELETE", path)
            assert (await client.ask(*request)).status == 204

        async def count_keys(api):
            bucket, counter = Bucket(b"default", b"b"), world.machines["n1"].node.key_counter
            return await counter.count(bucket, api.buckets.properties(*bucket), 5, Completeness())

        await asyncio.gather(*(write(key, "red") for key in kept + deleted + changed))
        await asyncio.sleep(0.5)
        until_s = world.loop.time() + 30
        for node in ("n1", "n2"):
            world.machines[node].stall_s = lambda: max(until_s - world.loop.time(), 0)
        await asyncio.gather(
            *(write(key, None) for key in deleted),
            *(write(key, "blue") for key in changed + created),
            *(write("k", "red", bucket) for bucket in buckets),
        )
        client = await connect("n1")
        assert await world.ask("n1", count_keys) == len(live)
        for path, expected in {
            "/b/index/colour_bin/red?r=2": kept,
            "/b/index/colour_bin/blue?r=2": changed + created,
            "/b/keys?keys=true&prefix=k": live,
            "/b/keys?keys=true": live,
            "?buckets=true": ["b", *buckets],
        }.items():
            document = json.loads((await client.get(f"/buckets{path}&allow_partial=true")).body)
            assert document.pop("partial")
            [listed] = document.values()
            assert sorted(listed) == sorted(expected), path
        assert (await client.get("/buckets/b/keys?keys=true")).status == 503
        assert world.loop.time() < until_s

    run_with_ports(story)
