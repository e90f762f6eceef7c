"""The commands on whole databases: SCAN, KEYS, DBSIZE, FLUSHDB, FLUSHALL."""

from functools import partial

from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.rules.command import SYNTAX, Words
from dynamo.features.redis.rules.keys import parse_cursor, parse_scan_options
from dynamo.features.redis.rules.patterns import GlobPattern
from dynamo.features.redis.rules.replies import OK, Failure, Reply
from dynamo.features.redis.server.commands.command import RedisClient


async def scan(client: RedisClient, words: Words) -> Reply:
    """SCAN cursor [MATCH pattern] [COUNT n] [TYPE kind]."""
    cursor = parse_cursor(words[1])
    count, pattern, kind = parse_scan_options(client, words[2:], takes_type=True)
    cursor, names = await _scan_page(client, cursor, count, pattern)
    if kind is not None:
        names = await client.redis.databases.filter_by_kind(client.database, names, kind)
    return [b"%d" % cursor, names]


async def keys(client: RedisClient, words: Words) -> Reply:
    """KEYS pattern."""
    _, names = await _scan_page(client, 0, None, GlobPattern(words[1], client.work_counter))
    return names


async def _scan_page(
    client: RedisClient, cursor: int, count: int | None, pattern: GlobPattern
) -> tuple[int, list[bytes]]:
    select = partial(_matching_names, client, pattern)
    return await client.redis.databases.scan(
        client.database, cursor, count, select, client.memory, pattern.prefix
    )


async def dbsize(client: RedisClient, _: Words) -> Reply:
    """DBSIZE."""
    return await client.redis.databases.count_keys(client.database)


async def flush(client: RedisClient, words: Words) -> Reply:
    """FLUSHDB [ASYNC | SYNC], and FLUSHALL. Either way, the keys are gone before the reply."""
    if [word.upper() for word in words[1:]] not in ([], [b"ASYNC"], [b"SYNC"]):
        raise Failure(SYNTAX)
    is_all = words[0].upper() == b"FLUSHALL"
    await client.redis.databases.flush(DATABASES if is_all else [client.database])
    return OK


async def _matching_names(
    client: RedisClient, pattern: GlobPattern, names: list[bytes]
) -> list[bytes]:
    found = []
    for name in names:
        if pattern.matches_key(name):
            found.append(name)
        if client.work_counter.is_pause_due:
            await client.work_counter.pause()
    return found
