"""The console's key view follows its key through a watch."""

import asyncio

import pytest
from msgspec import Raw
from playwright.async_api import expect

from dynamo.core.bulk.transfers import RedisWrite, RedisWriteBatch
from dynamo.features.dumps.rules.contents import encode
from tests.console.browser import WAIT_MS

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]

LIVE = "Following changes live"


async def replace(bucket, key, body):
    context = (await bucket.get(key)).context
    await bucket.put(key, body, content_type="text/plain", context=context)


async def wait_for_watches(tab, count):
    async with asyncio.timeout(WAIT_MS / 1000):
        while True:
            metrics = await (await tab.page.request.get(f"{tab.url}/metrics")).text()
            [line] = [line for line in metrics.splitlines() if line.startswith("dynamo_watches ")]
            if float(line.split()[-1]) == count:
                return
            await asyncio.sleep(0.05)


async def test_key_view_follows_changes_keeps_the_draft_and_closes_its_watch(tab, client):
    page, carts = tab.page, client.bucket("carts", bucket_type="shop")
    await tab.open("keys/shop/carts/live")
    await tab.shows(LIVE)
    await replace(carts, "live", b"milk")
    await tab.shows("milk", ".value")
    await wait_for_watches(tab, 1)

    await page.get_by_text("Edit or delete").click()
    await page.get_by_label("New value").fill("milk, te")
    await replace(carts, "live", b"rice")
    await carts.put("live", b"salt", content_type="text/plain")
    await tab.shows("has 2 values", "h1")
    await tab.shows("rice", ".newer")
    await page.keyboard.type("a")
    await expect(page.get_by_label("New value")).to_have_value("milk, tea")
    await tab.click("Replace value…")
    await tab.confirm("Store")
    stored = sorted(value.body for value in (await carts.get("live")).values)
    assert stored == [b"milk, tea", b"rice", b"salt"]
    await tab.shows("has 3 values", "h1")
    await expect(page.locator(".newer")).to_have_count(0)

    await tab.open("overview")
    await wait_for_watches(tab, 0)


async def test_redis_string_keeps_typed_text_until_it_is_stored(tab):
    url = f"{tab.url}/types/redis/buckets/0/redis/motto"
    field = tab.page.get_by_label("New value")
    batch = encode(RedisWriteBatch([(b"motto", Raw(encode(RedisWrite(b"first"))))]))
    assert (await tab.page.request.post(url.removesuffix("/motto"), data=batch)).ok
    await tab.open("keys/redis/0/motto")
    await field.fill("mine")
    await tab.page.request.post(url, data={"set": "second"})
    await tab.shows("second", ".newer")
    await tab.click("Refresh")
    await expect(tab.page.locator(".newer")).to_have_count(0)
    await expect(field).to_have_value("mine")
    await tab.click("Replace the text…")
    await tab.confirm("Update")
    await tab.page.request.post(url, data={"set": "third"})
    await expect(field).to_have_value("third")


@pytest.mark.parametrize("status", [403, 404, 503])
async def test_key_view_loads_on_request_while_its_watch_is_refused(tab, client, status):
    tab.excused = [str(status)]
    fruit, key = client.bucket("fruit"), f"refused-{status}"
    await tab.can("/watch?*", {"error": "refused"}, status=status)
    await tab.open(f"keys/fruit/{key}")
    await replace(fruit, key, b"ripe")
    await tab.click("Refresh")
    await tab.shows("ripe", ".value")
    await expect(tab.page.locator("main")).not_to_contain_text(LIVE)
    await tab.page.unroute("**/watch?*")
    if status == 403:  # the others stand for a proxy's responses, which are retried automatically
        await tab.click("Refresh")
    await tab.shows(LIVE)


async def test_expiry_counts_down_without_a_new_report(tab, client):
    await client.bucket("fruit").put("fig", b"ripe", ttl_s=50)
    report = await (await tab.page.request.get(f"{tab.url}/admin/copies/fruit/fig")).json()
    report["siblings"][0]["expires_in_ms"] = 2000
    await tab.can("/admin/copies/fruit/fig", report)
    await tab.open("keys/fruit/fig")
    await tab.shows("This TTL has run out", ".value")


async def test_other_clients_write_leaves_the_focused_editor_in_the_window(tab, client):
    page, carts = tab.page, client.bucket("carts", bucket_type="shop")
    field = page.get_by_label("New value")
    await page.set_viewport_size({"width": 1280, "height": 800})
    await replace(carts, "pushed", b"milk\n" * 5)
    await tab.open("keys/shop/carts/pushed")
    await page.get_by_text("Edit or delete").click()
    await field.fill("tea")
    await replace(carts, "pushed", b"rice\n" * 5)
    await tab.shows("rice", ".newer")
    await expect(field).to_be_focused()
    await expect(field).to_be_in_viewport(ratio=1)
    await expect(page.get_by_role("button", name="Replace value…")).to_be_in_viewport()
