"""Commands for one list. Those that name several keys or may wait are in `pops.py`."""

from typing import Final

from dynamo.core.datatypes.content import Kind, parse_number
from dynamo.core.datatypes.members.queries import EqualTo, InRange, MemberQueryResult, Ranks
from dynamo.core.datatypes.operations import (
    InsertElement,
    KeepElements,
    Outcome,
    Pop,
    PushElements,
    RemoveElements,
    ReplaceElement,
)
from dynamo.features.redis.rules.command import (
    NOT_AN_INTEGER,
    SYNTAX,
    CommandCaller,
    CommandPlan,
    Planner,
    Words,
    error_if_key_exists_command,
    integer_reply,
    member_query_plan,
    parse_integer,
    parse_pop_count,
    single_operation_plan,
    whole_key_read_command,
    wrong_arity_error,
)
from dynamo.features.redis.rules.pops import popped_items
from dynamo.features.redis.rules.replies import NO_ARRAY, OK, Failure, Reply

_NO_KEY: Final = "ERR no such key"
_RANK_ZERO: Final = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use"
    " negative to start from the end of the list"
)

_pop_none = whole_key_read_command(Kind.LIST, lambda root, _: [] if root.exists else NO_ARRAY)


def push(*, at_end: bool, only_if_present: bool = False) -> Planner:
    """LPUSH key element [element ...], and RPUSH, LPUSHX and RPUSHX."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        pushing = PushElements(tuple(words[2:]), at_end, "present" if only_if_present else None)
        return single_operation_plan(caller, words[1], pushing, integer_reply)

    return plan


def pop(*, from_end: bool) -> Planner:
    """LPOP key [count], and RPOP."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        if len(words) > 3:
            raise wrong_arity_error(words[0].lower().decode())
        if not (count := parse_pop_count(words)):
            return _pop_none(caller, words)

        def render(outcome: Outcome) -> Reply:
            texts = [text for (text,) in popped_items(outcome, from_end=from_end)]
            return next(iter(texts), None) if len(words) == 2 else texts or NO_ARRAY

        return single_operation_plan(caller, words[1], Pop(Kind.LIST, count, from_end), render)

    return plan


def lrange(caller: CommandCaller, words: Words) -> CommandPlan:
    """LRANGE key start stop."""
    query = InRange(Kind.LIST, Ranks(parse_integer(words[2]), parse_integer(words[3])))
    return member_query_plan(caller, words[1], query, _texts)


def lindex(caller: CommandCaller, words: Words) -> CommandPlan:
    """LINDEX key index."""
    if (index := parse_number(words[2])) is None:
        return error_if_key_exists_command(Kind.LIST, Failure(NOT_AN_INTEGER), None)(caller, words)
    query = InRange(Kind.LIST, Ranks(index, index))
    return member_query_plan(
        caller, words[1], query, lambda selected: next(iter(_texts(selected)), None)
    )


def _texts(selected: MemberQueryResult) -> list[bytes]:
    return [element.text for _, element in selected.members]


def lpos(caller: CommandCaller, words: Words) -> CommandPlan:
    """LPOS key element [RANK rank] [COUNT count] [MAXLEN length]."""
    options = _lpos_options(words[3:])
    rank = options.get(b"RANK", 1)
    count = options.get(b"COUNT", 1)
    skipped = abs(rank) - 1
    within = options.get(b"MAXLEN") or None
    query = EqualTo(Kind.LIST, words[2], rank < 0, skipped + count if count else None, within)

    def render(selected: MemberQueryResult) -> Reply:
        ranks = list(selected.ranks[skipped:])
        return ranks if b"COUNT" in options else next(iter(ranks), None)

    return member_query_plan(caller, words[1], query, render)


def _lpos_options(words: Words) -> dict[bytes, int]:
    options: dict[bytes, int] = {}
    for at in range(0, len(words), 2):
        match [words[at].upper(), *words[at + 1 : at + 2]]:
            case [b"RANK" as option, word]:
                if not (number := parse_integer(word)):
                    raise Failure(_RANK_ZERO)
            case [b"COUNT" | b"MAXLEN" as option, word]:
                wrong = f"ERR {option.decode()} can't be negative"
                if (number := parse_integer(word, wrong)) < 0:
                    raise Failure(wrong)
            case _:
                raise Failure(SYNTAX)
        options[option] = number
    return options


def lset(caller: CommandCaller, words: Words) -> CommandPlan:
    """LSET key index element."""
    if (index := parse_number(words[2])) is None:
        return error_if_key_exists_command(Kind.LIST, Failure(NOT_AN_INTEGER), Failure(_NO_KEY))(
            caller, words
        )

    def render(outcome: Outcome) -> Reply:
        if outcome.number > 0:
            return OK
        return Failure("ERR index out of range" if outcome.number else _NO_KEY)

    return single_operation_plan(caller, words[1], ReplaceElement(index, words[3]), render)


def linsert(caller: CommandCaller, words: Words) -> CommandPlan:
    """LINSERT key BEFORE | AFTER pivot element."""
    if (side := words[2].upper()) not in (b"BEFORE", b"AFTER"):
        raise Failure(SYNTAX)
    return single_operation_plan(
        caller, words[1], InsertElement(words[4], words[3], side == b"AFTER"), integer_reply
    )


def lrem(caller: CommandCaller, words: Words) -> CommandPlan:
    """LREM key count element."""
    return single_operation_plan(
        caller, words[1], RemoveElements(words[3], parse_integer(words[2])), integer_reply
    )


def ltrim(caller: CommandCaller, words: Words) -> CommandPlan:
    """LTRIM key start stop."""
    keeping = KeepElements(Ranks(parse_integer(words[2]), parse_integer(words[3])))
    return single_operation_plan(caller, words[1], keeping, lambda _: OK)
