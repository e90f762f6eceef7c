"""Commands that move or copy data between keys. Each is a `Program`, and so a transaction."""

from dynamo.core.datatypes.content import Content, Kind
from dynamo.core.datatypes.members.queries import EVERY_MEMBER, TOO_MANY, ByName
from dynamo.core.datatypes.operations import READ_KEY, Add, Delete, ReadKey, Remove, Restore
from dynamo.core.ids import Key
from dynamo.features.redis.rules.command import (
    SYNTAX,
    Atomicity,
    CommandCaller,
    CommandPlan,
    KeyAccess,
    Planner,
    Words,
    content_of_kind,
    program_plan,
    selected_members,
)
from dynamo.features.redis.rules.replies import OK, Failure, Reply, unsupported_error


def rename(*, replaces: bool) -> Planner:
    """RENAME key newkey, and RENAMENX. A merging database copies the key, and then deletes it."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        old, new = map(caller.key, words[1:])

        def run(keys: KeyAccess) -> Reply:
            if keys.apply(old, READ_KEY).found is None:
                raise Failure("ERR no such key")
            if not replaces and keys.apply(new, READ_KEY).found is not None:
                return 0
            if old != new and (content := _whole_content(keys, old)) is not None:
                keys.apply(new, Restore(content))
                keys.apply(old, Delete())
            return OK if replaces else 1

        atomicity = Atomicity.PREFERRED if replaces else Atomicity.REQUIRED
        return program_plan([new, old], run, atomicity)

    return plan


def copy(caller: CommandCaller, words: Words) -> CommandPlan:
    """COPY source destination [REPLACE]."""
    options = {word.upper() for word in words[3:]}
    if b"DB" in options:
        raise unsupported_error("COPY works only within one database; omit DB")
    if options - {b"REPLACE"}:
        raise Failure(SYNTAX)
    source, destination = map(caller.key, words[1:3])
    if source == destination:
        raise Failure("ERR source and destination objects are the same")

    def run(keys: KeyAccess) -> Reply:
        is_free = bool(options) or keys.apply(destination, READ_KEY).found is None
        if not is_free or (content := _whole_content(keys, source)) is None:
            return 0
        keys.apply(destination, Restore(content))
        return 1

    return program_plan([source, destination], run)


def _whole_content(keys: KeyAccess, key: Key) -> Content | None:
    seen = keys.apply(key, ReadKey(EVERY_MEMBER))
    if (found := seen.found) is not None and found.kind is Kind.OBJECT:
        raise unsupported_error("the key holds a plain object; use the HTTP API to copy it")
    if found is None or (selected := seen.selected_members(EVERY_MEMBER)) is None:
        return found
    if selected.is_too_large:
        raise unsupported_error(f"the key must be copied, and {TOO_MANY}; copy it in pages instead")
    return selected.content_with_selected(found)


def smove(caller: CommandCaller, words: Words) -> CommandPlan:
    """SMOVE source destination member."""
    source, destination = map(caller.key, words[1:3])
    query = ByName(Kind.SET, (words[3],))

    def run(keys: KeyAccess) -> Reply:
        if content_of_kind(keys, source, Kind.SET) is None:
            return 0
        content_of_kind(keys, destination, Kind.SET)
        if source == destination:
            selected = selected_members(caller, keys.apply(source, ReadKey(query)), query)
            return selected if isinstance(selected, Failure) else len(selected.members)
        if removed := keys.apply(source, Remove(Kind.SET, query.names)).number:
            keys.apply(destination, Add(Kind.SET, query.names))
        return removed

    return program_plan([source, destination], run)
