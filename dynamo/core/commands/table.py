"""The table of the commands on keys. A script can call exactly these."""

from operator import iand, ior, isub
from typing import Final

from dynamo.core.commands import collections, expiry, keys, lists, pops, sorted_sets, strings
from dynamo.core.commands.command import Caller, Row
from dynamo.core.commands.expiry import EX, EXAT, PX, PXAT
from dynamo.core.datatypes.content import Kind
from dynamo.core.users.permissions import Permission

_GET: Final = (Permission.GET,)
_PUT: Final = (Permission.PUT,)
_DELETE: Final = (Permission.DELETE,)

ON_KEYS: Final[tuple[Row[Caller], ...]] = (
    Row("time", 1, (), expiry.time),
    # strings and counters
    Row("get", 2, _GET, strings.get),
    Row("mget", -2, _GET, strings.mget, keys=(1, -1, 1)),
    Row("strlen", 2, _GET, strings.strlen),
    Row("set", -3, _PUT, strings.set_, reads_with=(b"GET", 3)),
    Row("setex", 4, _PUT, strings.setex(EX)),
    Row("psetex", 4, _PUT, strings.setex(PX)),
    Row("setnx", 3, _PUT, strings.setnx),
    Row("mset", -3, _PUT, strings.mset, keys=(1, -1, 2)),
    Row("msetnx", -3, _PUT, strings.msetnx, keys=(1, -1, 2)),
    Row("getrange", 4, _GET, strings.getrange),
    Row("append", 3, _GET + _PUT, strings.append),
    Row("getset", 3, _GET + _PUT, strings.getset),
    Row("getex", -2, _GET + _PUT, strings.getex),
    Row("getdel", 2, _GET + _DELETE, strings.getdel),
    Row("incr", 2, _GET + _PUT, strings.increment(1)),
    Row("incrby", 3, _GET + _PUT, strings.increment(1)),
    Row("decr", 2, _GET + _PUT, strings.increment(-1)),
    Row("decrby", 3, _GET + _PUT, strings.increment(-1)),
    # any key
    Row("del", -2, _DELETE, keys.delete, keys=(1, -1, 1)),
    Row("unlink", -2, _DELETE, keys.delete, keys=(1, -1, 1)),
    Row("exists", -2, _GET, keys.exists, keys=(1, -1, 1)),
    Row("type", 2, _GET, keys.type_),
    Row("expire", -3, _PUT, expiry.expire(EX)),
    Row("pexpire", -3, _PUT, expiry.expire(PX)),
    Row("expireat", -3, _PUT, expiry.expire(EXAT)),
    Row("pexpireat", -3, _PUT, expiry.expire(PXAT)),
    Row("persist", 2, _PUT, expiry.persist),
    Row("ttl", 2, _GET, expiry.ttl(EX)),
    Row("pttl", 2, _GET, expiry.ttl(PX)),
    Row("expiretime", 2, _GET, expiry.ttl(EXAT)),
    Row("pexpiretime", 2, _GET, expiry.ttl(PXAT)),
    # hashes
    Row("hset", -4, _PUT, collections.hset),
    Row("hmset", -4, _PUT, collections.hmset),
    Row("hsetnx", 4, _PUT, collections.hsetnx),
    Row("hincrby", 4, _GET + _PUT, collections.hincrby),
    Row("hdel", -3, _PUT, collections.remove(Kind.HASH)),
    Row("hget", 3, _GET, collections.hget),
    Row("hmget", -3, _GET, collections.hmget),
    Row("hgetall", 2, _GET, collections.hgetall),
    Row("hexists", 3, _GET, collections.hexists),
    Row("hlen", 2, _GET, collections.hlen),
    Row("hstrlen", 3, _GET, collections.hstrlen),
    Row("hkeys", 2, _GET, collections.hkeys),
    Row("hvals", 2, _GET, collections.hvals),
    Row("hscan", -3, _GET, collections.scan(Kind.HASH)),
    Row("hrandfield", -2, _GET, collections.at_random(Kind.HASH, b"WITHVALUES")),
    # sets
    Row("sadd", -3, _PUT, collections.sadd),
    Row("srem", -3, _PUT, collections.remove(Kind.SET)),
    Row("smembers", 2, _GET, collections.smembers),
    Row("sismember", 3, _GET, collections.sismember),
    Row("smismember", -3, _GET, collections.smismember),
    Row("scard", 2, _GET, collections.scard),
    Row("sscan", -3, _GET, collections.scan(Kind.SET)),
    Row("spop", -2, _GET + _PUT, collections.spop),
    Row("srandmember", -2, _GET, collections.at_random(Kind.SET)),
    Row("sunion", -2, _GET, collections.combined(ior), keys=(1, -1, 1)),
    Row("sinter", -2, _GET, collections.combined(iand), keys=(1, -1, 1)),
    Row("sdiff", -2, _GET, collections.combined(isub), keys=(1, -1, 1)),
    # sorted sets
    Row("zadd", -4, _PUT, sorted_sets.zadd, reads_with=(b"INCR", 2)),
    Row("zincrby", 4, _GET + _PUT, sorted_sets.zadd),
    Row("zrem", -3, _PUT, collections.remove(Kind.ZSET)),
    Row("zremrangebyrank", 4, _PUT, sorted_sets.zremrangebyrank),
    Row("zremrangebyscore", 4, _PUT, sorted_sets.zremrangebyscore),
    Row("zpopmin", -2, _GET + _PUT, sorted_sets.zpop(takes_highest=False)),
    Row("zpopmax", -2, _GET + _PUT, sorted_sets.zpop(takes_highest=True)),
    Row("zcard", 2, _GET, sorted_sets.zcard),
    Row("zscore", 3, _GET, sorted_sets.zscore),
    Row("zmscore", -3, _GET, sorted_sets.zmscore),
    Row("zrank", 3, _GET, sorted_sets.zrank(is_reversed=False)),
    Row("zrevrank", 3, _GET, sorted_sets.zrank(is_reversed=True)),
    Row("zcount", 4, _GET, sorted_sets.zcount("score")),
    Row("zlexcount", 4, _GET, sorted_sets.zcount("name")),
    Row("zrange", -4, _GET, sorted_sets.zrange()),
    Row("zrevrange", -4, _GET, sorted_sets.zrange("rank", is_reversed=True)),
    Row("zrangebyscore", -4, _GET, sorted_sets.zrange("score", is_reversed=False)),
    Row("zrevrangebyscore", -4, _GET, sorted_sets.zrange("score", is_reversed=True)),
    Row("zrangebylex", -4, _GET, sorted_sets.zrange("name", is_reversed=False)),
    Row("zrevrangebylex", -4, _GET, sorted_sets.zrange("name", is_reversed=True)),
    Row("zrandmember", -2, _GET, collections.at_random(Kind.ZSET, b"WITHSCORES")),
    Row("zscan", -3, _GET, collections.scan(Kind.ZSET)),
    # lists
    Row("lpush", -3, _PUT, lists.push(at_end=False)),
    Row("rpush", -3, _PUT, lists.push(at_end=True)),
    Row("lpushx", -3, _PUT, lists.push(at_end=False, only_if_present=True)),
    Row("rpushx", -3, _PUT, lists.push(at_end=True, only_if_present=True)),
    Row("lpop", -2, _GET + _PUT, lists.pop(from_end=False)),
    Row("rpop", -2, _GET + _PUT, lists.pop(from_end=True)),
    Row("linsert", 5, _PUT, lists.linsert),
    Row("lset", 4, _PUT, lists.lset),
    Row("lrem", 4, _PUT, lists.lrem),
    Row("ltrim", 4, _PUT, lists.ltrim),
    Row("llen", 2, _GET, collections.size(Kind.LIST)),
    Row("lindex", 3, _GET, lists.lindex),
    Row("lrange", 4, _GET, lists.lrange),
    Row("lpos", -3, _GET, lists.lpos),
    # pops that name several keys, or wait
    *pops.ROWS,
)
