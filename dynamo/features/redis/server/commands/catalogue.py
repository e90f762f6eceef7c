"""COMMAND: describes the commands in Redis's format, derived from the command table."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, Final

from dynamo.core.datatypes.content import parse_number
from dynamo.core.users.permissions import Permission
from dynamo.features.redis.rules.command import (
    SYNTAX,
    CommandPlan,
    CommandSpec,
    Words,
    constant_reply_plan,
)
from dynamo.features.redis.rules.patterns import GlobPattern
from dynamo.features.redis.rules.replies import Failure, Reply, StatusReply, unsupported_error
from dynamo.features.redis.server.commands.command import RedisClient

_WRITES: Final = frozenset({Permission.PUT, Permission.DELETE})
_READS: Final = frozenset({Permission.GET, Permission.LIST_KEYS})
_ADMIN: Final = frozenset({Permission.OBSERVE, Permission.OPERATE})
_KEY_PERMISSIONS: Final = _WRITES | {Permission.GET}

_NO_KEYS: Final = (0, 0, 0)
_KEY_COUNT_AT: Final = 2  # the index of `numkeys` in EVAL

_CATEGORIES: Final = {b"write": b"@write", b"readonly": b"@read", b"admin": b"@admin"}


class CommandCatalogue:
    """Implements the subcommands of COMMAND, which describe the command table."""

    def __init__(self, rows: Callable[[], Sequence[CommandSpec[Any]]]) -> None:
        self._rows = rows

    @cached_property
    def _rows_by_name(self) -> dict[bytes, CommandSpec[Any]]:
        """The command specs by name, plus one for each container command, such as CLIENT."""
        rows = {row.name.encode(): row for row in self._rows()}
        families = (name.partition(b"|")[0] for name in rows if b"|" in name)
        return {name: CommandSpec[Any](name.decode(), -2, ()) for name in families} | rows

    @cached_property
    def _descriptions(self) -> dict[bytes, Reply]:
        """The description of each command, which ends with those of its subcommands."""
        descriptions: dict[bytes, Reply] = {}
        subcommands = defaultdict[bytes, list[Reply]](list)
        for name, row in self._rows_by_name.items():
            descriptions[name] = [*_description(row), subcommands[name]]
            container, separator, _ = name.partition(b"|")
            if separator:
                subcommands[container].append(descriptions[name])
        return descriptions

    @cached_property
    def _commands(self) -> list[Reply]:
        return [description for name, description in self._descriptions.items() if b"|" not in name]

    def info(self, _: RedisClient, words: Words) -> CommandPlan:
        """COMMAND, and COMMAND INFO [name ...]."""
        return constant_reply_plan(
            [self._descriptions.get(name.lower()) for name in words[2:]] or self._commands
        )

    def count(self, _: RedisClient, __: Words) -> CommandPlan:
        """COMMAND COUNT."""
        return constant_reply_plan(len(self._commands))

    def names(self, client: RedisClient, words: Words) -> CommandPlan:
        """COMMAND LIST [FILTERBY PATTERN pattern]."""
        pattern = b"*"
        if len(words) > 2:
            if len(words) != 5 or words[2].upper() != b"FILTERBY":
                raise Failure(SYNTAX)
            if words[3].upper() != b"PATTERN":
                raise unsupported_error("COMMAND LIST supports only the PATTERN filter")
            pattern = words[4].lower()
        matches = GlobPattern(pattern, client.work_counter).matches_key
        return CommandPlan((), lambda _: list(filter(matches, self._rows_by_name)))

    def keys(self, _: RedisClient, words: Words) -> CommandPlan:
        """COMMAND GETKEYS command [argument ...]."""
        words, name = words[2:], words[2].lower()
        row = self._rows_by_name.get(b"%b|%b" % (name, words[1].lower())) or self._rows_by_name.get(
            name
        )
        if row is None:
            raise Failure("ERR Invalid command specified")
        if _key_positions(row) == _NO_KEYS and not _numkeys_index(row):
            raise Failure("ERR The command has no key arguments")
        try:
            row.require_arity(words)
        except Failure:
            raise Failure("ERR Invalid number of arguments specified for command") from None
        return constant_reply_plan(key_arguments_of(row, words))


def key_arguments_of(row: CommandSpec[Any], words: Words) -> Words:
    """The words of a command that are keys."""
    first, last, step = _key_positions(row)
    keys = list(words[first : last + 1 or None : step]) if step else []
    if at := _numkeys_index(row):
        count = max(parse_number(words[at]) or 0, 0)
        keys += words[at + 1 :][:count]
    return keys


def _numkeys_index(row: CommandSpec[Any]) -> int:
    is_script = Permission.SCRIPT in (row.needs or ()) and "|" not in row.name
    return _KEY_COUNT_AT if is_script else row.key_count_at


def _key_positions(row: CommandSpec[Any]) -> tuple[int, int, int]:
    return row.keys or ((1, 1, 1) if row.needs and set(row.needs) <= _KEY_PERMISSIONS else _NO_KEYS)


def _description(row: CommandSpec[Any]) -> list[Reply]:
    """Name, arity, flags, first key, last key, step, ACL categories, tips, key specifications."""
    needs = set(row.needs or ())
    writes = bool(needs & _WRITES) and Permission.SCRIPT not in needs
    reads = row.name.endswith("_ro") or (bool(needs & _READS) and not writes)
    has = {
        b"write": writes,
        b"readonly": reads and row.name != "watch",  # WATCH needs GET but returns no value
        b"admin": bool(needs & _ADMIN),
        b"no_auth": row.needs is None,
        b"movablekeys": bool(_numkeys_index(row)),
    }
    flags = [flag for flag, is_set in has.items() if is_set]
    categories = [StatusReply(_CATEGORIES[flag]) for flag in flags if flag in _CATEGORIES]
    specifications = _key_specifications(row, b"RO" if reads else b"RW")
    name = row.name.encode()
    shown = list(map(StatusReply, flags))
    return [name, row.arity, shown, *_key_positions(row), categories, [], specifications]


def _key_specifications(row: CommandSpec[Any], access: bytes) -> Reply:
    first, last, step = _key_positions(row)
    if at := _numkeys_index(row):
        first = at
        kind = b"keynum"
        how = {b"keynumidx": 0, b"firstkey": 1, b"keystep": 1}
    elif step:
        kind = b"range"
        how = {b"lastkey": last if last < 0 else last - first, b"keystep": step, b"limit": 0}
    else:
        return []
    return [
        {
            b"flags": [StatusReply(access)],
            b"begin_search": {b"type": b"index", b"spec": {b"index": first}},
            b"find_keys": {b"type": kind, b"spec": how},
        }
    ]
