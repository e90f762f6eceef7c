"""Browsing and editing keys in the console."""

import asyncio
import base64
import json
from urllib.parse import quote

import pytest
from playwright.async_api import expect

from tests.console.browser import WAIT_MS

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]


JSON = "application/json"
MARKUP = '"><img src=x onerror=console.error(1)>'


@pytest.fixture
def carts(client):
    return client.bucket("carts", bucket_type="shop")


async def bodies(bucket, key):
    return sorted(value.body for value in (await bucket.get(key)).values)


async def test_create_and_resolve_conflict_then_delete_key(tab, carts):
    page = tab.page
    await carts.put("alice", b'["milk"]', content_type=JSON)
    await tab.open("keys/shop/carts/alice")
    await page.get_by_text("Edit or delete").click()
    await page.get_by_label("New value").fill('["milk", "tea"]')
    seen = (await carts.get("alice")).context
    await carts.put("alice", b'["milk",9007199254740993]', content_type=JSON, context=seen)
    await tab.click("Replace value…")
    await tab.confirm("Store")

    await tab.shows("has 2 values", "h1")
    await expect(page.locator("mark")).to_have_text(['"tea"', "9007199254740993"])
    await tab.click("Replace all 2 values…")
    await tab.confirm("Store")
    await tab.shows("has one value", "h1")
    assert [*map(json.loads, await bodies(carts, "alice"))] == [["milk", "tea", 2**53 + 1]]

    await page.get_by_text("Edit or delete").click()
    await tab.click("Delete key…")
    await tab.confirm("Delete")
    await tab.shows("was deleted", "h1")
    assert await bodies(carts, "alice") == []


async def test_default_bucket_keeps_write_made_during_an_edit(tab, client):
    page = tab.page
    notes = client.bucket("notes")
    await tab.open("keys/notes/todo")
    await tab.shows("was not found", "h1")
    await page.get_by_label("Store a value").fill("first")
    await tab.click("Create key…")
    await tab.confirm("Store")
    await tab.shows("has one value", "h1")

    await page.get_by_text("Edit or delete").click()
    await page.get_by_label("New value").fill("mine")
    await notes.put("todo", b"theirs", content_type="text/plain", w="all")
    await tab.click("Replace value…")
    await tab.confirm("Store")
    await tab.shows("has 2 values", "h1")
    await tab.shows("all versions are kept", ".lead")
    assert await bodies(notes, "todo") == [b"mine", b"theirs"]
    await notes.delete("todo", w="all")


async def test_keeping_binary_sibling_preserves_bytes_and_metadata(tab, carts):
    url = f"{tab.url}/types/shop/buckets/carts/keys/logo"
    headers = {
        "content-type": "image/png",
        "x-riak-meta-by": "ann",
        "x-riak-index-size_int": "1, 2",
        "link": '</buckets/a%2Fb/keys/c%20d>; riaktag="t"',
    }
    entry = {
        "value_base64": base64.b64encode(bytes(range(256))).decode(),
        "content_type": "image/png",
        "meta": {"by": "ann"},
        "indexes": [["size_int", "1"], ["size_int", "2"], ["empty_bin", ""]],
        "links": [["a/b", "c d", "t"]],
        "modified_at_ms": 1,  # so that it can have terms that only an earlier release accepted
    }
    entry["indexes"] += [["inside_bin", " a"], ["inside_bin", "Smith, John"]]
    await tab.page.request.put(f"{url}/versions", data=entry)
    copies = f"{tab.url}/admin/copies/shop/carts/logo"
    [before] = (await (await tab.page.request.get(copies)).json())["siblings"]
    assert ["inside_bin", " a"] in before["indexes"]
    await carts.put("logo", b"a draft", content_type="text/plain")
    await tab.open("keys/shop/carts/logo")
    await tab.click("Keep this version…")
    await tab.shows("a draft", "dialog ul")
    await expect(tab.dialog.locator(".warn")).to_have_count(0)
    await tab.confirm("Store")
    kept = await tab.page.request.get(url)
    assert await kept.body() == bytes(range(256))
    assert all(text in kept.headers[name] for name, text in headers.items())
    report = await (await tab.page.request.get(copies)).json()
    [after] = report["siblings"]
    assert sorted(after["indexes"]) == sorted(before["indexes"])

    other = after | {"meta": [["by", "bob"]], "named_dot": after["named_dot"] | {"counter": 0}}
    after["meta"] = [["by", "ann, "]]  # from two header lines, the second one empty
    await tab.can("/admin/copies/shop/carts/logo", report | {"siblings": [after, other]})
    await tab.click("Refresh")
    await tab.shows("ann,")
    await tab.page.get_by_role("button", name="Keep this version…").first.click()
    await tab.shows("metadata.by", "dialog .warn")


