"""Regions are upgraded one at a time, and none gets what its level does not allow.

No release knows a level above that of regions yet, so a later program is this one with one more.
"""

import asyncio

import pytest

from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.cluster.levels import LEVEL_MAX
from dynamo.core.ids import Key
from dynamo.node.requests.scope import RequestScope
from tests.simulation.regions.globe import cart, on_globe, options_of
from tests.simulation.support.upgrades import install, upgrade

pytestmark = pytest.mark.simulation

NEXT = LEVEL_MAX + 1


async def install_next(globe, name):
    for machine in globe.worlds[name].names:
        await install(globe.worlds[name], machine, NEXT)


async def both_cross(globe, name):
    for here, there in (("eu", "us"), ("us", "eu")):
        await globe.put(f"{here}1", cart(f"{here} {name}"), "crosses")
        await globe.wait(here, there)
        assert await globe.shown(f"{there}1", cart(f"{here} {name}")) == {"crosses"}


@pytest.mark.slow
@pytest.mark.parametrize("has_us_the_version", [True, False])
def test_replication_tolerates_mixed_versions_but_not_mixed_feature_levels(has_us_the_version):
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
            assert f"us is at feature level {LEVEL_MAX}, but eu is at level {NEXT}" in other.problem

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
def test_context_is_bound_to_key_once_all_its_regions_reach_feature_level_5(monkeypatch):
    monkeypatch.setattr("chaos.simulation.world.LEVEL_MAX", 4)

    async def versions(api):
        await asyncio.sleep(5)
        keys = cart("shared"), Key(b"default", b"local", b"k")
        return [
            (await api.objects.get(key, NO_OPTIONS, RequestScope(5))).context[0] for key in keys
        ]

    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        for name, before, after in (("eu", [1, 1], [1, 3]), ("us", [1, 3], [3, 3])):
            await install_next(globe, name)
            assert await globe.worlds["eu"].ask("eu2", versions) == before
            await upgrade(globe.worlds[name], f"{name}1")
            assert await globe.worlds["eu"].ask("eu2", versions) == after

    on_globe(story, options_of(10.0))
