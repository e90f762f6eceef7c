"""Commands for sorted sets. Members are in the order of their scores, and then of their bytes."""

from collections.abc import Callable, Sequence
from typing import Final, Literal, TypeAlias

from dynamo.core.commands import floats
from dynamo.core.commands.command import (
    SYNTAX,
    Caller,
    Plan,
    Planner,
    Words,
    count_to_pop,
    integer,
    number_of,
    on_key,
    reading,
)
from dynamo.core.commands.replies import Failure, Reply, Scored
from dynamo.core.datatypes.content import Kind, Node
from dynamo.core.datatypes.operations import AddScores, Outcome, Pop, Ranks, Trim

_By: TypeAlias = Literal["rank", "score", "name"]
_Ranking: TypeAlias = list[tuple[float, bytes]]

_OF_ZADD: Final = (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR")
_BY: Final[dict[bytes, _By]] = {b"BYSCORE": "score", b"BYLEX": "name"}
_MEMBER_STEPS: Final = 2  # to rank it


def _score(root: Node, name: bytes) -> float | None:
    return root.children[name].score if name in root.children else None


zcard = reading(Kind.ZSET, lambda root, _: len(root.children))
zscore = reading(Kind.ZSET, lambda root, words: _score(root, words[2]))
zmscore = reading(Kind.ZSET, lambda root, words: [_score(root, name) for name in words[2:]])


def zadd(caller: Caller, words: Words) -> Plan:
    """ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...], and ZINCRBY."""
    start = next((at for at in range(2, len(words)) if words[at].upper() not in _OF_ZADD), None)
    if start is None or (len(words) - start) % 2:
        raise Failure(SYNTAX)
    said = {word.upper() for word in words[2:start]}
    increments = b"INCR" in said or words[0].upper() == b"ZINCRBY"
    if said >= {b"NX", b"XX"}:
        raise Failure("ERR XX and NX options at the same time are not compatible")
    if len(said & {b"NX", b"GT", b"LT"}) > 1:
        raise Failure("ERR GT, LT, and/or NX options at the same time are not compatible")
    if increments and len(words) - start > 2:
        raise Failure("ERR INCR option supports a single increment-element pair")
    adding = AddScores(
        tuple(zip(words[start + 1 :: 2], map(floats.score, words[start::2]), strict=True)),
        only_if="missing" if b"NX" in said else "present" if b"XX" in said else None,
        only_to="higher" if b"GT" in said else "lower" if b"LT" in said else None,
        increments=increments,
        counts_changed=b"CH" in said,
    )

    def new_score(outcome: Outcome) -> Reply:
        return None if (found := outcome.found) is None else _score(found.root, words[-1])

    return on_key(caller, words[1], adding, new_score if increments else number_of)


def zremrangebyrank(caller: Caller, words: Words) -> Plan:
    """ZREMRANGEBYRANK key start stop."""
    return on_key(caller, words[1], Trim(Ranks(integer(words[2]), integer(words[3]))), number_of)


def zremrangebyscore(caller: Caller, words: Words) -> Plan:
    """ZREMRANGEBYSCORE key min max."""
    return on_key(caller, words[1], Trim(floats.scores(words[2], words[3])), number_of)


def zpop(*, takes_highest: bool) -> Planner:
    """ZPOPMIN key [count], and ZPOPMAX."""

    def plan(caller: Caller, words: Words) -> Plan:
        def render(outcome: Outcome) -> Reply:
            ranking = [] if (found := outcome.found) is None else found.root.ranking
            if len(words) == 2:  # no pair, also in RESP3
                return [word for score, name in ranking for word in (name, score)]
            return _scored(ranking[::-1] if takes_highest else ranking)

        return on_key(caller, words[1], Pop(Kind.ZSET, count_to_pop(words), takes_highest), render)

    return plan


def zrank(*, is_reversed: bool) -> Planner:
    """ZRANK key member, and ZREVRANK."""

    def plan(caller: Caller, words: Words) -> Plan:
        def render(ranking: _Ranking) -> Reply:
            names = [name for _, name in (ranking[::-1] if is_reversed else ranking)]
            return names.index(words[2]) if words[2] in names else None

        return _ranked(caller, words, render)

    return plan


def zcount(by: _By) -> Planner:
    """ZCOUNT key min max, and ZLEXCOUNT."""

    def plan(caller: Caller, words: Words) -> Plan:
        select = _selection(by, words[2], words[3])
        return _ranked(caller, words, lambda ranking: len(select(ranking)))

    return plan


def zrange(by: _By | None = None, *, is_reversed: bool | None = None) -> Planner:
    """ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES].

    Its older forms, such as ZREVRANGEBYSCORE, have the first two options in their names.
    """

    def plan(caller: Caller, words: Words) -> Plan:
        its_by, reverses, shows_scores, offset, count = by, is_reversed, False, 0, -1
        rest = list(reversed(words[4:]))
        while rest:
            match rest.pop().upper():
                case b"WITHSCORES":
                    shows_scores = True
                case b"LIMIT" if len(rest) >= 2:
                    offset, count = integer(rest.pop()), integer(rest.pop())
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
        select = _selection(its_by, low, high)

        def render(ranking: _Ranking) -> Reply:
            found = select(ranking[::-1] if reverses else ranking)
            if its_by != "rank":
                found = [] if offset < 0 else found[offset : None if count < 0 else offset + count]
            return _scored(found) if shows_scores else [name for _, name in found]

        return _ranked(caller, words, render)

    return plan


def _ranked(caller: Caller, words: Words, render: Callable[[_Ranking], Reply]) -> Plan:
    def rendered(root: Node, _: Words) -> Reply:
        caller.pace.steps += _MEMBER_STEPS * len(root.children)
        return render(root.ranking)

    return reading(Kind.ZSET, rendered)(caller, words)


def _selection(by: _By, low: bytes, high: bytes) -> Callable[[_Ranking], _Ranking]:
    if by == "rank":
        return Ranks(integer(low), integer(high)).of
    if by == "score":
        span = floats.scores(low, high)
        return lambda ranking: [one for one in ranking if span.has(one[0])]
    first, beyond = _place(low, skips=b"("), _place(high, skips=b"[")
    return lambda ranking: [one for one in ranking if first <= (0, one[1]) < beyond]


def _place(end: bytes, skips: bytes) -> tuple[int, bytes]:
    """An end of BYLEX among the names, each of which is `(0, name)`."""
    if end in (b"-", b"+"):
        return -1 if end == b"-" else 1, b""
    if end[:1] not in (b"(", b"["):
        raise Failure("ERR min or max not valid string range item")
    return 0, end[1:] + (b"\0" if end[:1] == skips else b"")


def _scored(ranking: Sequence[tuple[float, bytes]]) -> Scored:
    return Scored([(name, score) for score, name in ranking])
