"""Console views of a healthy, a degraded and a large cluster."""

import asyncio
import re

import pytest
from msgspec import to_builtins
from playwright.async_api import expect

from dynamo.core.reports.hidden_writes import NodeHiddenWrites, add_up_hidden_writes
from dynamo.core.reports.regions import Regions, RegionStatus, ShareStatus
from dynamo.errors import DynamoError
from tests.console.canned import thirty_nodes
from tests.support.processes import dynamo

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]


async def key_held_by(bucket, *nodes):
    """A key with these nodes among its primaries, and where it lives."""
    for key in map(str, range(1000)):
        place = await bucket.locate(key)
        if {one["node"] for one in place["primaries"]}.issuperset(nodes):
            return key, place
    raise AssertionError(f"{nodes} share no key")


async def test_root_opens_overview_with_links_to_other_nodes(tab, cluster):
    await tab.page.goto(tab.url)
    await tab.shows("All data has 3 live replicas", "h1")
    await expect(tab.page.locator("tbody th")).to_have_text(list(cluster.nodes))
    await expect(tab.page.get_by_role("slider")).to_have_count(3)
    await tab.click("n2")
    address = cluster.urls[1].removeprefix("http://")
    await tab.shows(re.compile(rf"{address}.*Uptime\d.*Keys\d.*Free space\d"), ".details")
    await tab.shows("Authentication is disabled", "footer")
    await tab.page.get_by_text("connected to").click()
    await tab.page.get_by_role("link", name="Open n2").click()
    await tab.shows("connected to n2", "header")
    tab.requests = [sent for sent in tab.requests if not sent.url.startswith(f"{tab.url}/")]
    tab.url = cluster.urls[1]


async def test_killed_node_appears_in_every_view_within_5_s(tab, cluster, client):
    page, bucket = tab.page, client.bucket("outage")
    key, place = await key_held_by(bucket, "n1", "n4")
    elsewhere, _ = await key_held_by(bucket, "n1", "n2", "n3")
    stand_in = place["stand_ins"][0]["node"]
    held = (await client.ring())["loads"]["n4"]["replicas"]
    await tab.open("overview")
    await cluster.nodes["n4"].kill()
    try:
        await tab.shows(re.compile(f"n4 .*: {held} of 256 .* 2 of 3"), "h1", timeout=5000)
        async with dynamo("status", "--node", tab.url) as status:
            await status.says(re.escape(await page.text_content("h1")))
        await bucket.put(key, b"x", w=3)
        with pytest.raises(DynamoError):
            await bucket.get(key, pr=3)
        await tab.shows("1 hint pending for n4")
        await tab.shows(f"{held} ring partitions with 2 of 3", ".state")
        await tab.shows("Excludes n4", "section:has(h2:has-text('hint pending'))")

        await tab.open("ring")
        await page.get_by_label("Bucket/key").fill(f"outage/{key}")
        await tab.click("Locate")
        await tab.shows(f"partition {place['partition']} of 256", ".steps")
        await tab.shows(f"{stand_in} stands in", ".stops")
        await page.get_by_role("link", name="Keys", exact=True).click()
        await tab.shows(re.compile(f"{stand_in}.*1 value"), "tr:has-text('stand-in for n4')")
        await tab.shows("no response", "tr:has(th:text('n4'))")
        # n4 is no replica of this key, but may hold a hint from a time when it stood in.
        await tab.open(f"keys/outage/{elsewhere}")
        await tab.shows(f"outage/{elsewhere} was not found", "h1")
        await tab.shows("n4", ".lead")
        await tab.open("traffic")
        await expect(page.locator(".request", has_text="failed").first).to_contain_text(
            f"outage/{key}"
        )
        await tab.shows("Excludes n4")
    finally:
        await cluster.nodes["n4"].restart()
    await tab.open("overview")
    await tab.shows("All 4 nodes are up")


async def test_traffic_view_shows_hot_key_and_slow_replica(tab, cluster, client):
    bucket = client.bucket("busy")
    key, _ = await key_held_by(bucket, "n1", "n3")
    for _ in range(200):
        await bucket.get("front-page")
    cluster.nodes["n3"].pause()
    asyncio.get_running_loop().call_later(0.4, cluster.nodes["n3"].resume)
    await bucket.put(key, b"x", pw=3)
    tab.url = cluster.urls[1]
    await tab.open("traffic")
    await tab.shows("busy/front-page", ".hot tbody tr:first-child")
    await tab.page.locator("summary", has_text=f"busy/{key}").click()
    await tab.shows("waited for n3", ".request[open]")
    await expect(tab.page.locator(".request[open] .lane")).to_have_count(3)


