"""Where the real HAProxy sends requests with route-by-key.lua. Stubs play the nodes."""

import asyncio
import json
import random
import re
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from urllib.parse import quote, quote_plus

import mmh3
import pytest

from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import BUCKET_BYTES_MAX, BUCKET_TYPE_BYTES_MAX, KEY_BYTES_MAX, Key, encode_key
from dynamo.http.paths import DATA_PATHS, PathTable, split_query
from dynamo.http.server.heads import HEAD_BYTES_MAX, HEADERS_MAX
from tests.support.http_proxies import MANUAL, PROXIES, running_proxy
from tests.support.processes import eventually
from tests.support.routes import ROUTES

pytestmark = [pytest.mark.cluster, pytest.mark.linux]

NODES = ["n1", "n2", "n3", "n1-2", "n2-2", "db_3.example-2"]
KEY_ROUTES = sorted(
    {route.path for route in ROUTES if "{key}" in route.path and route.path.startswith(DATA_PATHS)}
)
PATH = "/buckets/b/keys/k"
KEY_PATHS = PathTable(dict.fromkeys(KEY_ROUTES))


def encoded_key_of(target):
    _, names = KEY_PATHS.resolve(split_query(target)[0])
    return encode_key(Key(names.bucket_type, names.bucket, names.key))


class StubCluster:
    """Each node responds with its name and the request target that it received."""

    def __init__(self, partitions):
        rng = random.Random(0)
        self.replicas = [rng.sample(NODES, 3) for _ in range(partitions)]
        self.placement_response = None
        self.unready = set()
        self.value_headers = ""
        self.data_connections = set()
        self.proxy_port = None
        self._ring = Ring(partitions)

    def primaries_of(self, target):
        return self.replicas[self._ring.partition_of(encoded_key_of(target))]

    async def serve(self, node, reader, writer):
        with suppress(OSError, asyncio.IncompleteReadError):
            while True:
                request = await reader.readuntil(b"\r\n\r\n")
                target = request.split()[1].decode()
                headers = ""
                if target.startswith(DATA_PATHS):
                    self.data_connections.add(writer)
                    headers = self.value_headers
                status, body = self._response(node, target)
                if b"\r\nauthorization:" in request.lower():  # there are no users
                    status, body = 401, ""
                head = f"HTTP/1.1 {status} Stub\r\n{headers}Content-Length: {len(body)}\r\n\r\n"
                writer.write((head + body).encode())
        writer.close()

    def _response(self, node, target):
        if target == "/admin/placement":
            return self.placement_response or (200, json.dumps({"replicas": self.replicas}))
        if target.startswith("/ready") and node in self.unready:
            return 503, ""
        return 200, json.dumps({"node": node, "target": target})

    async def receiver_of(self, target, headers=""):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.proxy_port)
        head = f"GET {target} HTTP/1.1\r\nHost: db\r\nConnection: close\r\n{headers}\r\n"
        writer.write(head.encode())
        response = await reader.read()
        writer.close()
        assert response.startswith(b"HTTP/1.1 200")
        echo = json.loads(response.partition(b"\r\n\r\n")[2])
        assert echo["target"] == target
        return echo["node"]

    async def wait_for_receivers(self, target, expected):
        async def has_receivers():
            return {await self.receiver_of(target) for _ in range(20)} == set(expected)

        await eventually(has_receivers, within_s=30, what=f"requests reach {expected}")


def with_short_intervals(configure, home, port):
    text, command = configure(home, port)
    script = home / "route-by-key.lua"
    script.write_text(script.read_text().replace("core.sleep(REFRESH_S)", "core.msleep(100)"))
    text = text.replace("fastinter 700ms", "fastinter 100ms")
    return text.replace("nbthread 1", "nbthread 2"), command


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch):
    configure = partial(with_short_intervals, PROXIES["haproxy-by-key"])
    monkeypatch.setitem(PROXIES, "haproxy-by-key", configure)


