"""Commands for sorted sets. Members are in the order of their scores, and then of their bytes."""

from collections.abc import Sequence
from typing import Final, Literal, TypeAlias

from dynamo.core.datatypes.content import ContentNode, Kind
from dynamo.core.datatypes.members.queries import (
    InRange,
    MemberQueryResult,
    MemberSpan,
    NameSpan,
    RankOf,
)
from dynamo.core.datatypes.operations import AddScores, Outcome, Pop, Ranks, Trim
from dynamo.features.redis.rules import collections, floats
from dynamo.features.redis.rules.command import (
    SYNTAX,
    CommandCaller,
    CommandPlan,
    Planner,
    Words,
    integer_reply,
    member_query_plan,
    parse_integer,
    parse_pop_count,
    single_operation_plan,
)
from dynamo.features.redis.rules.replies import Failure, PairsReply, Reply

_By: TypeAlias = Literal["rank", "score", "name"]

_ZADD_OPTIONS: Final = (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR")
_BY: Final[dict[bytes, _By]] = {b"BYSCORE": "score", b"BYLEX": "name"}


def _score(member: ContentNode | None) -> float | None:
    return None if member is None else member.score


zcard = collections.count_members_command(Kind.ZSET)
zscore = collections.named_members_command(Kind.ZSET, _score)
zmscore = collections.named_members_command(Kind.ZSET, _score, many=True)


def zadd(caller: CommandCaller, words: Words) -> CommandPlan:
    """ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...], and ZINCRBY."""
    start = next(
        (at for at in range(2, len(words)) if words[at].upper() not in _ZADD_OPTIONS), None
    )
    if start is None or (len(words) - start) % 2:
        raise Failure(SYNTAX)
    options = {word.upper() for word in words[2:start]}
    increments = b"INCR" in options or words[0].upper() == b"ZINCRBY"
    if options >= {b"NX", b"XX"}:
        raise Failure("ERR XX and NX options at the same time are not compatible")
    if len(options & {b"NX", b"GT", b"LT"}) > 1:
        raise Failure("ERR GT, LT, and/or NX options at the same time are not compatible")
    if increments and len(words) - start > 2:
        raise Failure("ERR INCR option supports a single increment-element pair")
    adding = AddScores(
        tuple(zip(words[start + 1 :: 2], map(floats.parse_score, words[start::2]), strict=True)),
        only_if="missing" if b"NX" in options else "present" if b"XX" in options else None,
        only_to="higher" if b"GT" in options else "lower" if b"LT" in options else None,
        increments=increments,
        counts_changed=b"CH" in options,
    )

    def new_score(outcome: Outcome) -> Reply:
        return None if (found := outcome.found) is None else found.root.children[words[-1]].score

    return single_operation_plan(
        caller, words[1], adding, new_score if increments else integer_reply
    )


def zremrangebyrank(caller: CommandCaller, words: Words) -> CommandPlan:
    """ZREMRANGEBYRANK key start stop."""
    return single_operation_plan(
        caller,
        words[1],
        Trim(Ranks(parse_integer(words[2]), parse_integer(words[3]))),
        integer_reply,
    )


def zremrangebyscore(caller: CommandCaller, words: Words) -> CommandPlan:
    """ZREMRANGEBYSCORE key min max."""
    return single_operation_plan(
        caller, words[1], Trim(floats.parse_score_range(words[2], words[3])), integer_reply
    )


def zpop(*, takes_highest: bool) -> Planner:
    """ZPOPMIN key [count], and ZPOPMAX."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        def render(outcome: Outcome) -> Reply:
            ranking = [] if (found := outcome.found) is None else found.root.members_by_score
            if len(words) == 2:  # without a count, the reply is flat even in RESP3
                return [word for score, name in ranking for word in (name, score)]
            return _scored(ranking[::-1] if takes_highest else ranking)

        return single_operation_plan(
            caller, words[1], Pop(Kind.ZSET, parse_pop_count(words), takes_highest), render
        )

    return plan


def zrank(*, is_reversed: bool) -> Planner:
    """ZRANK key member, and ZREVRANK."""

    def render(selected: MemberQueryResult) -> Reply:
        if (rank := selected.number) < 0:
            return None
        return selected.size - 1 - rank if is_reversed else rank

    return lambda caller, words: member_query_plan(
        caller, words[1], RankOf(Kind.ZSET, words[2]), render
    )


def zcount(by: _By) -> Planner:
    """ZCOUNT key min max, and ZLEXCOUNT."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        query = InRange(Kind.ZSET, _span(by, words[2], words[3]), count=0)
        return member_query_plan(caller, words[1], query, lambda selected: selected.number)

    return plan


def zrange(by: _By | None = None, *, is_reversed: bool | None = None) -> Planner:
    """ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES].

    Its older forms, such as ZREVRANGEBYSCORE, have the first two options in their names.
    """

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        its_by = by
        reverses = is_reversed
        shows_scores = False
        offset = 0
        count = -1
        rest = list(reversed(words[4:]))
        while rest:
            match rest.pop().upper():
                case b"WITHSCORES":
                    shows_scores = True
                case b"LIMIT" if len(rest) >= 2:
                    offset = parse_integer(rest.pop())
                    count = parse_integer(rest.pop())
                case b"REV" if reverses is None:
                    reverses = True
                case option if option in _BY and its_by is None:
                    its_by = _BY[option]
                case _:
                    raise Failure(SYNTAX)
        its_by = its_by or "rank"
        if its_by == "rank" and count != -1:
            raise Failure(
                f"{SYNTAX}, LIMIT is only supported in combination with either BYSCORE or BYLEX"
            )
        if its_by == "name" and shows_scores:
            raise Failure(f"{SYNTAX}, WITHSCORES not supported in combination with BYLEX")
        low, high = words[3:1:-1] if reverses and its_by != "rank" else words[2:4]
        offset, count = (0, -1) if its_by == "rank" else (0, 0) if offset < 0 else (offset, count)
        span = _span(its_by, low, high)
        count_max = None if count < 0 else count
        query = InRange(Kind.ZSET, span, bool(reverses), offset, count_max)

        def render(selected: MemberQueryResult) -> Reply:
            if not shows_scores:
                return selected.names
            return PairsReply([(name, member.score) for name, member in selected.members])

        return member_query_plan(caller, words[1], query, render)

    return plan


def _span(by: _By, low: bytes, high: bytes) -> MemberSpan:
    if by == "rank":
        return Ranks(parse_integer(low), parse_integer(high))
    if by == "score":
        return floats.parse_score_range(low, high)
    return NameSpan(_next_name(low, skips=b"("), _next_name(high, skips=b"["))


def _next_name(end: bytes, skips: bytes) -> bytes | None:
    """Convert a BYLEX bound to an end of a half-open range of names; None for `+`.

    If the bound starts with the bracket `skips`, the result is the first name after the bound's.
    """
    if end in (b"-", b"+"):
        return b"" if end == b"-" else None
    if end[:1] not in (b"(", b"["):
        raise Failure("ERR min or max not valid string range item")
    return end[1:] + (b"\0" if end[:1] == skips else b"")


def _scored(ranking: Sequence[tuple[float, bytes]]) -> PairsReply:
    return PairsReply([(name, score) for score, name in ranking])