async def test_names_and_values_are_escaped(tab):
    page = tab.page
    keys = {MARKUP: MARKUP.encode(), "a/b+c %41#?}é": "a/b+c %41#?}é".encode(), "raw": b"raw\xff"}
    for text, key in keys.items():
        url = f"{tab.url}/buckets/{quote(MARKUP)}/keys/{quote(key, safe='')}"
        await page.request.put(url, data=f"<b>{text}", headers={"Content-Type": "text/html"})
    await tab.open("keys")
    await tab.click(MARKUP)
    for text in keys:
        await page.get_by_role("link", name=text).click()
        await tab.shows(f"{MARKUP}/{text}", "h1")
        await tab.shows(f"<b>{text}", ".value pre")
        address = page.url
        await tab.click("Look up")
        assert page.url == address
        await expect(page.locator("img")).to_have_count(0)
        await page.go_back()
    await tab.open("keys/fruit/..")
    await tab.shows("cannot send")


async def test_displayed_key_name_can_be_looked_up(tab, client):
    buckets = {"shop/lists/bob": client.bucket("lists", bucket_type="shop")}
    buckets["photos/2024/bob"] = client.bucket("photos")
    await tab.open("keys")
    for (shown, bucket), key in zip(buckets.items(), ("bob", "2024/bob"), strict=True):
        await bucket.put(key, b"x", w="all")
        await tab.page.get_by_label("Bucket/key").fill(shown)
        await tab.click("Look up")
        await tab.shows(f"{shown} has one value", "h1")


async def test_create_bucket_type_and_page_through_keys(tab, client):
    page = tab.page
    await tab.open("keys")
    await page.get_by_text("Create a bucket type").click()
    await page.get_by_label("Name").fill("logs")
    await page.get_by_label("Concurrent writes").select_option("Last write wins")
    await tab.click("Create…")
    await tab.confirm("Create")
    assert (await client.bucket_type("logs"))["props"]["last_write_wins"] is True
    for number in range(55):
        await client.bucket("today", bucket_type="logs").put(f"line-{number}", b"x")
    await tab.click("logs")
    await tab.click("today")
    await expect(page.get_by_role("link", name="line-")).to_have_count(50)
    await tab.click("More keys")
    await expect(page.get_by_role("link", name="line-")).to_have_count(55)


async def test_failed_write_reports_whether_outcome_is_unknown(tab, carts):
    tab.excused = ["412", "ERR_FAILED"]
    await tab.open("keys/shop/carts/late")

    async def send_twice(route):
        """As a browser does when a reused connection ends before the answer."""
        await route.fetch()
        await route.continue_()

    await tab.page.route("**/keys/late?*", send_twice)
    await tab.page.get_by_label("Store a value").fill("first")
    await tab.click("Create key…")
    await tab.click("Store")
    await tab.shows("412", "dialog [role=alert]")
    assert await bodies(carts, "late") == [b"first"]
    await tab.shows("first attempt may have taken effect", "dialog")
    await carts.delete("late")
    await tab.page.route("**/keys/late?*", lambda route: route.abort())
    await tab.click("Store")
    await tab.shows("Review the change again", "dialog")
    await tab.click("Store")
    await tab.shows("outcome is unknown", "dialog")
    await expect(tab.dialog.get_by_role("button", name="Store")).to_be_disabled()
    assert await bodies(carts, "late") == []


