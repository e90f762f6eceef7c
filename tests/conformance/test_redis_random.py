"""Seeded random commands get the same bytes from a node as from `redis-server` 7.0.

A form is a command whose words in lower case are drawn from `WORDS`; one with `?` may be left out.
The draws avoid what the manual states as different: the score -0, and the order of scans.
With tiny leaves, a key crosses the threshold between the two forms at about three members.
"""

from random import Random

import pytest

from dynamo.core.chunks import workspace
from dynamo.core.datatypes import bulk
from tests.conformance.redis.real_server import redis_server
from tests.search import SEARCH, sized
from tests.support.redis_client import connected, front_end

WORDS = {
    "key": "a a a a b c",
    "member": "m n o p q mm",
    "score": "0 1 1 2 -3 0.1 0.2 .7 -2.5e-3 1e17 1e308 -1e308 5e-324 inf -inf Infinity 0x1.8p1",
    "odd": "nan x 1e999 1e-999 1_0 0x 1e (1 --1 0e-999 0x1p9999",
    "end": "-inf +inf -inf inf (inf (-inf 0 (0 1 (1 2 (2 0.3 (0.1 1e999 ( x",
    "lex": "- - + + [m (m [n (o [mm (mm [ ( m",
    "index": "0 0 1 2 3 -1 -1 -2 -5 9 -99 9223372036854775807 x",
    "adding": "NX XX GT LT CH ch INCR",
    "showing": "WITHSCORES withscores REV BYSCORE LIMIT",
    "amount": "1 -7 4611686018427387904 -4611686018427387904 9223372036854775807",
    "float": "0.1 0.2 -0.3 5.0e3 1e17 .7 3. -1e-20 +2 1e300 -1e300 123456.789 inf nan x 1e",
    "digit": "1 2 3 4 5 6 7 8",
    "small": "0 1 2 -1 -3",
    "none": "0 x",
    "valued": "WITHVALUES withvalues x",
    "element": "x x y z " + "long" * 400,
    "side": "LEFT RIGHT left RIGHT MIN",
    "extreme": "MIN MAX max LEFT",
    "beside": "BEFORE AFTER after ON",
    "finding": "RANK RANK COUNT count MAXLEN",
    "wait": "0.01 0.01 0.01 .002 1e-2 -1 x inf",
    "ranked": "y y z z c",
    "whole": "0 1 2 -3 inf",
    "aggregate": "SUM MIN max x",
    "text": "hello 12 -4611686018427387904",
}

