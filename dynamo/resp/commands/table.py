"""The one table of commands, and the reasons for which well-known others are refused."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from dynamo.core.datatypes.content import Kind
from dynamo.core.users.permissions import Permission
from dynamo.resp.commands import collections, expiry, handshake, keys, strings
from dynamo.resp.commands.command import Planner, Runner, Words, ready, wrong_count
from dynamo.resp.commands.expiry import EX, EXAT, PX, PXAT
from dynamo.resp.failures import unsupported
from dynamo.resp.replies import OK, Failure, quoted


class Command(NamedTuple):
    """A row of the table. One with neither `plan` nor `run` is carried out by the session.

    Attributes:
        name: with `|` before a subcommand.
        arity: the number of words, with the name; -n for n or more.
        needs: the permissions on the selected database; none for only a login; None not even that.
        plan: turns it into operations on keys.
        run: carries it out alone.
        reads_with: an option with which it also needs `riak_kv.get`, and its first place.
        is_for_all: it needs its permissions on all databases.
        changes_connection: it changes what later commands mean.
    """

    name: str
    arity: int
    needs: tuple[Permission, ...] | None
    plan: Planner | None = None
    run: Runner | None = None
    reads_with: tuple[bytes, int] | None = None
    is_for_all: bool = False
    changes_connection: bool = False

    def needs_for(self, words: Words) -> Sequence[Permission]:
        """The permissions for these arguments."""
        needs = self.needs or ()
        if self.reads_with is None:
            return needs
        option, start = self.reads_with
        return needs + _GET if option in map(bytes.upper, words[start:]) else needs


_ANYONE: Final = None
_LOGIN: Final = ()
_GET: Final = (Permission.GET,)
_PUT: Final = (Permission.PUT,)
_DELETE: Final = (Permission.DELETE,)
_LIST: Final = (Permission.LIST_KEYS,)

COMMANDS: Final = (
    Command("hello", -1, _ANYONE, run=handshake.hello, changes_connection=True),
    Command("auth", -2, _ANYONE, run=handshake.auth, changes_connection=True),
    Command("quit", -1, _ANYONE),
    Command("select", 2, _LOGIN, run=handshake.select, changes_connection=True),
    Command("ping", -1, _LOGIN, handshake.ping),
    Command("echo", 2, _LOGIN, handshake.ping),
    Command("time", 1, _LOGIN, handshake.time),
    Command("info", -1, _LOGIN, handshake.info),
    Command("client|setinfo", 4, _LOGIN, lambda _, __: ready(OK)),
    Command("client|setname", 3, _LOGIN, handshake.set_name),
    Command("client|getname", 2, _LOGIN, lambda client, _: ready(client.name)),
    Command("client|id", 2, _LOGIN, lambda client, _: ready(client.number)),
    Command("config|get", -3, _LOGIN, handshake.config_get),
    Command("command|docs", -2, _LOGIN, lambda _, __: ready({})),
    Command("multi", 1, _LOGIN, changes_connection=True),
    Command("exec", -1, _LOGIN),  # an argument ends the MULTI too
    Command("discard", 1, _LOGIN),
    # strings and counters
    Command("get", 2, _GET, strings.get),
    Command("mget", -2, _GET, strings.mget),
    Command("strlen", 2, _GET, strings.strlen),
    Command("set", -3, _PUT, strings.set_, reads_with=(b"GET", 3)),
    Command("setex", 4, _PUT, strings.setex(EX)),
    Command("psetex", 4, _PUT, strings.setex(PX)),
    Command("setnx", 3, _PUT, strings.setnx),
    Command("mset", -3, _PUT, strings.mset),
    Command("append", 3, _GET + _PUT, strings.append),
    Command("getset", 3, _GET + _PUT, strings.getset),
    Command("getex", -2, _GET + _PUT, strings.getex),
    Command("getdel", 2, _GET + _DELETE, strings.getdel),
    Command("incr", 2, _GET + _PUT, strings.increment(1)),
    Command("incrby", 3, _GET + _PUT, strings.increment(1)),
    Command("decr", 2, _GET + _PUT, strings.increment(-1)),
    Command("decrby", 3, _GET + _PUT, strings.increment(-1)),
    # any key
    Command("del", -2, _DELETE, keys.delete),
    Command("unlink", -2, _DELETE, keys.delete),
    Command("exists", -2, _GET, keys.exists),
    Command("type", 2, _GET, keys.type_),
    Command("rename", 3, _GET + _PUT + _DELETE, run=keys.rename),
    Command("expire", -3, _PUT, expiry.expire(EX)),
    Command("pexpire", -3, _PUT, expiry.expire(PX)),
    Command("expireat", -3, _PUT, expiry.expire(EXAT)),
    Command("pexpireat", -3, _PUT, expiry.expire(PXAT)),
    Command("persist", 2, _PUT, expiry.persist),
    Command("ttl", 2, _GET, expiry.ttl(EX)),
    Command("pttl", 2, _GET, expiry.ttl(PX)),
    Command("expiretime", 2, _GET, expiry.ttl(EXAT)),
    Command("pexpiretime", 2, _GET, expiry.ttl(PXAT)),
    # hashes
    Command("hset", -4, _PUT, collections.hset),
    Command("hmset", -4, _PUT, collections.hmset),
    Command("hsetnx", 4, _PUT, collections.hsetnx),
    Command("hincrby", 4, _GET + _PUT, collections.hincrby),
    Command("hdel", -3, _PUT, collections.remove(Kind.HASH)),
    Command("hget", 3, _GET, collections.hget),
    Command("hmget", -3, _GET, collections.hmget),
    Command("hgetall", 2, _GET, collections.hgetall),
    Command("hexists", 3, _GET, collections.hexists),
    Command("hlen", 2, _GET, collections.hlen),
    Command("hstrlen", 3, _GET, collections.hstrlen),
    Command("hkeys", 2, _GET, collections.hkeys),
    Command("hvals", 2, _GET, collections.hvals),
    Command("hscan", -3, _GET, collections.scan(Kind.HASH)),
    # sets
    Command("sadd", -3, _PUT, collections.sadd),
    Command("srem", -3, _PUT, collections.remove(Kind.SET)),
    Command("smembers", 2, _GET, collections.smembers),
    Command("sismember", 3, _GET, collections.sismember),
    Command("smismember", -3, _GET, collections.smismember),
    Command("scard", 2, _GET, collections.scard),
    Command("sscan", -3, _GET, collections.scan(Kind.SET)),
    # whole databases
    Command("scan", -2, _LIST, run=keys.scan, reads_with=(b"TYPE", 2)),
    Command("keys", 2, _LIST, run=keys.keys),
    Command("dbsize", 1, _LIST, run=keys.dbsize),
    Command("flushdb", -1, _LIST + _DELETE, run=keys.flush),
    Command("flushall", -1, _LIST + _DELETE, run=keys.flush, is_for_all=True),
)

_REFUSED: Final = {
    "eval evalsha eval_ro evalsha_ro script function fcall fcall_ro": (
        "this store runs no scripts, since no node has all keys; use MULTI on one key, or SET NX"
    ),
    "watch unwatch msetnx renamenx smove": (
        "this store has no compare-and-swap and no transactions across keys;"
        " use INCR, HSET, SADD or SET NX"
    ),
    "lpush rpush lpushx rpushx lpop rpop blpop brpop lmove blmove rpoplpush brpoplpush lmpop blmpop"
    " llen lrange lindex linsert lpos lrem lset ltrim": (
        "this store has no lists, since its replicas agree on no order; use a message broker"
    ),
    "xadd xread xreadgroup xgroup xack xrange xrevrange xlen xdel xtrim xinfo xpending xclaim": (
        "this store has no streams, since its replicas agree on no order; use a message broker"
    ),
    "subscribe psubscribe ssubscribe unsubscribe punsubscribe publish spublish pubsub": (
        "this store has no pub/sub and no keyspace notifications; use a message broker"
    ),
    "zadd zrem zrange zrevrange zrangebyscore zremrangebyscore zscore zcard zcount zincrby zrank"
    " zscan zpopmin bzpopmin": "this store has no sorted sets; use a hash or a set",
    "wait waitaof save bgsave bgrewriteaof": (
        "a write is acknowledged only when a quorum of its replicas has stored it"
    ),
    "sentinel replicaof slaveof failover": "every node serves all keys, and none is a replica",
}

_NO_CLUSTER: Final = (b"cluster", b"readonly", b"readwrite")
"""Clients probe with these, as with subcommands of CLIENT, and look for Redis's own error."""

