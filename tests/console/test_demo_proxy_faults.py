"""Faults that a user adds through the proxy's API, on the demo's page and in its subcommands."""

import asyncio
import os
import re
import shlex

import pytest
import pytest_asyncio
from playwright.async_api import expect

from chaos.clusters.proxies.choice import PROXY_CHOICES, PROXY_VARIABLE
from chaos.clusters.proxies.toxiproxy.install import find_or_install
from chaos.demo.server import start_demo
from chaos.errors import ClusterError
from chaos.testing.control.verbs import run_verb
from tests.console.demo_tab import DemoTab
from tests.support.processes import free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.asyncio(loop_scope="session")]

SHOWN_MS_MAX = 5000
SETTLED_MS_MAX = 30_000


@pytest_asyncio.fixture(params=PROXY_CHOICES, loop_scope="session")
async def demo(request, tmp_path, monkeypatch):
    monkeypatch.setenv(PROXY_VARIABLE, request.param)
    if request.param == "toxiproxy":
        # The test resets all proxies, so it must not use a server that is already running.
        monkeypatch.setenv("TOXIPROXY_URL", "http://127.0.0.1:1")
        await find_or_install(print, os.environ)
    async with start_demo(tmp_path / "data", nodes=3, base_port=free_base_port(10)) as demo:
        assert (demo.cluster.proxy_name == "Toxiproxy") == (request.param == "toxiproxy")
        yield demo


@pytest_asyncio.fixture(loop_scope="session")
async def tab(page, demo):
    tab = DemoTab(page, demo.url)
    await page.request.post(f"{demo.url}/page/load", data={"paused": True})
    await tab.open()
    yield tab
    await tab.leave()
    assert tab.errors == []


async def curl(*words):
    process = await asyncio.create_subprocess_exec(
        "curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "30", *words
    )
    assert await process.wait() == 0


async def run_suggested_command(message):
    """Run the last `curl` command in a message."""
    await curl(*shlex.split(re.findall(r"`curl (.*?)`", message)[-1]))


@pytest.mark.costly(
    "unit/chaos/test_outside_changes.py", "test_fault_has_the_same_effect_whoever_injects_it"
)
async def test_faults_added_through_the_proxy_are_shown_and_named(tab, demo):
    cluster = demo.cluster
    await tab.shows("all connected", "h1", timeout=SETTLED_MS_MAX)

    toxic = r'{"name": "<b>\u001b #", "type": "latency", "attributes": {"latency": 120}}'
    await curl("-d", toxic, f"{cluster.link_url('n1', 'n2')}/toxics")
    await expect(tab.link("n1", "n2")).to_contain_text("120 ms", timeout=SHOWN_MS_MAX)
    await tab.shows(r"latency toxic '<b>\x1b #' on n1>n2", "h1")
    healed = await cluster.heal()
    assert healed.startswith("120 ms from n2 to n1; changed through the proxy's API")
    await run_suggested_command(healed)
    await tab.shows("all connected", "h1", timeout=SETTLED_MS_MAX)

    await curl("-d", '{"type": "timeout"}', f"{cluster.link_url('n1', 'n3')}/toxics")
    await expect(tab.link("n1", "n3")).not_to_be_checked(timeout=SHOWN_MS_MAX)
    for source, target in ("n3", "n1"), ("n2", "n3"), ("n3", "n2"):
        await curl("-d", '{"enabled": false}', cluster.link_url(source, target))
    await tab.shows("Partitioned: n1 n2 | n3", "h1", timeout=SHOWN_MS_MAX)
    await expect(tab.link("n2", "n3")).not_to_be_checked()
    assert "no quorum is available at n3" in await run_verb(cluster, ["show"])
    with pytest.raises(ClusterError, match=r"cannot settle.*disabled n2>n3 n3>n1 n3>n2") as raised:
        await cluster.heal()
    await run_suggested_command(str(raised.value))
    assert (await cluster.heal()).startswith("All nodes can reach each other.")

    await run_verb(cluster, ["cut", "n1", "n2"])
    await expect(tab.link("n1", "n2")).not_to_be_checked(timeout=SETTLED_MS_MAX)
    await curl("-X", "POST", f"{cluster.proxy_url}/reset")
    await expect(tab.link("n1", "n2")).to_be_checked(timeout=SHOWN_MS_MAX)
    await tab.shows("fault removed from n1>n2 n2>n1", "h1")
    assert (await run_verb(cluster, ["cut", "n1", "n2"])).startswith("n1 cut off from n2. ")

    await curl("-X", "DELETE", cluster.link_url("n1", "n3"))
    await tab.shows("the proxy for n1>n3 was modified or removed", "h1", timeout=SHOWN_MS_MAX)
