"""Import and export of collections that are too large for a single response."""

import asyncio
import itertools
import json
import random
import re
import time
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from dynamo.core.chunks.workspace import ChunkWorkspace
from dynamo.core.datatypes.members import selector
from dynamo.core.ids import Dot
from dynamo.features.dumps.commands.transfer.collection_spool import SpooledCollection
from dynamo.features.dumps.commands.transfer.instants import parse_timestamp_s
from dynamo.features.dumps.commands.transfer.large_keys import LargeKeyTransfer
from dynamo.features.dumps.commands.transfer.pacing import ImportPacer
from dynamo.features.dumps.commands.transfer.requests import TransferClient
from tests.conformance.redis.import_servers import both
from tests.unit.commands.running import run

NAMES = [b"\xff", b"\\xff", *(b"m%d" % at for at in range(10_000))]
READS = [
    ("ZRANGE", "z", 5000, 5050, "WITHSCORES"),
    ("ZINCRBY", "z", 0.5, "m7"),
    ("ZREVRANK", "z", "m7"),
    ("HMGET", "h", *NAMES[:3]),
    ("SREM", "s", *NAMES[:3]),
    ("SCARD", "s"),
    ("RPUSH", "l", "last"),
    ("LPOP", "l", 3),
]


async def test_large_collections_round_trip_from_redis_through_file(tmp_path):
    file = tmp_path / "keys.csv"
    async with both(tmp_path, wall_ms=lambda: round(1000 * time.time())) as at:
        await at.old.pipeline(
            ("ZADD", "z", *(word for n, name in enumerate(NAMES) for word in (n % 77 - 9, name))),
            ("HSET", "h", *(word for name in NAMES for word in (name, name[::-1]))),
            ("SADD", "s", *NAMES),
            ("RPUSH", "l", *NAMES),
            ("EXPIRE", "z", 600),
        )
        await at.new.pipeline(("SET", "h", "deleted"), ("DEL", "h"))
        done = await at.imports()
        assert (done.exit_code, "4 keys are equal" in done.stdout) == (0, True), done.output
        for verb, database in ("export", "0"), ("import", "1"):
            done = await run(at, verb, database, str(file), "--type", "redis")
            assert (done.exit_code, "4 keys" in done.output) == (0, True), done.output
        expected = await at.old.pipeline(*READS)
        for database in 0, 1:
            await at.new.ask("SELECT", database)
            assert await at.new.pipeline(*READS) == expected
            assert await at.new.ask("TTL", "z") == pytest.approx(600, abs=120)


async def test_import_verifies_chunked_collections_that_fit_in_one_response(tmp_path):
    pairs = [word for pair in enumerate(NAMES[:500]) for word in pair]
    async with both(tmp_path) as at:
        await at.old.pipeline(*[(verb, verb, *pairs) for verb in ("ZADD", "HSET", "SADD", "RPUSH")])
        done = await at.imports()
        assert (done.exit_code, "4 keys are equal" in done.stdout) == (0, True), done.output


async def test_one_differing_member_is_found_and_replaced(tmp_path):
    async with both(tmp_path) as at:
        await at.old.ask("SADD", "s", *NAMES)
        assert (await at.imports()).exit_code == 0
        await at.new.pipeline(("SREM", "s", "m1"), ("SADD", "s", "other"))
        kept = await at.imports("--merge")
        assert (kept.exit_code, "1 key differs" in kept.stdout) == (1, True), kept.output
        assert (await at.imports("--merge", "--replace")).exit_code == 0
        assert await at.new.ask("SMISMEMBER", "s", "m1", "other") == [1, 0]


@pytest.mark.parametrize(
    "second", [{"key": "other"}, {"content_type": "text/plain"}, {"value": "[]"}, {"parts": 3}]
)
async def test_import_stores_nothing_for_key_with_mismatched_parts(tmp_path, second):
    part = {"key": "s", "value": '["a"]', "content_type": "application/riak_set", "parts": 2}
    (file := tmp_path / "keys.jsonl").write_text(f"{json.dumps(part)}\n{json.dumps(part | second)}")
    async with both(tmp_path) as at:
        done = await run(at, "import", "0", str(file), "--type", "redis")
        assert (done.exit_code, "line" in done.output) == (1, True), done.output
        assert await at.new.ask("EXISTS", "s") == 0


