"""The table of all supported commands, and the error messages for well-known unsupported ones."""

from collections.abc import Awaitable, Callable
from functools import partial
from operator import iand, isub
from typing import Final, TypeAlias

from msgspec.structs import astuple, replace

from dynamo.core.users.permissions import Permission
from dynamo.features.redis.rules.collections import combine_sets_command
from dynamo.features.redis.rules.command import (
    CommandCaller,
    CommandSpec,
    Words,
    constant_reply_plan,
    wrong_arity_error,
)
from dynamo.features.redis.rules.keys import memory_usage
from dynamo.features.redis.rules.replies import Failure, quote_argument, unsupported_error
from dynamo.features.redis.rules.table import ON_KEYS
from dynamo.features.redis.server import plans
from dynamo.features.redis.server.commands import (
    clients,
    handshake,
    info,
    keys,
    pops,
    scripts,
    sentinel,
    slowlog,
    subscriptions,
    watching,
)
from dynamo.features.redis.server.commands.catalogue import CommandCatalogue
from dynamo.features.redis.server.commands.command import RedisClient, Runner

_Check: TypeAlias = Awaitable[None] | None


class Command(CommandSpec[RedisClient], frozen=True):
    """An entry of the command table.

    `RedisSession` itself handles the commands with neither `plan` nor `run`, such as MULTI.

    Attributes:
        run: runs the command outside any batch. Inside a MULTI, `plan` is used instead.
        is_for_all: the command needs its permissions on all databases.
        changes_connection: the command changes what later commands mean, as SELECT does.
        waits_for: given the pending login check, returns what must be awaited before `plan` is
            called, such as the fetch of a script.
    """

    run: Runner | None = None
    is_for_all: bool = False
    changes_connection: bool = False
    waits_for: Callable[[RedisClient, Words, _Check], _Check] | None = None


_ANYONE: Final = None
_LOGIN: Final = ()
_GET: Final = (Permission.GET,)
_PUT: Final = (Permission.PUT,)
_DELETE: Final = (Permission.DELETE,)
_SCRIPT: Final = (Permission.SCRIPT,)
_LIST: Final = (Permission.LIST_KEYS,)
_OBSERVE: Final = (Permission.OBSERVE,)
_OPERATE: Final = (Permission.OPERATE,)

_CATALOGUE: Final = CommandCatalogue(lambda: COMMANDS)

_IN_MULTI: Final = {"sinter": combine_sets_command(iand), "sdiff": combine_sets_command(isub)}
"""These plans need no `Program`, so their MULTI also works in a database without transactions."""


def _command_on_keys(row: CommandSpec[CommandCaller]) -> Command:
    command = Command(*astuple(row))
    if row.plan is not None and row.name in _IN_MULTI:
        return replace(command, plan=_IN_MULTI[row.name], run=partial(plans.run_alone, row.plan))
    return replace(command, run=pops.pop_runner_for(row))


COMMANDS: Final[tuple[Command, ...]] = (
    Command("hello", -1, _ANYONE, run=handshake.hello, changes_connection=True),
    Command("auth", -2, _ANYONE, run=handshake.auth, changes_connection=True),
    Command("quit", -1, _ANYONE),
    Command("reset", 1, _ANYONE, run=handshake.reset, changes_connection=True),
    Command("select", 2, _LOGIN, run=handshake.select, changes_connection=True),
    Command("ping", -1, _LOGIN, handshake.ping),
    Command("echo", 2, _LOGIN, handshake.ping),
    Command("client|setinfo", 4, _LOGIN, clients.set_info),
    Command("client|setname", 3, _LOGIN, handshake.set_name),
    Command("client|getname", 2, _LOGIN, lambda client, _: constant_reply_plan(client.name)),
    Command("client|id", 2, _LOGIN, lambda client, _: constant_reply_plan(client.number)),
    Command("config|get", -3, _LOGIN, handshake.config_get),
    Command("multi", 1, _LOGIN, changes_connection=True),
    Command("exec", -1, _LOGIN),  # any arity, since a malformed EXEC must also end the MULTI
    Command("discard", 1, _LOGIN),
    Command("watch", -2, _GET, run=watching.watch, keys=(1, -1, 1), changes_connection=True),
    Command("unwatch", 1, _LOGIN, watching.unwatch),
    # for operators and their tools
    Command("info", -1, _LOGIN, info.info, waits_for=info.prefetch_key_counts),
    Command("client|info", 2, _LOGIN, clients.info),
    Command("client|list", -2, _LOGIN, run=clients.list_clients),
    Command("slowlog|get", -2, _OBSERVE, slowlog.get, is_for_all=True),
    Command("slowlog|len", 2, _OBSERVE, slowlog.length, is_for_all=True),
    Command("slowlog|reset", 2, _OPERATE, slowlog.reset, is_for_all=True),
    Command("command", -1, _LOGIN, _CATALOGUE.info),
    Command("command|info", -2, _LOGIN, _CATALOGUE.info),
    Command("command|count", 2, _LOGIN, _CATALOGUE.count),
    Command("command|list", -2, _LOGIN, _CATALOGUE.names),
    Command("command|getkeys", -4, _LOGIN, _CATALOGUE.keys),
    Command("command|docs", -2, _LOGIN, lambda _, __: constant_reply_plan({})),
    # as a Sentinel
    Command("sentinel|get-master-addr-by-name", 3, _LOGIN, run=sentinel.get_master_address),
    Command("sentinel|master", 3, _LOGIN, run=sentinel.master),
    Command("sentinel|masters", 2, _LOGIN, run=sentinel.masters),
    Command("sentinel|sentinels", 3, _LOGIN, run=sentinel.sentinels),
    Command("sentinel|replicas", 3, _LOGIN, run=sentinel.replicas),
    Command("sentinel|slaves", 3, _LOGIN, run=sentinel.replicas),
    Command("role", 1, _LOGIN, lambda _, __: constant_reply_plan([b"master", 0, []])),
    # publish and subscribe; these commands check their channel grants themselves
    Command("publish", 3, _LOGIN, subscriptions.publish, waits_for=subscriptions.admit_publish),
    Command("pubsub|channels", -2, _LOGIN, subscriptions.pubsub),
    Command("pubsub|numsub", -2, _LOGIN, subscriptions.pubsub),
    Command("pubsub|numpat", 2, _LOGIN, subscriptions.pubsub),
    Command("subscribe", -2, _LOGIN, run=subscriptions.subscribe(is_pattern=False)),
    Command("psubscribe", -2, _LOGIN, run=subscriptions.subscribe(is_pattern=True)),
    Command("unsubscribe", -1, _LOGIN, run=subscriptions.unsubscribe(is_pattern=False)),
    Command("punsubscribe", -1, _LOGIN, run=subscriptions.unsubscribe(is_pattern=True)),
    # keys
    Command("memory|usage", -3, _GET, memory_usage, keys=(2, 2, 1)),
    *map(_command_on_keys, ON_KEYS),
    # scripts
    Command("eval", -3, _SCRIPT, scripts.evaluate),
    Command("eval_ro", -3, _SCRIPT, scripts.evaluate),
    Command("evalsha", -3, _SCRIPT, scripts.evaluate, waits_for=scripts.prefetch_script),
    Command("evalsha_ro", -3, _SCRIPT, scripts.evaluate, waits_for=scripts.prefetch_script),
    Command("script|load", 3, _SCRIPT, run=scripts.load),
    Command("script|exists", -3, _SCRIPT, run=scripts.exists),
    Command("script|kill", 2, _SCRIPT, scripts.kill),
    Command("script|flush", -2, _SCRIPT + _DELETE, run=scripts.flush, is_for_all=True),
    # whole databases
    Command("scan", -2, _LIST, run=keys.scan, reads_with=({b"TYPE"}, 2)),
    Command("keys", 2, _LIST, run=keys.keys),
    Command("dbsize", 1, _LIST, run=keys.dbsize),
    Command("flushdb", -1, _LIST + _DELETE, run=keys.flush),
    Command("flushall", -1, _LIST + _DELETE, run=keys.flush, is_for_all=True),
)

