"""A key that is stored in chunks behaves like a key that is stored whole."""

import asyncio
import json

import pytest

from dynamo import Client
from dynamo.api import bulk
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.chunks import workspace
from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.datatypes.members import chunked
from dynamo.core.datatypes.members import selector as selecting
from dynamo.core.datatypes.members.queries import InRange
from dynamo.core.datatypes.operations import ReadKey
from dynamo.core.datatypes.versions import DatatypeVersion, encode_version, pack
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import Key, encode_key
from dynamo.errors import ObjectTooLarge
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.api.services import RedisServices
from dynamo.node.collections import member_reads
from dynamo.node.requests.reads.finality import Finality
from dynamo.node.requests.scope import RequestScope
from dynamo.node.updates.linearizable_reads import LinearizableReads
from tests.support.http_client import serving, serving_client
from tests.support.redis_client import front_end
from tests.unit.commands.running import run

NAMES = sorted(f"m{at}" for at in range(100))
KEY, BUCKET = Key(*DATABASES[0], b"k"), "/types/redis/buckets/0"


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(workspace, "LEAF_BYTES", 64)
    monkeypatch.setattr(workspace, "SLICE_STEPS", 300)


def stored(at):
    return at.node.stores.objects.get(encode_key(KEY))


async def test_bulk_read_returns_members_and_counts_them_toward_size_limit(monkeypatch):
    monkeypatch.setattr(bulk, "BYTES_MAX", 3000)
    async with front_end() as at, serving(at.node) as server:
        await at.client.ask("SADD", "k", *NAMES)
        async with Client([f"http://127.0.0.1:{server.port}"], direct=False) as client:
            [found] = await client.bucket("0", bucket_type="redis").get_many(["k"])
        assert json.loads(found.siblings[0].body) == NAMES
        views = await at.api.bulk.get_many(DATABASES[0], [b"k"] * 3, NO_OPTIONS, 5)
        assert isinstance(views[-1], ObjectTooLarge)


async def test_export_writes_one_record_that_imports_unchanged(tmp_path):
    async with front_end() as at, serving(at.node) as server:
        at.url, file = f"http://127.0.0.1:{server.port}", tmp_path / "k.jsonl"
        assert await at.client.ask("SADD", "k", *range(1100)) == 1100
        await run(at, "export", "0", str(file), "--type", "redis")
        assert len(file.read_text().splitlines()) == 1
        again = await run(at, "import", "0", str(file), "--type", "redis")
        assert (again.exit_code, "--replace" in again.output) == (0, False)


async def test_absent_members_do_not_count_toward_limit(monkeypatch):
    monkeypatch.setattr(chunked, "NAMED_MAX", 300)
    monkeypatch.setattr(chunked, "SELECTED_MAX", 100)
    async with front_end() as at:
        await at.client.ask("SADD", "k", *NAMES)
        assert await at.client.ask("SMISMEMBER", "k", *range(400), "m1") == [0] * 400 + [1]
        changes = ("SREM", "k", "m0"), ("SREM", "k", *range(400), "m0", "m1"), ("SADD", "k", 1)
        replies = await at.client.pipeline(("MULTI",), *changes, ("SMEMBERS", "k"), ("EXEC",))
        assert replies[-1] == [1, 1, 1, [b"1", *map(str.encode, NAMES[2:])]]
        assert "more than 300" in await at.client.ask("SADD", "k", *range(400))
        await at.client.ask("SADD", "k", *range(100))
        assert "more than 300" in await at.client.ask("SMISMEMBER", "k", *range(400))


async def test_key_emptied_by_merged_siblings_does_not_exist():
    async with front_end() as at, serving_client(at.node) as http:
        await at.node.bucket_properties.change(DATABASES[0], {"r": 1, "w": 1})
        await at.client.ask("SADD", "k", *NAMES)
        seen, its = (
            decode_siblings(stored(at)).version_vector(),
            at.node.properties.properties_of(DATABASES[0]),
        )
        await at.client.ask("SREM", "k", "m1")
        tombstone = encode_version(DatatypeVersion(seen), 1)
        await at.node.coordinator.put(
            KEY, tombstone, seen, its.write_quorum(), its.conflicts, RequestScope(5)
        )
        assert root_chunk_ids_in_encoded(stored(at))
        asked = ("EXISTS", "k"), ("DBSIZE",), ("KEYS", "*"), ("KEYS", "k*")
        replies = await at.client.pipeline(*asked)
        listed = json.loads((await http.get(f"{BUCKET}/index/$bucket/_")).body)["keys"]
        if_new = {"Content-Type": "text/plain", "If-None-Match": "*"}
        put = await http.ask("PUT", f"{BUCKET}/keys/k?as_object=true", if_new, b"new")
        assert (replies, listed, put.status) == ([0, 0, [], []], [], 204)


async def test_http_delete_honors_if_match():
    async with front_end() as at, serving_client(at.node) as http:
        await at.client.ask("SADD", "k", *NAMES)
        stale = (await http.get(f"{BUCKET}/keys/k")).headers["etag"]
        await at.client.ask("SADD", "k", "more")
        current = (await http.get(f"{BUCKET}/keys/k")).headers["etag"]
        for tag, status, count in ((stale, 412, 1), (current, 204, 0)):
            deleted = await http.ask("DELETE", f"{BUCKET}/keys/k", {"If-Match": tag})
            assert (deleted.status, await at.client.ask("EXISTS", "k")) == (status, count)


async def test_concurrent_large_reads_are_limited(monkeypatch):
    growing, counts, advance = set(), [], selecting.MemberSelector.advance

    def watched(selector, **options):
        if selector.size_bytes > 500:
            growing.add(selector)
        counts.append(len(growing))
        if is_done := advance(selector, **options):
            growing.discard(selector)
        return is_done

    monkeypatch.setattr(member_reads, "UNQUEUED_MEMBERS_BYTES_MAX", 500)
    monkeypatch.setattr(selecting.MemberSelector, "advance", watched)
    async with front_end() as at:
        await at.client.ask("SADD", "k", *NAMES)
        views = await asyncio.gather(
            *(at.api.objects.get(KEY, NO_OPTIONS, RequestScope(5)) for _ in range(6))
        )
        assert ({len(view.content.value) for view in views}, max(counts)) == ({100}, 2)


async def test_read_of_several_time_slices_selects_each_member_once(monkeypatch):
    selected = []

    def record(group):
        selected.extend(name.decode() for name, _ in group)
        return pack(group)

    async with front_end() as at:
        await at.client.ask("SADD", "k", *NAMES)
        monkeypatch.setattr(selecting, "pack", record)
        assert sorted(await at.client.ask("SMEMBERS", "k")) == [*map(str.encode, NAMES)]
    assert sorted(selected) == NAMES


@pytest.mark.parametrize("is_ordered_read", [False, True])
async def test_read_reserves_memory_for_the_selected_values(monkeypatch, is_ordered_read):
    value = bytes(10_000)
    async with front_end() as at:
        await at.client.ask("RPUSH", "k", *[value] * 20)
        if is_ordered_read:
            monkeypatch.setattr(
                LinearizableReads, "finality_of", lambda *_: Finality.NEEDS_COORDINATOR
            )
        memory = at.api.new_answer_memory()
        await at.api.installed[RedisServices].operations.run(
            [(KEY, [ReadKey(InRange(None, count=10))])], 5, memory
        )
        assert 10 * len(value) < memory.size_bytes < 11 * len(value)
        memory.release()
