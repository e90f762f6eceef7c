"""The table of the commands on keys. A script can call exactly these."""

from collections.abc import Iterator
from operator import ior
from typing import Final, get_args

from dynamo.core.datatypes.content import Kind
from dynamo.core.users.permissions import Permission
from dynamo.features.redis.rules import (
    collections,
    expiry,
    floats,
    keys,
    lists,
    moves,
    pops,
    set_algebra,
    sorted_sets,
    strings,
)
from dynamo.features.redis.rules.command import CommandCaller, CommandSpec
from dynamo.features.redis.rules.expiry import EX, EXAT, PX, PXAT

_GET: Final = (Permission.GET,)
_PUT: Final = (Permission.PUT,)
_DELETE: Final = (Permission.DELETE,)


def _set_algebra_rows() -> Iterator[CommandSpec[CommandCaller]]:
    """The STORE and CARD forms for sets and sorted sets, and ZUNION, ZINTER and ZDIFF."""
    stores = _GET + _PUT + _DELETE
    for name in get_args(set_algebra.Combination):
        plan = set_algebra.store(Kind.SET, name)
        yield CommandSpec(f"s{name}store", -3, stores, plan, keys=(1, -1, 1))
        plan = set_algebra.store(Kind.ZSET, name)
        yield CommandSpec(f"z{name}store", -4, stores, plan, keys=(1, 1, 1), key_count_at=2)
        plan = set_algebra.combine(Kind.ZSET, name)
        yield CommandSpec(f"z{name}", -3, _GET, plan, keys=(0, 0, 0), key_count_at=1)
    for name, kind in ("sintercard", Kind.SET), ("zintercard", Kind.ZSET):
        plan = set_algebra.combine(kind, "inter", counts=True)
        yield CommandSpec(name, -3, _GET, plan, keys=(0, 0, 0), key_count_at=1)