_REFUSED: Final = {
    "function fcall fcall_ro": "Redis functions are not available; use EVAL",
    "move swapdb": "a command works within one database; use RENAME or COPY with a key prefix",
    "xadd xread xreadgroup xgroup xack xrange xrevrange xlen xdel xtrim xinfo xpending xclaim"
    " xautoclaim xsetid": (
        "streams are not available, because this store does not track what each consumer has read;"
        " use a list with BLPOP for jobs, or PUBLISH for events"
    ),
    "ssubscribe sunsubscribe spublish": (
        "shard channels are specific to Redis Cluster; use SUBSCRIBE and PUBLISH, which send"
        " messages only to nodes that have a subscriber"
    ),
    "zrangestore": "use ZRANGE and ZADD in a script",
    "wait waitaof save bgsave bgrewriteaof": (
        "writes are already acknowledged only after a quorum of replicas has stored them"
    ),
    "replicaof slaveof failover": (
        "every node serves all keys, and there are no master or replica roles"
    ),
    "latency monitor": "use SLOWLOG GET, the console's Traffic view, or /metrics",
}

_NO_CLUSTER: Final = (b"cluster", b"readonly", b"readwrite")
"""Clients probe for Redis Cluster with these commands, and expect Redis's exact error."""

_BY_NAME: Final = {command.name.encode(): command for command in COMMANDS}
_FAMILIES: Final = {name.partition(b"|")[0] for name in _BY_NAME if b"|" in name}
_PLAIN: Final = {name: _BY_NAME[name] for name in _BY_NAME.keys() - _FAMILIES if b"|" not in name}
_REASONS: Final = {name.encode(): why for names, why in _REFUSED.items() for name in names.split()}


def find_command(words: Words) -> Command:
    """Look up a command in the command table.

    Raises:
        Failure: there is none, or the number of arguments is wrong.
    """
    name = words[0].lower()
    command = _PLAIN.get(name) or _subcommand(name, words)
    command.require_arity(words)
    return command


def _subcommand(name: bytes, words: Words) -> Command:
    if name in _REASONS:
        raise unsupported_error(f"{name.upper().decode()} is not supported: {_REASONS[name]}")
    if name in _NO_CLUSTER:
        raise Failure("ERR This instance has cluster support disabled")
    if name not in _FAMILIES:
        shown = "".join(f"'{quote_argument(word)}' " for word in words[1:9])[:160]
        raise unsupported_error(
            f"unknown command '{quote_argument(words[0])}', with args beginning with: {shown}"
        )
    if len(words) == 1:
        if name in _BY_NAME:
            return _BY_NAME[name]
        raise wrong_arity_error(name.decode())
    if (command := _BY_NAME.get(b"%b|%b" % (name, words[1].lower()))) is None:
        known = ", ".join(
            full_name.decode() for full_name in _BY_NAME if full_name.startswith(name + b"|")
        )
        why = f"unknown subcommand '{quote_argument(words[1])}'. Supported subcommands: {known}."
        if [word.lower() for word in words[:3]] == [b"config", b"set", b"maxmemory-policy"]:
            why += (
                " To enable eviction in database N, run: dynamo bucket update --type redis N"
                ' \'{"eviction":"allkeys-random"}\''
            )
        raise Failure(f"ERR {why}") if name == b"client" else unsupported_error(why)
    return command
