"""Commands for hashes and sets. Fields and members are shown in the order of their bytes."""

from collections.abc import Sequence

from dynamo.core.commands.command import (
    Caller,
    Plan,
    Planner,
    Words,
    count_to_pop,
    if_present,
    integer,
    number_of,
    on_key,
    pairs,
    reading,
)
from dynamo.core.commands.keys import cursor_of, scan_options
from dynamo.core.commands.replies import OK, Failure, Members, Reply, float_text
from dynamo.core.datatypes.content import Kind, Node
from dynamo.core.datatypes.operations import Add, Assign, Increment, Outcome, Pop, Refusal, Remove


def _field(node: Node, name: bytes) -> bytes | None:
    return node.children[name].text if name in node.children else None


def _fields(node: Node) -> dict[bytes, bytes]:
    return {name: node.children[name].text for name in sorted(node.children)}


hget = reading(Kind.HASH, lambda node, words: _field(node, words[2]))
hmget = reading(Kind.HASH, lambda node, words: [_field(node, name) for name in words[2:]])
hgetall = reading(Kind.HASH, lambda node, _: _fields(node))
hkeys = reading(Kind.HASH, lambda node, _: sorted(node.children))
hvals = reading(Kind.HASH, lambda node, _: list(_fields(node).values()))
hlen = reading(Kind.HASH, lambda node, _: len(node.children))
hexists = reading(Kind.HASH, lambda node, words: words[2] in node.children)
hstrlen = reading(Kind.HASH, lambda node, words: len(_field(node, words[2]) or b""))

smembers = reading(Kind.SET, lambda node, _: Members(sorted(node.children)))
scard = reading(Kind.SET, lambda node, _: len(node.children))
sismember = reading(Kind.SET, lambda node, words: words[2] in node.children)
smismember = reading(Kind.SET, lambda node, words: [name in node.children for name in words[2:]])


def hset(caller: Caller, words: Words) -> Plan:
    """HSET key field value [field value ...]."""
    return on_key(caller, words[1], Assign(Kind.HASH, pairs(words, 2)), number_of)


def hmset(caller: Caller, words: Words) -> Plan:
    """HMSET key field value [field value ...]."""
    return on_key(caller, words[1], Assign(Kind.HASH, pairs(words, 2)), lambda _: OK)


def hsetnx(caller: Caller, words: Words) -> Plan:
    """HSETNX key field value."""
    assign = Assign(Kind.HASH, pairs(words, 2), only_if_missing=True)
    return on_key(caller, words[1], assign, number_of)


def hincrby(caller: Caller, words: Words) -> Plan:
    """HINCRBY key field amount."""
    plan = on_key(caller, words[1], Increment(Kind.HASH, integer(words[3]), (words[2],)), number_of)

    def render(outcomes: Sequence[Outcome]) -> Reply:
        if outcomes[0].refusal is Refusal.NOT_A_NUMBER:
            return Failure("ERR hash value is not an integer")
        return plan.render(outcomes)

    return Plan(plan.steps, render)


def sadd(caller: Caller, words: Words) -> Plan:
    """SADD key member [member ...]."""
    return on_key(caller, words[1], Add(Kind.SET, tuple(words[2:])), number_of)


def spop(caller: Caller, words: Words) -> Plan:
    """SPOP key [count]."""

    def render(outcome: Outcome) -> Reply:
        names = [] if (found := outcome.found) is None else sorted(found.root.children)
        return Members(names) if len(words) > 2 else next(iter(names), None)

    return on_key(caller, words[1], Pop(Kind.SET, count_to_pop(words)), render)


def remove(kind: Kind) -> Planner:
    """HDEL key field [field ...], SREM and ZREM."""
    return lambda caller, words: on_key(caller, words[1], Remove(kind, tuple(words[2:])), number_of)


def scan(kind: Kind) -> Planner:
    """HSCAN key cursor [MATCH pattern] [COUNT n], SSCAN and ZSCAN. One page has everything."""

    def plan(caller: Caller, words: Words) -> Plan:
        cursor_of(words[2])
        try:
            options = scan_options(caller, words[3:], takes_type=False)
        except Failure as failure:
            return if_present(kind, failure, [b"0", []])(caller, words)

        def render(node: Node, _: Words) -> Reply:
            try:
                names = sorted(options.pattern.select(node.children))
            except Failure as failure:
                return failure.with_traceback(None)
            if kind is Kind.SET:
                return [b"0", names]
            if kind is Kind.ZSET:
                ranking = Node((), {name: node.children[name] for name in names}).ranking
                return [b"0", [word for at, name in ranking for word in (name, float_text(at))]]
            return [b"0", [word for name in names for word in (name, node.children[name].text)]]

        return reading(kind, render)(caller, words)

    return plan