async def test_stored_value_cannot_run_script_in_console_origin(tab, client):
    tab.excused = ["Content Security Policy", "sandboxed", "403", "404"]
    page, site, script = tab.page, client.bucket("site"), b"window.ran = true"
    await site.put("js", script, content_type="text/javascript")
    await tab.open("overview")
    async with page.expect_console_message(lambda message: "/buckets/site/keys/js" in message.text):
        await page.evaluate("import('/buckets/site/keys/js').catch(() => {})")
    assert await page.evaluate("window.ran") is None
    assert any("/buckets/site/keys/js" in error for error in tab.errors)
    body = b'<svg xmlns="http://www.w3.org/2000/svg"><script>%b</script></svg>' % script
    for number, kind in enumerate(("text/html", "image/svg+xml")):
        await site.put(str(number), body, content_type=kind)
        assert (await page.goto(f"{tab.url}/buckets/site/keys/{number}")).ok
        assert await page.evaluate("[window.ran, origin]") == [None, "null"]


async def test_recreating_deleted_key_does_not_overwrite_concurrent_write(tab, client):
    tab.excused = ["412"]
    fruit = client.bucket("fruit")
    await fruit.put("plum", b"old")
    await fruit.delete("plum")
    await tab.open("keys/fruit/plum")
    await tab.shows("was deleted", "h1")
    await tab.click("Create key…")

    async def write_first(route):
        await fruit.put("plum", b"unseen")
        await route.continue_()

    await tab.page.route("**/keys/plum?*", write_first, times=1)
    async with tab.page.expect_response("**/keys/plum?*"):
        await tab.click("Store")
    assert await bodies(fruit, "plum") == [b"unseen"]
    await fruit.delete("plum")
    await tab.click("Close")
    await tab.click("Create key…")
    await tab.confirm("Store")
    assert await bodies(fruit, "plum") == [b""]


async def test_editor_rejects_non_utf8_charset(tab, carts):
    page = tab.page
    await carts.put("latin", b"cafe", content_type="text/plain; charset=ISO-8859-1")
    await tab.open("keys/shop/carts/latin")
    await page.get_by_text("Edit or delete").click()
    await page.get_by_label("New value").fill("café")
    await tab.click("Replace value…")
    await expect(page.locator("textarea:invalid")).to_be_focused()
    await page.get_by_label("Content type").fill('text/plain; charset="UTF-8"')
    await tab.click("Replace value…")
    await tab.confirm("Store")
    assert await bodies(carts, "latin") == ["café".encode()]


async def test_conflict_dialog_lists_everything_that_will_be_discarded(tab, carts):
    for body in (b"\0a", b"\0b", b"tea\ntea", b"tea\ntea"):
        await carts.put("twice", body, content_type="text/plain")
    await tab.open("keys/shop/carts/twice")
    await tab.page.get_by_label("Resolve the conflict").fill("tea")
    await tab.click("Replace all 4 values…")
    lost = tab.dialog.get_by_role("listitem")
    await expect(lost).to_contain_text(["2 bytes", "2 bytes", "tea"])
    await expect(lost).to_have_count(3)


async def test_stale_draft_shows_warning(tab, carts):
    page, warning = tab.page, tab.dialog.locator(".warn")
    await carts.put("stale", b"milk\ntea", content_type="text/plain")
    await tab.open("keys/shop/carts/stale")
    await page.get_by_text("Edit or delete").click()
    await page.get_by_label("New value").fill("milk\ntea\nrice")
    seen = (await carts.get("stale")).context
    await carts.put("stale", b"milk", content_type="text/plain", context=seen)
    await tab.open("ring")
    await tab.open("keys/shop/carts/stale")
    await tab.click("Refresh")
    await expect(page.locator(".newer")).to_have_count(0)
    await tab.click("Replace value…")
    await expect(warning).to_be_visible()
    await tab.confirm("Store")
    await tab.shows("rice", ".value")
    await page.get_by_text("Edit or delete").click()
    await tab.click("Replace value…")
    await expect(warning).to_have_count(0)


