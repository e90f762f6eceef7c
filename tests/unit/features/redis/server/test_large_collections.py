"""Large collections at both front ends of one node. Leaves and answers are made small."""

import json
from base64 import b64decode
from collections import Counter

import pytest

import dynamo.features.dumps.commands.transfer.commands  # noqa: F401  a later import would keep a patched limit
from dynamo import Client, Increment
from dynamo.client.paths import key_report_path
from dynamo.core.chunks import workspace
from dynamo.core.datatypes import bulk, updates
from dynamo.core.datatypes.members import order, selector
from dynamo.core.ids import Key
from dynamo.core.reports import key_copies
from dynamo.errors import BadRequest
from dynamo.features.redis.api.databases import DATABASES
from tests.support.http_client import serving, serving_client
from tests.support.redis_client import front_end
from tests.unit.commands.running import run

NAMES = [f"m{at}" for at in range(100)]


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(workspace, "LEAF_BYTES", 64)
    monkeypatch.setattr(workspace, "SLICE_STEPS", 300)
    monkeypatch.setattr(selector, "SELECTED_MAX", 80)
    monkeypatch.setattr(updates, "MEMBERS_MAX", 100)


async def test_scan_returns_stable_members_once_during_changes():
    async with front_end() as at:
        await at.client.ask("SADD", "k", *NAMES)
        cursor, shown, pages = 0, [], 0
        while cursor != b"0":
            cursor, page = await at.client.ask("SSCAN", "k", cursor, "COUNT", 10, "MATCH", "m*")
            shown, pages = shown + page, pages + 1
            await at.client.pipeline(("SADD", "k", pages, -pages), ("SREM", "k", pages - 1))
        assert (sorted(map(bytes.decode, shown)), pages >= 10) == (sorted(NAMES), True)


async def test_whole_set_commands_are_rejected_only_above_limit():
    async with front_end() as at:
        await at.client.ask("SADD", "k", *NAMES)
        for words in ("SMEMBERS", "k"), ("SUNION", "k"), ("SRANDMEMBER", "k", -81):
            assert (await at.client.ask(*words)).code == "UNSUPPORTED"
        assert "must be copied" in await at.client.ask("RENAME", "k", "new")
        await at.client.pipeline(("SREM", "k", *NAMES[80:]), ("RENAME", "k", "new"))
        assert await at.client.ask("SMEMBERS", "new") == sorted(map(str.encode, NAMES[:80]))


async def test_sinter_and_sdiff_of_small_and_large_set():
    async with front_end() as at:
        await at.client.pipeline(("SADD", "online", *NAMES), ("SADD", "friends", "m1", "away"))
        assert await at.client.ask("SINTER", "online", "friends") == [b"m1"]
        assert await at.client.ask("SDIFF", "friends", "online") == [b"away"]
        assert (await at.client.ask("SDIFF", "online", "friends")).code == "UNSUPPORTED"


async def test_pipelined_reads_get_separate_results():
    async with front_end() as at:
        await at.client.ask("SADD", "k", *NAMES)
        reads = [("SISMEMBER", "k", "m1"), ("SISMEMBER", "k", "new"), ("SCARD", "k")]
        replies = await at.client.pipeline(*reads, ("SADD", "k", "new"), *reads)
        assert replies == [1, 0, 100, 1, 1, 1, 101]


async def test_updates_spanning_batches_are_applied_once():
    async with front_end() as at:
        for names in NAMES[:20], NAMES[20:23]:
            added = await at.client.pipeline(*[("SADD", key, *names) for key in range(20)])
            assert added == [len(names)] * 20


async def test_console_report_has_first_members_and_count(monkeypatch):
    monkeypatch.setattr(key_copies, "EXCERPT_BYTES_MAX", 1000)
    async with front_end() as at, serving_client(at.node) as http:
        await at.client.ask("ZADD", "k", *(word for pair in enumerate(NAMES) for word in pair))
        response = await http.get(key_report_path("copies", Key(*DATABASES[0], b"k")))
        [sibling] = json.loads(response.body)["siblings"]
        assert (sibling["members"], sibling["is_whole"]) == (100, False)
        assert b64decode(sibling["body_base64"]).startswith(b'{"m0":0,"m1":1')


async def test_srandmember_is_uniform_and_spop_takes_each_member_once():
    async with front_end() as at:
        await at.client.ask("SADD", "k", *NAMES[:20])
        drawn = await at.client.pipeline(*[("SRANDMEMBER", "k", 10)] * 100)
        assert {len(set(some)) for some in drawn} == {10}
        times = Counter(name for some in drawn for name in some)
        assert (len(times), min(times.values()) > 20) == (20, True)
        await at.client.ask("SADD", "k", *NAMES)
        popped = await at.client.pipeline(*[("SPOP", "k", count) for count in (1, 40, 3, 99)])
        assert sorted(name.decode() for some in popped for name in some) == sorted(NAMES)


