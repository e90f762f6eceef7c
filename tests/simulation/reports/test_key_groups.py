"""Reports name a key's group, and the groups that unbalance the nodes."""

import asyncio
import json
import random

import pytest

from dynamo.client.reports import parse_report
from dynamo.core.reports.bucket_sizes import BucketSizes
from dynamo.core.reports.name_filter import NameFilter
from dynamo.core.reports.traffic import Traffic
from dynamo.core.reports.traffic_notes import group_notes
from dynamo.node.reports import size_sampler
from tests.simulation.support.ports import run_with_ports

pytestmark = pytest.mark.simulation

KEYS = "/types/chat/buckets/b/keys"
VALUE = random.Random(0).randbytes(4000)


async def grouped_cluster(world, connect, names):
    client = await connect("n1")
    await world.call("n1", lambda node: node.bucket_types.create(b"chat", {"group_separator": ":"}))
    await world.call("n1", lambda node: node.bucket_types.activate(b"chat"))
    for name in names:
        assert (await client.put(f"{KEYS}/{name}?w=3", VALUE)).status == 204
    return client


async def fetch(client, name, shape):
    return parse_report(json.loads((await client.get(f"/admin/{name}")).body), shape)


def test_dominant_group_is_named_and_its_bucket_is_estimated_correctly(monkeypatch):
    monkeypatch.setattr(size_sampler, "PASS_READS_MAX", 50)  # less than all partitions
    names = [f"user%1B%FF:{n}" for n in range(400)] + [f"room{n}:1" for n in range(80)]

    async def story(world, connect):
        client = await grouped_cluster(world, connect, names)
        traffic = await fetch(client, "traffic", Traffic)
        sizes = await fetch(client, "bucket-sizes", BucketSizes)
        assert sizes.buckets[0].estimated_keys == pytest.approx(480, rel=0.15)
        assert sizes.buckets[0].estimated_bytes == pytest.approx(3 * 480 * 4100, rel=0.15)
        assert traffic.has_groups
        assert [one.group for one in (*sizes.large_groups, *traffic.hot_groups)] == [
            "user\x1b\udcff"
        ] * 2
        fuller, busier, _remedy = group_notes(traffic, sizes.large_groups)
        assert (fuller + busier).isprintable()
        hidden = NameFilter(may_see=lambda _: True, may_list=lambda _: False).apply(sizes)
        assert (hidden.buckets, hidden.large_groups) == (sizes.buckets, [])

    run_with_ports(story)


def test_even_groups_are_not_named():
    async def story(world, connect):
        client = await grouped_cluster(world, connect, [f"u{n % 40}:{n}" for n in range(400)])
        await asyncio.sleep(1)
        assert not (await fetch(client, "traffic", Traffic)).hot_groups
        assert not (await fetch(client, "bucket-sizes", BucketSizes)).large_groups

    run_with_ports(story)


def test_location_and_copies_name_the_group():
    async def story(world, connect):
        client = await grouped_cluster(world, connect, ["ann:1"])
        for report in ("locate", "copies"):
            for path, group in (
                ("chat/b/ann:1", "ann"),
                ("chat/b/:1", ""),
                ("default/b/a:1", None),
            ):
                assert (await fetch(client, f"{report}/{path}", dict))["group"] == group

    run_with_ports(story)
