"""`dynamo import --from` with a real `redis-server`."""

from contextlib import closing

import pytest

from dynamo.features.dumps.commands.transfer.from_redis.discovery import TopologyDiscovery
from dynamo.features.dumps.commands.transfer.from_redis.url import parse_url
from tests.conformance.redis.import_servers import both
from tests.conformance.redis.real_server import redis_server


async def test_import_copies_all_databases_types_and_ttls_idempotently(tmp_path):
    reads = [
        ("GET", b"\xff"),
        ("GET", "empty"),
        ("HMGET", "hash", b"\xff", "\\xff"),
        ("LRANGE", "list", 0, -1),
        ("SMISMEMBER", "set", 1, 2, 3),
        ("SELECT", 15),
        ("ZRANGE", "ranks", 0, -1, "WITHSCORES"),
        ("MGET", *range(60)),
    ]
    async with both(tmp_path) as at:
        await at.old.pipeline(
            ("SET", b"\xff", b"\0\xfe", "EX", 3600),
            ("SET", "empty", ""),
            ("HSET", "hash", b"\xff", 1, "\\xff", 2),
            ("SADD", "set", 1, 2),
            ("RPUSH", "list", 2, b"\xff", 2, 1),
            ("SELECT", 15),
            ("ZADD", "ranks", 0.1, "a", "-inf", "b", 1e300, "c"),
            ("EXPIRE", "ranks", 600),
            *[("SET", number, "v" * 5000) for number in range(60)],  # several requests
            ("SELECT", 0),
        )
        assert (await at.imports("--dry-run")).exit_code == 0
        assert await at.new.ask("DBSIZE") == 0
        for summary in ("imported 66 keys", "skipped 66 keys with the same value"):
            done = await at.imports("--merge")
            assert (done.exit_code, summary in done.stdout) == (0, True), done.output
        assert await at.new.pipeline(*reads) == await at.old.pipeline(*reads)
        assert await at.new.ask("TTL", "ranks") == pytest.approx(600, abs=60)


@pytest.mark.parametrize("options", [(), ("--replace",)])
@pytest.mark.parametrize("ended_in", ["old", "new"])
async def test_second_import_neither_keeps_nor_revives_ended_session(tmp_path, ended_in, options):
    async with both(tmp_path) as at:
        await at.old.pipeline(("SET", "ended", 1), ("SET", "open", 1))
        assert (await at.imports()).exit_code == 0
        await getattr(at, ended_in).ask("DEL", "ended")
        await at.old.ask("SET", "late", 1)
        before = sorted(await at.new.ask("KEYS", "*"))

        refused = await at.imports(*options)
        assert (refused.exit_code, "database 0" in refused.stderr) == (1, True), refused.output
        preview = await at.imports("--dry-run")
        assert (preview.exit_code, "--merge" in preview.stderr) == (0, True), preview.output
        assert sorted(await at.new.ask("KEYS", "*")) == before

        await at.new.pipeline(("FLUSHDB",), ("SELECT", 1), ("SET", "unrelated", 1), ("SELECT", 0))
        assert (await at.imports()).exit_code == 0
        assert sorted(await at.new.ask("KEYS", "*")) == sorted(await at.old.ask("KEYS", "*"))


async def test_importing_empty_database_lists_databases_that_have_keys(tmp_path):
    async with both(tmp_path) as at:
        await at.old.pipeline(("SELECT", 7), ("SET", "k", 1))
        done = await at.imports(path="/0")
        assert (done.exit_code, done.stderr.split()[-1]) == (0, "7")
        assert await at.new.pipeline(("DBSIZE",), ("SELECT", 7), ("DBSIZE",)) == [0, "OK", 0]


async def test_unsupported_keys_are_reported_before_any_write(tmp_path):
    async with both(tmp_path, "--databases", 20, object_bytes_max=2**16) as at:
        await at.old.pipeline(
            ("SET", "fine", 1),
            ("XADD", "jobs", "*", "n", 1),
            ("SET", "", 1),
            ("SET", "huge", "v" * 2**16),
            ("HSET", "wide", "f", "v" * 2**18),
            ("SELECT", 17),
            ("SET", "beyond", 1),
        )
        refused = await at.imports()
        assert (refused.exit_code, await at.new.ask("DBSIZE")) == (1, 0)
        for name in ("jobs", '""', "huge", "wide", "beyond"):
            assert name in refused.stdout
        assert (await at.imports("--skip-unsupported")).exit_code == 0
        assert (await at.imports("0", "--merge", path="/17")).exit_code == 0
        assert sorted(await at.new.ask("KEYS", "*")) == [b"beyond", b"fine"]


async def test_size_limit_applies_per_member(tmp_path):
    async with both(tmp_path, object_bytes_max=2**16) as at:
        texts = [f"{number:2000}" for number in range(200)]
        await at.old.pipeline(
            ("HSET", "read whole", *texts[:40]),
            ("RPUSH", "paged", *texts),
            ("SADD", "wide", *texts, "v" * 2**17),
        )
        done = await at.imports("--skip-unsupported")
        assert (done.exit_code, "1 key (wide)" in done.stdout) == (0, True)
        assert await at.new.pipeline(("HLEN", "read whole"), ("LLEN", "paged")) == [20, 200]


async def test_comparison_reports_differences_and_replace_fixes_them(tmp_path):
    async with both(tmp_path) as at:
        await at.old.pipeline(("SET", "text", 1), ("SET", "ttl", 1, "EX", 600), ("SADD", "kind", 1))
        await at.new.pipeline(("MSET", "text", 2, "ttl", 1, "kind", '["1"]', "further", 1))
        kept = await at.imports("--merge")
        assert (kept.exit_code, "3 keys differ" in kept.stdout) == (1, True), kept.output
        replaced = await at.imports("--merge", "--replace")
        assert (replaced.exit_code, "further" in replaced.stdout) == (0, True)


async def test_import_works_with_read_only_user_and_hides_password(tmp_path, monkeypatch):
    async with both(tmp_path) as at:
        await at.old.pipeline(
            ("HSET", "hash", "f", 1),
            ("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read", "+@connection"),
            ("CONFIG", "SET", "requirepass", "other"),
        )
        for login, path in (("", ""), ("reader:secret2@", ""), ("reader:secret@", "/x")):
            refused = await at.imports(login=login, path=path)
            assert (refused.exit_code > 0, "secret" in refused.output) == (True, False)
            assert "password" in refused.output
        monkeypatch.setenv("REDISCLI_AUTH", "secret")
        assert (await at.imports(login="reader@")).exit_code == 0
        assert await at.new.ask("HGET", "hash", "f") == b"1"


def test_pipeline_tolerates_key_that_changed_type(tmp_path):
    with (
        redis_server(tmp_path) as port,
        closing(TopologyDiscovery(parse_url(f"redis://127.0.0.1:{port}"))) as discovery,
    ):
        [(server, _)] = discovery.discover_topology().shards
        assert server.send_pipeline([("SADD", "k", 1), ("HLEN", "k")], int | None) == [1, None]
