"""`dynamo import` and `dynamo export` of a Redis database, as Redis clients see it."""

from types import SimpleNamespace

import pytest

from dynamo import Client, Value
from dynamo.features.dumps.commands.transfer.requests import TransferClient
from tests.support.http_client import serving, serving_client
from tests.support.redis_client import front_end
from tests.unit.commands.running import run


@pytest.fixture
async def at():
    async with front_end() as redis, serving(redis.node) as server:
        yield SimpleNamespace(url=f"http://127.0.0.1:{server.port}", ask=redis.client.ask)


async def imported(at, tmp_path, text, *words):
    (tmp_path / "in").write_text(text)
    return await run(at, "import", "--type", "redis", "0", str(tmp_path / "in"), *words)


@pytest.mark.parametrize("name", ["out.jsonl", "out.csv"])
async def test_each_type_round_trips_with_expiry(at, tmp_path, name):
    await at.ask("SET", "text", b"\xff\0", "EX", "3600")
    await at.ask("SET", "far", "", "EX", "1800000000000")
    await at.ask("INCRBY", "count", "5")
    await at.ask("HSET", "hash", b"\xff", "\\xff", "n", "1")
    await at.ask("SADD", "set", "a", "ä")
    await at.ask("ZADD", "ranks", "0.1", b"\xff", "-inf", "\\xff", "1e300", "z")
    await at.ask("RPUSH", "list", "b", "a", "b")
    await at.ask("RPUSH", "binary list", b"\xff", "", b"\xff")
    await at.ask("EXPIRE", "set", "3600")
    async with Client([at.url]) as client:
        plain = Value(body=b"x", content_type="text/plain")
        await client.bucket("0", bucket_type="redis").put("plain", plain, as_object=True)
    path, ranks = str(tmp_path / name), await at.ask("ZRANGE", "ranks", 0, -1, "WITHSCORES")
    assert (await run(at, "export", "--type", "redis", "0", path)).exit_code == 0
    await at.ask("HSET", "hash", "later", "1")
    await at.ask("EXPIRE", "hash", "5")
    for database, *words in (("0", "--replace"), ("1",)):
        assert (await run(at, "import", "--type", "redis", database, path, *words)).exit_code == 0
        await at.ask("SELECT", database)
        assert await at.ask("MGET", "text", "far", "count") == [b"\xff\0", b"", b"5"]
        assert await at.ask("HGETALL", "hash") == [b"n", b"1", b"\xff", b"\\xff"]
        assert await at.ask("SMEMBERS", "set") == [b"a", "ä".encode()]
        assert await at.ask("ZRANGE", "ranks", 0, -1, "WITHSCORES") == ranks
        assert await at.ask("LRANGE", "list", 0, -1) == [b"b", b"a", b"b"]
        assert await at.ask("LRANGE", "binary list", 0, -1) == [b"\xff", b"", b"\xff"]
        assert await at.ask("TYPE", "plain") == "object"
        ttls_s = [await at.ask("TTL", key) for key in ("text", "set", "far", "count", "hash")]
        assert ttls_s[3:] == [-1, -1]
        assert ttls_s[:3] == pytest.approx([3600, 3600, 1800000000000], abs=100, rel=0)
    again = await run(at, "import", "--type", "redis", "1", path)
    assert "9 keys with the same value" in again.stdout
    assert await at.ask("INCR", "count") == 6


async def test_csv_rows_become_redis_strings_unless_objects_flag_is_given(at, tmp_path):
    await imported(at, tmp_path, "key,value\na,1\n", "--ttl", "60")
    await imported(at, tmp_path, "key,value\nb,1\n", "--objects")
    assert [await at.ask("INCR", "a"), await at.ask("TTL", "a")] == [2, 60]
    assert await at.ask("TYPE", "b") == "object"


async def test_null_is_imported_as_string_with_warning(at, tmp_path):
    lines = '{"key":"a","value":"null"}\n{"key":"b","value":null}\n{"key":"c","value":null}\n'
    for words in ((), ("--key", "key", "--value", "value")):
        [warning] = (await imported(at, tmp_path, lines, *words)).stderr.splitlines()
        assert "line 2" in warning
    assert await at.ask("MGET", "a", "b") == [b"null", b"null"]
    assert (await imported(at, tmp_path, lines, "--objects")).stderr == ""


async def test_import_keeps_concurrent_write(at, tmp_path, monkeypatch):
    def line(key, value, kind="text/plain"):
        return f'{{"key":"{key}","value":{value},"content_type":"{kind}"}}\n'

    store = TransferClient.store_redis_keys

    def overtaken(self, keys, given, w):
        store(self, keys, lambda _: type(given(keys[0]))(b"first"), w)
        return store(self, keys, given, w)

    monkeypatch.setattr(TransferClient, "store_redis_keys", overtaken)
    done = await imported(at, tmp_path, line("a", 1) + line("b", [1], "application/riak_set"))
    assert "skipped 2 keys with a different value" in done.stdout
    assert await at.ask("MGET", "a", "b") == [b"first", b"first"]


async def test_console_edit_keeps_key_expiry():
    async with front_end() as redis, serving_client(redis.node) as client:
        ask = redis.client.ask

        async def edit(key, body):
            return (
                await client.ask("POST", f"/types/redis/buckets/0/redis/{key}", (), body)
            ).status

        await ask("SET", "text", "old", "EX", "3600")
        await ask("HSET", "hash", "a", "1", "b", "2")
        await ask("SADD", "set", "a")
        for key, body, status in [
            ("text", b'{"set":"x","if_equal":"b2xk"}', 204),
            ("text", b'{"set":"y","if_equal":"b2xk"}', 412),
            ("text", b'{"if_equal":"b2xk"}', 400),
            ("text", b'{"set":"new"}', 204),
            ("hash", b'{"field":"a","set":""}', 204),
            ("hash", b'{"field":"b"}', 204),
            ("set", b'{"add":"b"}', 204),
            ("set", b'{"remove":"a"}', 204),
            ("set", b'{"remove":"a"}', 412),
            ("ranks", b'{"member":"a","score":1}', 204),
            ("ranks", b'{"member":"b","score":2.5}', 204),
            ("ranks", b'{"member":"a"}', 204),
            ("ranks", b'{"score":1}', 400),
            *[("list", b'{"append":"%c"}' % text, 204) for text in b"aba"],
            ("list", b'{"element":"a"}', 204),
            ("list", b'{"element":"c"}', 412),
            ("gone", b'{"set":"x"}', 412),
            ("text", b'{"add":"x"}', 400),
            ("set", b'{"add":"x","set":"y"}', 400),
            ("set", b'{"add":"\xff"}', 400),
        ]:
            assert await edit(key, body) == status, body
        assert await ask("LRANGE", "list", 0, -1) == [b"b", b"a"]
        assert await ask("ZRANGE", "ranks", "0", "-1", "WITHSCORES") == [b"b", b"2.5"]
        assert (await ask("GET", "text"), await ask("TTL", "text") > 0) == (b"new", True)
        assert (await ask("HGETALL", "hash"), await ask("SMEMBERS", "set")) == ([b"a", b""], [b"b"])


async def test_import_shows_the_warning_about_another_charset(at, tmp_path):
    record = '{"key":"k","value":"\\u00e9","content_type":"text/plain; charset=latin1"}'
    result = await imported(at, tmp_path, record, "--objects")
    assert result.exit_code == 0
    assert result.stderr.count("value_base64") == 1
