"""How routing by key treats a node that stops responding. Stubs play the nodes."""

import asyncio
import re
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from tests.support.http_proxies import proxy_process, with_shipped_timeouts
from tests.support.processes import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.linux]

NODES = ["n1", "n2", "n3"]
KEY_PATH = "/buckets/b/keys/k"
WAIT_S = 20


class FreezableCluster:
    """n1 is the first primary of every key. A node responds only while its event is set."""

    def __init__(self, tasks):
        self.running = {node: asyncio.Event() for node in NODES}
        self.received = Counter()
        self.url = None
        self._tasks = tasks
        self.thaw()

    def thaw(self):
        for event in self.running.values():
            event.set()

    async def respond(self, node, request):
        self.received[node, request.path] += 1
        await self.running[node].wait()
        return web.json_response({"node": node, "replicas": [NODES]})

    async def write(self, path=KEY_PATH, timeout_s=None):
        """Return the node that responded, or None if the request failed."""
        try:
            async with asyncio.timeout(timeout_s), aiohttp.request("POST", self.url + path) as sent:
                return (await sent.json())["node"]
        except (aiohttp.ClientError, TimeoutError):
            return None

    async def freeze_during_write(self):
        """Freeze n1, and return the task of a write that it has received."""
        path = f"{KEY_PATH}-waiting"
        self.running["n1"].clear()
        write = self._tasks.create_task(self.write(path))
        await self.wait_for_requests("n1", path, 1)
        return write

    async def wait_for_requests(self, node, path, count):
        expected = self.received[node, path] + count

        async def have_arrived():
            return self.received[node, path] >= expected

        await eventually(have_arrived, within_s=WAIT_S, what=f"{node} receives {path}")

    async def wait_for_receivers(self, expected, path=KEY_PATH):
        async def has_receivers():
            writes = [self.write(path, timeout_s=1) for _ in range(12)]
            return set(await asyncio.gather(*writes)) == expected

        await eventually(has_receivers, within_s=WAIT_S, what=f"requests reach {expected}")


def with_probe_timeout(text, fall=3):
    """Let only the probes time out, so that the readiness check cannot explain a result."""
    return text.replace("inter 400ms fall 3", f"inter 400ms fall {fall}\n    timeout check 400ms")


def with_ping_timeouts(text):
    """Also let the slower check time out that confirms that a node is frozen."""
    section = "backend running\n"
    return with_probe_timeout(text).replace(section, f"{section}    timeout check 1200ms\n")


@asynccontextmanager
async def freezable_cluster(home, edit):
    def with_two_threads(text):
        return edit(text).replace("nbthread 1", "nbthread 2")

    async with AsyncExitStack() as stack:
        cluster = FreezableCluster(await stack.enter_async_context(asyncio.TaskGroup()))
        urls = []
        for node in NODES:
            stub = await stack.enter_async_context(RawTestServer(partial(cluster.respond, node)))
            urls.append(f"http://127.0.0.1:{stub.port}")
        stack.callback(cluster.thaw)
        process = proxy_process("haproxy-by-key", home, urls, with_two_threads)
        cluster.url = (await stack.enter_async_context(process)).url
        await cluster.wait_for_receivers({"n1"})
        yield cluster


async def test_stalled_node_gets_no_new_requests_and_keeps_its_current_ones(tmp_path):
    async with freezable_cluster(tmp_path, partial(with_probe_timeout, fall=100)) as cluster:
        await cluster.wait_for_requests("n1", "/ping", 3)  # a first check that fails ignores `fall`
        write = await cluster.freeze_during_write()
        await cluster.wait_for_receivers({"n2"})
        await cluster.wait_for_receivers({"n2", "n3"}, "/stats")
        cluster.thaw()
        assert await write == "n1"
        await cluster.wait_for_receivers({"n1"})


