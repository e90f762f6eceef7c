"""A draft stays visible until it is stored, and is discarded only after a question."""

import pytest
from playwright.async_api import expect

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]

TEXT = "text/plain"


@pytest.fixture
def drafts(client):
    return client.bucket("drafts", bucket_type="shop")


async def test_drafts_survive_navigation_and_keep_their_version(tab, drafts):
    page, field = tab.page, tab.page.get_by_label("New value")
    await page.set_viewport_size({"width": 1280, "height": 800})
    for key in ("first", "second"):
        await drafts.put(key, b"old", content_type=TEXT)
        await tab.open(f"keys/shop/drafts/{key}")
        await page.get_by_text("Edit or delete").click()
        await field.fill(f"my {key}")
    await tab.open("overview")
    context = (await drafts.get("first")).context
    await drafts.put(
        "first", b"new", content_type=TEXT, context=context, indexes={"by_bin": "bob"}, ttl_s=7000
    )
    await page.go_back()
    await expect(field).to_have_value("my second")
    await page.go_back()
    await expect(field).to_have_value("my first")
    await expect(field).to_be_visible()
    await tab.shows("newExpires in 1.9 hX-Riak-Index-by_bin: bob", ".newer")
    await expect(page.locator(".newer")).to_be_in_viewport(ratio=1)
    await tab.shows("Earlier value")
    await tab.click("Replace value…")
    await tab.confirm("Store")
    assert {value.body for value in (await drafts.get("first")).values} == {b"my first", b"new"}

    async with page.expect_event("dialog") as leaving:
        await page.evaluate("setTimeout(() => location.reload())")
    await (await leaving.value).dismiss()
    await tab.click("Discard…")
    await tab.shows("my second", "dialog")
    await tab.click("Discard")
    await expect(page.locator(".drafts")).to_have_count(0)


async def test_picking_a_sibling_asks_before_it_replaces_typed_text(tab, drafts):
    field = tab.page.get_by_label("Resolve the conflict")
    use = tab.page.locator(".value", has_text="tea").get_by_role("button")
    for body in (b"tea", b"milk", b"\0"):
        await drafts.put("merge", body, content_type=TEXT)
    await tab.open("keys/shop/drafts/merge")
    await field.fill("tea with milk")
    for button in ("Keep this version…", "Delete key…"):
        await tab.click(button)
        await tab.shows("Your draft will be discarded", "dialog")
        await tab.click("Cancel")
    for answer, text in {"Cancel": "tea with milk", "Discard": "tea"}.items():
        await use.click()
        await tab.click(answer)
        await expect(field).to_have_value(text)


async def test_draft_stays_visible_after_a_refused_creation(tab, drafts):
    await tab.open("keys/shop/drafts/taken")
    await tab.page.get_by_label("Store a value").fill("mine")
    await drafts.put("taken", b"theirs", content_type=TEXT)
    await tab.click("Create key…")
    await tab.shows("would be lost", "dialog")
    await tab.click("Close")
    await tab.click("Refresh")
    await expect(tab.page.get_by_label("New value")).to_be_visible()
    await expect(tab.page.get_by_label("New value")).to_have_value("mine")


async def test_input_of_an_operation_survives_navigation(tab, client):
    await client.create_bucket_type("guests", {"datatype": "set"})
    await client.activate_bucket_type("guests")
    field = tab.page.get_by_role("textbox", name="Member")
    await tab.open("keys/guests/b/k")
    await field.fill("ann")
    await tab.open("keys")
    await tab.page.locator(".drafts").get_by_role("link", name="guests/b/k").click()
    await expect(field).to_have_value("ann")
    await field.fill("")
    await expect(tab.page.locator(".drafts")).to_have_count(0)


async def begin_edit(tab, key, text):
    await tab.open(f"keys/shop/drafts/{key}")
    await tab.page.get_by_text("Edit or delete").click()
    await tab.page.get_by_label("New value").fill(text)
    await tab.shows("Not stored yet", ".drafts")


async def test_undone_edit_leaves_no_draft_and_keeps_the_editor_open(tab, drafts):
    await drafts.put("undone", b"milk\r\ntea", content_type=TEXT)
    await begin_edit(tab, "undone", "milk\nteas")
    await tab.page.keyboard.press("Backspace")
    await expect(tab.page.locator(".drafts")).to_have_count(0)
    await tab.page.keyboard.type("!")
    await expect(tab.page.get_by_label("New value")).to_have_value("milk\ntea!")


@pytest.mark.parametrize("is_delivered", [True, False])
async def test_write_without_a_response_is_recognized_by_its_value(tab, drafts, is_delivered):
    tab.excused = ["ERR_FAILED"]
    key = f"lost-{is_delivered}"

    async def lose_response(route):
        if is_delivered:
            await route.fetch()
        else:
            await drafts.put(key, b"hers", content_type=TEXT)
        await route.abort()

    await drafts.put(key, b"old", content_type=TEXT)
    await begin_edit(tab, key, "mine")
    await tab.page.route(f"**/keys/{key}?*", lose_response)
    await tab.click("Replace value…")
    await tab.click("Store")
    await tab.shows("outcome is unknown", "dialog")
    await tab.click("Close")
    await tab.shows("Your write took effect" if is_delivered else "This may be your own write")
    await expect(tab.page.locator(".drafts, .newer")).to_have_count(0 if is_delivered else 2)


async def test_key_that_expires_during_an_edit_is_not_reported_as_changed(tab, drafts):
    await drafts.put("expiring", b"old", content_type=TEXT, ttl_s=7000)
    await begin_edit(tab, "expiring", "mine")
    await drafts.touch("expiring", ttl_s=0.001)
    await tab.shows("Expired while you were editing", ".newer")


async def test_rejected_content_type_is_not_reported_as_possibly_stored(tab, drafts):
    tab.excused = ["415"]
    await drafts.put("mistyped", b"old", content_type=TEXT)
    await begin_edit(tab, "mistyped", "mine")
    await tab.page.get_by_label("Content type").fill("plain")
    await tab.click("Replace value…")
    await tab.click("Store")
    await tab.shows("not a valid media type", "dialog")
    await expect(tab.dialog).not_to_contain_text("may have taken effect")
