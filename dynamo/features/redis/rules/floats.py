"""Parses float arguments as Redis does (C's `strtod`); also INCRBYFLOAT and HINCRBYFLOAT."""

import math
import re
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from dynamo.core.datatypes import float_texts
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddFloat, Outcome, Refusal, Scores
from dynamo.features.redis.rules.command import (
    CommandCaller,
    CommandPlan,
    Words,
    single_operation_plan,
)
from dynamo.features.redis.rules.replies import Failure, Reply

_INVALID: Final = "ERR value is not a valid float"
_FLOAT: Final = re.compile(
    rb"[+-]?(?:inf|infinity"
    rb"|(?P<digits>[0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[+-]?[0-9]++)?"
    rb"|0x(?P<hex>[0-9a-f]++\.?[0-9a-f]*+|\.[0-9a-f]++)(?:p[+-]?[0-9]++)?)",
    re.IGNORECASE,
)


def parse_score(word: bytes) -> float:
    """An argument as a float. One that is too large or too small for 64 bits is refused."""
    if found := _FLOAT.fullmatch(word):
        number = _float(found)
        digits = found["digits"] or found["hex"]
        if digits is None or not (math.isinf(number) or (digits.strip(b"0.") and not number)):
            return number
    raise Failure(_INVALID)


def parse_score_range(low: bytes, high: bytes) -> Scores:
    """Parse two arguments as the bounds of a score range. A leading `(` makes one exclusive."""
    ends = [_FLOAT.fullmatch((end.removeprefix(b"(") or b"0").lstrip()) for end in (low, high)]
    if ends[0] is None or ends[1] is None:
        raise Failure("ERR min or max is not a float")
    return Scores(_float(ends[0]), _float(ends[1]), low[:1] != b"(", high[:1] != b"(")


def _float(found: re.Match[bytes]) -> float:
    try:
        return float.fromhex(found[0].decode()) if found["hex"] else float(found[0])
    except (OverflowError, ValueError):  # only the hexadecimal form raises them
        return -math.inf if found[0].startswith(b"-") else math.inf


def incrbyfloat(caller: CommandCaller, words: Words) -> CommandPlan:
    """INCRBYFLOAT key amount."""
    return _plan_float_increment(caller, words[1], AddFloat(Kind.STRING, words[2]), _INVALID)


def hincrbyfloat(caller: CommandCaller, words: Words) -> CommandPlan:
    """HINCRBYFLOAT key field amount."""
    if not float_texts.is_float(words[3]):
        raise Failure(_INVALID)
    if float_texts.is_infinite(words[3]):
        raise Failure("ERR value is NaN or Infinity")
    adding = AddFloat(Kind.HASH, words[3], (words[2],))
    return _plan_float_increment(caller, words[1], adding, "ERR hash value is not a float")


def _plan_float_increment(
    caller: CommandCaller, name: bytes, adding: AddFloat, no_float: str
) -> CommandPlan:
    plan = single_operation_plan(caller, name, adding, attrgetter("packed"))

    def render(outcomes: Sequence[Outcome]) -> Reply:
        match outcomes[0].refusal:
            case Refusal.NOT_A_NUMBER:
                return Failure(no_float)
            case Refusal.OVERFLOW:
                return Failure("ERR increment would produce NaN or Infinity")
        return plan.render(outcomes)

    return CommandPlan(plan.steps, render)