@asynccontextmanager
async def routed_cluster(home, partitions=256):
    cluster = StubCluster(partitions)
    async with AsyncExitStack() as stack:
        tasks = await stack.enter_async_context(asyncio.TaskGroup())

        def accept(node, *streams):
            tasks.create_task(cluster.serve(node, *streams))

        urls = {}
        for node in NODES:
            server = await asyncio.start_server(partial(accept, node), "127.0.0.1", limit=2**20)
            stack.callback(server.close)
            urls[node] = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        url = await stack.enter_async_context(running_proxy("haproxy-by-key", home, urls))
        cluster.proxy_port = int(url.rpartition(":")[2])
        await cluster.wait_for_receivers(PATH, cluster.primaries_of(PATH)[:1])
        yield cluster


def random_segment(rng, bytes_max):
    length = bytes_max if rng.random() < 0.1 else rng.randint(1, 40)
    name = rng.choice([rng.randbytes(length), bytes(rng.choices(b"aF2 +%/?#.\0", k=length))])
    lower_case_escapes = "%" + name.hex("%")
    with_malformed_escapes = "".join(rng.choices("aF2g%+.;:", k=length))
    spellings = [quote(name, safe=""), quote_plus(name), lower_case_escapes, with_malformed_escapes]
    return rng.choice([*spellings, "keys", "delete", "default"])


def random_target(rng, route):
    path = route.format(
        bucket_type=random_segment(rng, BUCKET_TYPE_BYTES_MAX),
        bucket=random_segment(rng, BUCKET_BYTES_MAX),
        key=random_segment(rng, KEY_BYTES_MAX),
    )
    path = re.sub("/", lambda _: rng.choice(["/", "/", "//"]), path)
    return rng.choice(["", "", "http://db"]) + path + rng.choice(["", "/", "?r=1&x=/a"])


async def test_seeded_keys_reach_their_first_primary_on_every_route(tmp_path):
    rng = random.Random(1)
    targets = [random_target(rng, KEY_ROUTES[number % len(KEY_ROUTES)]) for number in range(1000)]
    longest = ["%FF" * size for size in (BUCKET_TYPE_BYTES_MAX, BUCKET_BYTES_MAX, KEY_BYTES_MAX)]
    targets.append("/types/{}/buckets/{}/keys/{}".format(*longest))
    async with routed_cluster(tmp_path, partitions=4096) as cluster:
        for target in targets:
            assert await cluster.receiver_of(target) == cluster.primaries_of(target)[0], target
        assert len(cluster.data_connections) < 50


async def test_grouped_keys_and_queries_reach_the_first_primary_of_their_group(tmp_path, capfd):
    bucket = "/types/my+rooms/buckets/b"
    within_group = [
        *("keys/{0}", "keys/{0}%7C1%7C2?r=1", "datatypes/{0}%7c", "keys?keys=true&prefix={0}%7C"),
        *("count?group={0}", "index/age_int/1/2?group={0}", "bulk/range?index=a_bin&group={0}"),
        *("bulk/range?end={0}%7C9&start={0}%7C1", "watch?prefix={0}%7Cx", "watch?key={0}%7C1"),
    ]
    across_groups = [
        *("count", "count?prefix=ann", "bulk/range?index=a_bin&prefix=ann%7C"),
        *("bulk/range?start=ann%7C1&end=bob%7C1", "watch?start=ann%7C1", "props?group=ann"),
    ]
    async with routed_cluster(tmp_path) as cluster:
        placement = {"replicas": cluster.replicas, "group_separators": {"my%20rooms": "%7C"}}
        cluster.placement_response = 200, json.dumps(placement)
        for group in (b"ann", b"a b&=?/\xff", b"room" * 20):
            first = cluster.replicas[Ring(256).partition_of_group(group)][0]
            for template in within_group:
                target = f"{bucket}/{template.format(quote_plus(group))}"
                await cluster.wait_for_receivers(target, [first])
        for resource in across_groups:
            await cluster.wait_for_receivers(f"{bucket}/{resource}", NODES)
        await cluster.wait_for_receivers("/types/other/buckets/b/count?group=ann", NODES)
        await cluster.wait_for_receivers(f"{PATH}?r=1", cluster.primaries_of(PATH)[:1])
    assert "Lua" not in capfd.readouterr().err


