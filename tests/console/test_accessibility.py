"""WCAG 2.2 AA as far as axe-core can tell, narrow screens, and use without a mouse."""

import pytest
from axe_playwright_python.async_playwright import Axe
from playwright.async_api import expect

from tests.console.accessibility import CHECK, WCAG
from tests.console.canned import thirty_nodes

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]


async def test_every_view_meets_wcag_in_both_themes_and_fits_narrow_screen(tab, client):
    page, key = tab.page, "long" * 40

    async def check():
        await page.evaluate("document.querySelectorAll('main details').forEach(d => d.open = true)")
        for scheme, width in (("light", 1440), ("dark", 390)):
            await page.emulate_media(color_scheme=scheme)
            await page.set_viewport_size({"width": width, "height": 900})
            found = await page.evaluate(CHECK, WCAG)
            assert found == {"violations": [], "has_contrast": True, "fits": True}, page.url

    for body in (b"one", b"two" * 100):
        await client.bucket("b", bucket_type="shop").put(key, body, content_type="text/plain")
    name = {"bucket_type": "shop", "bucket": "b", "key": key}
    receipt = {
        "read": {"replicas": [{"node": "n2", "answer": "failed", "reason": "full", "ms": 9}]}
    }
    failed = {"node": "n1", "at_ms": 0, "kind": "get", "took_ms": 60, "error": "timeout"}
    await thirty_nodes(tab)
    await tab.can(
        "/admin/traffic",
        {
            "requests_s": 9,
            "hot": [name | {"gets_s": 3, "puts_s": 1}],
            "notable": [name | failed | {"receipt": receipt}],
            "silent": ["n17"],
            "period_s": 600,
            **{name: [] for name in ("clients", "buckets", "keys", "listings", "failures")},
            **{name: [] for name in ("workloads", "large_values", "siblings")},
        },
    )
    await tab.open("overview")
    await page.evaluate(Axe().axe_script)
    for view in ("overview", f"ring/shop/b/{key}", "traffic", "keys", f"keys/shop/b/{key}"):
        await tab.open(view)
        await check()
    await tab.click("Delete key…")
    await check()


async def test_console_can_be_operated_with_keyboard_only(tab, client):
    page, keyboard = tab.page, tab.page.keyboard

    async def reach(role, name, by="Tab"):
        wanted = page.get_by_role(role, name=name, exact=True)
        for _ in range(20):
            await keyboard.press(by)
            if await wanted.evaluate("element => element === document.activeElement"):
                await expect(wanted).to_have_css("outline-style", "solid")
                return wanted
        raise AssertionError(f"Tab does not reach {name}")

    await tab.open("overview")
    await reach("button", "Skip to content")
    await keyboard.press("Enter")
    chart = await reach("slider", "Requests")
    await keyboard.press("Home")
    assert "UTC" in await chart.get_attribute("aria-valuetext")

    await keyboard.type("/fruit/kiwi\n")
    await tab.shows("fruit/kiwi was not found", "h1")
    await reach("textbox", "Store a value")
    await keyboard.type("green")
    opener = await reach("button", "Create key…")
    await keyboard.press("Enter")
    await keyboard.press("Escape")
    await expect(opener).to_be_focused()
    await keyboard.press("Enter")
    await reach("button", "Store")
    await keyboard.press("Enter")
    await tab.shows("has one value", "h1")
    assert (await client.bucket("fruit").get("kiwi")).values[0].body == b"green"

    await reach("link", "Ring", by="Shift+Tab")
    await keyboard.press("Enter")
    await tab.shows("hashes to")
    await reach("slider", "Partition")
    await keyboard.press("Home")
    await keyboard.press("ArrowLeft")
    await tab.shows("Partition 255 of 256", ".steps")
