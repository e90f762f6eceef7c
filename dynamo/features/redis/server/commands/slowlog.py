"""SLOWLOG: the last slow commands of this node's clients.

Unlike Redis, it keeps only the arguments that are keys or patterns, so it never shows a value or a
password. Each subcommand acts when its reply is rendered, so those of a pipeline act in order.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.features.redis.rules.command import CommandPlan, Words, parse_integer
from dynamo.features.redis.rules.replies import OK, Failure, LazyArray, Reply
from dynamo.features.redis.server.activity import Call, SlowCommand
from dynamo.features.redis.server.commands.catalogue import key_arguments_of
from dynamo.features.redis.server.commands.command import RedisClient

KEYS_MAX: Final = 8
KEY_BYTES_MAX: Final = 128

_WRONG_COUNT: Final = "ERR count should be greater than or equal to -1"


def add(client: RedisClient, calls: Sequence[Call], took_s: float) -> None:
    """Add commands to the slow log."""
    activity = client.totals.activity
    at_s = client.api.wall_ms() // 1000
    for call in calls:
        name = call[0].name.upper().encode().split(b"|")
        entry = SlowCommand(
            number=activity.slow_total,
            at_s=at_s,
            took_us=round(took_s * 1e6),
            name=name,
            database=client.database,
            keys=list(map(_truncate_key, _keys_of(call))),
            arguments=len(call[1]) - len(name),
            address=client.socket.peer,
            client_name=client.name or b"",
        )
        activity.slow.appendleft(entry)
        activity.slow_total += 1


def _keys_of(call: Call) -> Sequence[bytes]:
    command, words, plan = call
    if plan is not None:  # an EXEC's plan has all its keys; a queued command's plan has none
        return list(dict.fromkeys(key.key for key, _ in plan.steps[:KEYS_MAX]))
    lists_keys = Permission.LIST_KEYS in (command.needs or ())
    return (words[1:] if lists_keys else key_arguments_of(command, words))[:KEYS_MAX]


def _truncate_key(key: bytes) -> bytes:
    more = len(key) - KEY_BYTES_MAX
    return key if more <= 0 else b"%b... (%d more bytes)" % (key[:KEY_BYTES_MAX], more)


def get(client: RedisClient, words: Words) -> CommandPlan:
    """SLOWLOG GET [count]; -1 for all."""
    if len(words) > 3:
        raise Failure("ERR wrong number of arguments for 'slowlog|get' command")
    if (count := parse_integer(words[2], _WRONG_COUNT) if len(words) == 3 else 10) < -1:
        raise Failure(_WRONG_COUNT)

    def render(_: object) -> Reply:
        entries = list(islice(client.totals.activity.slow, None if count < 0 else count))
        return LazyArray(len(entries), (_entry_reply(client, entry) for entry in entries))

    return CommandPlan((), render)


def _entry_reply(client: RedisClient, entry: SlowCommand) -> Reply:
    words = list(entry.name)
    if client.has_permission(Permission.LIST_KEYS, entry.database):
        words += entry.keys
    if (more := entry.arguments + len(entry.name) - len(words)) > 0:
        words.append(b"... (%d more arguments)" % more)
    address = entry.address.encode()
    return [entry.number, entry.at_s, entry.took_us, words, address, entry.client_name]


def length(client: RedisClient, _: Words) -> CommandPlan:
    """SLOWLOG LEN."""
    return CommandPlan((), lambda _: len(client.totals.activity.slow))


def reset(client: RedisClient, _: Words) -> CommandPlan:
    """SLOWLOG RESET."""

    def render(_: object) -> Reply:
        client.totals.activity.slow.clear()
        return OK

    return CommandPlan((), render)
