"""Commands for keys of any kind, and for whole databases."""

import re
from typing import NamedTuple

from dynamo.api.batches import LOOK, Outcome
from dynamo.api.databases import DATABASES
from dynamo.core.datatypes.operations import Delete
from dynamo.resp.commands.command import SYNTAX, TIMEOUT_S, Client, Plan, Words, integer, on_key
from dynamo.resp.patterns import Pattern
from dynamo.resp.replies import OK, Failure, Reply, Status, quoted


class ScanOptions(NamedTuple):
    """The options of SCAN, HSCAN and SSCAN; `kind` is None for any."""

    count_min: int
    pattern: Pattern
    kind: str | None


def delete(client: Client, words: Words) -> Plan:
    """DEL key [key ...], and UNLINK."""
    steps = [(client.key(name), Delete()) for name in words[1:]]
    return Plan(steps, lambda outcomes: sum(one.number for one in outcomes))


def exists(client: Client, words: Words) -> Plan:
    """EXISTS key [key ...]."""
    steps = [(client.key(name), LOOK) for name in words[1:]]
    return Plan(steps, lambda outcomes: sum(one.found is not None for one in outcomes))


def type_(client: Client, words: Words) -> Plan:
    """TYPE key."""

    def render(outcome: Outcome) -> Reply:
        found = outcome.found
        return Status(b"none" if found is None else found.kind.encode())

    return on_key(client, words[1], LOOK, render)


async def rename(client: Client, words: Words) -> Reply:
    """RENAME key newkey."""
    old, new = client.key(words[1]), client.key(words[2])
    await client.api.databases.rename(old, new, TIMEOUT_S, client.memory)
    return OK


async def scan(client: Client, words: Words) -> Reply:
    """SCAN cursor [MATCH pattern] [COUNT n] [TYPE kind]."""
    cursor = cursor_of(words[1])
    count, pattern, kind = scan_options(client, words[2:], takes_type=True)
    databases, select = client.api.databases, pattern.select_keys
    cursor, names = await databases.scan(client.database, cursor, count, select, client.memory)
    if kind is not None:
        names = await databases.of_kind(client.database, names, kind)
    return [b"%d" % cursor, names]


async def keys(client: Client, words: Words) -> Reply:
    """KEYS pattern."""
    select = Pattern(words[1], client.pace).select_keys
    _, names = await client.api.databases.scan(client.database, 0, None, select, client.memory)
    return names


async def dbsize(client: Client, _: Words) -> Reply:
    """DBSIZE."""
    return await client.api.databases.size(client.database)


async def flush(client: Client, words: Words) -> Reply:
    """FLUSHDB [ASYNC | SYNC], and FLUSHALL. Either way, the keys are gone before the reply."""
    if [word.upper() for word in words[1:]] not in ([], [b"ASYNC"], [b"SYNC"]):
        raise Failure(SYNTAX)
    is_all = words[0].upper() == b"FLUSHALL"
    await client.api.databases.flush(DATABASES if is_all else [client.database])
    return OK


def cursor_of(word: bytes) -> int:
    """Parse a cursor as C's `strtoul` does, and with it Redis."""
    if not re.fullmatch(rb"([+-]?[0-9]{1,20})?", word) or abs(int(word or 0)) >= 2**64:
        raise Failure("ERR invalid cursor")
    return int(word or 0) % 2**64


def scan_options(client: Client, words: Words, *, takes_type: bool) -> ScanOptions:
    """Parse the options after a cursor."""
    count, pattern, kind = 10, b"*", None
    for at in range(0, len(words), 2):
        match words[at].upper(), *words[at + 1 : at + 2]:
            case b"COUNT", value if (count := integer(value)) > 0:
                pass
            case b"MATCH", value:
                pattern = value
            case b"TYPE", value if takes_type:
                kind = quoted(value.lower())
            case _:
                raise Failure(SYNTAX)
    return ScanOptions(count, Pattern(pattern, client.pace), kind)
