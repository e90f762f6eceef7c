"""The console of a cluster that requires logins."""

import pytest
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
        await tab.shows("crimson")
        await client.users.remove("ann")
        await expect(page.get_by_label("Password")).to_be_empty()
    assert [error for error in tab.errors if "401" not in error and "403" not in error] == []
