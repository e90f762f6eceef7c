"""Reloads and brief stalls fail no request to real nodes behind either HAProxy sample."""

import asyncio
import os
import re
import signal
from collections import Counter
from contextlib import asynccontextmanager, closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from threading import Event, Thread

import pytest
import pytest_asyncio

from tests.support.forked_cluster import ForkedCluster
from tests.support.http_proxies import PROXIES, proxy_process, with_shipped_timeouts
from tests.support.processes import START_S_MAX, eventually, free_base_port

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.linux,
    pytest.mark.timeout(300),
    pytest.mark.asyncio(loop_scope="module"),
]

CLIENTS = 9
RELOADS = 5


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    home = tmp_path_factory.mktemp("maintained") / "data"
    async with ForkedCluster(home, nodes=3, base_port=free_base_port(3)) as started:
        yield started


@pytest.fixture(params=["haproxy-tcp", "haproxy-by-key"])
def sample(request, monkeypatch):
    """A proxy in master-worker mode, as under systemd."""
    configure = PROXIES[request.param]

    def with_master(home, port):
        text, (program, *options) = configure(home, port)
        return text, (program, "-W", *options)

    monkeypatch.setitem(PROXIES, request.param, with_master)
    return request.param


async def reload(proxy, capfd):
    """Reload once, and wait until the previous worker has stopped accepting connections."""
    await wait_for_master(proxy)
    capfd.readouterr()
    log = []

    async def is_reloaded():
        log.append(capfd.readouterr().err)
        text = "".join(log)
        return "Loading success" in text and "Proxy http-in stopped" in text

    os.kill(proxy.pid, signal.SIGUSR2)
    await eventually(is_reloaded, within_s=START_S_MAX, what="HAProxy replaces its worker")


async def wait_for_master(proxy):
    """The master ignores the reload signal until it has installed its handler."""

    async def handles_signal():
        status = await asyncio.to_thread(Path(f"/proc/{proxy.pid}/status").read_text)
        caught = int(re.search(r"SigCgt:\s*(\w+)", status)[1], 16)
        return caught & (1 << (signal.SIGUSR2 - 1))

    await eventually(handles_signal, within_s=START_S_MAX, what="HAProxy's master is ready")


class StrictClient(Thread):
    """Writes and reads keys. It neither checks its idle connection nor retries a request."""

    def __init__(self, port, stopped):
        super().__init__()
        self.outcomes = []
        self._connection = HTTPConnection("127.0.0.1", port, timeout=START_S_MAX)
        self._stopped = stopped

    def run(self):
        with closing(self._connection):
            while not self._stopped.wait(0.02):
                path = f"/buckets/b/keys/{self.name}-{len(self.outcomes)}"
                self.outcomes.append(self._request("PUT", path, b"v"))
                self.outcomes.append(self._request("GET", path, None))

    def _request(self, method, path, body):
        try:
            self._connection.request(method, path, body, {"Content-Type": "text/plain"})
            with self._connection.getresponse() as response:
                response.read()
                return response.status
        except (OSError, HTTPException) as error:
            self._connection.close()
            return repr(error)


async def wait_for_progress(clients):
    expected = {client: len(client.outcomes) + 4 for client in clients}

    async def have_progressed():
        return all(len(client.outcomes) >= count for client, count in expected.items())

    await eventually(have_progressed, within_s=START_S_MAX, what="every client sends requests")


@asynccontextmanager
async def load_without_failures(proxy):
    stopped = Event()
    clients = [StrictClient(proxy.port, stopped) for _ in range(CLIENTS)]
    for client in clients:
        client.start()
    try:
        await wait_for_progress(clients)
        yield clients
        await wait_for_progress(clients)
    finally:
        stopped.set()
        for client in clients:
            await asyncio.to_thread(client.join)
    outcomes = Counter(outcome for client in clients for outcome in client.outcomes)
    assert set(outcomes) == {200, 204}, outcomes


async def test_reloads_fail_no_request(cluster, sample, tmp_path, capfd):
    process = proxy_process(sample, tmp_path, cluster.urls)
    async with process as proxy, load_without_failures(proxy) as clients:
        for _ in range(RELOADS):
            await wait_for_progress(clients)
            await reload(proxy, capfd)


@pytest.mark.thorough
async def test_one_second_stalls_between_reloads_fail_no_request(cluster, sample, tmp_path, capfd):
    process = proxy_process(sample, tmp_path, cluster.urls, with_shipped_timeouts)
    async with process as proxy, load_without_failures(proxy):
        for number in range(RELOADS):
            pid = cluster.nodes[f"n{number % 3 + 1}"].pid
            os.kill(pid, signal.SIGSTOP)
            try:
                await asyncio.sleep(1)
            finally:
                os.kill(pid, signal.SIGCONT)
            await asyncio.sleep(2)
            await reload(proxy, capfd)