async def test_dialog_stays_open_until_write_completes(tab):
    page, held = tab.page, asyncio.Queue()
    await page.route("**/keys/slow?*", lambda route: held.put_nowait(route))
    await tab.open("keys/shop/carts/slow")
    await tab.click("Create key…")
    await tab.click("Store")
    write = await asyncio.wait_for(held.get(), WAIT_MS / 1000)
    for _ in range(3):
        await page.keyboard.press("Escape")
    await expect(tab.dialog).to_be_visible()
    await write.continue_()
    await tab.shows("has one value", "h1")
    await expect(tab.dialog).to_be_hidden()


async def test_hot_keys_card_lists_unresponsive_nodes(tab):
    await tab.can("/admin/traffic", {"requests_s": 0, "hot": [], "notable": [], "silent": ["n17"]})
    await tab.open("keys")
    await tab.shows("n17")


async def test_set_is_shown_merged_and_can_be_deleted(tab, client):
    await client.create_bucket_type("sets", {"datatype": "set", "w": "all"})
    await client.activate_bucket_type("sets")
    request, bucket = tab.page.request, f"{tab.url}/types/sets/buckets/carts"
    await request.post(f"{bucket}/datatypes/bob", data={"add": "milk"})
    seen = (await request.get(f"{bucket}/keys/bob")).headers["x-riak-vclock"]
    await request.post(f"{bucket}/datatypes/bob", data={"add": MARKUP})
    await tab.open("keys/sets/carts/bob")
    await tab.shows("is a set", "h1")
    await tab.shows('"milk"', "pre")

    # With strict quorums a delete is a tombstone of its own, and no update of the set.
    await request.delete(f"{bucket}/keys/bob?sloppy_quorum=false", headers={"x-riak-vclock": seen})
    await tab.click("Refresh")
    await tab.shows("merged from 2 versions")
    await expect(tab.page.locator("pre span")).to_have_text(["[", json.dumps(MARKUP), "]"])
    await tab.click("Delete key…")
    await tab.confirm("Delete")
    await tab.shows("was deleted", "h1")


async def test_edit_does_not_give_a_permanent_value_the_default_ttl(tab, client):
    cache = client.bucket("cache", bucket_type="shop")
    await cache.set_properties({"ttl_s": 600})
    await cache.put("kept", b"one", content_type="text/plain", ttl_s=0)
    await tab.open("keys/shop/cache/kept")
    await tab.page.get_by_text("Edit or delete").click()
    await tab.page.get_by_label("New value").fill("two")
    await tab.click("Replace value…")
    await tab.confirm("Store")
    await tab.shows("two", "article.value")
    assert (await cache.get("kept")).ttl_s is None


async def test_resolved_conflict_keeps_the_latest_expiry(tab, carts):
    for key, ttls_s in {"first": (7000, 600), "last": (600, 7000)}.items():
        for body, ttl_s in zip((b"one", b"two"), ttls_s, strict=True):
            await carts.put(key, body, content_type="text/plain", ttl_s=ttl_s)
        await tab.open(f"keys/shop/carts/{key}")
        await tab.click("Replace all 2 values…")
        await tab.confirm("Store")
        await tab.shows("has one value", "h1")
        assert 6900 < (await carts.get(key)).ttl_s <= 7001


async def test_ttl_is_shown_and_kept_on_edit(tab, carts):
    await carts.put("timed", b"one", content_type="text/plain", ttl_s=60)
    await carts.touch("timed", ttl_s=7000)
    await tab.open("keys/shop/carts/timed")
    await tab.shows("has one value", "h1")
    await tab.shows("Expires in 1.9 h", "article.value")
    await tab.page.get_by_text("Edit or delete").click()
    await tab.page.get_by_label("New value").fill("two")
    await tab.click("Replace value…")
    await tab.confirm("Store")
    await tab.shows("two", "article.value")
    assert 6900 < (await carts.get("timed")).ttl_s <= 7001
    await carts.put("gone", b"one", ttl_s=0.001)
    await tab.open("keys/shop/carts/gone")
    await tab.shows("has expired", "h1")


