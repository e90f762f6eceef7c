"""Status information that regions exchange in pings and report to operators."""

import asyncio

import pytest

from chaos.simulation.world import until
from dynamo.core.regions.changes import ShareRequest
from tests.simulation.regions.globe import Tap, on_globe, options_of

pytestmark = pytest.mark.simulation

CALM = options_of(10.0)


async def verdict(globe, machine="eu1"):
    return (await globe.world_of(machine).call(machine, lambda it: it.reports.health())).verdict


@pytest.mark.parametrize(("skew_ms", "delay_s"), [(2000, 0.04), (-2000, 0.04), (500, 0.45)])
def test_clock_skew_over_one_second_is_reported(skew_ms, delay_s):
    async def story(globe):
        globe._delay_s = delay_s
        await globe.link("eu", "us")
        for name in globe.worlds["us"].names:
            globe.worlds["us"].set_clock(name, skew_ms)
        await asyncio.sleep(12)
        [us] = (await globe.status("eu")).regions
        assert us.clock_ahead_ms == pytest.approx(skew_ms, abs=1100 * delay_s + 50)
        metric_s = (
            globe.worlds["eu"].node("eu1").statistics.read()["region_clock_difference_seconds"]
        )
        is_reported = abs(skew_ms) > 1000
        assert (metric_s > 1) == is_reported
        assert ("Clocks in us" in (await verdict(globe)).sentence) == is_reported

    on_globe(story, CALM)


@pytest.mark.slow
def test_differing_delete_policies_are_shown_but_not_reported_as_a_problem():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="redis", claims="each")
        asked = ShareRequest(bucket_type="redis", among=["eu", "us"], claims="each", deletes="win")
        for name, others in (("eu", (["us"], ["eu"])), ("us", ([], []))):
            await globe.operate(name, lambda it: it.share(asked))
            await asyncio.sleep(3)
            shares = [(await globe.status(one)).shares[0] for one in ("eu", "us")]
            assert tuple(one.other_deletes for one in shares) == others
            assert not any(one.problem for one in shares)

    on_globe(story, CALM)


def test_ca_expiry_warning_clears_when_remote_region_renews_its_certificate(monkeypatch):
    """Here an authority is the number of days that it has left."""
    offered = [""]
    monkeypatch.setattr(Tap, "renewed_authority", lambda _, card, new: new)
    monkeypatch.setattr(Tap, "authority", lambda _: offered[0])

    async def story(globe):
        await globe.link("eu", "us")
        eu1, us = globe.worlds["eu"].node("eu1"), globe.cards["us"].identity
        now_s = eu1.cluster_ms() // 1000
        monkeypatch.setattr(
            Tap, "valid_until_s", lambda _, card: now_s + int(card.authority or "0") * 86_400
        )
        for days, is_warned in (("20", True), ("3650", False)):
            offered[0] = days
            await until(
                lambda: eu1.view.regions.region_config.regions[us].card.authority == offered[0],
                within_s=5,
            )
            await asyncio.sleep(3)
            assert ("CA certificate" in (await verdict(globe)).sentence) == is_warned

    on_globe(story, CALM)
