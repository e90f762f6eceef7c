"""Proxy servers for the tests. Toxiproxy is found, or got as a user of the lab gets it."""

import asyncio
import os
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from chaos.clusters.proxies.choice import PROXY_CHOICES, make_relay_server
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient
from chaos.clusters.proxies.toxiproxy.install import find_or_install
from chaos.clusters.proxies.toxiproxy.server import ProxyServer, ToxiproxyServer
from chaos.errors import ServerMissing

NOWHERE = "http://127.0.0.1:1"


@pytest.fixture(scope="session")
def toxiproxy_bin(request: pytest.FixtureRequest) -> Path:
    """The Toxiproxy binary. If it cannot be installed, the run stops with a single error."""
    # One that runs already will not do: the tests start and kill their own.
    environment = os.environ | {"TOXIPROXY_URL": NOWHERE}
    try:
        found = asyncio.run(find_or_install(print, environment))
    except ServerMissing as error:
        request.session.shouldfail = "Toxiproxy is not available"
        raise pytest.fail.Exception(str(error), pytrace=False) from None
    assert found.binary is not None
    return found.binary


@pytest.fixture
async def toxiproxy(toxiproxy_bin: Path, tmp_path: Path) -> AsyncIterator[ToxiproxyClient]:
    """A server of the test's own."""
    async with ToxiproxyServer(toxiproxy_bin, tmp_path / "toxiproxy") as server:
        yield server.api


@pytest.fixture(params=PROXY_CHOICES)
def proxy_server(request: pytest.FixtureRequest, tmp_path: Path) -> ProxyServer:
    """Toxiproxy and the built-in relay in turn, not yet started."""
    if request.param == "relay":
        return make_relay_server(tmp_path)
    return ToxiproxyServer(request.getfixturevalue("toxiproxy_bin"), tmp_path)


@pytest.fixture(scope="module")
def shared_relay(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProxyServer]:
    """One relay for a file of tests, since it takes half a second to start."""
    server = make_relay_server(tmp_path_factory.mktemp("relay"))
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        yield runner.run(server.__aenter__())
        runner.run(server.__aexit__())
    assert server.log_path.read_text() == ""  # it logs only what went wrong


@pytest.fixture(params=PROXY_CHOICES)
def _running_api(request: pytest.FixtureRequest) -> ToxiproxyClient:
    if request.param == "relay":
        return request.getfixturevalue("shared_relay").api
    return request.getfixturevalue("toxiproxy")


@pytest.fixture
async def proxy_api(_running_api: ToxiproxyClient) -> ToxiproxyClient:
    """Toxiproxy and the built-in relay in turn, without the proxies of earlier tests."""
    await _running_api.delete_proxies(await _running_api.proxies())
    return _running_api
