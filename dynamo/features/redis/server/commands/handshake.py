"""Commands about the connection and the server, most of which clients send when they connect."""

import re
from typing import Final

from dynamo.api.logins import LoginCredentials
from dynamo.core.ids import Bucket
from dynamo.core.users.permissions import ANY
from dynamo.errors import NotLoggedIn
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.rules.command import (
    SYNTAX,
    CommandPlan,
    Words,
    constant_reply_plan,
    parse_integer,
    wrong_arity_error,
)
from dynamo.features.redis.rules.patterns import GlobPattern
from dynamo.features.redis.rules.replies import (
    OK,
    Failure,
    Reply,
    StatusReply,
    quote_argument,
    unsupported_error,
)
from dynamo.features.redis.server import activity
from dynamo.features.redis.server.commands import subscriptions
from dynamo.features.redis.server.commands.command import RedisClient, hang_up

REDIS_VERSION: Final = "7.0.15"
"""The Redis version that this server emulates. Clients choose their commands by it."""

_DEFAULT_USER: Final = b"default"
_WRONG_PASSWORD: Final = "WRONGPASS invalid username-password pair or user is disabled."

_SETTINGS: Final = {
    b"appendonly": b"yes",
    b"databases": b"%d" % len(DATABASES),
    b"maxmemory": b"0",
    b"save": b"",
    b"slowlog-log-slower-than": b"%d" % (activity.SLOW_S * 1e6),
    b"slowlog-max-len": b"%d" % activity.SLOW_COMMANDS_MAX,
    b"timeout": b"0",
}
"""The Redis settings that tools ask for, with the values that describe this store."""


async def hello(client: RedisClient, words: Words) -> Reply:
    """HELLO [protocol [AUTH user password] [SETNAME name]]. If it fails, nothing changes."""
    # A node without quorums hangs up, so that the client tries another node: the Lettuce client
    # stays with the first Sentinel whose handshake succeeds.
    if len(client.api.readiness.databases_without_quorum()) == len(DATABASES):
        return hang_up(client)
    protocol = client.protocol
    name = client.name
    login = None
    if len(words) > 1:
        protocol = parse_integer(words[1], "ERR Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise Failure("NOPROTO unsupported protocol version")
    at = 2
    while at < len(words):
        if words[at].upper() == b"AUTH" and at + 2 < len(words):
            login = words[at + 1 : at + 3]
            at = at + 3
        elif words[at].upper() == b"SETNAME" and at + 1 < len(words):
            name = _checked_name(words[at + 1])
            at = at + 2
        else:
            raise Failure(f"ERR Syntax error in HELLO option '{quote_argument(words[at])}'")
    if login is not None:
        await _log_in(client, *login)
    elif check := client.api.logins.check(client.credentials, client.origin, (), ANY, keys=0):
        await check
    client.protocol = protocol
    client.name = name
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": protocol,
        b"id": client.number,
        b"mode": b"standalone",
        b"role": b"master",
        b"modules": [],
    }


async def auth(client: RedisClient, words: Words) -> Reply:
    """AUTH [user] password."""
    if len(words) > 3:
        raise Failure(SYNTAX)
    if len(words) == 2 and _has_no_passwords(client):
        raise Failure(
            "ERR AUTH <password> called without any password configured for the default user."
            " Are you sure your configuration is correct?"
        )
    await _log_in(client, words[1] if len(words) == 3 else _DEFAULT_USER, words[-1])
    return OK


def _has_no_passwords(client: RedisClient) -> bool:
    """Whether the node behaves like a Redis without passwords."""
    logins = client.api.logins
    return not (logins.checks_anonymous or logins.has_users)


async def _log_in(client: RedisClient, user: bytes, password: bytes) -> None:
    logins = client.api.logins
    if user == _DEFAULT_USER and _has_no_passwords(client):
        return
    credentials = LoginCredentials(quote_argument(user), password)
    try:
        if check := logins.check(credentials, client.origin, (), ANY, keys=0):
            await check
    except NotLoggedIn:
        raise Failure(_WRONG_PASSWORD) from None
    client.credentials = credentials
    subscriptions.renew_login(client)


async def select(client: RedisClient, words: Words) -> Reply:
    """SELECT database."""
    client.database = parse_database(words)
    return OK


def parse_database(words: Words) -> Bucket:
    """The database that a SELECT names."""
    number = parse_integer(words[1])
    if not -(2**31) <= number < 2**31:
        raise Failure("ERR value is out of range, value must between -2147483648 and 2147483647")
    if not 0 <= number < len(DATABASES):
        raise Failure("ERR DB index is out of range")
    return DATABASES[number]


async def reset(client: RedisClient, _: Words) -> Reply:
    """RESET: restore the state of a new connection. The session has already discarded any MULTI."""
    client.name = None
    client.protocol = 2
    client.database = DATABASES[0]
    client.credentials = None
    if subscriptions.unsubscribe_all(client):
        await client.redis.pubsub.confirmed()
    return StatusReply(b"RESET")


def ping(client: RedisClient, words: Words) -> CommandPlan:
    """PING [message], and ECHO message."""
    if len(words) > 2:
        raise wrong_arity_error("ping")
    if client.is_in_subscriber_mode:
        return constant_reply_plan([b"pong", b"".join(words[1:])])
    return constant_reply_plan(words[1] if len(words) == 2 else StatusReply(b"PONG"))


def config_get(client: RedisClient, words: Words) -> CommandPlan:
    """CONFIG GET pattern [pattern ...]."""
    if len(words) > 2 + 16:
        raise unsupported_error("CONFIG GET accepts at most 16 patterns")
    patterns = [GlobPattern(word.lower(), client.work_counter) for word in words[2:]]
    policy = client.redis.databases.eviction_policy(client.database)
    settings = _SETTINGS | {b"maxmemory-policy": policy.encode()}
    found = (name for pattern in patterns for name in pattern.select(settings))
    return CommandPlan((), lambda _: {name: settings[name] for name in found})


def set_name(client: RedisClient, words: Words) -> CommandPlan:
    """CLIENT SETNAME name."""
    client.name = _checked_name(words[2])
    return constant_reply_plan(OK)


def _checked_name(name: bytes) -> bytes | None:
    if not re.fullmatch(rb"[!-~]*", name):
        raise Failure("ERR Client names cannot contain spaces, newlines or special characters.")
    if len(name) > 1024:
        raise unsupported_error("client name must be at most 1024 bytes long")
    return name or None
