"""Collections that no single answer holds: from Redis, to a file, and back."""

import json
import time

import pytest

from tests.conformance.redis.real_server import needs_redis
from tests.conformance.test_redis_import import both
from tests.unit.commands.running import run

pytestmark = needs_redis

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


async def test_each_kind_moves_from_redis_and_through_a_file(tmp_path):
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


async def test_chunked_keys_that_fit_one_answer_compare_equal(tmp_path):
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
        kept = await at.imports()
        assert (kept.exit_code, "1 key differs" in kept.stdout) == (1, True), kept.output
        assert (await at.imports("--replace")).exit_code == 0
        assert await at.new.ask("SMISMEMBER", "s", "m1", "other") == [1, 0]


@pytest.mark.parametrize(
    "second", [{"key": "other"}, {"content_type": "text/plain"}, {"value": "[]"}, {"parts": 3}]
)
async def test_nothing_is_stored_of_a_key_whose_parts_do_not_fit(tmp_path, second):
    part = {"key": "s", "value": '["a"]', "content_type": "application/riak_set", "parts": 2}
    (file := tmp_path / "keys.jsonl").write_text(f"{json.dumps(part)}\n{json.dumps(part | second)}")
    async with both(tmp_path) as at:
        done = await run(at, "import", "0", str(file), "--type", "redis")
        assert (done.exit_code, "line" in done.output) == (1, True), done.output
        assert await at.new.ask("EXISTS", "s") == 0
