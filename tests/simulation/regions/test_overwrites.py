"""Concurrent overwrites of a key in one region of a shared bucket."""

import asyncio

import pytest

from dynamo.core.ids import Key
from tests.simulation.regions.globe import on_globe, options_of
from tests.simulation.support.copies import primaries
from tests.simulation.support.one_object import write

pytestmark = pytest.mark.simulation

KEY = Key(b"default", b"b", b"k")


@pytest.mark.parametrize(("skew_ms", "values"), [(0, {"second"}), (150, {"first"})])
def test_concurrent_overwrites_leave_only_the_one_that_seems_to_be_later(skew_ms, values):
    """Clock skew decides which of them remains, but does not make them siblings."""

    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="default", bucket="b")
        world = globe.worlds["eu"]
        coordinator, near, distant = primaries(world.node("eu1"), KEY)
        for name in (coordinator, near):  # two of four clocks are not outvoted
            world.set_clock(name, skew_ms)
        await asyncio.sleep(5)
        for peer in (coordinator, near):
            globe.network.link(peer, distant).base_s = 0.03
        await asyncio.gather(
            write(world, near, KEY, b"first"), write(world, distant, KEY, b"second")
        )
        assert await globe.shown(coordinator, KEY) == values

    on_globe(story, options_of(10.0, nodes=4))