async def test_key_search_updates_results_while_typing(tab, client):
    page, logins = tab.page, client.bucket("logins")
    for key, (user, age) in {"a:1": ("ann", 9), "a:2": (MARKUP, 10), "b:1": ("anna", 30)}.items():
        entries = {"user_bin": user, "age_int": age}
        await logins.put(key, b"four", content_type="text/plain", indexes=entries, ttl_s=7000)
    keys = page.locator(".found tbody th")
    await tab.open("keys")
    await tab.click("logins")
    await tab.shows("3 keys in bucket logins")
    await page.get_by_label("Key prefix").press_sequentially("a:")
    await expect(keys).to_have_text(["a:1", "a:2"])
    await expect(page.locator(".found tbody tr").first).to_have_text("a:1text/plain4 B1.9 h")
    await page.get_by_label("Search by").select_option("index")
    await page.get_by_label("Field").fill("user_bin")
    await tab.shows(MARKUP, ".found")
    await page.get_by_label("Term").fill("ann")
    await expect(keys).to_have_text(["a:1", "b:1"])
    await page.get_by_label("Field").fill("age_int")
    await tab.shows("Enter an integer")
    await page.get_by_label("Term").fill("10")
    await page.get_by_label("Up to").fill("100")
    await expect(keys).to_have_text(["a:2", "b:1"])
    await page.get_by_label("Bucket/key").fill("b:1")
    await tab.click("Look up")
    await tab.shows("logins/b:1 has one value", "h1")


async def test_key_search_falls_back_to_listing_without_query_permission(tab, client):
    tab.excused = ["403"]
    await client.bucket("herbs").put_many({"mint": b"", "dill": b"", "mace": b""})
    await tab.page.route("**/index/**", lambda route: route.fulfill(status=403))
    await tab.open("keys")
    await tab.click("herbs")
    await tab.page.get_by_label("Key prefix").fill("m")
    await expect(tab.page.locator(".found tbody th")).to_have_text(["mace", "mint"])


async def test_create_map_type_and_update_map(tab, client):
    page = tab.page
    await tab.open("keys")
    await page.get_by_text("Create a bucket type").click()
    await page.get_by_label("Name").fill("maps")
    await page.get_by_label("datatype").select_option("Maps")
    await tab.click("Create…")
    await tab.confirm("Create")
    url = f"{tab.url}/types/maps/buckets/b/datatypes/k"
    await page.request.post(f"{url}?w=all", data={"update": {"city_register": "Oslo"}})
    await tab.open("keys/maps/b/k")
    await page.get_by_label("Operation").select_option("Add to a counter")
    await page.get_by_label("Name").fill("visits")
    await page.get_by_label("Number").fill(str(2**53 + 1))
    await tab.click("Add to a counter…")
    await tab.confirm("Update")
    changed = (await (await page.request.get(url)).json())["value"]
    assert changed == {"city_register": "Oslo", "visits_counter": 2**53 + 1}


async def test_trailing_star_searches_by_prefix_in_either_field(tab, client):
    page, found = tab.page, tab.page.locator(".found tbody th")
    for key in ("session:1", "session:12", "session:2", "star*"):
        await client.bucket("starred").put(key, b"x", content_type="text/plain", w="all")
    await tab.open("keys/fruit/apple")
    field = page.get_by_label("Bucket/key")
    await field.fill("starred/session:1*")
    await field.press("Enter")
    await expect(found).to_have_text(["session:1", "session:12"])
    await page.get_by_label("Key prefix").fill("session:2*")
    await expect(found).to_have_text(["session:2"])
    await field.fill("star*")
    await field.press("Enter")
    await page.get_by_role("link", name="star*").click()
    await tab.shows("starred/star* has one value", "h1")

    await tab.open("keys")
    await page.reload()  # no bucket is chosen
    await field.fill("session:1*")
    await field.press("Enter")
    await tab.shows("in database 0")
    await expect(page.get_by_label("Key prefix")).to_have_value("session:1")
