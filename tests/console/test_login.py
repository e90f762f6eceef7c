"""The console of a cluster that requires logins."""

import re

import pytest
import pytest_asyncio
from playwright.async_api import expect

from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.console.browser import Tab
from tests.support.processes import free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]


async def test_login_is_kept_in_memory_and_cleared_on_logout(browser, tmp_path):
    async def log_in(password):
        await page.get_by_label("Username").fill("ann")
        await page.get_by_label("Password").fill(password)
        await tab.click("Log in")

    port = free_base_port(1)
    async with (
        LocalCluster(tmp_path, nodes=1, base_port=port, secure=True) as cluster,
        Client(cluster.urls, **cluster.credentials) as client,
        await browser.new_page() as page,
    ):
        await client.bucket("fruit").put("apple", b"crimson", content_type="text/plain")
        password = (await client.users.add("ann")).password
        tab = Tab(page, f"http://127.0.0.1:{port}")
        async with page.expect_response("**/admin/health") as refused:
            await page.goto(f"{tab.url}/console#keys/fruit/apple")
        assert "www-authenticate" not in await (await refused.value).all_headers()
        await log_in("wröng")
        await tab.shows("incorrect", "main [role=alert]")
        await log_in(password)
        await tab.shows("dynamo.observe")
        await client.users.grant("ann", ["dynamo.observe", "riak_kv.get", "riak_kv.get_preflist"])
        await tab.shows("crimson")
        await tab.shows("read-only", "footer")
        await tab.shows("Following changes live")
        assert password not in page.url + await page.content()
        assert await browser.storage_state() == {"cookies": [], "origins": []}
        assert await page.evaluate("sessionStorage.length") == 0
        await tab.click("Log out ann")
        await log_in(password)
        await tab.shows("Overview", "nav [aria-current]")
        assert "apple" not in page.url
        await client.users.remove("ann")
        await expect(page.get_by_label("Password")).to_be_empty()
    assert [error for error in tab.errors if "401" not in error and "403" not in error] == []


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def secured(tmp_path_factory):
    """The URL of a node that requires logins, and its administrator's client."""
    port, directory = free_base_port(1), tmp_path_factory.mktemp("secured")
    async with (
        LocalCluster(directory, nodes=1, base_port=port, secure=True) as cluster,
        Client(cluster.urls, **cluster.credentials) as client,
    ):
        yield f"http://127.0.0.1:{port}", client


async def log_in_as(tab, user, password):
    await tab.page.get_by_label("Username").fill(user)
    await tab.page.get_by_label("Password").fill(password)
    await tab.click("Log in")
    await tab.shows(f"Log out {user}", "header")


async def test_next_user_starts_from_a_clean_page_after_a_401(browser, secured):
    url, client = secured
    await client.bucket("notes").put("private-key", b"stored", content_type="text/plain")
    passwords = {user: (await client.users.add(user)).password for user in ("ann", "bob")}
    for user in passwords:
        await client.users.grant(user, ["dynamo.observe", "riak_kv.get", "riak_kv.put"])
    await client.users.grant("ann", ["riak_kv.list_keys"])
    async with await browser.new_page() as page:
        tab = Tab(page, url)
        await page.goto(f"{url}/console#keys")
        await log_in_as(tab, "ann", passwords["ann"])
        await page.get_by_label("Bucket/key").fill("notes/private*")
        await tab.click("Look up")
        await page.get_by_role("link", name="private-key").first.click()
        await page.get_by_text("Edit or delete").click()
        await page.get_by_label("New value").fill("private draft")
        await page.get_by_role("link", name="Ring partition").click()
        await page.get_by_role("link", name="Keys", exact=True).click()
        await tab.click("Replace value…")
        await tab.shows("private draft", "dialog")
        await client.users.remove("ann")
        await expect(page.get_by_label("Username")).to_be_visible()
        assert "private" not in page.url + await page.content()

        await log_in_as(tab, "bob", passwords["bob"])
        await page.go_back()
        await expect(page).to_have_url(f"{url}/console")
        await tab.open("keys")
        await expect(page.get_by_label("Key prefix")).to_have_count(0)
        await tab.open("keys/notes/private-key")
        await expect(page.get_by_label("New value")).to_have_value("stored")


async def test_back_after_logout_hides_the_key_until_its_user_returns(browser, secured):
    url, client = secured
    password = (await client.users.add("cleo")).password
    await client.users.grant("cleo", ["dynamo.observe", "riak_kv.get"])
    async with await browser.new_page() as page:
        tab = Tab(page, url)
        await page.goto(f"{url}/console#ring/payroll/ceo-salary")
        await log_in_as(tab, "cleo", password)
        await page.get_by_role("link", name="Overview", exact=True).click()
        await tab.shows("Overview", "nav [aria-current]")
        await tab.click("Log out cleo")
        await expect(page.get_by_label("Username")).to_be_visible()
        await page.go_back()
        await expect(page).to_have_url(f"{url}/console")
        await log_in_as(tab, "cleo", password)
        await expect(page).to_have_url(f"{url}/console#ring/payroll/ceo-salary")
        await tab.shows("Ring", "nav [aria-current]")


