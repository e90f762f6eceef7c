"""The keys of a group share their replicas, and a query within it follows the rules of a read."""

import asyncio
import json
import random
from dataclasses import replace
from urllib.parse import quote

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import HTTP_PORT, serve_clients
from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import Key, encode_key
from dynamo.node.coverage.query_answers import LocalRangeQueryHandler
from dynamo.node.repair.handoff import Handoff
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split
from tests.support.http_client import HttpClient

pytestmark = pytest.mark.simulation

GROUPED = {"group_separator": ":"}
TYPES = {
    "rooms": GROUPED,
    "strict": {**GROUPED, "sloppy_quorum": False},
    "books": {"group_separator": "/", "consistent": True},
    "plain": {},
}
OPTIONS = WorldOptions(nodes=6, partitions=8, cluster=ClusterConfig(bucket_types=TYPES))
CHAT = "/types/rooms/buckets/chat"


async def ask(node, method, path, body=None, headers=()):
    client = HttpClient(*await asyncio.open_connection(node, HTTP_PORT))
    if isinstance(body, dict):
        body = json.dumps(body).encode()
        headers = [("Content-Type", "application/json")]
    try:
        return await client.ask(method, path, headers, body)
    finally:
        client.writer.close()


async def get(node, path):
    response = await ask(node, "GET", path)
    assert response.status == 200, response.body
    return json.loads(response.body)


async def post(node, key, bucket=CHAT, term=None):
    headers = [("Content-Type", "text/plain")]
    if term is not None:
        headers.append(("x-riak-index-at_int", str(term)))
    response = await ask(node, "PUT", f"{bucket}/keys/{quote(key, safe='')}", b"text", headers)
    assert response.status == 204, response.body


async def page(node, query, bucket=CHAT):
    found = await get(node, f"{bucket}/bulk/range?{query}")
    assert not found["failed"], found
    return [entry["key"] for entry in found["results"]]


async def all_pages(node, query):
    keys = []
    token = ""
    while token is not None:
        found = await get(node, f"{CHAT}/bulk/range?{query}{token}")
        keys += [entry["key"] for entry in found["results"]]
        token = found.get("continuation") and f"&continuation={quote(found['continuation'])}"
    return keys


async def primaries_of(key, bucket=CHAT):
    found = await get("n1", f"{bucket}/keys/{quote(key, safe='')}/preflist")
    return [entry["node"] for entry in found["preflist"]]


async def sides_of(world, group):
    primaries = await primaries_of(group)
    return primaries, [name for name in world.names if name not in primaries]


async def isolate(world, side):
    split(world, side, [name for name in world.names if name not in side], Cut.DROP)
    await until(lambda: all(world.node(n).view.reachable == set(side) for n in side), within_s=30)


def story(options=OPTIONS):
    def run(steps):
        async def scenario(world):
            serve_clients(world)
            await world.start_all()
            await asyncio.sleep(1)
            with application(world):
                await steps(world)

        in_world(1, options, scenario)

    return run


def test_group_has_the_same_replicas_in_every_bucket_type_and_generation():
    @story()
    async def _(world):
        placements = set()
        for name in "ann", "bob", "eve", "joe":
            expected = await primaries_of(name)
            placements.add(tuple(expected))
            assert await primaries_of(f"{name}:1:2", "/types/strict/buckets/other") == expected
            assert await primaries_of(f"{name}/x:y", "/types/books/buckets/b") == expected
        assert len(placements) > 1
        before = await primaries_of("ann:1")
        await post("n1", "ann:1")
        flushed = encode_key(Key(b"rooms", b"chat", b"ann:1"), b":")
        copies = [world.node(name).stores.objects for name in before]
        assert any(each.summary(flushed) for each in copies)
        assert (await ask("n1", "POST", f"{CHAT}/flush")).status == 204
        await post("n1", "ann:2")
        assert await primaries_of("ann:1") == before
        assert await page("n2", "prefix=ann:") == await page("n2", "") == ["ann:2"]
        await until(lambda: not any(each.summary(flushed) for each in copies), within_s=120)


