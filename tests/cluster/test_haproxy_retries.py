"""HAProxy skips a stopped machine's nodes before their health checks fail."""

import asyncio
import re

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from tests.support.http_proxies import PROXIES, running_proxy
from tests.support.processes import free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.linux]

PROCESSES = 16


async def respond(_request):
    return web.json_response({})


async def status_of(url):
    async with aiohttp.request("PUT", f"{url}/buckets/b/keys/k", data=b"v") as response:
        return response.status


@pytest.mark.parametrize("proxy", ["haproxy-tcp", "haproxy-by-key"])
async def test_no_request_fails_while_a_machine_refuses_connections(proxy, tmp_path, monkeypatch):
    configure = PROXIES[proxy]

    def without_health_checks(home, port):
        text, command = configure(home, port)
        return re.sub(r"(?m) (check|track \S+)$", "", text), command

    monkeypatch.setitem(PROXIES, proxy, without_health_checks)
    async with RawTestServer(respond) as stub:
        ports = {"n1": stub.port, "n2": free_base_port(1), "n3": stub.port}
        servers = {
            f"{machine}-{process}": f"http://127.0.0.1:{port}"
            for machine, port in ports.items()
            for process in range(PROCESSES)
        }
        async with running_proxy(proxy, tmp_path, servers) as url:
            sequential = [await status_of(url) for _ in servers]
            concurrent = await asyncio.gather(*(status_of(url) for _ in servers))
    assert {*sequential, *concurrent} == {200}
