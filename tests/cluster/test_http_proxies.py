"""Real nodes behind nginx and HAProxy, configured as in the manual."""

import asyncio
import random
import re
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count

import pytest
import pytest_asyncio

from dynamo import JSON, Client, DynamoError
from dynamo.client.errors import ConditionFailed
from dynamo.commands.samples import read_sample
from dynamo.core.values import Value
from dynamo.features.watches.api.service import HEARTBEAT_S
from tests.search import sized
from tests.support.forked_cluster import ForkedCluster
from tests.support.http_proxies import MANUAL, PROXIES, proxy_process, running_proxy
from tests.support.processes import eventually, free_base_port
from tests.support.watch_client import values_of, watching

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
in_shared_loop = pytest.mark.asyncio(loop_scope="module")

DOCUMENTED = [name for name in PROXIES if name != "nginx-defaults"]
KEYS = ["a+b c", "a/b//c", "50%2F", "?#&=", "..", "../x", "ü☃", b"\xff\n", "delete", "é" * 4000]
WRITERS, KILLS = sized((6, 1), thorough=(30, 10))
WAIT_S = 90


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    home = tmp_path_factory.mktemp("proxied") / "data"
    async with ForkedCluster(home, nodes=3, base_port=free_base_port(3)) as made:
        async with Client(made.urls) as client:
            await client.create_bucket_type("exact", {"consistent": True})
            await until_success(partial(client.activate_bucket_type, "exact"))
        yield made


async def until_success(request):
    """Repeat a request until it succeeds, and return its result."""
    async with asyncio.timeout(WAIT_S):
        while True:
            with suppress(DynamoError):
                return await request()
            await asyncio.sleep(0.05)


@asynccontextmanager
async def client_through(proxy, home, urls):
    async with running_proxy(proxy, home, urls) as url, Client([url], timeout_s=60) as client:
        yield client