def test_importing_large_member_does_not_build_excess_chunks():
    collection = SpooledCollection(dict.fromkeys(NAMES[:1000], b"") | {b"large": bytes(2**19)})
    with patch.object(
        ChunkWorkspace, "make_chunk", autospec=True, side_effect=ChunkWorkspace.make_chunk
    ) as make:
        root = collection.build_tries(Dot(b"importer", 1), 0).members
    assert root.count == 1001
    assert make.call_count < 2 * len([*collection.chunks([root.id])])


async def test_slow_large_key_does_not_extend_ttl_of_other_keys(tmp_path, monkeypatch):
    def taking_a_minute(right):
        def slow(*arguments, **options):
            result = right(*arguments, **options)
            delays_s.append(60)
            return result

        return slow

    delays_s, clock_s, file = [], time.time, tmp_path / "keys.jsonl"
    monkeypatch.setattr(time, "time", lambda: clock_s() + sum(delays_s))
    monkeypatch.setattr(selector, "SELECTED_MAX", 1)
    for name in "store", "read_pages":
        monkeypatch.setattr(
            LargeKeyTransfer, name, taking_a_minute(getattr(LargeKeyTransfer, name))
        )
    at_s, part = round(time.time()) + 3600, {"content_type": "application/riak_set", "parts": 2}
    records = [{"key": "object", "value": "", "object": True}, {"key": "text", "value": ""}]
    records += [{"key": key, "value": [member], **part} for key in "st" for member in "ab"]
    file.write_text("\n".join(json.dumps(one | {"expires_at": at_s}) for one in records))
    monkeypatch.setattr("dynamo.features.dumps.commands.transfer.importer.PAGES_AT_ONCE", 1)
    async with both(tmp_path, wall_ms=lambda: round(1000 * time.time())) as at:
        for verb in ["import"], ["export", "--overwrite"]:
            done = await run(at, *verb, "0", str(file), "--type", "redis")
            assert done.exit_code == 0, done.output
    exported = map(json.loads, file.read_text().splitlines())
    late = {
        one["key"]: round((parse_timestamp_s(one["expires_at"]) - at_s) / 60) for one in exported
    }
    assert late == {"object": 0, "text": 0, "s": 0, "t": 0}


async def test_import_keeps_key_created_during_chunk_upload(tmp_path, monkeypatch):
    def after_a_push(collection, roots):
        asyncio.run_coroutine_threadsafe(at.new.ask("RPUSH", "l", "job"), loop).result()
        return chunks(collection, roots)

    loop, chunks = asyncio.get_running_loop(), SpooledCollection.chunks
    monkeypatch.setattr(SpooledCollection, "chunks", after_a_push)
    part = {"key": "l", "value": ["a"], "content_type": "application/riak_list", "parts": 2}
    (file := tmp_path / "keys.jsonl").write_text(2 * f"{json.dumps(part)}\n")
    async with both(tmp_path) as at:
        done = await run(at, "import", "0", str(file), "--type", "redis")
        assert await at.new.ask("LRANGE", "l", 0, -1) == [b"job"]
        assert "imported 0 keys" in done.output


@pytest.mark.parametrize("had_key", [False, True])
@pytest.mark.parametrize(
    ("kind", "value", "write", "read"),
    [
        ("hash", {"a": "1"}, ("HSET", "k", "a", "2"), ("HGET", "k", "a")),
        ("zset", {"a": 9}, ("ZADD", "k", 2, "a"), ("ZSCORE", "k", "a")),
        ("list", ["a"], ("RPUSH", "k", "2"), ("LINDEX", "k", 0)),
        ("set", ["a"], ("SET", "k", "2"), ("GET", "k")),
    ],
)
async def test_import_keeps_write_that_follows_its_last_check(
    tmp_path, monkeypatch, kind, value, write, read, had_key
):
    def store_after_a_write(self, key, collection, found, ttl_s, is_wanted, **options):
        def check_then_write():
            assert is_wanted()
            written.append(asyncio.run_coroutine_threadsafe(at.new.ask(*write), loop).result())
            return True

        return store(self, key, collection, found, ttl_s, check_then_write, **options)

    loop, store, written = asyncio.get_running_loop(), LargeKeyTransfer.store, []
    monkeypatch.setattr(LargeKeyTransfer, "store", store_after_a_write)
    part = {"key": "k", "value": value, "content_type": f"application/riak_{kind}", "parts": 2}
    (file := tmp_path / "keys.jsonl").write_text(2 * f"{json.dumps(part)}\n")
    async with both(tmp_path) as at:
        if had_key:
            await at.new.pipeline(write, ("DEL", "k"))
        done = await run(at, "import", "0", str(file), "--type", "redis")
        assert written, done.output
        assert await at.new.ask(*read) == b"2"
        assert "imported 0 keys" in done.output


