"""A small command cannot ask for a reply of any size or cost."""

from dynamo.core.datatypes import updates
from dynamo.features.redis.server import plans
from tests.support.redis_client import front_end

MIB = 2**20


async def test_repeated_key_counts_toward_reply_size_each_time():
    async with front_end(object_bytes_max=MIB, queued_bytes_max=MIB) as at:
        await at.client.ask("SADD", "k", *(b"%0200d" % number for number in range(1000)))
        *_, few = await at.client.pipeline(("MULTI",), *[("SMEMBERS", "k")] * 2, ("EXEC",))
        *_, many = await at.client.pipeline(("MULTI",), *[("SMEMBERS", "k")] * 100, ("EXEC",))
        *_, sizes = await at.client.pipeline(("MULTI",), *[("SCARD", "k")] * 100, ("EXEC",))
        assert ([len(members) for members in few], sizes) == ([1000] * 2, [1000] * 100)
        assert many.startswith("UNSUPPORTED the responses would exceed")
        assert at.api.memory.reserved_bytes == 0


async def test_expensive_reply_is_rejected_with_unknown_outcome_after_write(monkeypatch):
    monkeypatch.setattr(plans, "REPLY_STEPS_MAX", 10_000)
    scans = [("SSCAN", "k", 0, "MATCH", "none")] * 100
    async with front_end() as at:
        await at.client.ask("SADD", "k", *range(1000))
        *_, read = await at.client.pipeline(("MULTI",), *scans, ("EXEC",))
        *_, written = await at.client.pipeline(("MULTI",), ("INCR", "n"), *scans, ("EXEC",))
        assert read.startswith("UNSUPPORTED the reply is too expensive")
        assert written.startswith("ERR outcome unknown")
        assert [page for _, page in await at.client.pipeline(*scans)] == [[]] * 100


async def test_expensive_program_is_rejected_without_effect(monkeypatch):
    monkeypatch.setattr(plans, "REPLY_STEPS_MAX", 10_000)
    store = ("SUNIONSTORE", "copy", "k")
    async with front_end() as at:
        await at.client.ask("SADD", "k", *range(100))
        *_, many = await at.client.pipeline(("MULTI",), *[store] * 20, ("EXEC",))
        assert "too many members" in many
        assert await at.client.ask("EXISTS", "copy") == 0
        assert await at.client.pipeline(*[store] * 20) == [100] * 20
        assert await at.client.ask(*store, *["k"] * 1000) == 100


async def test_only_expensive_patterns_are_rejected_for_large_member():
    async with front_end() as at:
        await at.client.ask("SADD", "k", b"a" * MIB)
        for cheap in ("a?" * 500 + "*b", "*" + "a?" * 500 + "b", "*" + "a" * 1000 + "b*"):
            assert await at.client.ask("SSCAN", "k", 0, "MATCH", cheap) == [b"0", []]
        assert (
            await at.client.ask("SSCAN", "k", 0, "MATCH", "*" + "a?" * 500 + "b*")
        ).code == "UNSUPPORTED"


async def test_pipelined_reads_share_value_and_see_intervening_writes():
    looks = [("SISMEMBER", "k", "new")] * 30
    async with front_end(object_bytes_max=MIB, queued_bytes_max=MIB) as at:
        await at.client.ask("SADD", "k", *range(1000))
        replies = await at.client.pipeline(*looks, ("SADD", "k", "new"), *looks)
        assert replies == [0] * 30 + [1] * 31


async def test_excessive_appends_are_rejected_without_effect(monkeypatch):
    monkeypatch.setattr(updates, "APPENDED_BYTES_MAX", 100 * MIB)
    async with front_end() as at:
        await at.client.ask("SET", "k", bytes(MIB))
        *_, done = await at.client.pipeline(("MULTI",), *[("APPEND", "k", "a")] * 200, ("EXEC",))
        assert done.startswith("UNSUPPORTED too many appends")
        assert await at.client.ask("STRLEN", "k") == MIB


async def test_repeated_reads_count_toward_reply_size_once():
    async with front_end(object_bytes_max=MIB, queued_bytes_max=MIB) as at:
        value = b"v" * (MIB // 4)
        writes = [("SET", key, value) for key in "cba"]
        *_, values = await at.client.pipeline(*writes, ("MGET", *"abc"))
        assert values == [value] * 3
        assert at.api.memory.reserved_bytes == 0
