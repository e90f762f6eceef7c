"""Parses the pop commands that name several keys or may block, such as BLPOP and ZMPOP.

`features/redis/api/pops.py` runs them.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeAlias

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import (
    READ_KEY,
    Operation,
    Outcome,
    Pop,
    PushElements,
    Refusal,
    Result,
    Rotate,
)
from dynamo.core.ids import Key
from dynamo.core.users.permissions import Permission
from dynamo.features.redis.rules import floats
from dynamo.features.redis.rules.command import (
    SYNTAX,
    CommandCaller,
    CommandPlan,
    CommandSpec,
    KeyAccess,
    Words,
    parse_integer,
    program_plan,
    single_operation_plan,
)
from dynamo.features.redis.rules.replies import NO_ARRAY, Failure, Reply, unsupported_error

KEYS_MAX: Final = 1024

_ENDS: Final = {Kind.LIST: (b"LEFT", b"RIGHT"), Kind.ZSET: (b"MIN", b"MAX")}


class PopRequest(NamedTuple):
    """A pop from the first of several keys that is not empty.

    Attributes:
        keys: the distinct keys, in order of priority.
        render: builds the reply from the key's name and the outcome of a successful pop.
        wait_s: how long it may wait for an element.
        missing: the reply if all keys are empty and the pop does not block.
        destination: the list to which the element moves, and whether to its end.
    """

    keys: Sequence[Key]
    kind: Kind
    operation: Operation
    render: Callable[[bytes, Outcome], Reply]
    wait_s: float = 0.0
    missing: Reply = NO_ARRAY
    destination: tuple[Key, bool] | None = None

    def apply(self, key: Key, keys: KeyAccess) -> Outcome:
        """Pop from one key, as a part of a `Program`."""
        if self.destination is None:
            return keys.apply(key, self.operation)
        target, at_end = self.destination
        source, found = (keys.apply(name, READ_KEY).found for name in (key, target))
        if source is not None and found is not None and found.kind is not Kind.LIST:
            return Result(refusal=Refusal.WRONG_KIND)
        popped = keys.apply(key, self.operation)
        if (moved := popped.found) is not None and popped.number:
            keys.apply(target, PushElements(tuple(moved.root.elements), at_end))
        return popped

    def plan(self, caller: CommandCaller, key: Key) -> CommandPlan:
        """The plan that tries to pop from one key, without waiting."""

        def render(outcome: Outcome) -> Reply:
            return self.render(key.key, outcome) if outcome.number else self.missing

        return single_operation_plan(caller, key.key, self.operation, render)


PopParser: TypeAlias = Callable[[CommandCaller, Words], PopRequest]


def popped_items(outcome: Outcome, *, from_end: bool = False) -> list[list[Reply]]:
    """The popped items in pop order: [element] for a list, [member, score] for a sorted set."""
    if (found := outcome.found) is None:
        return []
    step = -1 if from_end else 1
    if found.kind is Kind.ZSET:
        return [[name, score] for score, name in found.root.members_by_score[::step]]
    return [[text] for text in found.root.elements[::step]]


def _one(kind: Kind, *, from_end: bool) -> PopParser:
    """BLPOP key [key ...] timeout, and BRPOP, BZPOPMIN and BZPOPMAX."""

    def render(name: bytes, outcome: Outcome) -> Reply:
        return [name, *popped_items(outcome)[0]]

    def parse(caller: CommandCaller, words: Words) -> PopRequest:
        wait_s = _wait_s(words[-1])
        return PopRequest(_keys(caller, words[1:-1]), kind, Pop(kind, 1, from_end), render, wait_s)

    return parse


def _many(kind: Kind, *, blocks: bool) -> PopParser:
    """LMPOP numkeys key [key ...] LEFT | RIGHT [COUNT count], and ZMPOP with MIN | MAX.

    BLMPOP and BZMPOP have a timeout first.
    """

    def parse(caller: CommandCaller, words: Words) -> PopRequest:
        number, *rest = words[2 if blocks else 1 :]
        if (keys := _positive(number, "numkeys")) >= len(rest):
            raise Failure(SYNTAX)
        from_end = _is_end(kind, rest[keys])
        options = rest[keys + 1 :]
        count = 1
        if len(options) >= 2 and options[0].upper() == b"COUNT":
            count = _positive(options[1], "count")
            options = options[2:]
        if options:
            raise Failure(SYNTAX)

        def render(name: bytes, outcome: Outcome) -> Reply:
            found = popped_items(outcome, from_end=from_end)
            return [name, found if kind is Kind.ZSET else [text for (text,) in found]]

        pop = Pop(kind, count, from_end)
        wait_s = _wait_s(words[1]) if blocks else 0.0
        return PopRequest(_keys(caller, rest[:keys]), kind, pop, render, wait_s)

    return parse


def _move(*, has_ends: bool, blocks: bool) -> PopParser:
    """LMOVE source destination LEFT | RIGHT LEFT | RIGHT, and RPOPLPUSH source destination.

    BLMOVE and BRPOPLPUSH have a timeout last.
    """

    def parse(caller: CommandCaller, words: Words) -> PopRequest:
        ends = words[3:5] if has_ends else (b"RIGHT", b"LEFT")
        rotate = Rotate(*[_is_end(Kind.LIST, end) for end in ends])
        wait_s = _wait_s(words[-1]) if blocks else 0.0
        source, target = map(caller.key, words[1:3])
        request = PopRequest(
            [source],
            Kind.LIST,
            rotate,
            lambda _, outcome: popped_items(outcome)[0][0],
            wait_s,
            None,
        )
        if source == target:
            return request
        pop = Pop(Kind.LIST, 1, rotate.from_end)
        return request._replace(operation=pop, destination=(target, rotate.to_end))

    return parse


def _keys(caller: CommandCaller, names: Words) -> list[Key]:
    if len(names) > KEYS_MAX:
        raise unsupported_error(f"a pop command accepts at most {KEYS_MAX} keys")
    return list(map(caller.key, dict.fromkeys(names)))


def _is_end(kind: Kind, word: bytes) -> bool:
    if word.upper() not in _ENDS[kind]:
        raise Failure(SYNTAX)
    return word.upper() == _ENDS[kind][1]


def _positive(word: bytes, name: str) -> int:
    wrong = f"ERR {name} should be greater than 0"
    if (number := parse_integer(word, wrong)) <= 0:
        raise Failure(wrong)
    return number


def _wait_s(word: bytes) -> float:
    try:
        wait_s = floats.parse_score(word)
    except Failure:
        raise Failure("ERR timeout is not a float or out of range") from None
    if not 0 <= 1000 * wait_s < 2**63:
        raise Failure("ERR timeout is negative")
    return wait_s or math.inf


def _at_once(parse: PopParser, caller: CommandCaller, words: Words) -> CommandPlan:
    """Plan a pop that never blocks, as Redis runs it inside a MULTI or a script."""
    request = parse(caller, words)
    if len(request.keys) == 1 and request.destination is None:
        return request.plan(caller, request.keys[0])

    def run(keys: KeyAccess) -> Reply:
        for key in request.keys:
            if (outcome := request.apply(key, keys)).number or outcome.refusal:
                return request.plan(caller, key).render([outcome])
        return request.missing

    return program_plan([*request.keys, *(request.destination or ())[:1]], run)


_TABLE: Final = (
    ("blpop", -3, _one(Kind.LIST, from_end=False), (1, -2, 1), 0),
    ("brpop", -3, _one(Kind.LIST, from_end=True), (1, -2, 1), 0),
    ("bzpopmin", -3, _one(Kind.ZSET, from_end=False), (1, -2, 1), 0),
    ("bzpopmax", -3, _one(Kind.ZSET, from_end=True), (1, -2, 1), 0),
    ("lmpop", -4, _many(Kind.LIST, blocks=False), (0, 0, 0), 1),
    ("blmpop", -5, _many(Kind.LIST, blocks=True), (0, 0, 0), 2),
    ("zmpop", -4, _many(Kind.ZSET, blocks=False), (0, 0, 0), 1),
    ("bzmpop", -5, _many(Kind.ZSET, blocks=True), (0, 0, 0), 2),
    ("lmove", 5, _move(has_ends=True, blocks=False), (1, 2, 1), 0),
    ("blmove", 6, _move(has_ends=True, blocks=True), (1, 2, 1), 0),
    ("rpoplpush", 3, _move(has_ends=False, blocks=False), (1, 2, 1), 0),
    ("brpoplpush", 4, _move(has_ends=False, blocks=True), (1, 2, 1), 0),
)
_NEEDS: Final = (Permission.GET, Permission.PUT)

PARSERS: Final = {name: parse for name, _, parse, _, _ in _TABLE}
ROWS: Final = tuple(
    CommandSpec[CommandCaller](
        name, arity, _NEEDS, partial(_at_once, parse), keys=keys, key_count_at=count_at
    )
    for name, arity, parse, keys, count_at in _TABLE
)
