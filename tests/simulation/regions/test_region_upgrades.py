"""Regions are upgraded one at a time, and none gets what its level does not allow."""

import asyncio

import pytest

from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.ids import Key
from dynamo.node.requests.scope import RequestScope
from tests.simulation.regions.globe import cart, on_globe, options_of
from tests.simulation.support.upgrades import install, upgrade

pytestmark = pytest.mark.simulation


async def install_next(globe, name):
    for machine in globe.worlds[name].names:
        await install(globe.worlds[name], machine, LEVEL_MAX)


async def both_cross(globe, name):
    for here, there in (("eu", "us"), ("us", "eu")):
        await globe.put(f"{here}1", cart(f"{here} {name}"), "crosses")
        await globe.wait(here, there)
        assert await globe.shown(f"{there}1", cart(f"{here} {name}")) == {"crosses"}


@pytest.mark.slow
@pytest.mark.parametrize("has_us_the_version", [True, False])
def test_replication_tolerates_mixed_versions_but_not_mixed_feature_levels(
    monkeypatch, has_us_the_version
):
    monkeypatch.setattr("chaos.simulation.world.LEVEL_MAX", LEVEL_MIN)

    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        await install_next(globe, "eu")
        if has_us_the_version:  # its nodes may still go back, so that is not enough
            await install_next(globe, "us")
        await both_cross(globe, "before")

        await upgrade(globe.worlds["eu"], "eu1")
        for name in globe.worlds:
            await globe.put(f"{name}1", cart(name), "waits")
        await asyncio.sleep(3)
        assert not globe.holders(cart("eu"), ["us"]) + globe.holders(cart("us"), ["eu"])
        for name in globe.worlds:
            [other] = (await globe.status(name)).regions
            levels = f"us is at feature level {LEVEL_MIN}, but eu is at level {LEVEL_MAX}"
            assert levels in other.problem

        if not has_us_the_version:
            await install_next(globe, "us")
        await upgrade(globe.worlds["us"], "us1")
        await both_cross(globe, "after")
        assert (
            await globe.shown("us1", cart("eu"))
            == await globe.shown("eu1", cart("us"))
            == {"waits"}
        )

    on_globe(story, options_of(10.0))


@pytest.mark.slow
def test_context_is_bound_to_key_in_shared_and_local_buckets():
    async def versions(api):
        await asyncio.sleep(5)
        keys = cart("shared"), Key(b"default", b"local", b"k")
        return [
            (await api.objects.get(key, NO_OPTIONS, RequestScope(5))).context[0] for key in keys
        ]

    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        assert await globe.worlds["eu"].ask("eu2", versions) == [3, 3]

    on_globe(story, options_of(10.0))
