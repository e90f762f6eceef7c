"""Which writes fail a WATCH although they leave the value as it was, compared with Redis."""

from tests.conformance.redis.real_server import redis_server
from tests.support.redis_client import connected, front_end

LATER_S = 4_000_000_000
MANY = " ".join(map(str, range(3000)))

WRITES = {
    "SADD k a b": ["SADD k a", "SADD k a c", "SREM k c", "SPOP k 0", "PERSIST k", "RENAME k k"],
    f"SADD k {MANY}": [f"SADD k {MANY}", "SADD k 7", f"SADD k {MANY} new"],
    "ZADD k 1 a": [
        *("ZADD k 1 a", "ZADD k 2 a", "ZADD k XX CH 1 a", "ZADD k GT 1 a", "ZINCRBY k 0 a"),
        *("ZADD k INCR 0 a", "ZREM k b", "ZREMRANGEBYSCORE k 5 6", "ZREMRANGEBYRANK k 5 6"),
    ],
    f"ZADD k {MANY}": [f"ZADD k {MANY}", "ZADD k 0 1"],
    "HSET k f 1": ["HSET k f 1", "HSETNX k f 2", "HDEL k g", "HINCRBY k f 0"],
    "SET k 1": ["SET k 1", "SET k 2 NX", "INCRBY k 0", "GETEX k", "GETEX k PERSIST"],
    f"SET k 1 EXAT {LATER_S}": [f"EXPIREAT k {LATER_S}", "EXPIRE k 9 NX", "PERSIST k"],
    "RPUSH k a": ["LREM k 0 b", "LSET k 0 a", "LINSERT k BEFORE b c", "LPOP k 0"],
    "DEL k": ["DEL k", "GETDEL k", "EXPIRE k 9", "LPUSHX k a", "LTRIM k 0 1", "SET k 1 XX"],
}


async def replies(client, setup, write):
    commands = ["DEL k", setup, "WATCH k", write, "MULTI", "EXEC"]
    return await client.pipeline(*map(str.split, commands))


async def test_watch_fails_after_the_same_writes_as_in_redis(tmp_path):
    with redis_server(tmp_path) as port:
        async with front_end() as at, connected(port) as real:
            different = [
                write[:30]
                for setup, writes in WRITES.items()
                for write in writes
                if await replies(at.client, setup, write) != await replies(real, setup, write)
            ]
    assert not different


async def test_watch_survives_ltrim_that_removes_nothing():
    """Redis fails this WATCH, although the list is unchanged."""
    async with front_end() as at:
        assert (await replies(at.client, "RPUSH k a", "LTRIM k 0 -1"))[-1] == []