class LossyRelay:
    """Forwards connections to the nodes, and can drop one in place of a response to a data request.

    Attributes:
        requests: how often the request line given to `lose_response_to` has reached a node.
    """

    def __init__(self):
        self.requests, self._marker = 0, None

    def lose_response_to(self, marker):
        self.requests, self._marker = 0, marker

    @asynccontextmanager
    async def serving(self, cluster):
        async with AsyncExitStack() as stack:
            tasks, urls = await stack.enter_async_context(asyncio.TaskGroup()), []
            for url in cluster.urls:
                port = int(url.rpartition(":")[2])
                server = await asyncio.start_server(
                    lambda *near, port=port: tasks.create_task(self._forward(port, *near)),
                    "127.0.0.1",
                )
                stack.callback(server.close)
                urls.append(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
            yield urls

    async def _forward(self, port, near_reader, near_writer):
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        is_doomed = False

        async def copy(reader, writer):
            nonlocal is_doomed
            with suppress(OSError):
                while (data := await reader.read(2**16)) and not is_doomed:
                    if reader is near_reader and self._marker and self._marker in data:
                        self.requests += 1
                        is_doomed = self.requests == 1
                    writer.write(data)
            writer.close()

        await asyncio.gather(copy(near_reader, far_writer), copy(far_reader, near_writer))


def test_manual_links_to_the_shipped_nginx_configuration():
    link = "../../config/nginx.conf"
    assert f"]({link})" in MANUAL.read_text()
    assert (MANUAL.parent / link).read_text() == read_sample("nginx.conf")


@in_shared_loop
@pytest.mark.parametrize("proxy", DOCUMENTED)
async def test_proxy_preserves_keys_values_and_headers(cluster, tmp_path, proxy):
    meta = (
        ("with.dot", "1"),
        ("with_underscore", "2"),
        *((f"z{n}", "x" * 300) for n in range(150)),
    )
    described = Value(body=b"v", content_type="text/plain", meta=tuple(sorted(meta)))
    large = random.Random(0).randbytes(sized(2, thorough=20) * 2**20)
    async with (
        client_through(proxy, tmp_path, cluster.urls) as client,
        Client(cluster.urls) as direct,
    ):
        bucket, stored = client.bucket(proxy), direct.bucket(proxy)
        for key in KEYS:
            await bucket.put(key, b"v", if_none_match=True)
            assert await stored.get(key)
            assert await bucket.delete(key, if_match=await bucket.get(key))
            assert not await stored.get(key)

        await bucket.put("described", described, indexes={"user.id_bin": "ann"}, w="all")
        assert dict((await bucket.get("described")).value.meta) == dict(meta)
        assert [key async for key in bucket.query("user.id_bin", "ann")] == ["described"]

        first = await bucket.put_returning("large", b"small")
        await bucket.put("large", large, if_match=first)
        assert (await bucket.get("large")).value.body == large
        with pytest.raises(ConditionFailed):
            await bucket.put("large", b"stale", if_match=first)


@in_shared_loop
@pytest.mark.parametrize("proxy", PROXIES)
async def test_only_reads_are_retried_after_lost_response(cluster, tmp_path, proxy):
    relay = LossyRelay()
    async with relay.serving(cluster) as urls, client_through(proxy, tmp_path, urls) as client:
        bucket = client.bucket(proxy)
        # The retry needs a second node, and nginx briefly avoids each node that loses a response.
        relay.lose_response_to(b"/keys/lost")
        assert not await bucket.get("lost")
        assert relay.requests == 2
        for write in (
            partial(bucket.put, "lost", b"1", if_none_match=True),
            partial(bucket.put, "lost", b"2", if_match="*"),
            partial(bucket.delete, "lost", if_match="*"),
        ):
            await until_success(partial(bucket.get, "lost"))
            relay.lose_response_to(b"/keys/lost")
            with pytest.raises(DynamoError) as failed:
                await write()
            assert (failed.value.definite, relay.requests) == (False, 1)
        assert not await until_success(partial(bucket.get, "lost"))


@in_shared_loop
@pytest.mark.parametrize("proxy", PROXIES)
async def test_consistent_write_succeeds_after_lost_response(cluster, tmp_path, proxy):
    relay = LossyRelay()
    async with relay.serving(cluster) as urls, client_through(proxy, tmp_path, urls) as client:
        relay.lose_response_to(b"/keys/lost")
        await client.bucket(proxy, bucket_type="exact").put("lost", b"1", if_none_match=True)
        assert relay.requests == 2


def with_gzip(text):
    """Make a proxy compress watches, which would hold their events back."""
    types = "application/x-ndjson text/event-stream"
    text = text.replace("gzip off;", f"gzip on; gzip_proxied any; gzip_types {types};")
    return text.replace("    mode http\n", "    mode http\n    compression algo gzip\n", 1)


@in_shared_loop
@pytest.mark.parametrize("proxy", PROXIES)
async def test_proxy_forwards_each_event_of_a_watch_at_once(cluster, tmp_path, proxy):
    async with proxy_process(proxy, tmp_path, cluster.urls, with_gzip) as (url, _, _):
        for number, media_type in enumerate(("application/x-ndjson", "text/event-stream")):
            bucket = f"/buckets/watched-{proxy}-{number}"
            async with watching(f"{url}{bucket}/watch?key=k", {"Accept": media_type}) as stream:
                assert len(await stream.initial()) == 1
                assert await raw_status(url, "PUT", f"{bucket}/keys/k", b"v") == 204
                assert values_of(await stream.next()) == ["v"]


@pytest.mark.parametrize("sample", ["haproxy.cfg", "haproxy-by-key.cfg", "nginx.conf"])
def test_proxy_timeouts_allow_for_a_late_heartbeat(sample):
    pattern = r"(?:timeout client|timeout server|proxy_read_timeout) (\d+)([smh])\b"
    timeouts = re.findall(pattern, read_sample(sample))
    shortest_s = min(int(count) * {"s": 1, "m": 60, "h": 3600}[unit] for count, unit in timeouts)
    assert shortest_s >= 2 * HEARTBEAT_S


@in_shared_loop
@pytest.mark.parametrize("proxy", ["nginx", "haproxy-by-key"])
async def test_proxy_limits_watches_but_not_other_requests(cluster, tmp_path, proxy):
    def allow_two_watches(text):
        return re.sub(r"(limit_conn dynamo_watches|sc0_conn_cur gt) \d+", r"\1 2", text)

    async def accepts_watch():
        return await raw_status(url, "GET", "/buckets/b/watch?key=k") == 200

    async with proxy_process(proxy, tmp_path, cluster.urls, allow_two_watches) as (url, _, _):
        async with (
            watching(f"{url}/buckets/a%2Fb/watch?key=k") as first,
            watching(f"{url}/types/default/buckets/b/watch?prefix=none") as second,
        ):
            await first.initial()
            await second.initial()
            assert await raw_status(url, "GET", "/buckets/b/watch?key=k") == 503
            assert await raw_status(url, "PUT", "/buckets/b/keys/watch?w=all", b"v") == 204
        await eventually(accepts_watch, within_s=WAIT_S, what="closed watches no longer count")


async def raw_status(url, method, path, body=b""):
    """The status of a request from another client; None if the connection ends first."""
    reader, writer = await asyncio.open_connection(*url.removeprefix("http://").split(":"))
    head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\n"
    writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
    try:
        return int(line.split()[1]) if (line := await reader.readline()) else None
    except ConnectionResetError:
        return None
    finally:
        writer.close()


@in_shared_loop
@pytest.mark.parametrize("proxy", DOCUMENTED)
async def test_proxy_does_not_resend_put_or_delete(cluster, tmp_path, proxy):
    relay = LossyRelay()
    async with relay.serving(cluster) as urls, running_proxy(proxy, tmp_path, urls) as url:
        for method in ("PUT", "DELETE"):
            relay.lose_response_to(b"/keys/raw")
            assert await raw_status(url, method, f"/buckets/{proxy}/keys/raw") in (502, None)
            assert relay.requests == 1


@in_shared_loop
@pytest.mark.parametrize("proxy", DOCUMENTED)
async def test_write_fails_over_if_a_node_refuses_the_connection(cluster, tmp_path, proxy):
    alive, body = cluster.urls[0], b"x" * 100_000  # nginx buffers this much in a file
    dead = f"http://127.0.0.1:{free_base_port(1)}"

    def keep_sessions(config):
        """Otherwise the first health check of the dead node can close a request in progress."""
        return config.replace("on-marked-down shutdown-sessions", "")

    async with proxy_process(proxy, tmp_path, [alive, dead, alive], keep_sessions) as running:
        for number in range(4):
            path = f"/buckets/{proxy}/keys/a%2Bb%2F{number}"
            assert await raw_status(running.url, "PUT", path, body) == 204
    async with Client([alive]) as client:
        for number in range(4):
            assert (await client.bucket(proxy).get(f"a+b/{number}")).value.body == body


@pytest.mark.sample_cases(2)
@in_shared_loop
@pytest.mark.parametrize("proxy", PROXIES)
async def test_updates_are_applied_at_most_once_while_nodes_are_killed(
    cluster, tmp_path, proxy, record_property
):
    keys = [f"log{number}" for number in range(WRITERS // 3)]
    acknowledged, unknown, changes, is_done = set(), set(), count(), asyncio.Event()

    async def write(key):
        while not is_done.is_set():
            change = next(changes)
            try:
                await logs.update(key, lambda log, change=change: [*(log or []), change])
                acknowledged.add(change)
            except DynamoError as error:
                if not error.definite:
                    unknown.add(change)
                await asyncio.sleep(0.05)

    async def wait_for_progress():
        goal = len(acknowledged) + WRITERS
        await eventually(lambda: len(acknowledged) >= goal, within_s=WAIT_S, what="updates succeed")

    async with client_through(proxy, tmp_path, cluster.urls) as client:
        logs, nodes = (
            client.bucket(proxy, bucket_type="exact", codec=JSON),
            [*cluster.nodes.values()],
        )
        async with asyncio.TaskGroup() as writers:
            for key in keys * 3:
                writers.create_task(write(key))
            for kill in range(KILLS):
                node = nodes[kill % len(nodes)]
                await wait_for_progress()
                await node.kill()
                try:
                    await wait_for_progress()
                finally:
                    await node.restart()
                    await cluster.wait_until_connected()
            is_done.set()
        applied = Counter()
        for key in keys:
            applied.update((await until_success(partial(logs.get, key))).value or [])
    record_property(
        "acknowledged, unknown, applied", (len(acknowledged), len(unknown), len(applied))
    )
    assert [change for change, times in applied.items() if times > 1] == []
    assert acknowledged <= applied.keys() <= acknowledged | unknown