_BY_NAME: Final = {command.name.encode(): command for command in COMMANDS}
_FAMILIES: Final = {name.partition(b"|")[0] for name in _BY_NAME if b"|" in name}
_PLAIN: Final = {name: command for name, command in _BY_NAME.items() if b"|" not in name}
_REASONS: Final = {name.encode(): why for names, why in _REFUSED.items() for name in names.split()}


def find(words: Words) -> Command:
    """The row for a command.

    Raises:
        Failure: there is none, or the number of arguments is wrong.
    """
    name = words[0].lower()
    command = _PLAIN.get(name) or _subcommand(name, words)
    if len(words) != command.arity and not 0 < -command.arity <= len(words):
        raise wrong_count(command.name)
    return command


def _subcommand(name: bytes, words: Words) -> Command:
    if name in _REASONS:
        raise unsupported(f"{name.upper().decode()} is not supported: {_REASONS[name]}")
    if name in _NO_CLUSTER:
        raise Failure("ERR This instance has cluster support disabled")
    if name not in _FAMILIES:
        shown = "".join(f"'{quoted(word)}' " for word in words[1:9])[:160]
        raise unsupported(
            f"unknown command '{quoted(words[0])}', with args beginning with: {shown}"
        )
    if len(words) == 1:
        raise wrong_count(name.decode())
    if (command := _BY_NAME.get(b"%b|%b" % (name, words[1].lower()))) is None:
        known = ", ".join(one.decode() for one in _BY_NAME if one.startswith(name + b"|"))
        why = f"unknown subcommand '{quoted(words[1])}'. This store has {known}."
        raise Failure(f"ERR {why}") if name == b"client" else unsupported(why)
    return command