async def test_commands_processed_in_batches_return_correct_replies(monkeypatch):
    monkeypatch.setattr(bulk, "PLAIN_AT_ONCE_MAX", 10)
    async with front_end() as at:
        pushes = ("RPUSH", "l", *NAMES[:30]), ("LPUSH", "l", *NAMES[:30]), ("LRANGE", "l", 28, 31)
        assert await at.client.pipeline(*pushes) == [30, 60, [b"m1", b"m0", b"m0", b"m1"]]
        await at.client.pipeline(("EXPIRE", "l", 99), ("SET", "new", 1), ("RENAME", "l", "new"))
        moved = ("LLEN", "new"), ("LINDEX", "new", 28), ("PERSIST", "new")
        assert await at.client.pipeline(*moved) == [60, b"m1", 1]
        assert await at.client.ask("SADD", "k", *NAMES, "m1") == 100
        anew = ("EXPIRE", "k", 99), ("SREM", "k", *NAMES, "m1"), ("SADD", "k", *NAMES), ("TTL", "k")
        assert await at.client.pipeline(*anew) == [1, 100, 100, -1]


async def test_large_trim_in_script_is_applied_once():
    script = (
        "redis.call('ZINCRBY', KEYS[1], 1000, 'm0')"
        " return redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, 45)"
    )
    async with front_end() as at:
        await at.client.ask("ZADD", "k", *(word for pair in enumerate(NAMES) for word in pair))
        assert await at.client.ask("EVAL", script, 1, "k") == 45
        assert await at.client.pipeline(("ZSCORE", "k", "m0"), ("ZCARD", "k")) == [b"1000", 55]


async def test_large_keys_cannot_grow_in_sloppy_database():
    async with front_end() as at:
        await at.client.pipeline(("SADD", "k", *NAMES), ("SADD", "k", "a", "b"))
        await at.node.bucket_properties.change(DATABASES[0], {"sloppy_quorum": True})
        assert "sloppy_quorum" in await at.client.ask("SADD", "k", "c")
        assert await at.client.pipeline(("SREM", "k", "a"), ("SCARD", "k")) == [1, 101]


async def test_sets_and_maps_are_paginated_over_http(tmp_path):
    async with front_end() as at, serving(at.node) as server, serving_client(at.node) as http:
        at.url = f"http://127.0.0.1:{server.port}"
        for kind in "set", "map":
            properties = json.dumps({"datatype": kind, "sloppy_quorum": False})
            assert (await run(at, "bucket-type", "create", kind, properties)).exit_code == 0
            assert (await run(at, "bucket-type", "activate", kind)).exit_code == 0
        async with Client([at.url], direct=False) as client:
            users = client.bucket("b", bucket_type="set").set("k")
            await users.add(*NAMES)
            await users.add("a&b; c+", "gone")
            await users.remove("gone")
            assert [await users.contains(name) for name in ("a&b; c+", "gone")] == [True, False]
            with pytest.raises(BadRequest, match="continuation"):
                await users.get()
            shown = set((page := await users.page(max_results=30)).value)
            while page.continuation:
                shown |= (page := await users.page(page.continuation, max_results=30)).value
            assert (shown, await users.count()) == ({*NAMES, "a&b; c+"}, 101)

            visits = client.bucket("b", bucket_type="map").map("k")
            await visits.update(dict.fromkeys(NAMES, Increment(2)))
            await visits.update({"m1": None, "m2": Increment(1)})
            assert (await visits.fields("m1", "m2")).value == {"m2": 3}

        path, as_json = "/types/set/buckets/b/datatypes/k", {"Content-Type": "application/json"}
        response = await http.ask("POST", f"{path}?returnbody=true", as_json, b'{"add":"new"}')
        assert (response.status, json.loads(response.body)["count"]) == (200, 102)
        for wrong in "max_results=0", "continuation=x", "member=a&max_results=1":
            assert (await http.get(f"{path}?{wrong}")).status == 400
        await run(at, "export", "b", str(file := tmp_path / "k.jsonl"), "--type", "set")
        assert all(name in file.read_text() for name in NAMES)
        assert (await http.ask("DELETE", "/types/set/buckets/b/keys/k", {})).status == 204
        assert (await http.get(path)).status == 404


async def test_page_is_limited_by_member_size(monkeypatch):
    monkeypatch.setattr(order, "PAGE_BYTES", 5000)
    async with front_end() as at:
        await at.client.ask("HSET", "k", *(word for name in NAMES for word in (name, "")))
        _, first = await at.client.ask("HSCAN", "k", 0, "COUNT", 10)
        await at.client.ask("HSET", "k", *(word or "v" * 3000 for word in first))
        _, page = await at.client.ask("HSCAN", "k", 0, "COUNT", 10)
        assert len(page[::2]) == 2
