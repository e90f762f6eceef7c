"""How the page follows the cluster. Its clock is moved forward, so that no test waits."""

import pytest
import pytest_asyncio
from playwright.async_api import expect

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]


SET_HIDDEN = """hidden => {
    Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
}"""


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def page(browser):
    """A context of its own, because its clock cannot be put back."""
    async with await browser.browser.new_context() as context:
        await context.clock.install()
        yield await context.new_page()


async def test_refresh_preserves_elements_fields_and_dialogs(tab, client):
    page, health = tab.page, await client.health()

    async def update(name):
        await tab.can("/admin/health", {**health, "cluster": name})
        await page.clock.fast_forward(2000)
        await tab.shows(name, "header")

    await tab.open("keys/fruit/apple")
    await page.get_by_label("Bucket/key").fill("half/typ")
    await page.get_by_text("Edit or delete").click()
    await page.get_by_label("New value").fill("gren")
    await page.keyboard.press("ArrowLeft")
    elements = await page.evaluate_handle("[...document.querySelectorAll('main *')]")
    await update("second")
    await page.keyboard.type("e")
    await tab.click("Replace value…")
    await update("third")
    await tab.shows("green", "dialog[open] pre")
    await expect(page.get_by_label("Bucket/key")).to_have_value("half/typ")
    assert await elements.evaluate("all => all.every(element => element.isConnected)")


async def test_polling_stops_while_page_is_hidden(tab):
    await tab.open("overview")
    await tab.page.evaluate(SET_HIDDEN, True)
    await tab.page.evaluate("fetch('/ping')")  # what was sent before is noted before this
    tab.requests.clear()
    await tab.page.clock.run_for(120_000)
    await tab.page.evaluate("fetch('/ping')")
    assert [sent.url for sent in tab.requests if "/admin" in sent.url] == []
    async with tab.page.expect_request("**/admin/health"):
        await tab.page.evaluate(SET_HIDDEN, False)


async def test_page_reports_unreachable_node_and_proxy_rejection(tab):
    tab.excused = ["ERR_FAILED", "403"]
    page = tab.page
    await tab.can("/admin/me", {"may_write": False})
    await tab.open("overview")
    await page.route("**/admin/health", lambda route: route.abort())
    await page.clock.fast_forward(6000)
    await tab.shows("n1 has not responded")
    await tab.shows("UTC", ".meaning")
    await expect(page.get_by_role("alert").get_by_role("link")).to_have_count(3)
    await page.unroute("**/admin/health")
    await page.clock.fast_forward(2000)
    await expect(page.get_by_role("alert")).to_have_count(0)

    await tab.open("keys/fruit/pear")
    await expect(page.get_by_role("button", name="Create key")).to_be_disabled()
    await tab.can("/admin/health", "no", status=403)
    await page.clock.fast_forward(2000)
    await tab.shows("do not have permission", "h1")


async def test_overview_of_a_starting_cluster_is_consistent_and_catches_up(tab, client):
    health = await client.health()
    counts = {"at_ms": health["at_ms"], "equal": 6, "incomplete": 58, "different": 0}
    health["nodes"][0]["vitals"]["unreached"] = ["n2", "n4"]
    await tab.can("/admin/health", health)
    await tab.can("/admin/comparison", counts)
    await tab.open("overview")
    await tab.shows("4 of 4 nodes are running, but some cannot reach each other")
    await tab.shows("Only 6 of 64")
    await tab.can("/admin/comparison", counts | {"equal": 64, "incomplete": 0})
    await tab.page.clock.fast_forward(3000)
    await tab.shows("All replicas are in sync")