def test_documented_vectors_match_the_ring():
    page = (MANUAL.parents[1] / "http/api.md").read_text()
    vectors = re.findall(r"\| `(/\S+)` \| `(\w+)` \| `(\w{16})` \| (\d+) \|", page)
    assert vectors
    for path, hashed_bytes, key_hash, partition in vectors:
        key = encoded_key_of(path)
        assert key.hex() == hashed_bytes
        assert int.from_bytes(mmh3.hash_bytes(key)[:8], "little") == int(key_hash, 16)
        assert Ring(256).partition_of(key) == int(partition) == int(key_hash[:2], 16)


async def test_paths_without_a_valid_key_use_round_robin(tmp_path, capfd):
    async with routed_cluster(tmp_path) as cluster:
        for target in (
            "/",
            "/riak/b",
            "/buckets/b/keys/",
            "/buckets/b/index/age_int/1",
            "/admin/local/buckets/b/keys/k",
            f"/types/{'t' * 256}/buckets/b/keys/k",
            f"/buckets/{'b' * 70_000}/keys/k",
            f"{'/' * 10_000}buckets{'/' * 10_000}{'b' * 10_000}",
        ):
            await cluster.wait_for_receivers(target, NODES)
    assert "Lua" not in capfd.readouterr().err


async def test_routing_follows_the_placement_and_skips_unlisted_nodes(tmp_path):
    async with routed_cluster(tmp_path) as cluster:
        primaries = cluster.primaries_of(PATH)
        primaries.reverse()
        await cluster.wait_for_receivers(PATH, [primaries[0]])
        primaries[0] = "unlisted"
        await cluster.wait_for_receivers(PATH, [primaries[1]])


async def test_routing_skips_primaries_that_fail_their_health_check(tmp_path):
    async with routed_cluster(tmp_path) as cluster:
        first, second, third = cluster.primaries_of(PATH)
        for unready, expected in (
            ({first}, {second}),
            ({first, second}, {third}),
            ({first, second, third}, set(NODES) - {first, second, third}),
            (set(), {first}),
        ):
            cluster.unready = unready
            # HAProxy aborts the requests in flight when it marks a node as down.
            await eventually(
                partial(reaches_only, cluster, expected), within_s=30, what=f"{expected} are used"
            )


async def reaches_only(cluster, expected):
    with suppress(AssertionError, ConnectionError):
        return {await cluster.receiver_of(PATH) for _ in range(20)} == expected
    return False


async def test_round_robin_is_used_while_the_placement_is_unreadable(tmp_path, capfd):
    async with routed_cluster(tmp_path) as cluster:
        for response in ((401, ""), (200, '{"replicas": [["n1"'), (200, '{"replicas": [[], 7]}')):
            cluster.placement_response = response
            await cluster.wait_for_receivers(PATH, NODES)
            cluster.placement_response = None
            await cluster.wait_for_receivers(PATH, cluster.primaries_of(PATH)[:1])
    assert "status 401" in capfd.readouterr().err


async def test_largest_headers_pass_in_both_directions(tmp_path):
    value = "v" * (HEAD_BYTES_MAX // HEADERS_MAX - len("X-Riak-Meta-000: \r\n"))
    metadata = "".join(f"X-Riak-Meta-{number:03}: {value}\r\n" for number in range(HEADERS_MAX - 2))
    async with routed_cluster(tmp_path) as cluster:
        cluster.value_headers = f"{metadata}X-Riak-Vclock: {'c' * 32_000}\r\n"
        assert await cluster.receiver_of(PATH, metadata) == cluster.primaries_of(PATH)[0]
