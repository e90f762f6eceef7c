"""One cluster and one page for all tests. A test that stops a node starts it again."""

import pytest_asyncio

from dynamo.client.client import Client
from tests.support.extras import needs_test_extra
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import free_base_port

with needs_test_extra():
    from tests.console.browser import WIDE, Tab, chromium

shared = pytest_asyncio.fixture(scope="package", loop_scope="session")


@shared
async def browser():
    async with chromium() as browser:
        yield await browser.new_context(viewport=WIDE)


@shared
async def page(browser):
    """To open one costs half as much again as to load the console into it."""
    return await browser.new_page()


@shared
async def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("console") / "data"
    async with ForkedCluster(directory, nodes=4, base_port=free_base_port(4)) as cluster:
        yield cluster


@shared
async def client(cluster):
    async with Client(cluster.urls[:1]) as client:
        await client.create_bucket_type("shop", {"allow_mult": True, "w": "all"})
        await client.activate_bucket_type("shop")
        await client.bucket("fruit").put("apple", b"red", content_type="text/plain", w="all")
        yield client


@pytest_asyncio.fixture(loop_scope="session")
async def tab(page, cluster, client):
    """A tab on n1. Every test fails on an error in it, and on a request to another host."""
    tab = Tab(page, cluster.urls[0])
    yield tab
    await tab.leave()
    assert [error for error in tab.errors if not any(part in error for part in tab.excused)] == []
    assert [sent.url for sent in tab.requests if not sent.url.startswith(f"{tab.url}/")] == []