async def test_write_to_a_frozen_node_fails_and_is_not_resent(tmp_path):
    async with freezable_cluster(tmp_path, with_ping_timeouts) as cluster:
        write = await cluster.freeze_during_write()
        assert await asyncio.wait_for(write, WAIT_S) is None
        cluster.thaw()
        await cluster.wait_for_receivers({"n1"})
        assert [cluster.received[node, f"{KEY_PATH}-waiting"] for node in NODES] == [1, 0, 0]


async def test_busy_node_that_fails_only_the_fast_probes_keeps_its_requests(tmp_path):
    async with freezable_cluster(tmp_path, with_probe_timeout) as cluster:
        write = await cluster.freeze_during_write()
        await cluster.wait_for_requests("n1", "/ping", 6)
        cluster.thaw()
        assert await write == "n1"


async def test_no_request_is_aborted_if_most_nodes_are_slow(tmp_path):
    async with freezable_cluster(tmp_path, with_ping_timeouts) as cluster:
        cluster.running["n2"].clear()
        write = await cluster.freeze_during_write()
        await cluster.wait_for_requests("n1", "/ping", 6)
        assert not write.done()
        cluster.thaw()
        assert await write == "n1"


async def test_script_accepts_a_configuration_without_probes(tmp_path, capfd):
    without_probes = partial(re.sub, r"(?s)backend responsive.*", "")
    async with freezable_cluster(tmp_path, without_probes) as cluster:
        await cluster.wait_for_receivers(set(NODES), "/stats")
    assert "Lua" not in capfd.readouterr().err


@pytest.mark.thorough
@pytest.mark.parametrize("uptime_s", [0, 1.0, 1.1, 1.2, 1.3])
async def test_frozen_node_is_avoided_in_one_second_and_abandoned_in_three(tmp_path, uptime_s):
    async with freezable_cluster(tmp_path, with_shipped_timeouts) as cluster:
        await asyncio.sleep(uptime_s)
        frozen_s = time.monotonic()
        write = await cluster.freeze_during_write()
        await asyncio.sleep(frozen_s + 1 - time.monotonic())
        assert await cluster.write() == "n2"
        assert await write is None
        assert time.monotonic() - frozen_s < 3


@pytest.mark.thorough
@pytest.mark.parametrize("proxy", ["haproxy-tcp", "haproxy-by-key"])
async def test_one_second_stall_does_not_fail_the_first_check(tmp_path, capfd, proxy):
    """After a start or a reload, HAProxy marks a server as down if its first check fails."""
    checks = asyncio.Queue()

    async def respond(request):
        if request.path == "/ready":
            checks.put_nowait(request)
            await asyncio.sleep(1.02)
        return web.json_response({})

    async with RawTestServer(respond) as stub:
        urls = [f"http://127.0.0.1:{stub.port}"]
        async with proxy_process(proxy, tmp_path, urls, with_shipped_timeouts):
            for _ in range(2):
                await asyncio.wait_for(checks.get(), WAIT_S)
    assert "http/n1 is DOWN" not in capfd.readouterr().err


@pytest.mark.thorough
@pytest.mark.parametrize("proxy", ["haproxy-tcp", "haproxy-by-key"])
async def test_four_second_stall_of_all_nodes_marks_none_as_down(tmp_path, capfd, proxy):
    checks_s = []

    async def respond(request):
        if request.path == "/ready":
            checks_s.append(time.monotonic())
            if len(checks_s) > 2:
                await asyncio.sleep(checks_s[2] + 4 - time.monotonic())
        return web.json_response({})

    async def is_stall_over():
        return len(checks_s) > 5

    async with RawTestServer(respond) as stub:
        urls = [f"http://127.0.0.1:{stub.port}"]
        async with proxy_process(proxy, tmp_path, urls, with_shipped_timeouts):
            await eventually(is_stall_over, within_s=WAIT_S, what="the stall ends")
    assert "http/n1 is DOWN" not in capfd.readouterr().err
