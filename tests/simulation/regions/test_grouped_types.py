"""Regions share a grouped type only if they agree on its separator."""

import asyncio
from dataclasses import replace

import pytest

from dynamo.core.ids import Bucket
from dynamo.errors import BadRequest
from dynamo.settings.schema import ClusterConfig
from tests.simulation.regions.globe import CARTS, cart, on_globe, options_of

pytestmark = pytest.mark.simulation

BUCKET = Bucket(*cart("k")[:2])


def cluster_with(**properties):
    return ClusterConfig(bucket_types={CARTS: {"allow_mult": True, **properties}})


GROUPED = replace(options_of(nodes=4), cluster=cluster_with(group_separator=":"))


async def keys_of_ann(globe, at):
    async def collect(api):
        pages = api.buckets.list_keys(BUCKET, 5, group=b"ann")
        return [name async for page in pages for name in page]

    return await globe.world_of(at).ask(at, collect)


def test_keys_reach_a_region_of_another_shape_before_and_after_a_flush():
    async def story(globe):
        await globe.found("eu")
        await globe.put("eu1", cart("ann:1"), "before sharing")
        await globe.found("us", nodes=5)
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        await globe.put("us1", cart("ann:2"), "shared")
        await globe.wait("us", "eu")
        for at in ("eu2", "us2"):
            assert await keys_of_ann(globe, at) == [b"ann:1", b"ann:2"]
        await globe.worlds["eu"].ask("eu1", lambda api: api.buckets.flush(BUCKET))
        globe.cut("eu", "us")
        await globe.put("us1", cart("ann:3"), "during an outage")
        await asyncio.sleep(5)
        globe.heal("eu", "us")
        await globe.wait("us", "eu")
        assert await keys_of_ann(globe, "eu2") == [b"ann:3"]
        assert await globe.shown("eu2", cart("ann:3")) == {"during an outage"}
        await globe.delete("eu2", cart("ann:3"))
        await globe.wait("eu", "us")
        assert await keys_of_ann(globe, "us2") == []

    on_globe(story, GROUPED)


@pytest.mark.parametrize("properties", [{}, {"group_separator": "/"}], ids=str)
def test_region_with_another_separator_is_refused(properties):
    async def story(globe):
        await globe.found("eu")
        await globe.found("us", cluster=cluster_with(**properties))
        await globe.link("eu", "us")
        await globe.share("eu", "us", at=["eu"])
        with pytest.raises(BadRequest, match="group_separator"):
            await globe.share("eu", "us", at=["us"])

    on_globe(story, GROUPED)
