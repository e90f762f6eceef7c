"""The client routes each key to a primary, and falls back when it cannot."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial

import pytest
from aiohttp import web

from dynamo import credentials
from dynamo.client.client import Client
from dynamo.client.network import pings, routing
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import Key, encode_key
from dynamo.errors import ConfigError, DynamoError
from tests.support.processes import eventually
from tests.unit.client.scripted import hangs_up, is_silent, node, says

KEYS = [b"k%d" % number for number in range(16)]
QUERY_RESPONSES = {
    "count": '{"count":0}',
    "index": '{"keys":[]}',
    "keys": '{"keys":[]}',
    "bulk": '{"failed":0,"results":[]}',
    "watch": '{"key":"k","values":[{"value":"v"}]}',
}


class Cluster:
    """Scripted nodes a, b and c with four partitions."""

    def __init__(self):
        self.nodes = {}
        self.epoch = 1
        self.replicas = ["ab", "bc", "ca", "ac"]
        self.advertised = {}
        self.separators = {}
        self.instead = {}  # by node or path
        self.fetches = 0
        self.asked = []

    def urls(self, names="abc"):
        return [self.nodes[name].url for name in names]

    async def answer(self, name, request):
        is_fetch = request.path == "/admin/placement"
        self.fetches += is_fetch
        if instead := self.instead.get(name) or self.instead.get(request.path):
            return await instead(request)
        if is_fetch:
            table = {"node": name, "epoch": self.epoch, "moving": 0, "members": self.advertised}
            if self.separators:
                table["group_separators"] = self.separators
            return web.json_response({**table, "replicas": [*map(list, self.replicas)]})
        self.asked.append(name)
        resource = request.path.partition("/buckets/b/")[2].partition("/")[0]
        if self.separators and request.method == "GET" and resource in QUERY_RESPONSES:
            return web.Response(text=QUERY_RESPONSES[resource] + "\n")
        is_old = int(request.headers.get("X-Dynamo-Epoch", self.epoch)) < self.epoch
        headers = {"X-Dynamo-Epoch": str(self.epoch)} if is_old else {}
        return web.Response(status=204, headers=headers)

    async def written_through(self, client):
        self.asked = []
        for key in KEYS:
            await client.bucket("b").put(key, b"v")
        return self.asked

    async def until_direct(self, client, among="abc"):
        partitions = [Ring(4).partition_of(encode_key(Key(b"default", b"b", key))) for key in KEYS]
        best = [next(name for name in self.replicas[p] if name in among) for p in partitions]

        async def is_direct():
            return await self.written_through(client) == best

        await eventually(is_direct, within_s=10, what="each write goes to the first primary")


@pytest.fixture
async def cluster(monkeypatch):
    monkeypatch.setattr(pings, "PATIENCE_S", 60)  # a late ping would change who is asked
    monkeypatch.setitem(Client.__init__.__kwdefaults__, "hedge_s", 60)  # so would a late response
    made = Cluster()
    async with AsyncExitStack() as stack:
        for name in "abc":
            made.nodes[name] = await stack.enter_async_context(node(partial(made.answer, name)))
            made.advertised[name] = made.nodes[name].url.removeprefix("http://")
        yield made


async def test_placement_is_cached_until_epoch_changes(cluster, monkeypatch):
    monkeypatch.setattr(routing, "FETCH_PAUSE_S", 0.3)
    async with Client(cluster.urls()) as client:
        await cluster.until_direct(client)
        assert cluster.fetches == 1
        cluster.epoch, cluster.replicas = 2, ["cb", "ab", "ba", "bc"]
        await cluster.until_direct(client)
        assert cluster.fetches == 2


async def test_unlisted_member_is_not_used(cluster):
    async with Client(cluster.urls("ab")) as client:
        await cluster.until_direct(client, among="ab")
    assert cluster.nodes["c"].requests == []


async def test_all_members_uses_unlisted_nodes_with_failover(cluster):
    async with Client(cluster.urls("a"), all_members=True) as client:
        await cluster.until_direct(client)
        cluster.instead["b"] = hangs_up
        cluster.instead["a"] = cluster.instead["c"] = says(
            404, b"not found\n", X_Dynamo_Error="not-found"
        )
        for key in KEYS:
            assert (await client.bucket("b").get(key)).value is None


async def test_credentials_are_not_sent_to_member_in_plaintext(cluster, monkeypatch):
    monkeypatch.setattr(credentials, "is_this_machine", lambda host: host == "127.0.0.1")
    cluster.advertised["c"] = cluster.advertised["c"].replace("127.0.0.1", "localhost")
    async with Client(cluster.urls("a"), all_members=True, user="u", password="p") as client:
        await cluster.until_direct(client, among="ab")
    assert cluster.nodes["c"].requests == []


async def test_endpoints_are_identified_if_advertised_addresses_differ(cluster):
    cluster.advertised = {name: f"[{name}" for name in "abc"}
    async with Client(cluster.urls()) as client:
        await cluster.until_direct(client)
    assert cluster.fetches == 3


@pytest.mark.parametrize(
    ("names", "direct", "epoch"), [("a", True, 1), ("ab", False, 1), ("ab", True, 0)]
)
async def test_placement_is_not_fetched_if_routing_is_unavailable(cluster, names, direct, epoch):
    cluster.epoch = epoch
    async with Client(cluster.urls(names), direct=direct) as client:
        assert "".join(await cluster.written_through(client)) == (names * 16)[:16]
    assert cluster.fetches == 0


NO_PARTITIONS = b'{"node": "a", "epoch": 1, "moving": 0, "members": {}, "replicas": []}'


@pytest.mark.parametrize(
    "answer", [is_silent, hangs_up, says(404), says(200, b"{}"), says(200, NO_PARTITIONS)]
)
async def test_failed_placement_fetch_is_harmless_and_backs_off(cluster, answer):
    cluster.instead["/admin/placement"] = answer
    async with asyncio.timeout(4), Client(cluster.urls("ab")) as client:
        assert "".join(await cluster.written_through(client)) == "ab" * 8
    assert 1 <= cluster.fetches <= 2


@pytest.mark.parametrize("epoch", ["x", "-1", "9" * 5000])
async def test_a_malformed_epoch_is_ignored(cluster, epoch):
    cluster.instead["a"] = cluster.instead["b"] = says(204, X_Dynamo_Epoch=epoch)
    async with Client(cluster.urls("ab")) as client:
        await cluster.written_through(client)
    assert cluster.fetches == 0


async def test_failing_primary_is_avoided_after_one_failed_write(cluster):
    async with Client(cluster.urls()) as client:
        await cluster.until_direct(client)
        cluster.instead["a"] = says(500)
        with pytest.raises(DynamoError):
            await cluster.written_through(client)
        await cluster.until_direct(client, among="bc")


def test_all_members_requires_direct_routing():
    with pytest.raises(ConfigError):
        Client(["http://127.0.0.1:14000"], all_members=True, direct=False)


async def test_requests_within_a_group_go_to_its_first_primary(cluster, monkeypatch):
    """The type is created after the client has fetched the placement, with the same epoch."""
    monkeypatch.setattr(routing, "FETCH_PAUSE_S", 0)
    async with Client(cluster.urls()) as client:
        await cluster.until_direct(client)
        cluster.separators = {"r%C3%B6%C3%B6ms": "%7C"}
        rooms = client.bucket("b", bucket_type="rööms")

        async def reach_first_primaries():
            cluster.asked, expected = [], []
            for group in map(bytes.decode, KEYS):
                await rooms.put(f"{group}|1|2", b"v")
                await rooms.put(group, b"v")
                await rooms.count_keys(group=group)
                await rooms.query_page("age_int", 1, group=group)
                await rooms.query_page("$key", f"{group}|1", f"{group}|2")
                await anext(rooms.range(start=f"{group}|1", end=f"{group}|2"), None)
                await anext(rooms.list_keys(prefix=f"{group}|"), None)
                await anext(changes := rooms.watch(group=group))
                await changes.aclose()
                expected += cluster.replicas[Ring(4).partition_of_group(group.encode())][0] * 8
            return cluster.asked == expected

        await eventually(reach_first_primaries, within_s=10, what="groups are routed")


async def test_client_that_only_queries_learns_and_refreshes_the_placement(cluster, monkeypatch):
    monkeypatch.setattr(routing, "FETCH_PAUSE_S", 0)
    monkeypatch.setattr(routing, "QUERY_REFRESH_S", 0.1)
    cluster.separators = {"rooms": ":"}
    async with Client(cluster.urls()) as client:

        async def receivers(prefix="ann:"):
            cluster.asked = []
            for _ in range(3):
                await client.bucket("b", bucket_type="rooms").count_keys(prefix=prefix)
            return set(cluster.asked)

        for first in "ab":
            cluster.epoch += 1
            cluster.replicas = [f"{first}c"] * 4

            async def is_routed(first=first):
                return await receivers() == {first}

            await eventually(is_routed, within_s=10, what=f"counts go to {first}")
        assert await receivers(prefix="ann") == set("abc"), "this prefix spans several groups"
