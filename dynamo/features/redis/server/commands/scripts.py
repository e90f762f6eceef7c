"""EVAL and its relatives. `features/redis/rules/scripts.py` says what a script does to its keys."""

from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Final

from dynamo.api.pipeline_order import earlier_write_failed_error
from dynamo.core.datatypes.operations import READ_KEY, Outcome, Result, Script
from dynamo.core.ids import Key
from dynamo.core.users.permissions import Permission
from dynamo.errors import Overloaded
from dynamo.features.redis.rules.command import (
    SYNTAX,
    Atomicity,
    CommandPlan,
    Program,
    Words,
    parse_integer,
)
from dynamo.features.redis.rules.replies import OK, EncodedReply, Failure, Reply
from dynamo.features.redis.rules.scripts import NOT_COMPILED
from dynamo.features.redis.server.commands.command import TIMEOUT_S, RedisClient
from dynamo.features.redis.server.plans import failure_reply

_NOT_COMPILED: Final = f"-{NOT_COMPILED}".encode()
_KEY_PERMISSIONS: Final = (Permission.GET, Permission.PUT, Permission.DELETE)


def evaluate(client: RedisClient, words: Words) -> CommandPlan:
    """EVAL script count [key ...] [argument ...], EVALSHA with a SHA-1, and their _RO forms."""
    scripts = client.redis.scripts
    name = words[0].lower()
    count = parse_integer(words[2])
    if count > len(words) - 3:
        raise Failure("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise Failure("ERR Number of keys can't be negative")
    sha = words[1].lower() if b"sha" in name else scripts.add_to_cache(words[1])
    if (source := scripts.cached_source(sha)) is None:
        raise Failure("NOSCRIPT No matching script. Please use EVAL.")
    keys = tuple(words[3 : 3 + count])
    arguments = tuple(words[3 + count :])
    operations = client.redis.operations
    is_ordered = operations.has_transactions(client.database)
    if keys:
        is_program = len(set(keys)) > 1 or not keys[0]
        is_program |= is_ordered and operations.has_used_other_keys(source)
    else:
        is_program = is_ordered
    on_keys = client.api.logins.granted_permissions(
        client.credentials, _KEY_PERMISSIONS, client.database
    )
    granted = (*on_keys, *client.redis.pubsub.channel_grants_for_script(client.credentials).entries)
    script = Script(source, keys, arguments, granted, name.endswith(b"_ro"), client.protocol)

    def render(outcomes: Sequence[Outcome]) -> Reply:
        try:
            result = (
                outcomes[0] if outcomes else scripts.run_without_key(script, client.work_counter)
            )
        except Overloaded as error:
            return failure_reply(client, error)
        assert isinstance(result, Result), "a script is an update"
        if result.packed.startswith(_NOT_COMPILED):  # syntax errors show only when a script is run
            scripts.evict(sha)
        if result.messages and client.has_failed_write and not keys:
            return failure_reply(client, earlier_write_failed_error())
        for channel, message in result.messages:  # the script's write is acknowledged by now
            client.api.logins.charge_finished_request(client.credentials)
            client.publish(channel, message)
        return EncodedReply(result.packed)

    if not is_program:
        return CommandPlan([(client.key(keys[0]), script)] if keys else (), render)
    database = Key(*client.database, b"")
    program = Program(
        lambda access: partial(render, [access.apply(database, script)]), not script.is_read_only
    )
    declared = [(client.key(name), READ_KEY) for name in keys if name]
    return CommandPlan(declared, render, Atomicity.REQUIRED, program)


def prefetch_script(
    client: RedisClient, words: Words, check: Awaitable[None] | None
) -> Awaitable[None] | None:
    """Return what must be awaited before EVALSHA runs; None if nothing.

    That is the login `check`, and then a fetch of the script's source if it is not cached.
    """
    scripts = client.redis.scripts
    sha = words[1].lower()

    async def fetch() -> None:
        if check is not None:
            await check
        client.api.logins.charge_for_keys(
            client.credentials, client.origin, 1
        )  # the fetch reads one key
        await scripts.fetch_into_cache([sha], TIMEOUT_S / 4)

    return fetch() if scripts.cached_source(sha) is None else check


async def load(client: RedisClient, words: Words) -> Reply:
    """SCRIPT LOAD script."""
    scripts = client.redis.scripts
    await scripts.store(words[2], TIMEOUT_S)
    return scripts.add_to_cache(words[2])


async def exists(client: RedisClient, words: Words) -> Reply:
    """SCRIPT EXISTS sha [sha ...]."""
    scripts = client.redis.scripts
    shas = [word.lower() for word in words[2:]]
    await scripts.fetch_into_cache(shas, TIMEOUT_S)
    return [scripts.cached_source(sha) is not None for sha in shas]


async def flush(client: RedisClient, words: Words) -> Reply:
    """SCRIPT FLUSH [ASYNC | SYNC]."""
    if [word.upper() for word in words[2:]] not in ([], [b"ASYNC"], [b"SYNC"]):
        raise Failure(SYNTAX)
    await client.redis.scripts.flush(TIMEOUT_S)
    return OK


def kill(_: RedisClient, __: Words) -> CommandPlan:
    """SCRIPT KILL. There is never one to kill: a node reads no command while it runs a script."""
    raise Failure("NOTBUSY No scripts in execution right now.")
