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