FORMS = {
    "sorted sets": [
        *["ZADD key score member score member score member", "ZINCRBY key score member"] * 3,
        *["ZADD key adding adding? score member", "ZADD key adding? score member score member"] * 2,
        "ZADD key odd member score?",
        "ZREM key member member?",
        "ZREMRANGEBYRANK key index index",
        "ZREMRANGEBYSCORE key end end",
        "ZPOPMIN key index? index?",
        "ZPOPMAX key index?",
        "ZCARD key",
        "ZSCORE key member",
        "ZMSCORE key member member",
        "ZRANK key member",
        "ZREVRANK key member",
        "ZCOUNT key end end",
        *["ZRANGE key 0 -1 WITHSCORES"] * 3,
        "ZRANGE key index index showing? showing?",
        "ZRANGE key index index LIMIT index index",
        "ZRANGE key end end BYSCORE showing? LIMIT index index",
        "ZREVRANGE key index index showing?",
        "ZRANGEBYSCORE key end end showing?",
        "ZREVRANGEBYSCORE key end end showing? LIMIT index index",
        "TYPE key",
        "RENAME key key",
        "SADD c member",
        "DEL key",
    ],
    "equal scores": [
        *["ZADD key 1 member 1 member"] * 2,
        "ZREM key member",
        "ZLEXCOUNT key lex lex",
        "ZRANGE key lex lex BYLEX showing?",
        "ZRANGEBYLEX key lex lex LIMIT index index",
        "ZREVRANGEBYLEX key lex lex",
        "ZSCAN key 0 MATCH m*",
    ],
    "floats": [
        *["INCRBYFLOAT key float", "HINCRBYFLOAT c member float"] * 4,
        "SET key float",
        "HSET c member float",
        "INCR key",
        "GET key",
        "DEL key",
    ],
    "hashes": [
        *["HSET key member text member text member text", "HDEL key member member?"] * 2,
        "HSETNX key member text",
        "HINCRBY key member small",
        "HGET key member",
        "HMGET key member member member",
        "HEXISTS key member",
        "HSTRLEN key member",
        "HLEN key",
        "HRANDFIELD key none valued? valued?",
        "RENAME key key",
        "SADD c member",
        "DEL key",
    ],
    "lists": [
        *["LPUSH key element element? element?", "RPUSH key element element element?"] * 4,
        "LPUSHX key element element?",
        "RPUSHX key element",
        "LPOP key index? index?",
        "RPOP key index?",
        "LLEN key",
        "LINDEX key index",
        *["LRANGE key 0 -1", "LINSERT key beside element element"] * 3,
        "LRANGE key index index",
        "LPOS key element finding? index?",
        *["LPOS key element finding index finding index"] * 2,
        "LSET key index element",
        "LREM key index element",
        "LTRIM key index index",
        "LMOVE a a side side",
        "RPOPLPUSH b b",
        "BLMOVE b b side side wait",
        "BRPOPLPUSH c c wait",
        "BLPOP key wait",
        "LMPOP 1 key side COUNT? index?",
        "TYPE key",
        "EXPIREAT key 9000000000",
        "EXPIRETIME key",
        "RENAME key key",
        "SADD c member",
        "DEL key",
    ],
    "sets": [
        *["SADD key digit digit digit digit", "SREM key digit digit?"] * 2,
        "SMEMBERS key",
        "SISMEMBER key digit",
        "SMISMEMBER key digit digit",
        "SCARD key",
        "SRANDMEMBER key none none?",
        "SUNION key key?",
        "SINTER key key key?",
        "SDIFF key key key?",
        "HSET c m text",
        "DEL key",
    ],
    "one member": [
        "HSET h m text",
        "SADD s m",
        "ZADD z score m",
        "HRANDFIELD h small? valued?",
        "SRANDMEMBER s small?",
        "ZRANDMEMBER z small? showing?",
        "DEL h s z",
    ],
    "pops from several keys": [
        *["RPUSH key element element element", "ZADD key score member score member"] * 2,
        "BLPOP key key? key? wait",
        "BRPOP d key key? wait",
        "BZPOPMIN key key? wait",
        "BZPOPMAX d key key wait",
        "LMPOP index key key? side",
        "BLMPOP wait 2 key key side COUNT index",
        "ZMPOP 3 d key key extreme COUNT? index?",
        "BZMPOP wait 2 key key extreme COUNT index",
    ],
    "moves": [
        *["RPUSH key element element element", "SADD key digit digit digit"] * 2,
        *["LMOVE key key side side", "RPOPLPUSH key key", "SMOVE key key digit"] * 2,
        "BLMOVE key key side side wait",
        "LMPOP 2 key key side COUNT small",
        "RENAME key key",
        "RENAMENX key key",
        "COPY key key REPLACE?",
        "MSETNX key text d text",
        "EXPIREAT key 9000000000",
        "EXPIRETIME key",
        "LRANGE key 0 -1",
        "SMEMBERS key",
        *["DEL key d?"] * 2,
    ],
    "unions and intersections": [
        *["SADD key digit digit digit digit", "ZADD ranked whole digit whole digit whole digit"]
        * 2,
        "SUNIONSTORE key key key?",
        "SINTERSTORE key key key?",
        "SDIFFSTORE key key key?",
        "SINTERCARD small key key? LIMIT? small?",
        "ZUNIONSTORE ranked 2 ranked ranked WEIGHTS whole whole?",
        "ZINTERSTORE ranked 2 ranked ranked AGGREGATE aggregate",
        "ZDIFFSTORE ranked small ranked ranked?",
        "ZUNION 2 ranked ranked AGGREGATE aggregate WITHSCORES?",
        "ZINTER 2 ranked ranked WEIGHTS whole whole WITHSCORES?",
        "ZDIFF 2 ranked ranked WITHSCORES?",
        "ZINTERCARD 2 ranked ranked LIMIT small",
        "SMEMBERS key",
        "DEL ranked",
    ],
    "strings": [
        "SET key text",
        "MSETNX key text text?",
        "GETRANGE key index index",
        *["INCRBY key amount", "DECRBY key amount"] * 2,
        "GET key",
        "DEL key",
        "SADD c m",
        "SPOP key index?",
    ],
}

