"""Commands for strings, and for counters, which are strings."""

from collections.abc import Mapping
from typing import Final, Literal

from dynamo.core.datatypes.content import NUMBERS, ContentNode, Kind
from dynamo.core.datatypes.operations import (
    READ_KEY,
    AddInteger,
    Append,
    GetAndDelete,
    Outcome,
    SetIfEqual,
    SetText,
    Touch,
)
from dynamo.features.redis.rules.command import (
    SYNTAX,
    CommandCaller,
    CommandPlan,
    KeyAccess,
    Planner,
    Words,
    error_if_key_exists_command,
    integer_reply,
    parse_integer,
    parse_pairs,
    program_plan,
    single_operation_plan,
    whole_key_read_command,
)
from dynamo.features.redis.rules.expiry import EX, EXAT, PX, PXAT, Expiry, ExpiryTimeFormat
from dynamo.features.redis.rules.replies import OK, Failure, Reply

_SCALES: Final = {b"EX": EX, b"PX": PX, b"EXAT": EXAT, b"PXAT": PXAT}
_ONLY_IF: Final[dict[bytes | None, Literal["missing", "present"]]] = {
    b"NX": "missing",
    b"XX": "present",
}

# Each option with its group. The options of a group exclude each other.
_TIMES: Final = dict.fromkeys(_SCALES, "expiry")
_CONDITIONS: Final = dict.fromkeys((b"NX", b"XX", b"IFEQ"), "if")
_SET_OPTIONS: Final = _TIMES | _CONDITIONS | {b"KEEPTTL": "expiry", b"GET": "get"}
_GETEX_OPTIONS: Final = _TIMES | {b"PERSIST": "expiry"}

get = whole_key_read_command(Kind.STRING, lambda string, _: string.text if string.exists else None)
strlen = whole_key_read_command(Kind.STRING, lambda string, _: len(string.text))


def set_(caller: CommandCaller, words: Words) -> CommandPlan:
    """SET key value [NX | XX | IFEQ old] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]."""
    chosen, given = _options(words[3:], _SET_OPTIONS)
    at_ms, ttl_ms = _expiry(caller, words, chosen, given.get("expiry"))
    setting = SetText(
        words[2],
        only_if=_ONLY_IF.get(chosen.get("if")),
        expires_at_ms=at_ms,
        keeps_expiry=chosen.get("expiry") == b"KEEPTTL",
        returns_old="get" in chosen,
        ttl_ms=ttl_ms,
    )
    operation = SetIfEqual(given["if"], setting) if "if" in given else setting
    return single_operation_plan(
        caller, words[1], operation, _text_of if setting.returns_old else _ok_if_set
    )


def setex(scale: ExpiryTimeFormat) -> Planner:
    """SETEX key time value, and PSETEX."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        at_ms, ttl_ms = scale.parse_expiry(caller, words, words[2])
        setting = SetText(words[3], expires_at_ms=at_ms, ttl_ms=ttl_ms)
        return single_operation_plan(caller, words[1], setting, _ok_if_set)

    return plan


def setnx(caller: CommandCaller, words: Words) -> CommandPlan:
    """SETNX key value."""
    return single_operation_plan(
        caller, words[1], SetText(words[2], only_if="missing"), integer_reply
    )


def getset(caller: CommandCaller, words: Words) -> CommandPlan:
    """GETSET key value."""
    return single_operation_plan(caller, words[1], SetText(words[2], returns_old=True), _text_of)


def getdel(caller: CommandCaller, words: Words) -> CommandPlan:
    """GETDEL key."""
    return single_operation_plan(caller, words[1], GetAndDelete(), _text_of)


def getex(caller: CommandCaller, words: Words) -> CommandPlan:
    """GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]."""
    chosen, given = _options(words[2:], _GETEX_OPTIONS)
    if not chosen:
        return get(caller, words)
    try:
        at_ms, ttl_ms = _expiry(caller, words, chosen, given.get("expiry"))
    except Failure as failure:
        return error_if_key_exists_command(Kind.STRING, failure, None)(caller, words)
    touch = Touch(at_ms, ("expiring",) if at_ms is None else (), returns_old=True, ttl_ms=ttl_ms)
    return single_operation_plan(caller, words[1], touch, _text_of)


def append(caller: CommandCaller, words: Words) -> CommandPlan:
    """APPEND key value."""
    return single_operation_plan(caller, words[1], Append(words[2]), integer_reply)


def mget(caller: CommandCaller, words: Words) -> CommandPlan:
    """MGET key [key ...]. A key of another kind counts as missing."""
    steps = [(caller.key(name), READ_KEY) for name in words[1:]]
    return CommandPlan(steps, lambda outcomes: list(map(_text_of, outcomes)))


def mset(caller: CommandCaller, words: Words) -> CommandPlan:
    """MSET key value [key value ...]."""
    steps = [(caller.key(name), SetText(text)) for name, text in parse_pairs(words, 1).items()]
    return CommandPlan(steps, lambda _: OK)


def msetnx(caller: CommandCaller, words: Words) -> CommandPlan:
    """MSETNX key value [key value ...]."""
    texts = {caller.key(name): text for name, text in parse_pairs(words, 1).items()}
    if len(texts) == 1:
        return setnx(caller, [words[0], *words[-2:]])

    def run(keys: KeyAccess) -> Reply:
        if any(keys.apply(key, READ_KEY).found is not None for key in texts):
            return 0
        for key, text in texts.items():
            keys.apply(key, SetText(text))
        return 1

    return program_plan(texts, run)


def getrange(caller: CommandCaller, words: Words) -> CommandPlan:
    """GETRANGE key start end."""
    start, end = parse_integer(words[2]), parse_integer(words[3])

    def render(string: ContentNode, _: Words) -> Reply:
        text = string.text
        first, last = (max(at + len(text), 0) if at < 0 else at for at in (start, end))
        return b"" if end < start < 0 else text[first : last + 1]

    return whole_key_read_command(Kind.STRING, render)(caller, words)


def increment(sign: int) -> Planner:
    """INCR key, and INCRBY key amount; with the sign -1, DECR and DECRBY."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        by = sign * (parse_integer(words[2]) if len(words) > 2 else 1)
        if by not in NUMBERS:
            raise Failure("ERR decrement would overflow")
        return single_operation_plan(caller, words[1], AddInteger(Kind.STRING, by), integer_reply)

    return plan


def _options(
    words: Words, groups: Mapping[bytes, str]
) -> tuple[dict[str, bytes], dict[str, bytes]]:
    """Parse options. Returns each group's chosen option, and each group's argument if any."""
    chosen: dict[str, bytes] = {}
    given: dict[str, bytes] = {}
    rest = iter(words)
    for word in rest:
        option = word.upper()
        if option not in groups or chosen.setdefault(groups[option], option) != option:
            raise Failure(SYNTAX)
        if option in _SCALES or option == b"IFEQ":
            if (argument := next(rest, None)) is None:
                raise Failure(SYNTAX)
            given[groups[option]] = argument
    return chosen, given


def _expiry(
    caller: CommandCaller, words: Words, chosen: Mapping[str, bytes], time: bytes | None
) -> Expiry:
    return Expiry() if time is None else _SCALES[chosen["expiry"]].parse_expiry(caller, words, time)


def _ok_if_set(outcome: Outcome) -> Reply:
    return OK if outcome.number else None


def _text_of(outcome: Outcome) -> Reply:
    found = outcome.found
    return found.root.text if found is not None and found.kind is Kind.STRING else None