async def test_typed_key_is_found_without_permission_to_list_types(browser, secured):
    url, client = secured
    await client.create_bucket_type("shop", {})
    await client.activate_bucket_type("shop")
    await client.bucket("carts", bucket_type="shop").put("ann", b"milk")
    await client.bucket("photos").put("2024/ann", b"smile")
    password = (await client.users.add("cy")).password
    await client.users.grant("cy", ["dynamo.observe"])
    reading = ["riak_kv.get", "riak_kv.list_keys"]
    await client.users.grant("cy", reading, bucket_type="shop", bucket="carts")
    await client.users.grant("cy", reading, bucket_type="default", bucket="photos")
    async with await browser.new_page() as page:
        tab = Tab(page, url)
        await page.goto(f"{url}/console#keys")
        await log_in_as(tab, "cy", password)
        for text, result in {
            "shop/carts/ann": "shop/carts/ann has one value",
            "photos/2024/ann": "photos/2024/ann has one value",
            "shop/carts/a*": "1 match in bucket carts",
            "photos/2024/*": "1 match in bucket photos",
        }.items():
            await page.get_by_label("Bucket/key").fill(text)
            await tab.click("Look up")
            await tab.shows(result)


async def test_page_offers_only_what_is_granted_and_drops_a_revoked_value(browser, secured):
    url, client = secured
    await client.bucket("carts").put("dee", b"milk", content_type="text/plain")
    password = (await client.users.add("dee")).password
    await client.users.grant("dee", ["dynamo.observe"])
    scope = {"bucket_type": "default", "bucket": "carts"}
    await client.users.grant("dee", ["riak_kv.get", "riak_kv.put", "riak_kv.index"], **scope)
    async with await browser.new_page() as page:
        tab, main = Tab(page, url), page.locator("main")
        await page.goto(f"{url}/console#keys")
        await log_in_as(tab, "dee", password)
        await tab.shows("You may not list these buckets")
        await expect(main).not_to_contain_text(re.compile("403|Loading"))
        await tab.click("default/carts")
        await page.get_by_role("link", name="dee").click()
        await page.get_by_text("Edit or delete").click()
        await page.get_by_label("New value").fill("tea")
        await expect(page.get_by_role("button", name="Delete key…")).to_be_disabled()

        await tab.shows("Following changes live")
        await client.users.revoke("dee", ["riak_kv.get"], **scope)
        await tab.shows("You need the permission riak_kv.get on “default/carts”.")
        await expect(main).not_to_contain_text("milk")

        await tab.click("Log out dee")
        await tab.shows("tea", "dialog")
        await tab.click("Discard")
        await expect(page.get_by_label("Username")).to_be_visible()


@pytest.mark.parametrize("view", ["keys", "keys/conflicts"])
async def test_search_drops_key_names_after_a_revocation(browser, secured, view):
    url, client = secured
    user, reading = view.replace("/", "-"), ["riak_kv.get", "riak_kv.index"]
    await client.bucket(user).set_properties({"allow_mult": True})
    for body in (b"one", b"two"):
        await client.bucket(user).put("secret-name", body)
    password = (await client.users.add(user)).password
    await client.users.grant(user, ["dynamo.observe", *reading])
    async with await browser.browser.new_page() as page:
        tab = Tab(page, url)
        await page.clock.install()
        await page.goto(f"{url}/console#{view}")
        await log_in_as(tab, user, password)
        await page.get_by_label("Bucket/key").fill(f"{user}/*")
        await tab.click("Look up")
        await tab.shows("secret-name")
        await client.users.revoke(user, reading)
        await page.clock.fast_forward(10_000)
        await tab.shows("You need the permission")
        await expect(page.locator("main")).not_to_contain_text("secret-name")


async def test_cards_name_the_missing_permission(browser, secured):
    url, client = secured
    password = (await client.users.add("eve")).password
    await client.users.grant("eve", ["dynamo.observe"])
    async with await browser.new_page() as page:
        tab = Tab(page, url)
        await page.goto(f"{url}/console")
        await log_in_as(tab, "eve", password)
        for view in ("overview", "traffic"):
            await tab.open(view)
            await tab.shows("You need the permission riak_kv.list_keys on “any”.")
            await expect(page.locator("main")).not_to_contain_text(re.compile("403:|Unavailable"))