IN_SCRIPTS = ("Z", "H", "LP", "RP", "LR", "LI", "LL", "LS", "LT", "LMOVE")
CALL = "return redis.pcall(ARGV[1], KEYS[1], unpack(ARGV, 2))"
CALL_ALL = """
local replies = {}
for at, line in ipairs(ARGV) do
  local words = {}
  for word in line:gmatch('%S+') do words[#words + 1] = word end
  replies[at] = redis.pcall(unpack(words))
end
return replies
"""
"""Runs each argument as a command, whose keys need not be declared."""

ON_SEVERAL_KEYS = ("moves", "unions and intersections", "hashes", "sorted sets")


def drawn(rng, form):
    names = [name.rstrip("?") for name in form.split() if name[-1] != "?" or rng.random() < 0.5]
    return [rng.choice(WORDS[name].split()) if name in WORDS else name for name in names]


def commands(rng, forms):
    """One command, or a MULTI or script of a few. The first may be called by a script."""
    some = [drawn(rng, form) for form in rng.choices(forms, k=rng.choice((1, 1, 1, 4)))]
    if any(forms is FORMS[subject] for subject in ON_SEVERAL_KEYS) and rng.random() < 0.3:
        some += [drawn(rng, form) for form in rng.choices(forms, k=rng.randrange(6))]
        declared = rng.sample(["a", "b", "c"], rng.randrange(3))
        lines = [" ".join(words) for words in some if words[0] != "BLMOVE"]
        return [["EVAL", CALL_ALL, len(declared), *declared, *lines]]
    if (words := some[0])[0].startswith(IN_SCRIPTS) and rng.random() < 0.25:
        some[0] = ["EVAL", CALL, 1, words[1], words[0], *words[2:]]
    if len(some) == 1 or any(words[0] in ("INCRBY", "DECRBY") for words in some):
        return some
    return [["MULTI"], *some, ["EXEC"]]


async def replies(client, batch):
    client.send(*batch, ("ECHO", "end"))
    received = b""
    while not received.endswith(b"$3\r\nend\r\n"):  # a long list exceeds the limit of one read
        received += await client.reader.readuntil(b"\n")
    return received


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("leaf_bytes", [workspace.LEAF_BYTES, 32])
async def test_replies_match_redis(tmp_path, monkeypatch, protocol, leaf_bytes):
    monkeypatch.setattr(workspace, "LEAF_BYTES", leaf_bytes)
    monkeypatch.setattr(bulk, "AT_ONCE_MAX", 1 if protocol == 3 else bulk.AT_ONCE_MAX)
    with redis_server(tmp_path) as port:
        async with front_end() as at, connected(port) as redis:
            for subject, forms in FORMS.items():
                rng = Random(f"{SEARCH.seed}/{subject}/{protocol}")
                for client in (at.client, redis):
                    await replies(client, [("HELLO", protocol), ("FLUSHDB",)])
                for _ in range(len(forms) * sized(4, thorough=100)):
                    batch = commands(rng, forms)
                    ours = await replies(at.client, batch)
                    theirs = await replies(redis, batch)
                    assert ours == theirs, f"{ours}, not {theirs}, for {batch}"
