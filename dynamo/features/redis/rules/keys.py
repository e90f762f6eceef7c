"""Commands for keys of any kind, and the arguments that all scans share."""

import re
from typing import NamedTuple

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.members.chunked import ChunkedMembers
from dynamo.core.datatypes.operations import READ_KEY, Delete, Outcome
from dynamo.core.datatypes.versions import pack_content
from dynamo.features.redis.rules.command import (
    SYNTAX,
    CommandCaller,
    CommandPlan,
    Words,
    parse_integer,
    single_operation_plan,
)
from dynamo.features.redis.rules.patterns import GlobPattern
from dynamo.features.redis.rules.replies import (
    Failure,
    Reply,
    StatusReply,
    quote_argument,
    unsupported_error,
)


class ScanOptions(NamedTuple):
    """The options of SCAN, HSCAN and SSCAN; `kind` is None for any."""

    count_min: int
    pattern: GlobPattern
    kind: str | None


def delete(caller: CommandCaller, words: Words) -> CommandPlan:
    """DEL key [key ...], and UNLINK."""
    steps = [(caller.key(name), Delete()) for name in words[1:]]
    return CommandPlan(steps, lambda outcomes: sum(outcome.number for outcome in outcomes))


def exists(caller: CommandCaller, words: Words) -> CommandPlan:
    """EXISTS key [key ...]."""
    steps = [(caller.key(name), READ_KEY) for name in words[1:]]
    return CommandPlan(
        steps, lambda outcomes: sum(outcome.found is not None for outcome in outcomes)
    )


def type_(caller: CommandCaller, words: Words) -> CommandPlan:
    """TYPE key."""

    def render(outcome: Outcome) -> Reply:
        found = outcome.found
        return StatusReply(b"none" if found is None else found.kind.encode())

    return single_operation_plan(caller, words[1], READ_KEY, render)


def memory_usage(caller: CommandCaller, words: Words) -> CommandPlan:
    """MEMORY USAGE key [SAMPLES count]: the bytes of its name and content, at one replica."""
    has_samples = (
        len(words) == 5 and words[3].upper() == b"SAMPLES" and parse_integer(words[4]) >= 0
    )
    if len(words) > 3 and not has_samples:
        raise Failure(SYNTAX)

    def render(outcome: Outcome) -> Reply:
        if (found := outcome.found) is None:
            return None
        if found.kind is Kind.OBJECT:
            return unsupported_error(
                "the key holds a plain object; use the HTTP API to get its size"
            )
        children = found.root.children
        refs = children.trie_roots.refs if type(children) is ChunkedMembers else []
        return len(words[2]) + len(pack_content(found)) + sum(ref.size_bytes for ref in refs)

    return single_operation_plan(caller, words[2], READ_KEY, render)


def parse_cursor(word: bytes) -> int:
    """Parse a cursor as Redis does, with the rules of C's `strtoul`."""
    if not re.fullmatch(rb"([+-]?[0-9]{1,20})?", word) or abs(int(word or 0)) >= 2**64:
        raise Failure("ERR invalid cursor")
    return int(word or 0) % 2**64


def parse_scan_options(caller: CommandCaller, words: Words, *, takes_type: bool) -> ScanOptions:
    """Parse the options after a cursor."""
    count = 10
    pattern = b"*"
    kind = None
    for at in range(0, len(words), 2):
        match words[at].upper(), *words[at + 1 : at + 2]:
            case b"COUNT", value if (count := parse_integer(value)) > 0:
                pass
            case b"MATCH", value:
                pattern = value
            case b"TYPE", value if takes_type:
                kind = quote_argument(value.lower())
            case _:
                raise Failure(SYNTAX)
    return ScanOptions(count, GlobPattern(pattern, caller.work_counter), kind)