ON_KEYS: Final[tuple[CommandSpec[CommandCaller], ...]] = (
    CommandSpec("time", 1, (), expiry.time),
    # strings and counters
    CommandSpec("get", 2, _GET, strings.get),
    CommandSpec("mget", -2, _GET, strings.mget, keys=(1, -1, 1)),
    CommandSpec("strlen", 2, _GET, strings.strlen),
    CommandSpec("set", -3, _PUT, strings.set_, reads_with=({b"GET", b"IFEQ"}, 3)),
    CommandSpec("setex", 4, _PUT, strings.setex(EX)),
    CommandSpec("psetex", 4, _PUT, strings.setex(PX)),
    CommandSpec("setnx", 3, _PUT, strings.setnx),
    CommandSpec("mset", -3, _PUT, strings.mset, keys=(1, -1, 2)),
    CommandSpec("msetnx", -3, _PUT, strings.msetnx, keys=(1, -1, 2)),
    CommandSpec("getrange", 4, _GET, strings.getrange),
    CommandSpec("append", 3, _GET + _PUT, strings.append),
    CommandSpec("getset", 3, _GET + _PUT, strings.getset),
    CommandSpec("getex", -2, _GET + _PUT, strings.getex),
    CommandSpec("getdel", 2, _GET + _DELETE, strings.getdel),
    CommandSpec("incr", 2, _GET + _PUT, strings.increment(1)),
    CommandSpec("incrby", 3, _GET + _PUT, strings.increment(1)),
    CommandSpec("incrbyfloat", 3, _GET + _PUT, floats.incrbyfloat),
    CommandSpec("decr", 2, _GET + _PUT, strings.increment(-1)),
    CommandSpec("decrby", 3, _GET + _PUT, strings.increment(-1)),
    # any key
    CommandSpec("del", -2, _DELETE, keys.delete, keys=(1, -1, 1)),
    CommandSpec("unlink", -2, _DELETE, keys.delete, keys=(1, -1, 1)),
    CommandSpec("exists", -2, _GET, keys.exists, keys=(1, -1, 1)),
    CommandSpec("rename", 3, _GET + _PUT + _DELETE, moves.rename(replaces=True), keys=(1, 2, 1)),
    CommandSpec("renamenx", 3, _GET + _PUT + _DELETE, moves.rename(replaces=False), keys=(1, 2, 1)),
    CommandSpec("copy", -3, _GET + _PUT, moves.copy, keys=(1, 2, 1)),
    CommandSpec("type", 2, _GET, keys.type_),
    CommandSpec("expire", -3, _PUT, expiry.expire(EX)),
    CommandSpec("pexpire", -3, _PUT, expiry.expire(PX)),
    CommandSpec("expireat", -3, _PUT, expiry.expire(EXAT)),
    CommandSpec("pexpireat", -3, _PUT, expiry.expire(PXAT)),
    CommandSpec("persist", 2, _PUT, expiry.persist),
    CommandSpec("ttl", 2, _GET, expiry.ttl(EX)),
    CommandSpec("pttl", 2, _GET, expiry.ttl(PX)),
    CommandSpec("expiretime", 2, _GET, expiry.ttl(EXAT)),
    CommandSpec("pexpiretime", 2, _GET, expiry.ttl(PXAT)),
    # hashes
    CommandSpec("hset", -4, _PUT, collections.hset),
    CommandSpec("hmset", -4, _PUT, collections.hmset),
    CommandSpec("hsetnx", 4, _PUT, collections.hsetnx),
    CommandSpec("hincrby", 4, _GET + _PUT, collections.hincrby),
    CommandSpec("hincrbyfloat", 4, _GET + _PUT, floats.hincrbyfloat),
    CommandSpec("hdel", -3, _PUT, collections.remove_members_command(Kind.HASH)),
    CommandSpec("hget", 3, _GET, collections.hget),
    CommandSpec("hmget", -3, _GET, collections.hmget),
    CommandSpec("hgetall", 2, _GET, collections.hgetall),
    CommandSpec("hexists", 3, _GET, collections.hexists),
    CommandSpec("hlen", 2, _GET, collections.hlen),
    CommandSpec("hstrlen", 3, _GET, collections.hstrlen),
    CommandSpec("hkeys", 2, _GET, collections.hkeys),
    CommandSpec("hvals", 2, _GET, collections.hvals),
    CommandSpec("hscan", -3, _GET, collections.scan(Kind.HASH)),
    CommandSpec(
        "hrandfield", -2, _GET, collections.random_members_command(Kind.HASH, b"WITHVALUES")
    ),
    # sets
    CommandSpec("sadd", -3, _PUT, collections.sadd),
    CommandSpec("srem", -3, _PUT, collections.remove_members_command(Kind.SET)),
    CommandSpec("smembers", 2, _GET, collections.smembers),
    CommandSpec("sismember", 3, _GET, collections.sismember),
    CommandSpec("smismember", -3, _GET, collections.smismember),
    CommandSpec("scard", 2, _GET, collections.scard),
    CommandSpec("sscan", -3, _GET, collections.scan(Kind.SET)),
    CommandSpec("spop", -2, _GET + _PUT, collections.spop),
    CommandSpec("srandmember", -2, _GET, collections.random_members_command(Kind.SET)),
    CommandSpec("sunion", -2, _GET, collections.combine_sets_command(ior), keys=(1, -1, 1)),
    CommandSpec("sinter", -2, _GET, set_algebra.combine(Kind.SET, "inter"), keys=(1, -1, 1)),
    CommandSpec("sdiff", -2, _GET, set_algebra.combine(Kind.SET, "diff"), keys=(1, -1, 1)),
    CommandSpec("smove", 4, _GET + _PUT, moves.smove, keys=(1, 2, 1)),
    # sorted sets
    CommandSpec("zadd", -4, _PUT, sorted_sets.zadd, reads_with=({b"INCR"}, 2)),
    CommandSpec("zincrby", 4, _GET + _PUT, sorted_sets.zadd),
    CommandSpec("zrem", -3, _PUT, collections.remove_members_command(Kind.ZSET)),
    CommandSpec("zremrangebyrank", 4, _PUT, sorted_sets.zremrangebyrank),
    CommandSpec("zremrangebyscore", 4, _PUT, sorted_sets.zremrangebyscore),
    CommandSpec("zpopmin", -2, _GET + _PUT, sorted_sets.zpop(takes_highest=False)),
    CommandSpec("zpopmax", -2, _GET + _PUT, sorted_sets.zpop(takes_highest=True)),
    CommandSpec("zcard", 2, _GET, sorted_sets.zcard),
    CommandSpec("zscore", 3, _GET, sorted_sets.zscore),
    CommandSpec("zmscore", -3, _GET, sorted_sets.zmscore),
    CommandSpec("zrank", 3, _GET, sorted_sets.zrank(is_reversed=False)),
    CommandSpec("zrevrank", 3, _GET, sorted_sets.zrank(is_reversed=True)),
    CommandSpec("zcount", 4, _GET, sorted_sets.zcount("score")),
    CommandSpec("zlexcount", 4, _GET, sorted_sets.zcount("name")),
    CommandSpec("zrange", -4, _GET, sorted_sets.zrange()),
    CommandSpec("zrevrange", -4, _GET, sorted_sets.zrange("rank", is_reversed=True)),
    CommandSpec("zrangebyscore", -4, _GET, sorted_sets.zrange("score", is_reversed=False)),
    CommandSpec("zrevrangebyscore", -4, _GET, sorted_sets.zrange("score", is_reversed=True)),
    CommandSpec("zrangebylex", -4, _GET, sorted_sets.zrange("name", is_reversed=False)),
    CommandSpec("zrevrangebylex", -4, _GET, sorted_sets.zrange("name", is_reversed=True)),
    CommandSpec(
        "zrandmember", -2, _GET, collections.random_members_command(Kind.ZSET, b"WITHSCORES")
    ),
    CommandSpec("zscan", -3, _GET, collections.scan(Kind.ZSET)),
    *_set_algebra_rows(),
    # lists
    CommandSpec("lpush", -3, _PUT, lists.push(at_end=False)),
    CommandSpec("rpush", -3, _PUT, lists.push(at_end=True)),
    CommandSpec("lpushx", -3, _PUT, lists.push(at_end=False, only_if_present=True)),
    CommandSpec("rpushx", -3, _PUT, lists.push(at_end=True, only_if_present=True)),
    CommandSpec("lpop", -2, _GET + _PUT, lists.pop(from_end=False)),
    CommandSpec("rpop", -2, _GET + _PUT, lists.pop(from_end=True)),
    CommandSpec("linsert", 5, _PUT, lists.linsert),
    CommandSpec("lset", 4, _PUT, lists.lset),
    CommandSpec("lrem", 4, _PUT, lists.lrem),
    CommandSpec("ltrim", 4, _PUT, lists.ltrim),
    CommandSpec("llen", 2, _GET, collections.count_members_command(Kind.LIST)),
    CommandSpec("lindex", 3, _GET, lists.lindex),
    CommandSpec("lrange", 4, _GET, lists.lrange),
    CommandSpec("lpos", -3, _GET, lists.lpos),
    # pops that name several keys, or wait
    *pops.ROWS,
)
