"""The console behind a proxy, in a network partition and during a rebalance, on one cluster."""

import re
from pathlib import Path

import pytest
import pytest_asyncio
from playwright.async_api import expect

from chaos.clusters.real.startup import start_proxied_cluster
from chaos.faults.fault import Fault
from dynamo.client.client import Client
from tests.console.browser import Tab
from tests.support.http_proxies import proxy_process
from tests.support.processes import free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.asyncio(loop_scope="session")]

MANUAL = Path(__file__).parents[2] / "docs/operate/console.md"


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def proxied(tmp_path_factory):
    directory, port = tmp_path_factory.mktemp("faults") / "data", free_base_port(12)
    async with start_proxied_cluster(
        directory, nodes=3, base_port=port, fresh=True, for_tests=True, say=lambda line: None
    ) as proxied:
        yield proxied


@pytest_asyncio.fixture(loop_scope="session")
async def tab(page, proxied):
    tab = Tab(page, proxied.local.urls[0])
    yield tab
    await tab.leave()
    assert [error for error in tab.errors if not any(part in error for part in tab.excused)] == []
    assert [sent.url for sent in tab.requests if not sent.url.startswith(f"{tab.url}/")] == []


async def create(tab, path, text):
    await tab.open(f"keys/{path}")
    await tab.page.get_by_label("Store a value").fill(text)
    await tab.click("Create key…")
    await tab.confirm("Store")
    await tab.shows("has one value", "h1")


async def search_conflicts(tab, bucket):
    await tab.open("keys/conflicts")
    await tab.page.get_by_label("Bucket/key").fill(f"{bucket}/*")
    await tab.click("Look up")


async def test_every_view_works_behind_a_proxy_with_a_path_prefix(tab, proxied, tmp_path):
    def add_prefix(config):
        [location] = re.findall(r"```nginx\n(.*?)```", MANUAL.read_text(), re.DOTALL)
        return config.replace("location / {", location + "location = /stats {")

    async with proxy_process("nginx", tmp_path, proxied.local.urls, add_prefix) as proxy:
        tab.url = f"{proxy.url}/db"
        await tab.page.goto(f"{tab.url}/")
        await tab.shows("connected to", "header")
        await create(tab, "proxied/a%2Fb", "milk")
        await tab.shows("Following changes live")
        await search_conflicts(tab, "proxied")
        await tab.shows("No conflicts in bucket proxied")
        await tab.open("ring/proxied/a%2Fb")
        await expect(tab.page.locator(".stops li")).to_have_count(3)
        await tab.open("traffic")
        await tab.page.goto("about:blank")


async def test_partition_is_reported_on_each_side_and_its_conflict_is_found(tab, proxied):
    tab.excused = ["503"]
    page, faults = tab.page, proxied.make_cluster()
    majority, _, minority = proxied.local.urls[:3]
    async with Client([minority]) as client:
        carts = client.bucket("carts")
        await carts.put("ann", b"milk", content_type="text/plain", w="all")
        context = (await carts.get("ann")).context
        await faults.inject(Fault.parse("split n1,n2 n3"), "split")
        try:
            await faults.wait_until_faults_noticed()
            await carts.put("ann", b"rice", content_type="text/plain", context=context, w=1, dw=1)
            await tab.open("keys/carts/ann")
            await tab.shows("n1 cannot reach n3", "header")
            await tab.shows("Following changes live, except on n3")
            await page.get_by_text("Edit or delete").click()
            await page.get_by_label("New value").fill("tea")
            await tab.click("Replace value…")
            await tab.confirm("Store")
            await tab.shows(re.compile("stand-in for n3.?1 value"), "table")
            await tab.shows("The 2 replicas found are in sync. The contents of n3 are unknown.")
            await search_conflicts(tab, "carts")
            await tab.shows("Checked 1 key", ".scan")
            await tab.shows("n3 did not respond, and may hold siblings")
            await expect(page.locator("main")).not_to_contain_text("No conflicts")

            assert all(sent.url.startswith(majority) for sent in tab.requests)
            await page.goto("about:blank")
            tab.url, tab.requests = minority, []
            await tab.open("keys/carts/ann")
            await tab.shows("Only n3 is known to have it. The contents of n1 and n2 are unknown.")
            await search_conflicts(tab, "carts")
            await tab.shows("The search failed")
        finally:
            await faults.heal("split")
    await proxied.local.wait_until_connected()
    await tab.click("Search again")
    await tab.shows("ann▲ 2 siblings", ".found")


async def test_keys_can_be_edited_and_searched_during_a_rebalance(tab, proxied):
    nodes = proxied.local
    async with Client([tab.url]) as client:
        await client.bucket("moving").put_many({str(number): b"x" for number in range(40)}, w="all")
    await nodes.nodes["n3"].kill()  # holds the rebalance
    await nodes.add_nodes()
    await tab.open("ring")
    await tab.shows("n4 is joining")
    await tab.shows("waiting for n3")
    await create(tab, "moving/new", "milk")
    await search_conflicts(tab, "moving")
    await tab.shows("Checked all 41 keys", ".scan")

    await nodes.nodes["n3"].restart()
    await nodes.wait_until_settled()
    await tab.open("ring")
    await expect(tab.page.locator("main")).not_to_contain_text("is joining")
    await tab.open("keys/moving/new")
    await tab.shows("replicas found are in sync")
    await tab.open("overview")
    await tab.shows("All 4 nodes are up")
