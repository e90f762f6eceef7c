"""Commands for hashes and sets. Fields and members are shown in the order of their bytes."""

from collections.abc import Callable, Sequence
from functools import reduce
from operator import itemgetter

from dynamo.core.commands.command import (
    SYNTAX,
    Caller,
    CommandPlan,
    Planner,
    Words,
    count_to_pop,
    if_present,
    integer,
    number_of,
    on_key,
    pairs,
    reading,
    selected_in,
    selecting,
)
from dynamo.core.commands.keys import cursor_of, scan_options
from dynamo.core.commands.replies import OK, Failure, PairsReply, Reply, SetReply, float_text
from dynamo.core.datatypes.content import ContentNode, Kind
from dynamo.core.datatypes.members.queries import (
    AtRandom,
    ByName,
    FromCursor,
    InRange,
    MemberQueryResult,
)
from dynamo.core.datatypes.operations import (
    Add,
    AddInteger,
    Assign,
    Look,
    Outcome,
    Pop,
    Refusal,
    Remove,
)


def of_named(
    kind: Kind, show: Callable[[ContentNode | None], Reply], *, many: bool = False
) -> Planner:
    """A command that reads one named member, or several if `many` is set."""

    def plan(caller: Caller, words: Words) -> CommandPlan:
        def render(selected: MemberQueryResult) -> Reply:
            found = dict(selected.members)
            return [show(found.get(name)) for name in names] if many else show(found.get(names[0]))

        names = tuple(words[2:])
        return selecting(caller, words[1], ByName(kind, names), render)

    return plan


def _read_all_members(
    kind: Kind, show: Callable[[list[tuple[bytes, ContentNode]]], Reply]
) -> Planner:
    def render(selected: MemberQueryResult) -> Reply:
        return show(sorted(selected.members, key=itemgetter(0)))

    return lambda caller, words: selecting(caller, words[1], InRange(kind), render)


def size(kind: Kind) -> Planner:
    """HLEN key, SCARD and ZCARD."""
    return reading(kind, lambda root, _: len(root.children))


def _text(field: ContentNode | None) -> bytes | None:
    return None if field is None else field.text


hget = of_named(Kind.HASH, _text)
hmget = of_named(Kind.HASH, _text, many=True)
hexists = of_named(Kind.HASH, bool)
hstrlen = of_named(Kind.HASH, lambda field: len(_text(field) or b""))
hgetall = _read_all_members(Kind.HASH, lambda fields: {name: field.text for name, field in fields})
hkeys = _read_all_members(Kind.HASH, lambda fields: [name for name, _ in fields])
hvals = _read_all_members(Kind.HASH, lambda fields: [field.text for _, field in fields])
hlen = size(Kind.HASH)

sismember = of_named(Kind.SET, bool)
smismember = of_named(Kind.SET, bool, many=True)
smembers = _read_all_members(Kind.SET, lambda members: SetReply([name for name, _ in members]))
scard = size(Kind.SET)


def hset(caller: Caller, words: Words) -> CommandPlan:
    """HSET key field value [field value ...]."""
    return on_key(caller, words[1], Assign(Kind.HASH, pairs(words, 2)), number_of)


def hmset(caller: Caller, words: Words) -> CommandPlan:
    """HMSET key field value [field value ...]."""
    return on_key(caller, words[1], Assign(Kind.HASH, pairs(words, 2)), lambda _: OK)


def hsetnx(caller: Caller, words: Words) -> CommandPlan:
    """HSETNX key field value."""
    assign = Assign(Kind.HASH, pairs(words, 2), only_if_missing=True)
    return on_key(caller, words[1], assign, number_of)


def hincrby(caller: Caller, words: Words) -> CommandPlan:
    """HINCRBY key field amount."""
    plan = on_key(
        caller, words[1], AddInteger(Kind.HASH, integer(words[3]), (words[2],)), number_of
    )

    def render(outcomes: Sequence[Outcome]) -> Reply:
        if outcomes[0].refusal is Refusal.NOT_A_NUMBER:
            return Failure("ERR hash value is not an integer")
        return plan.render(outcomes)

    return CommandPlan(plan.steps, render)


def sadd(caller: Caller, words: Words) -> CommandPlan:
    """SADD key member [member ...]."""
    return on_key(caller, words[1], Add(Kind.SET, tuple(words[2:])), number_of)


def spop(caller: Caller, words: Words) -> CommandPlan:
    """SPOP key [count]."""

    def render(outcome: Outcome) -> Reply:
        names = [] if (found := outcome.found) is None else sorted(found.root.children)
        return SetReply(names) if len(words) > 2 else next(iter(names), None)

    return on_key(caller, words[1], Pop(Kind.SET, count_to_pop(words)), render)


def remove(kind: Kind) -> Planner:
    """HDEL key field [field ...], SREM and ZREM."""
    return lambda caller, words: on_key(caller, words[1], Remove(kind, tuple(words[2:])), number_of)


def scan(kind: Kind) -> Planner:
    """HSCAN key cursor [MATCH pattern] [COUNT n], SSCAN and ZSCAN."""

    def plan(caller: Caller, words: Words) -> CommandPlan:
        cursor = cursor_of(words[2])
        try:
            options = scan_options(caller, words[3:], takes_type=False)
        except Failure as failure:
            return if_present(kind, failure, [b"0", []])(caller, words)

        def render(selected: MemberQueryResult) -> Reply:
            found = dict(selected.members)
            try:
                page = sorted(options.pattern.select(found))
            except Failure as failure:
                return failure.with_traceback(None)
            if kind is Kind.ZSET:
                page.sort(key=lambda name: found[name].score)
                page = [word for name in page for word in (name, float_text(found[name].score))]
            elif kind is Kind.HASH:
                page = [word for name in page for word in (name, found[name].text)]
            return [b"%d" % selected.cursor, page]

        return selecting(caller, words[1], FromCursor(kind, cursor, options.count_min), render)

    return plan


def at_random(kind: Kind, option: bytes | None = None) -> Planner:
    """SRANDMEMBER key [count]; HRANDFIELD and ZRANDMEMBER, whose `option` adds the values."""

    def plan(caller: Caller, words: Words) -> CommandPlan:
        if option is None and len(words) > 3:
            raise Failure(SYNTAX)
        count = integer(words[2]) if len(words) > 2 else 1
        if [word.upper() for word in words[3:]] not in ([], [option]):
            raise Failure(SYNTAX)

        def render(selected: MemberQueryResult) -> Reply:
            if len(words) < 4:
                return selected.names if len(words) == 3 else next(iter(selected.names), None)
            is_scored, members = kind is Kind.ZSET, selected.members
            return PairsReply(
                [(name, one.score if is_scored else one.text) for name, one in members]
            )

        query = AtRandom(kind, abs(count), count < 0, caller.seed())
        return selecting(caller, words[1], query, render)

    return plan


def combined(combine: Callable[[set[bytes], set[bytes]], set[bytes]]) -> Planner:
    """SUNION key [key ...], SINTER and SDIFF. Each key is read by itself."""
    query = InRange(Kind.SET)

    def plan(caller: Caller, words: Words) -> CommandPlan:
        def render(outcomes: Sequence[Outcome]) -> Reply:
            sets = []
            for outcome in outcomes:
                if isinstance(selected := selected_in(caller, outcome, query), Failure):
                    return selected
                sets.append(set(selected.names))
            return SetReply(sorted(reduce(combine, sets)))

        names = words[1], *dict.fromkeys(words[2:])
        return CommandPlan([(caller.key(name), Look(query)) for name in names], render)

    return plan
