"""Regions are upgraded one at a time, and none gets what its level does not allow."""

import asyncio

import pytest

from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.ids import Bucket, Key
from dynamo.errors import BadRequest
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


@pytest.mark.slow
def test_bucket_shared_at_the_previous_level_gets_the_default_policy(monkeypatch):
    monkeypatch.setattr("chaos.simulation.world.LEVEL_MAX", LEVEL_MIN)
    key = Key(b"default", b"b", b"k")
    shared = {"bucket_type": "default", "bucket": "b"}

    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", **shared)
        for name in ("eu", "us"):
            await install_next(globe, name)
            await upgrade(globe.worlds[name], f"{name}1")
        with pytest.raises(BadRequest, match="shared with other regions"):
            await globe.worlds["eu"].ask(
                "eu1",
                lambda api: api.buckets.change_properties(Bucket(*key[:2]), {"allow_mult": False}),
            )

        monkeypatch.setattr("chaos.simulation.world.LEVEL_MAX", LEVEL_MAX)
        await globe.link("eu", "us", "ap")
        await globe.share("eu", "us", "ap", **shared)
        await asyncio.gather(*(globe.put(f"{name}1", key, name) for name in globe.worlds))
        await asyncio.sleep(5)
        assert await globe.shown("us2", key) == {"eu", "us", "ap"}
        await globe.delete("ap1", key)
        await globe.collected(key, *globe.worlds, within_s=600)

    on_globe(story, options_of(10.0))