def test_group_selects_its_own_keys_in_ranges_listings_counts_and_indexes():
    @story(replace(OPTIONS, partitions=1))
    async def _(world):
        own = ["ann", "ann:1", "ann:2"]
        for at, key in enumerate([*own, "an:1", "ann-marie:1", "anna", ":x"]):
            await post("n1", key, term=at % 3)
        assert await page("n2", "group=ann") == own
        assert await page("n2", "group=") == [":x"]
        assert await page("n2", "group=ann&start=ann:2") == ["ann:2"]
        assert await page("n2", "prefix=ann") == sorted([*own, "ann-marie:1", "anna"])
        assert await page("n2", "group=ann&index=at_int&start=1&reverse=true") == own[:0:-1]
        assert await get("n3", f"{CHAT}/keys?group=ann") == {"keys": own}
        assert await get("n3", f"{CHAT}/count?group=ann") == {"count": 3}
        assert await get("n3", f"{CHAT}/count?prefix=ann") == {"count": 5}
        assert await get("n3", f"{CHAT}/count") == {"count": 7}
        assert await get("n3", f"{CHAT}/index/at_int/0?group=ann") == {"keys": ["ann"]}
        assert len((await get("n3", f"{CHAT}/index/at_int/0"))["keys"]) == 3
        assert await get("n3", "/types/rooms/buckets?buckets=true") == {"buckets": ["chat"]}
        await post("n1", "ann", term=5)
        assert await get("n3", f"{CHAT}/index/at_int/0?group=ann") == {"keys": []}


@pytest.mark.parametrize("primary_count", [0, 1, 2])
def test_side_of_a_partition_sees_its_writes_and_deletes(primary_count):
    @story()
    async def _(world):
        primaries, others = await sides_of(world, "room")
        for number in 1, 2, 3:
            await post("n1", f"room:{number}", term=number)
        await asyncio.sleep(1)
        await isolate(world, primaries[:primary_count] + others[:2])
        at = others[0]
        for number in 4, 5:
            await post(at, f"room:{number}", term=number)
        await post(at, "hall:9", term=9)
        expected = ["room:4", "room:5"]
        if primary_count:
            assert (await ask(at, "DELETE", f"{CHAT}/keys/room:2")).status == 204
            await post(at, "room:3", term=100)
            expected = ["room:1", "room:3", *expected]
        assert await all_pages(at, "prefix=room:&max_results=1") == expected
        assert await all_pages(at, "group=room&max_results=2&reverse=true") == expected[::-1]
        by_term = await get(at, f"{CHAT}/index/at_int/0/9?group=room")
        assert by_term["keys"] == [key for key in expected if key != "room:3"]
        for path in "count?prefix=room:", "keys?group=room", "bulk/range?start=room:1&end=room:9":
            response = await ask(at, "GET", f"{CHAT}/{path}")
            assert response.status == 200
            assert bool(json.loads(response.body).get("partial")) == (not primary_count)
            assert (response.headers.get("x-dynamo-primaries") == "0") == (not primary_count)
        assert (await get(at, f"{CHAT}/count?group=room"))["count"] == len(expected)
        assert (await ask(at, "GET", f"{CHAT}/bulk/range")).status == 503


@pytest.mark.parametrize("seed", range(2))
def test_hints_with_long_names_are_paged_in_order(seed):
    @story()
    async def _(world):
        rng = random.Random(seed)
        _, others = await sides_of(world, "room")
        await isolate(world, others)
        pieces = ["a", "b", "x" * 450, "x" * 470]
        keys = sorted({"room:" + "".join(rng.choices(pieces, k=3)) for _ in range(25)})
        for key in keys:
            await post(others[0], key)
        assert await all_pages(others[1], "prefix=room:&max_results=3") == keys
        assert await all_pages(others[1], "prefix=room:&max_results=3&reverse=true") == keys[::-1]


