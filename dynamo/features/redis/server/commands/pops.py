"""Runs blocking and multi-key pops, such as BLPOP, outside a MULTI, where they may wait."""

from functools import partial

from dynamo.errors import NotReady
from dynamo.features.redis.api.pops import BlockedPop, PopClient
from dynamo.features.redis.rules.command import CommandCaller, CommandSpec, Words
from dynamo.features.redis.rules.pops import PARSERS, PopParser
from dynamo.features.redis.rules.replies import NO_ARRAY, Reply
from dynamo.features.redis.server.commands.command import TIMEOUT_S, RedisClient, Runner, hang_up


def pop_runner_for(row: CommandSpec[CommandCaller]) -> Runner | None:
    """The function that runs this command if it is a blocking or multi-key pop; else None."""
    return partial(_run, row, PARSERS[row.name]) if row.name in PARSERS else None


async def _run(
    row: CommandSpec[CommandCaller], parse: PopParser, client: RedisClient, words: Words
) -> Reply:
    request = parse(client, words)
    logins = client.api.logins
    waiter = BlockedPop()
    login = client.credentials, client.origin
    # The first key is already charged to the rate limit.
    logins.charge_for_keys(*login, len(request.keys) - 1)
    check = partial(logins.check, *login, row.required_permissions(words), client.database, keys=0)
    if request.wait_s:
        client.waiter = waiter
    try:
        popped = await client.redis.pops.pop(
            request, PopClient(waiter, client.memory, TIMEOUT_S, check, client.on_wait)
        )
    except NotReady:
        # Close the connection as a stopping Redis does: some job workers exit on an error.
        if client.is_node_stopping:
            return hang_up(client)
        raise
    finally:
        client.is_closing |= waiter.is_ended
    if popped is None:
        return NO_ARRAY if request.wait_s else request.missing
    return request.plan(client, popped.key).render([popped.outcome])
