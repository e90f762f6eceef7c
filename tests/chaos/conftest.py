"""Connects the chaos tests to `dynamo_cluster`, the fixture that this package gives its users."""

import asyncio
import os
from pathlib import Path

import aiohttp
import pytest

from chaos.clusters.proxies.choice import PROXY_CHOICES, PROXY_VARIABLE
from chaos.clusters.proxies.toxiproxy.install import find_toxiproxy
from chaos.testing.fixtures.cluster import stop_cluster
from tests.chaos.support.http import HttpClient
from tests.chaos.support.summary import PROXY_NOTICE
from tests.support.toxiproxy_python import toxiproxy_python  # noqa: F401  a fixture

NOT_INSTALLED = "Toxiproxy is not installed (`dynamo chaos doctor` installs it)"


@pytest.fixture
async def http(dynamo_cluster):
    """An HTTP client that can reach every node, whichever side of a partition it is on."""
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(force_close=True), timeout=aiohttp.ClientTimeout(total=90)
    ) as session:
        yield HttpClient(session, {node: dynamo_cluster.url(node) for node in dynamo_cluster.nodes})


@pytest.fixture(scope="session")
def proxy_choice(request):
    """The proxy to use and a notice for the summary. Toxiproxy is never downloaded here."""

    def stop_run(reason):
        request.session.shouldfail = "the chaos tests have no proxy"
        pytest.fail(reason, pytrace=False)

    requested = os.environ.get(PROXY_VARIABLE)
    if requested and requested not in PROXY_CHOICES:
        stop_run(f"${PROXY_VARIABLE} must be toxiproxy or relay, or unset; got {requested!r}")
    if requested == "relay":
        return "relay", f"the built-in relay, because ${PROXY_VARIABLE} selects it"
    skipped = []
    binary_only = not os.environ.get("TOXIPROXY_URL")
    if found := asyncio.run(find_toxiproxy(skipped.append, binary_only=binary_only)):
        return "toxiproxy", "; ".join([f"Toxiproxy, {found.how}", *skipped])
    reason = "; ".join([NOT_INSTALLED, *skipped])
    if requested:
        stop_run(f"${PROXY_VARIABLE} is set to toxiproxy, but {reason}")
    return "relay", f"the built-in relay, because {reason}"


@pytest.fixture(autouse=True)
def _use_chosen_proxy(proxy_choice, monkeypatch, record_property, toxiproxy_python):  # noqa: F811
    proxy, notice = proxy_choice
    monkeypatch.setenv(PROXY_VARIABLE, proxy)
    record_property(PROXY_NOTICE, notice)


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item, nextitem):
    """Stop the nodes after the last chaos test, so that they do not slow down the other tests."""
    if nextitem is None or not nextitem.path.is_relative_to(Path(__file__).parent):
        stop_cluster(item.config)