def test_range_has_the_hinted_writes_two_seconds_after_healing(monkeypatch):
    monkeypatch.setattr(Handoff, "_begin", lambda _handoff, _target: None)  # an endless backlog

    @story()
    async def _(world):
        primaries, others = await sides_of(world, "room")
        await post("n1", "room:0", term=0)
        await isolate(world, others)
        for node in world.running_nodes():
            node.ctx.repairs.anti_entropy = False
        keys = [f"room:{number:04}" for number in range(1, 600)]
        for at in range(0, len(keys), 500):
            entries = [{"key": key, "value": "text"} for key in keys[at : at + 500]]
            stored = await ask(others[0], "POST", f"{CHAT}/bulk/put", {"keys": entries})
            assert stored.status == 200, stored.body
        await post(others[0], "room:last", term=7)
        world.network.heal_all()
        await asyncio.sleep(2)
        assert all(not world.node(name).stores.hints.is_empty for name in others)
        latest = await page(primaries[0], "prefix=room:&reverse=true&max_results=3")
        assert latest == ["room:last", *keys[:-3:-1]]
        assert await page(others[0], "group=room&index=at_int") == ["room:0", "room:last"]


def test_strict_range_needs_the_majority_of_its_group_only():
    @story()
    async def _(world):
        bucket = "/types/strict/buckets/b"
        primaries, others = await sides_of(world, "room")
        await post("n1", "room:1", bucket)
        await isolate(world, primaries[:2])
        assert await page(primaries[0], "prefix=room:", bucket) == ["room:1"]
        assert (await ask(others[0], "GET", f"{bucket}/bulk/range?prefix=room:")).status == 503
        partial = await get(others[0], f"{bucket}/keys?group=room&allow_partial=true")
        assert partial == {"partial": True, "keys": ["room:1"]}


def test_range_asks_two_primaries_and_does_not_wait_for_a_silent_one(monkeypatch):
    asked = []
    find = LocalRangeQueryHandler._find
    monkeypatch.setattr(
        LocalRangeQueryHandler,
        "_find",
        lambda handler, request: asked.append(handler._view.me) or find(handler, request),
    )

    @story()
    async def _(world):
        primaries, others = await sides_of(world, "room")
        await post("n1", "room:1")
        await asyncio.sleep(1)
        assert await page(others[0], "prefix=room:") == ["room:1"]
        assert sorted(asked) == sorted(primaries[:2])
        split(world, primaries[:1], others, Cut.DROP)
        async with asyncio.timeout(0.5):
            assert await page(others[0], "prefix=room:") == ["room:1"]


def test_grouped_type_behaves_like_a_default_bucket_and_keeps_its_separator():
    @story()
    async def _(world):
        async def create(name, **props):
            return await ask("n1", "PUT", f"/admin/bucket-types/{name}", {"props": props})

        for separator in "", "::", "é", 1:
            assert (
                b"a single ASCII character" in (await create("t", group_separator=separator)).body
            )
        policies = {"causal": {}, "siblings": {"allow_mult": True}}
        for name, props in {**policies, "sets": {"datatype": "set"}}.items():
            assert (await create(name, **GROUPED, **props)).status < 300
            assert (await ask("n1", "POST", f"/admin/bucket-types/{name}/activate")).status < 300
        for name in policies:
            props = (await get("n2", f"/types/{name}/props"))["props"]
            assert (props["conflict_policy"], props["group_separator"]) == (name, ":")
            assert (await ask("n1", "PUT", f"/types/{name}/props", {"props": props})).status < 300
        for path in "/types/causal", "/types/causal/buckets/b", "/types/plain", "/buckets/b":
            changed = await ask("n1", "PUT", f"{path}/props", {"props": {"group_separator": "/"}})
            assert (changed.status, b"group_separator" in changed.body) == (400, True), path
        for path in "/types/plain/buckets/b/keys?group=a", f"{CHAT}/count?group=a:b":
            assert (await ask("n1", "GET", path)).status == 400
