"""Reports, metrics and errors name slow links, and tell stalled deliveries from slow ones."""

import asyncio
from random import Random

import pytest

from chaos.simulation.links import BandwidthLimit, Cut, LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.support.metrics import values_by_name
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.support.http_client import PLAIN

pytestmark = pytest.mark.simulation

BYTES_PER_S = 50_000
LARGE_VALUE = Random(0).randbytes(40 * BYTES_PER_S)


def with_large_hint(scenario, *, bytes_per_s=BYTES_PER_S):
    """Run a scenario from the moment at which n3 returns. n1 holds a hint for it."""

    async def run(world):
        await world.start_all()
        await asyncio.sleep(3)
        world.switch_repairs({"anti_entropy": False})
        await world.stop("n3")
        await asyncio.sleep(3)
        assert (await put(world, "large", LARGE_VALUE)).status == 204
        await asyncio.sleep(1)
        for ends in (("n1", "n3"), ("n3", "n1")):
            world.network.link(*ends).bottleneck = BandwidthLimit(world.loop, bytes_per_s)
        await world.start("n3")
        await scenario(world)

    in_world(1, WorldOptions(nodes=3, seeds=3, weather=LatencyProfile(spike_share=0)), run)


async def put(world, key, value, query=""):
    return await HttpPorts(world).ask("n1", "PUT", f"/buckets/b/keys/{key}{query}", PLAIN, value)


def hints(world):
    return world.node("n1").reports.own.hints().hints


def metrics(world):
    return values_by_name(world.node("n1").metrics)


async def status_text(world):
    health = await world.ask("n1", lambda _api: world.node("n1").reports.health())
    findings = [health.verdict, *health.verdict.also]
    return " ".join(f"{finding.sentence} {finding.to_do}" for finding in findings)


def test_large_hint_in_pieces_is_slow_but_never_stalled_and_its_estimate_holds():
    async def scenario(world):
        await asyncio.sleep(15)
        [kept] = hints(world)
        assert kept.slow_link.bytes_per_s == pytest.approx(BYTES_PER_S, rel=0.2)
        assert metrics(world)["slow_links_full"] == 1
        assert metrics(world)["slow_link_left_seconds"] == kept.slow_link.left_s
        began_s = world.loop.time()
        text = await status_text(world)
        assert "link between n1 and n3 is slow" in text
        assert "being delivered to n3" in text
        while pending := hints(world):
            assert not pending[0].is_stalled
            await asyncio.sleep(1)
        assert world.loop.time() - began_s == pytest.approx(kept.slow_link.left_s, rel=0.2)
        await asyncio.sleep(15)
        assert (metrics(world)["slow_links"], metrics(world)["slow_links_full"]) == (1, 0)
        assert "is slow" not in await status_text(world)

    with_large_hint(scenario)


def test_partition_is_neither_a_slow_link_nor_a_stall():
    async def scenario(world):
        await until(lambda: world.node("n1").ctx.slow_links.link_to("n3"), within_s=10)
        for ends in (("n1", "n3"), ("n3", "n1")):
            world.network.cut(*ends, Cut.STALL)
        await asyncio.sleep(40)
        world.network.heal_all()
        await until(lambda: "n3" in world.node("n1").view.reachable, within_s=30)
        [kept] = hints(world)
        assert world.node("n1").ctx.slow_links.link_to("n3")
        assert (kept.is_stalled, kept.slow_link, metrics(world)["slow_links"]) == (False, None, 0)

    with_large_hint(scenario)


def test_disabled_handoff_is_a_stall():
    async def scenario(world):
        world.switch_repairs({"anti_entropy": False, "hinted_handoff": False})
        await asyncio.sleep(15)
        assert [kept.stall_cause for kept in hints(world)] == ["handoff_disabled"]
        assert "being delivered" not in await status_text(world)

    with_large_hint(scenario)


@pytest.mark.parametrize("query", ["?pw=3", "?pw=3&timeout=500"])
def test_write_that_misses_its_quorum_names_the_slow_link(query):
    async def scenario(world):
        await asyncio.sleep(10)
        reply = await put(world, "other", LARGE_VALUE, query)
        assert reply.status == 503
        assert "the slow link to n3" in reply.headers["x-dynamo-explanation"]
        assert b"slow" not in reply.body.splitlines()[0]

        await world.stop("n2")
        await asyncio.sleep(3)
        reply = await put(world, "other", b"small", query)
        assert reply.status == 503
        assert "slow link" not in reply.headers["x-dynamo-explanation"]

    with_large_hint(scenario)
