"""What an operator can change in a share that has data."""

import pytest

from dynamo.core.regions.changes import Sharing
from tests.simulation.regions.globe import CARTS, cart, on_globe, options_of

pytestmark = pytest.mark.simulation

KEY = cart("k")
CALM = options_of(10.0)


async def share_again(globe, name, among=("eu", "us"), **options):
    asked = Sharing(bucket_type=CARTS, among=[*among], **options)
    return (await globe.operate(name, lambda it: it.share(asked))).shares[0]


def test_each_region_chooses_whether_its_deletes_win_and_keeps_its_choice():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        await globe.put("eu1", KEY, "before")
        assert (await share_again(globe, "eu", deletes="win")).deletes == "win"
        assert (await share_again(globe, "eu")).deletes == "win"
        assert (await share_again(globe, "us")).deletes == "lose"
        await globe.put("us1", KEY, "after")
        await globe.wait("us", "eu")
        assert await globe.shown("eu1", KEY) == {"before", "after"}
        assert (await share_again(globe, "eu", deletes="lose")).deletes == "lose"

    on_globe(story, CALM)
