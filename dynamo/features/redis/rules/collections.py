"""Commands for hashes and sets. Fields and members are shown in the order of their bytes."""

from collections.abc import Callable, Sequence
from functools import reduce
from operator import itemgetter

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
    Outcome,
    Pop,
    ReadKey,
    Refusal,
    Remove,
)
from dynamo.features.redis.rules.command import (
    SYNTAX,
    CommandCaller,
    CommandPlan,
    Planner,
    Words,
    error_if_key_exists_command,
    integer_reply,
    member_query_plan,
    parse_integer,
    parse_pairs,
    parse_pop_count,
    selected_members,
    single_operation_plan,
    whole_key_read_command,
)
from dynamo.features.redis.rules.keys import parse_cursor, parse_scan_options
from dynamo.features.redis.rules.replies import OK, Failure, PairsReply, Reply, SetReply, float_text


def named_members_command(
    kind: Kind, show: Callable[[ContentNode | None], Reply], *, many: bool = False
) -> Planner:
    """A command that reads one named member, or several if `many` is set."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        def render(selected: MemberQueryResult) -> Reply:
            found = dict(selected.members)
            return [show(found.get(name)) for name in names] if many else show(found.get(names[0]))

        names = tuple(words[2:])
        return member_query_plan(caller, words[1], ByName(kind, names), render)

    return plan


def _read_all_members(
    kind: Kind, show: Callable[[list[tuple[bytes, ContentNode]]], Reply]
) -> Planner:
    def render(selected: MemberQueryResult) -> Reply:
        return show(sorted(selected.members, key=itemgetter(0)))

    return lambda caller, words: member_query_plan(caller, words[1], InRange(kind), render)


def count_members_command(kind: Kind) -> Planner:
    """HLEN key, SCARD and ZCARD."""
    return whole_key_read_command(kind, lambda root, _: len(root.children))


def _text(field: ContentNode | None) -> bytes | None:
    return None if field is None else field.text


hget = named_members_command(Kind.HASH, _text)
hmget = named_members_command(Kind.HASH, _text, many=True)
hexists = named_members_command(Kind.HASH, bool)
hstrlen = named_members_command(Kind.HASH, lambda field: len(_text(field) or b""))
hgetall = _read_all_members(Kind.HASH, lambda fields: {name: field.text for name, field in fields})
hkeys = _read_all_members(Kind.HASH, lambda fields: [name for name, _ in fields])
hvals = _read_all_members(Kind.HASH, lambda fields: [field.text for _, field in fields])
hlen = count_members_command(Kind.HASH)

sismember = named_members_command(Kind.SET, bool)
smismember = named_members_command(Kind.SET, bool, many=True)
smembers = _read_all_members(Kind.SET, lambda members: SetReply([name for name, _ in members]))
scard = count_members_command(Kind.SET)


def hset(caller: CommandCaller, words: Words) -> CommandPlan:
    """HSET key field value [field value ...]."""
    return single_operation_plan(
        caller, words[1], Assign(Kind.HASH, parse_pairs(words, 2)), integer_reply
    )


def hmset(caller: CommandCaller, words: Words) -> CommandPlan:
    """HMSET key field value [field value ...]."""
    return single_operation_plan(
        caller, words[1], Assign(Kind.HASH, parse_pairs(words, 2)), lambda _: OK
    )


def hsetnx(caller: CommandCaller, words: Words) -> CommandPlan:
    """HSETNX key field value."""
    assign = Assign(Kind.HASH, parse_pairs(words, 2), only_if_missing=True)
    return single_operation_plan(caller, words[1], assign, integer_reply)


def hincrby(caller: CommandCaller, words: Words) -> CommandPlan:
    """HINCRBY key field amount."""
    plan = single_operation_plan(
        caller, words[1], AddInteger(Kind.HASH, parse_integer(words[3]), (words[2],)), integer_reply
    )

    def render(outcomes: Sequence[Outcome]) -> Reply:
        if outcomes[0].refusal is Refusal.NOT_A_NUMBER:
            return Failure("ERR hash value is not an integer")
        return plan.render(outcomes)

    return CommandPlan(plan.steps, render)


def sadd(caller: CommandCaller, words: Words) -> CommandPlan:
    """SADD key member [member ...]."""
    return single_operation_plan(caller, words[1], Add(Kind.SET, tuple(words[2:])), integer_reply)


def spop(caller: CommandCaller, words: Words) -> CommandPlan:
    """SPOP key [count]."""

    def render(outcome: Outcome) -> Reply:
        names = [] if (found := outcome.found) is None else sorted(found.root.children)
        return SetReply(names) if len(words) > 2 else next(iter(names), None)

    return single_operation_plan(caller, words[1], Pop(Kind.SET, parse_pop_count(words)), render)


def remove_members_command(kind: Kind) -> Planner:
    """HDEL key field [field ...], SREM and ZREM."""
    return lambda caller, words: single_operation_plan(
        caller, words[1], Remove(kind, tuple(words[2:])), integer_reply
    )


def scan(kind: Kind) -> Planner:
    """HSCAN key cursor [MATCH pattern] [COUNT n], SSCAN and ZSCAN."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        cursor = parse_cursor(words[2])
        try:
            options = parse_scan_options(caller, words[3:], takes_type=False)
        except Failure as failure:
            return error_if_key_exists_command(kind, failure, [b"0", []])(caller, words)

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

        return member_query_plan(
            caller, words[1], FromCursor(kind, cursor, options.count_min), render
        )

    return plan


def random_members_command(kind: Kind, option: bytes | None = None) -> Planner:
    """SRANDMEMBER key [count], HRANDFIELD and ZRANDMEMBER.

    `option` is the word that adds values to the reply: WITHVALUES or WITHSCORES.
    """

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        if option is None and len(words) > 3:
            raise Failure(SYNTAX)
        count = parse_integer(words[2]) if len(words) > 2 else 1
        if [word.upper() for word in words[3:]] not in ([], [option]):
            raise Failure(SYNTAX)

        def render(selected: MemberQueryResult) -> Reply:
            if len(words) < 4:
                return selected.names if len(words) == 3 else next(iter(selected.names), None)
            is_scored = kind is Kind.ZSET
            members = selected.members
            return PairsReply(
                [(name, member.score if is_scored else member.text) for name, member in members]
            )

        query = AtRandom(kind, abs(count), count < 0, caller.new_seed())
        return member_query_plan(caller, words[1], query, render)

    return plan


def combine_sets_command(combine: Callable[[set[bytes], set[bytes]], set[bytes]]) -> Planner:
    """SUNION key [key ...], and SINTER and SDIFF in a MULTI. Each set is read whole."""
    query = InRange(Kind.SET)

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        def render(outcomes: Sequence[Outcome]) -> Reply:
            sets = []
            for outcome in outcomes:
                if isinstance(selected := selected_members(caller, outcome, query), Failure):
                    return selected
                sets.append(set(selected.names))
            return SetReply(sorted(reduce(combine, sets)))

        names = words[1], *dict.fromkeys(words[2:])
        return CommandPlan([(caller.key(name), ReadKey(query)) for name in names], render)

    return plan
