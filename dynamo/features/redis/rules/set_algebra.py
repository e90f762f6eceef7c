"""The unions, intersections and differences of sets and sorted sets.

A large collection cannot be read whole. An intersection therefore reads its smallest operand, and a
difference its first. The other operands are asked only for the members that are still candidates.
"""

import math
from collections.abc import Callable, Collection, Sequence
from operator import add
from typing import Final, Literal, NamedTuple, TypeAlias

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.members.queries import ByName, InRange, MemberQuery
from dynamo.core.datatypes.operations import Add, AddScores, Delete, ReadKey
from dynamo.core.ids import Key
from dynamo.features.redis.rules import floats
from dynamo.features.redis.rules.command import (
    SYNTAX,
    Atomicity,
    CommandCaller,
    CommandPlan,
    KeyAccess,
    Planner,
    Words,
    content_of_kind,
    parse_integer,
    program_plan,
    selected_members,
)
from dynamo.features.redis.rules.replies import Failure, PairsReply, Reply, SetReply

Combination: TypeAlias = Literal["union", "inter", "diff"]
_Scores: TypeAlias = dict[bytes, float]

_STORED_MEMBER_STEPS: Final = 10  # the `WorkCounter` cost of writing one member
_NEGATIVE_LIMIT: Final = "ERR LIMIT can't be negative"
_AGGREGATES: Final[dict[bytes, Callable[[float, float], float]]] = {
    b"SUM": add,
    b"MIN": min,
    b"MAX": max,
}


class _Request(NamedTuple):
    combination: Combination
    kinds: Sequence[Kind]
    keys: Sequence[Key]
    weights: Sequence[float]
    aggregate: Callable[[float, float], float] = add
    with_scores: bool = False
    limit: int = 0


def combine(kind: Kind, combination: Combination, *, counts: bool = False) -> Planner:
    """SINTER, SDIFF, ZUNION, ZINTER and ZDIFF; with `counts`, SINTERCARD and ZINTERCARD."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        request = _parse(caller, words, 1, kind, combination, "count" if counts else "members")

        def run(keys: KeyAccess) -> Reply:
            scores = _combine(caller, keys, request)
            if counts:
                return min(len(scores), request.limit or len(scores))
            if kind is Kind.SET:
                return SetReply(sorted(scores))
            ranking = sorted(scores.items(), key=lambda member: member[::-1])
            return PairsReply(ranking) if request.with_scores else [name for name, _ in ranking]

        return program_plan(request.keys, run, Atomicity.PREFERRED, may_write=False)

    return plan


def store(kind: Kind, combination: Combination) -> Planner:
    """SUNIONSTORE destination key [key ...], ZUNIONSTORE destination numkeys ..., and so on."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        destination = caller.key(words[1])
        request = _parse(caller, words, 2, kind, combination, "store")

        def run(keys: KeyAccess) -> Reply:
            scores = _combine(caller, keys, request)
            caller.work_counter.steps += _STORED_MEMBER_STEPS * len(scores)
            keys.apply(destination, Delete())
            if scores and kind is Kind.SET:
                keys.apply(destination, Add(kind, tuple(scores)))
            elif scores:
                keys.apply(destination, AddScores(tuple(scores.items())))
            return len(scores)

        return program_plan([destination, *request.keys], run)

    return plan


def _parse(
    caller: CommandCaller,
    words: Words,
    start: int,
    kind: Kind,
    combination: Combination,
    reply: Literal["members", "count", "store"],
) -> _Request:
    names = words[start:]
    rest: list[bytes] = []
    if kind is Kind.ZSET or reply == "count":
        count = _parse_key_count(words, start, kind)
        names = words[start + 1 : start + 1 + count]
        rest = list(words[start + 1 + count :])
    if kind is Kind.SET:  # a set has no scores to add up, so only SDIFF's first key counts twice
        names = [names[0], *dict.fromkeys(names[1:])]
    kinds = [kind] if kind is Kind.SET else [Kind.ZSET, Kind.SET]
    request = _Request(combination, kinds, list(map(caller.key, names)), [1.0] * len(names))
    has_weights = combination != "diff" and reply != "count"
    while rest:
        match rest[0].upper(), *rest[1:]:
            case b"WEIGHTS", *rest if has_weights and len(rest) >= len(names):
                request = request._replace(weights=list(map(_parse_weight, rest[: len(names)])))
                del rest[: len(names)]
            case b"AGGREGATE", name, *rest if has_weights and name.upper() in _AGGREGATES:
                request = request._replace(aggregate=_AGGREGATES[name.upper()])
            case b"WITHSCORES", *rest if reply == "members":
                request = request._replace(with_scores=True)
            case b"LIMIT", limit, *rest if reply == "count":
                request = request._replace(limit=parse_integer(limit, _NEGATIVE_LIMIT))
                if request.limit < 0:
                    raise Failure(_NEGATIVE_LIMIT)
            case _:
                raise Failure(SYNTAX)
    return request


def _parse_key_count(words: Words, at: int, kind: Kind) -> int:
    if kind is Kind.SET:
        too_few = "ERR numkeys should be greater than 0"
        too_many = "ERR Number of keys can't be greater than number of args"
        count = parse_integer(words[at], too_few)
    else:
        too_few = f"ERR at least 1 input key is needed for '{words[0].lower().decode()}' command"
        too_many = SYNTAX
        count = parse_integer(words[at])
    if not 0 < count < len(words) - at:
        raise Failure(too_few if count < 1 else too_many)
    return count


def _parse_weight(word: bytes) -> float:
    try:
        return floats.parse_score(word)
    except Failure:
        raise Failure("ERR weight value is not a float") from None


def _combine(caller: CommandCaller, keys: KeyAccess, request: _Request) -> _Scores:
    contents = [content_of_kind(keys, key, *request.kinds) for key in request.keys]

    def read(at: int, among: Collection[bytes] | None = None) -> _Scores:
        if (content := contents[at]) is None or (among is not None and not among):
            return {}
        query: MemberQuery = InRange(content.kind)
        if among is not None:
            query = ByName(content.kind, tuple(among))
        selected = selected_members(caller, keys.apply(request.keys[at], ReadKey(query)), query)
        if isinstance(selected, Failure):
            raise selected
        weight = request.weights[at]
        scores = {
            name: weight * (member.score if content.kind is Kind.ZSET else 1.0)
            for name, member in selected.members
        }
        if among is not None:  # as in Redis, an intersection aggregates 0 * inf as NaN
            return scores
        return {name: _zero_if_nan(score) for name, score in scores.items()}

    order = list(range(len(contents)))
    if request.combination != "diff":  # Redis adds the scores in this order too
        sizes = [0 if content is None else len(content.root.children) for content in contents]
        order.sort(key=sizes.__getitem__)
    result = read(order[0])
    for at in order[1:]:
        scores = read(at, None if request.combination == "union" else result)
        if request.combination == "diff":
            result = {name: score for name, score in result.items() if name not in scores}
            continue
        for name in scores.keys() & result.keys():
            scores[name] = _zero_if_nan(request.aggregate(result[name], scores[name]))
        result = result | scores if request.combination == "union" else scores
    return result


def _zero_if_nan(score: float) -> float:
    return 0.0 if math.isnan(score) else score