async def test_unhealthy_nodes_are_listed_first(tab):
    page, names = tab.page, tab.page.locator("tbody th")
    await thirty_nodes(tab)
    await tab.open("overview")
    await expect(names).to_have_text(["n17", "n23", "n30", "n1", "n2", "n3", "n4", "n5"])
    await tab.shows(re.compile("n30 joins.*n17 down"), ".events")
    await tab.shows("dynamo cluster upgrade")
    await tab.shows("connect to n23 without credentials")
    await tab.click("Show all 30 nodes")
    await expect(names).to_have_count(30)

    await tab.can("/admin/members/n17", {})
    await tab.click("remove n17")
    await expect(tab.dialog.get_by_role("button", name="Remove")).to_be_disabled()
    await page.keyboard.type("n17")
    await tab.confirm("Remove n17")

    await tab.open("ring")
    await tab.shows("10 of 25 replicas")
    await tab.shows("2 partitions are waiting for n17")
    await page.get_by_role("slider").press("Home")
    await tab.shows("n30 is copying", ".stops")
    await page.get_by_role("slider").press("End")
    await tab.shows("n30 will copy", ".stops")
    await expect(page.locator(".ring tr:has(path.unreached) th")).to_have_text(["n17 ■ down"])


async def test_nodes_are_grouped_by_machine_and_dead_machine_is_one_row(tab):
    names, on_m2 = tab.page.locator("tbody th"), ["n2", "n7", "n12", "n17", "n22", "n27"]
    await thirty_nodes(tab, per_machine=6, down=on_m2)
    await tab.open("overview")
    await expect(names).to_have_text(["m2", "m3", "n23", "m5", "n30", "m1", "m4"])
    await tab.shows("6 nodes down", "tr:has(button:text-is('m2'))")
    await tab.click("m2")
    await expect(names).to_have_text(["m2", *on_m2, "m3", "n23", "m5", "n30", "m1", "m4"])
    await tab.open("ring")
    await tab.shows(re.compile("Machine m2n2 .*n27 .*Machine m3"), ".ring")


async def test_region_overview_shows_lag_and_replicated_buckets(tab, client):
    health = await client.health()
    health["nodes"][0]["vitals"]["regions"]["name"] = "eu"
    us = RegionStatus(name="us", state="linked", problem="no answer", lag_ms=90, queued_keys=12)
    carts = ShareStatus(
        bucket_type="carts", bucket="", among=["eu", "us"], claims="", stage="serving"
    )
    await tab.can("/admin/health", health)
    await tab.can("/admin/regions", to_builtins(Regions(name="eu", regions=[us], shares=[carts])))
    await tab.open("overview")
    await tab.shows("unreachable, lag 90 ms, 12 keys queued")
    await tab.shows("carts (eu and us)")


async def test_overview_lists_hidden_writes_and_escapes_keys(tab, client):
    health = await client.health()
    health["nodes"][0]["vitals"]["hidden_writes"] = 8
    counts = [
        NodeHiddenWrites(name=("default", bucket, "<b>`alice`"), writes=4, age_ms=0)
        for bucket in ("carts", "closed", "secret")
    ]
    report = add_up_hidden_writes({"n1": counts}, health["at_ms"])
    report = report.with_permitted_names(
        lambda bucket: bucket.bucket != b"secret", lambda bucket: bucket.bucket == b"carts"
    )
    await tab.can("/admin/health", health)
    await tab.can("/admin/hidden-writes", to_builtins(report))
    await tab.open("overview")
    await tab.shows("<b>`alice`", "tr:has(th:has-text('carts'))")
    await tab.shows("riak_kv.list_keys", "tr:has(th:has-text('closed'))")
    await tab.shows("4 in buckets that you are not permitted to list")
    await tab.shows("allow_mult=true")
    await expect(tab.page.locator("main")).not_to_contain_text("feature level to 13")