async def test_collection_over_object_size_limit_survives_export_and_import(tmp_path):
    async with both(tmp_path, object_bytes_max=2**16) as at:
        for field in range(10):
            await at.new.ask("HSET", "h", field, "v" * 10_000)
        for verb, database in ("export", "0"), ("import", "1"):
            done = await run(at, verb, database, str(tmp_path / "keys.jsonl"), "--type", "redis")
            assert done.exit_code == 0, done.output
        await at.new.ask("SELECT", 1)
        assert await at.new.ask("HVALS", "h") == [b"v" * 10_000] * 10


async def test_rate_covers_copying_verifying_and_chunks(tmp_path, monkeypatch):
    batches = []
    monkeypatch.setattr(ImportPacer, "wait_to_send", lambda _, keys: batches.append(keys))
    async with both(tmp_path) as at:
        await at.old.pipeline(*[("SET", number, "v") for number in range(7)])
        assert (await at.imports("--rate", "100")).exit_code == 0
        assert batches == [5, 2, 5, 2]
        batches.clear()
        await at.old.pipeline(("FLUSHALL",), ("SADD", "s", *NAMES))
        assert (await at.imports("--merge", "--rate", "100")).exit_code == 0
        assert max(batches) == 5


async def test_progress_is_shown_within_a_large_collection(tmp_path, monkeypatch):
    monkeypatch.setattr(ImportPacer, "wait_to_send", lambda _, keys: None)
    clock = SimpleNamespace(monotonic=itertools.count(step=10).__next__)
    monkeypatch.setattr("dynamo.commands.progress.time", clock)
    async with both(tmp_path) as at:
        await at.old.ask("SADD", "s\x1b", *NAMES)
        done = await at.imports("--rate", "8")
    assert done.exit_code == 0, done.output
    shown = re.findall(r"importing 's\\x1b': (\d+) of (\d+) chunks", done.stderr)
    assert len(shown) > 1
    assert shown == [(str(sent), str(len(shown))) for sent in range(1, len(shown) + 1)]
    assert r"reading 's\x1b': 1 page" in done.stderr


@pytest.mark.parametrize("options", [(), ("--replace",)])
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(3, 24))]
)
async def test_racing_write_has_same_result_for_large_and_small_key(
    tmp_path, monkeypatch, seed, options
):
    def write(key):
        commands = [(verb, key, *rest) for verb, *rest in racing]
        asyncio.run_coroutine_threadsafe(at.new.pipeline(*commands), loop).result()

    def store_large(self, key, collection, found, ttl_s, is_wanted, **options):
        def check_then_write():
            result = is_wanted()
            write(key)
            return result

        return right_large(self, key, collection, found, ttl_s, check_then_write, **options)

    def store_small(self, keys, **options):
        for key in keys:
            write(key)
        return right_small(self, keys, **options)

    rng = random.Random(seed)
    kind, value, add, show = [
        ("set", ["a"], ("SADD", "b"), ("SMEMBERS",)),
        ("hash", {"a": "1"}, ("HINCRBY", rng.choice("ab"), 5), ("HGETALL",)),
        ("zset", {"a": 1}, ("ZADD", 2, "b"), ("ZRANGE", 0, -1, "WITHSCORES")),
    ][seed % 3]
    expires = rng.random() < 0.5
    racing = [add, ("EXPIRE", 9000)] if rng.random() < 0.5 else [add]
    if rng.random() < 0.3:
        racing = [add, ("DEL",), *racing]
    loop = asyncio.get_running_loop()
    right_large, right_small = LargeKeyTransfer.store, TransferClient.store_redis_keys
    monkeypatch.setattr(LargeKeyTransfer, "store", store_large)
    monkeypatch.setattr(TransferClient, "store_redis_keys", store_small)
    record = {"value": value, "content_type": f"application/riak_{kind}"}
    if expires:
        record["expires_at"] = round(time.time()) + 1000
    records = [record | {"key": "small"}, *2 * [record | {"key": "large", "parts": 2}]]
    (file := tmp_path / "keys.jsonl").write_text("\n".join(map(json.dumps, records)))
    async with both(tmp_path, wall_ms=lambda: round(1000 * time.time())) as at:
        done = await run(at, "import", "0", str(file), "--type", "redis", *options)
        results = []
        for key in "small", "large":
            members, ttl_s = await at.new.pipeline((show[0], key, *show[1:]), ("TTL", key))
            results.append((members, round(ttl_s / 1000)))
    assert results[1] == results[0]
    assert f"imported {2 if options else 0} keys" in done.output
