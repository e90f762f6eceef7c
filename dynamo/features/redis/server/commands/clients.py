"""CLIENT LIST and CLIENT INFO: the Redis connections of this node, a line for each.

A user sees its own connections, and with `dynamo.observe` those of all. A line has only fields that
Redis has, since some clients reject unknown fields. It includes all fields that redis-py requires.
"""

import re
from collections.abc import Callable
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.features.redis.rules.command import (
    SYNTAX,
    CommandPlan,
    Words,
    constant_reply_plan,
    parse_integer,
)
from dynamo.features.redis.rules.replies import OK, Failure, Reply, VerbatimString, quote_argument
from dynamo.features.redis.server.commands.command import ConnectionBacklog, RedisClient

_LIBRARY_BYTES_MAX: Final = 128
_LINE_STEPS: Final = 32  # the `WorkBudget` cost of one line

_NO_BACKLOG: Final = ConnectionBacklog(0, 0, -1)
_NOT_PLAIN: Final = re.compile(rb"[^!-~]")

_TYPES: Final[dict[bytes, Callable[[RedisClient], bool]]] = {
    b"normal": lambda client: not client.subscriptions,
    b"pubsub": lambda client: bool(client.subscriptions),
    **dict.fromkeys((b"master", b"replica", b"slave"), lambda _: False),
}


def set_info(client: RedisClient, words: Words) -> CommandPlan:
    """CLIENT SETINFO LIB-NAME name, or LIB-VER version."""
    if (attribute := words[2].lower()) not in (b"lib-name", b"lib-ver"):
        raise Failure(f"ERR Unrecognized option '{quote_argument(words[2])}'")
    client.library[attribute] = words[3][:_LIBRARY_BYTES_MAX]
    return constant_reply_plan(OK)


def info(client: RedisClient, _: Words) -> CommandPlan:
    """CLIENT INFO."""
    client.work_counter.steps += _LINE_STEPS
    connected = client.totals.clients.get(client.number)
    return constant_reply_plan(
        VerbatimString(_client_line(client, connected[1]() if connected else _NO_BACKLOG))
    )


async def list_clients(client: RedisClient, words: Words) -> Reply:
    """CLIENT LIST [TYPE type | ID id [id ...]]."""
    is_wanted = _parse_filter(words[2:])
    sees_all = client.has_permission(Permission.OBSERVE)
    lines = []
    for other, backlog in list(client.totals.clients.values()):
        if is_wanted(other) and (sees_all or _user(other) == _user(client)):
            lines.append(_client_line(other, backlog()))
            client.memory.add(len(lines[-1]))
        client.work_counter.steps += _LINE_STEPS
        await client.work_counter.pause()
    return VerbatimString(b"".join(lines))


def _parse_filter(options: Words) -> Callable[[RedisClient], bool]:
    match [*(word.upper() for word in options[:1]), *options[1:]]:
        case []:
            return lambda _: True
        case [b"TYPE", name]:
            if name.lower() not in _TYPES:
                raise Failure(f"ERR Unknown client type '{quote_argument(name)}'")
            return _TYPES[name.lower()]
        case [b"ID", *words] if words:
            numbers = {parse_integer(word, "ERR Invalid client ID") for word in words}
            return lambda client: client.number in numbers
    raise Failure(SYNTAX)


def _user(client: RedisClient) -> str | None:
    return client.api.logins.known_user_name(client.credentials)


def _client_line(client: RedisClient, backlog: ConnectionBacklog) -> bytes:
    socket = client.socket
    now_s = client.api.stopwatch_s()
    patterns = sum(topic.is_pattern for topic in client.subscriptions)
    flags = "P" if client.subscriptions else ""
    if backlog.queued >= 0:
        flags += "x"
    if client.waiter is not None:
        flags += "b"
    user = _user(client) or ("" if client.api.logins.is_required else "default")
    return (
        f"id={client.number} addr={socket.peer} laddr={socket.local} fd={socket.descriptor}"
        f" name={_sanitize(client.name)} age={int(now_s - socket.connected_s)}"
        f" idle={int(now_s - client.last_active_at_s)} flags={flags or 'N'}"
        f" db={client.database.bucket.decode()} sub={len(client.subscriptions) - patterns}"
        f" psub={patterns} ssub=0 multi={backlog.queued} qbuf={backlog.input_bytes} qbuf-free=0"
        f" argv-mem=0 multi-mem=0 obl=0 oll=0 omem={backlog.output_bytes}"
        f" tot-mem={backlog.input_bytes + backlog.output_bytes} cmd={client.last_command}"
        f" user={_sanitize(user.encode())} resp={client.protocol}"
        f" lib-name={_sanitize(client.library.get(b'lib-name'))}"
        f" lib-ver={_sanitize(client.library.get(b'lib-ver'))}\n"
    ).encode()


def _sanitize(text: bytes | None) -> str:
    """Text from a client, with "?" for each character that could start a new field or line."""
    return _NOT_PLAIN.sub(b"?", text or b"").decode()
