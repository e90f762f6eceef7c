"""Replication progresses over slow links, and large writes do not block small ones."""

import asyncio

import pytest
from mmh3 import mmh3_x64_128_digest as checksum_of
from msgspec.structs import replace

from chaos.checkers.recordings.values import make_incompressible_text
from chaos.simulation.links import Cut
from chaos.simulation.world import until
from dynamo.core.ids import encode_key
from dynamo.errors import NotReady
from dynamo.features.regions.messages.requests import RegionPutPiece
from tests.simulation.regions.globe import cart, link_of, on_globe, options_of
from tests.simulation.swarm.regions.clients import RESIDENT

pytestmark = pytest.mark.simulation

LARGE = cart("large")

BRIEF = options_of(2.0)
"""A message has 2 s, in which the thin link carries 200 kB."""

THIN = 100_000


async def narrowed(globe, bytes_per_s=THIN):
    await globe.link("eu", "us")
    await globe.share("eu", "us")
    await globe.wait("eu", "us")
    globe.narrow("eu", "us", bytes_per_s)


async def written_in_a_cut(globe, count, size_bytes):
    globe.cut("eu", "us", Cut.REFUSE)
    keys = [cart(f"k{number}") for number in range(count)]
    for number, key in enumerate(keys):
        await globe.put(f"eu{number % 3 + 1}", key, make_incompressible_text(size_bytes))
    globe.heal("eu", "us")
    return keys


async def crossed(globe, key, within_s):
    await until(lambda: globe.holders(key, ["us"]), within_s=within_s, every_s=0.05)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("count", "size_bytes", "bytes_per_s"), [(9, 300_000, THIN), (150, 1000, 10_000)]
)
def test_catch_up_uses_available_bandwidth_of_slow_link(count, size_bytes, bytes_per_s):
    async def story(globe):
        await narrowed(globe, bytes_per_s)
        keys = await written_in_a_cut(globe, count, size_bytes)
        await globe.wait("eu", "us", timeout_s=15 + 2 * count * size_bytes / bytes_per_s)
        assert all(len(globe.holders(key, ["us"])) >= 2 for key in keys)

    on_globe(story, BRIEF)


@pytest.mark.slow
def test_large_key_is_sent_once_and_does_not_block_small_writes():
    async def story(globe):
        await narrowed(globe)
        await globe.put("eu1", LARGE, "x" * 3_000_000)
        for number in range(2):
            await asyncio.sleep(8)
            await globe.put("eu1", cart(f"small{number}"), "small")
            await crossed(globe, cart(f"small{number}"), within_s=1.5)
            slow = (await globe.status("eu")).regions[0].slow_key
            globe.cut("eu", "us", Cut.REFUSE)
            await asyncio.sleep(1)
            globe.heal("eu", "us")
        assert (slow.bucket, slow.key, slow.problem) == ("carts/b", "large", "")
        assert 0 < slow.arrived_bytes < slow.size_bytes
        health = await globe.worlds["eu"].call("eu1", lambda node: node.reports.health())
        assert "'large'" not in repr(health)
        assert (await globe.status("eu")).regions[0].lag_ms > 16_000
        await globe.wait("eu", "us")
        assert len(globe.holders(LARGE, ["us"])) >= 2
        assert sum(map(len, globe.streams)) < 4_000_000

    on_globe(story, BRIEF)


@pytest.mark.slow
def test_large_key_arrives_despite_changing_faster_than_transfer():
    async def story(globe):
        await narrowed(globe)

        async def write():
            for number in range(1000):
                context = (await globe.read("eu1", LARGE))[1]
                await globe.put("eu1", LARGE, f"{number:<500000}", context)
                await asyncio.sleep(2)

        writing = asyncio.create_task(write())
        await asyncio.sleep(0.5)
        await globe.wait("eu", "us", timeout_s=90)
        writing.cancel()
        assert await globe.shown("us1", LARGE)

    on_globe(story, BRIEF)


@pytest.mark.slow
def test_changing_large_key_is_replicated_despite_frequent_link_failures():
    async def story(globe):
        await narrowed(globe)
        for number in range(10):
            context = (await globe.read("eu1", LARGE))[1]
            await globe.put("eu1", LARGE, f"{number:<1500000}", context)
            await asyncio.sleep(7)
            if globe.holders(LARGE, ["us"]):
                return
            globe.cut("eu", "us", Cut.REFUSE)
            await asyncio.sleep(1)
            globe.heal("eu", "us")
        pytest.fail("the link has carried four times its size")

    on_globe(story, BRIEF)


def test_invalid_fragments_of_large_key_are_rejected_without_effect():
    async def story(globe):
        await narrowed(globe)
        us1, key = globe.worlds["us"].node("us1"), encode_key(LARGE)
        [origin] = us1.view.regions.region_config.shares
        first = RegionPutPiece(origin, key, 1, checksum_of(b"state"), len(b"state"), 0, b"")
        link, eu = link_of(globe, "us1"), globe.cards["eu"].identity
        for why, changed in (
            ("earlier pieces", {"offset": 2, "data": b"ate"}),
            ("earlier pieces", {"offset": -1}),
            ("earlier pieces", {"data": b"state and more"}),
            ("checksum", {"data": b"other"}),
            ("too few primaries", {"data": b"state"}),
            ("between 1 and", {"size_bytes": 2**40}),
            ("does not share", {"key": encode_key(RESIDENT[0])}),
        ):
            piece = replace(first, **changed)
            with pytest.raises(NotReady, match=why):
                await globe.worlds["us"].call("us1", lambda _, it=piece: link.call(eu, it))
        assert not globe.holders(LARGE)

    on_globe(story, BRIEF)
