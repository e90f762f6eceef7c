"""A delay does not make an overwrite a sibling within one region of a shared bucket."""

import asyncio

import pytest

from dynamo.core.ids import Key
from tests.simulation.regions.globe import on_globe, options_of
from tests.simulation.support.copies import primaries
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of

pytestmark = pytest.mark.simulation

KEY = Key(b"default", b"b", b"k")
TEXT = {"Content-Type": "text/plain"}


def status_after_race(delay_s, after_s, *, is_conditional):
    """The status of a read, after a write at the first primary has raced a delayed overwrite."""

    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="default", bucket="b")
        world = globe.worlds["eu"]
        ports = HttpPorts(world)
        holders = primaries(world.node("eu1"), KEY)
        [slow] = {*world.names} - {*holders}
        path = path_of(KEY)
        assert (await ports.ask(holders[0], "PUT", path, TEXT, b"first")).status == 204
        for holder in holders:
            world.network.link(slow, holder).base_s = delay_s
        delayed = asyncio.create_task(ports.ask(slow, "PUT", path, TEXT, b"delayed"))
        await asyncio.sleep(after_s)
        headers = (TEXT | {"If-Match": "*"}) if is_conditional else TEXT
        reply = await ports.ask(holders[0], "PUT", f"{path}?sloppy_condition=true", headers, b"new")
        assert (reply.status, (await delayed).status) == (204, 204)
        await asyncio.sleep(3)
        return (await ports.ask(holders[0], "GET", f"{path}?r=all")).status

    return on_globe(story, options_of(10.0, nodes=4))


@pytest.mark.parametrize("is_conditional", [False, True])
@pytest.mark.parametrize(("delay_s", "after_s"), [(0.2, 0.3), (0.2, 0.5), (0.7, 0.8), (0.7, 1.9)])
def test_delayed_overwrite_leaves_one_value(delay_s, after_s, is_conditional):
    assert status_after_race(delay_s, after_s, is_conditional=is_conditional) == 200


def test_overwrite_that_is_not_returned_becomes_a_sibling(monkeypatch):
    monkeypatch.setattr("dynamo.core.objects.late_writes.region_of_overwrite", lambda _: None)
    assert status_after_race(0.2, 0.3, is_conditional=True) == 300
