"""A prefix is listed again until the listing is complete, with pauses that grow over time."""

import asyncio
from unittest.mock import AsyncMock, patch

import pytest

from dynamo.core.ids import Bucket
from dynamo.features.watches.api.service import WatchService
from tests.simulation.watches.scene import play

pytestmark = pytest.mark.simulation


def topics_of(scene):
    return scene.world.machines["n1"].api.installed[WatchService]._topics


def partial_listings(scene):
    return patch.object(topics_of(scene), "_add_listed_keys", AsyncMock(return_value=True))


def test_listings_that_stay_partial_become_rare():
    async def story(scene):
        with partial_listings(scene) as listing:
            await scene.watch("n1", "prefix=")
            await asyncio.sleep(60)
        assert 10 < listing.await_count < 20

    play(story)


def test_burst_of_partial_listings_does_not_delay_the_complete_one():
    async def story(scene):
        with partial_listings(scene):
            watch = await scene.watch("n1", "prefix=")
            for _ in range(20):  # as when nodes report gaps after a partition
                topics_of(scene).check_buckets([Bucket(b"watched", b"b")])
                await asyncio.sleep(0.02)
        await asyncio.sleep(2)
        assert ["partial" in event for event in watch.events if "synced" in event] == [True, False]

    play(story)
