"""Redis commands on one key, and what each does when it runs alone.

The key holds a number, as a string or in one field of a hash. Each command that writes brings a bit
of its own, which it assigns or adds. So a value tells which commands have made it. Or the key holds
a list (a tuple), or a set, hash or sorted set (a frozenset), and each addition brings new members.
"""

import enum
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from tests.simulation.support.checks import Outcome

BITS_MAX = 45
"""Lua prints larger numbers with an exponent."""


class TtlEffect(enum.Enum):
    KEEP = enum.auto()
    CLEAR = enum.auto()
    SET = enum.auto()


KEEP, CLEAR, SET = TtlEffect


class Semantics(NamedTuple):
    """One kind of command.

    Attributes:
        lines: what is sent; the last reply counts.
        run: from the value, the own bit and the expected value to the new value, the effect on the
            TTL, and the reply. A missing key is None.
    """

    lines: str
    run: Callable


def _script(source):
    return f'EVAL "{source}" 1 {{key}} {{bit}} {{expected}}'


def _read(old, _bit, _expected):
    return old, KEEP, old


def _add(old, bit, _expected):
    return (old or 0) + bit, KEEP, (old or 0) + bit


def _delete(old, _bit, _expected):
    return None, CLEAR, int(old is not None)


def _assign(condition, ttl=CLEAR, done="OK", refused=None):
    def run(old, bit, expected):
        return (bit, ttl, done) if condition(old, expected) else (old, KEEP, refused)

    return run


def _always(_old, _expected):
    return True


def _is_missing(old, _expected):
    return old is None


def _is_expected(old, expected):
    return old == expected


def _members(run):
    """`run` gives the new members and the reply. A collection without members is missing."""

    def on_key(old, members, expected):
        new, reply = run(old or (), members, expected)
        return new or None, KEEP, reply

    return on_key


def _length(old, _bit, _expected):
    return old, KEEP, len(old or ())


def _exists(old, _bit, _expected):
    return old, KEEP, int(old is not None)


@_members
def _insert(old, members, _expected):
    return frozenset({*old, *members}), len({*members} - {*old})


@_members
def _remove(old, _members, named):
    return type(old)(one for one in old if one not in named), len({*old} & {*named})


@_members
def _pop_lowest(old, *_):
    return frozenset(sorted(old)[1:]), sorted(old)[:1] * 2


class Dumped(NamedTuple):
    """A key in a dump. `is_unrelated`: what the live key holds has surely begun independently."""

    value: object
    is_unrelated: bool

    def restored(self, old):
        """Each value that a restore may leave, with what it may report for that."""
        if old in (None, self.value):
            yield self.value, "restored"
        elif isinstance(old, tuple) and {*old}.isdisjoint(self.value):
            yield from ((both, "restored") for both in (old + self.value, self.value + old))
        elif isinstance(old, frozenset) and old.isdisjoint(self.value):
            yield old | self.value, "restored"
        if old is not None:
            yield old, "conflict"
            if not self.is_unrelated:
                yield old, "kept"


_IF_EXPECTED = "if (redis.call('get', KEYS[1]) or 'None') ~= ARGV[2] then return 0 end "

SEMANTICS = {
    "get": Semantics("GET {key}", _read),
    "read": Semantics(_script("return redis.call('get', KEYS[1])"), _read),
    "set": Semantics("SET {key} {bit}", _assign(_always)),
    "setex": Semantics("SET {key} {bit} PX {ttl_ms}", _assign(_always, SET)),
    "keepttl": Semantics("SET {key} {bit} KEEPTTL", _assign(_always, KEEP)),
    "nx": Semantics("SET {key} {bit} NX", _assign(_is_missing)),
    "lease": Semantics("SET {key} {bit} NX PX {ttl_ms}", _assign(_is_missing, SET)),
    "xx": Semantics("SET {key} {bit} XX", _assign(lambda old, _: old is not None)),
    "ifeq": Semantics(
        "SET {key} {bit} IFEQ {expected}", _assign(lambda old, expected: old and old == expected)
    ),
    "getset": Semantics("GETSET {key} {bit}", lambda old, bit, _: (bit, CLEAR, old)),
    "incr": Semantics("INCRBY {key} {bit}", _add),
    "float": Semantics("INCRBYFLOAT {key} {bit}", _add),
    "del": Semantics("DEL {key}", _delete),
    "getdel": Semantics("GETDEL {key}", lambda old, *_: (None, CLEAR, old)),
    "expire": Semantics("PEXPIRE {key} {ttl_ms}", lambda old, *_: (old, SET, int(bool(old)))),
    "getex": Semantics("GETEX {key} PX {ttl_ms}", lambda old, *_: (old, SET, old)),
    "persist": Semantics("PERSIST {key}", lambda old, *_: (old, CLEAR, None)),
    "add": Semantics(
        _script(
            "local n = (redis.call('get', KEYS[1]) or 0) + ARGV[1]"
            " redis.call('set', KEYS[1], n, 'KEEPTTL') return n"
        ),
        _add,
    ),
    "swap": Semantics(
        _script(_IF_EXPECTED + "redis.call('set', KEYS[1], ARGV[1]) return 1"),
        _assign(_is_expected, done=1, refused=0),
    ),
    "multi": Semantics(
        "MULTI; GET {key}; INCRBY {key} {bit}; PEXPIRE {key} {ttl_ms}; EXEC",
        lambda old, bit, _: ((old or 0) + bit, SET, [old, (old or 0) + bit, 1]),
    ),
    "exchange": Semantics(
        "MULTI; GET {key}; SET {key} {bit}; EXEC", lambda old, bit, _: (bit, CLEAR, [old, "OK"])
    ),
    # After WATCH and a GET on the same connection. An EXEC that aborts counts as failed.
    "watch": Semantics("MULTI; SET {key} {bit}; EXEC", _assign(_is_expected, done=["OK"])),
    "hget": Semantics("HGET {key} f", _read),
    "hread": Semantics(_script("return redis.call('hget', KEYS[1], 'f')"), _read),
    "hset": Semantics("HSET {key} f {bit}", lambda old, bit, _: (bit, KEEP, int(old is None))),
    "hsetnx": Semantics("HSETNX {key} f {bit}", _assign(_is_missing, done=1, refused=0)),
    "hincr": Semantics("HINCRBY {key} f {bit}", _add),
    "hdel": Semantics("HDEL {key} f", _delete),
    "rpush": Semantics(
        "RPUSH {key} {elements}", _members(lambda old, new, _: (old + new, len(old + new)))
    ),
    "lpush": Semantics(
        "LPUSH {key} {elements}", _members(lambda old, new, _: (new[::-1] + old, len(old + new)))
    ),
    "lpop": Semantics(
        "LPOP {key} {expected}", _members(lambda old, _, n: (old[n:], [*old[:n]] or None))
    ),
    "rpop": Semantics(
        "RPOP {key} {expected}", _members(lambda old, _, n: (old[:-n], [*old[::-1][:n]] or None))
    ),
    "lrem": Semantics("LREM {key} 0 {named}", _remove),
    "llen": Semantics("LLEN {key}", _length),
    "lrange": Semantics("LRANGE {key} 0 -1", _read),
    "lread": Semantics(_script("return redis.call('lrange', KEYS[1], 0, -1)"), _read),
    "sadd": Semantics("SADD {key} {elements}", _insert),
    "srem": Semantics("SREM {key} {named}", _remove),
    "smembers": Semantics("SMEMBERS {key}", _read),
    "sread": Semantics(_script("return redis.call('smembers', KEYS[1])"), _read),
    "hmset": Semantics("HSET {key} {pairs}", _insert),
    "hmdel": Semantics("HDEL {key} {named}", _remove),
    "hlen": Semantics("HLEN {key}", _length),
    "hkeys": Semantics("HKEYS {key}", _read),
    "hmread": Semantics(_script("return redis.call('hkeys', KEYS[1])"), _read),
    "zadd": Semantics("ZADD {key} {pairs}", _insert),
    "zrem": Semantics("ZREM {key} {named}", _remove),
    "zpopmin": Semantics("ZPOPMIN {key}", _pop_lowest),
    "zrange": Semantics("ZRANGE {key} 0 -1", _read),
    "zread": Semantics(_script("return redis.call('zrange', KEYS[1], 0, -1)"), _read),
    # What the events of `keys/` are to one key. "take" is a rename whose new key was read.
    "flush": Semantics("FLUSHDB", lambda *_: (None, CLEAR, "OK")),
    "rename": Semantics("", lambda old, *_: (None, CLEAR, old and "OK")),
    "take": Semantics("", lambda old, *_: (None, CLEAR, old)),
    "replace": Semantics("", lambda _old, _bit, value: (value, CLEAR, "OK")),
    "restore": Semantics("", Dumped.restored),
    "exists": Semantics("", _exists),
    "timeout": Semantics("", _exists),
}

ORDERED_READS = {
    "rpush": "lread",
    "lpush": "lread",
    "sadd": "sread",
    "hmset": "hmread",
    "zadd": "zread",
}
"""Of a whole collection, by the command that adds to it."""

POPS = {"rpush": "lpop", "lpush": "rpop"}
REMOVALS = ("lpop", "rpop", "lrem", "srem", "hmdel", "zrem", "zpopmin")


@dataclass(slots=True, eq=False)
class Invocation:
    """One command that a client has sent.

    Attributes:
        bit: or the members that it adds; 0 if it brings none.
        expected: or whatever else it names: a count, members, a dump.
        ended_s: infinite unless it was acknowledged.
        is_plain_read: it has only the weaker promise of GET.
        is_watched: it follows a WATCH, so it goes through the coordinator and may rewrite its key.
        sent_s: `began_s` by the loop's clock.
        failed_s: when its node answered with an error.
        pipeline: the same for equal commands that were sent in one.
        follows: the command before it in a pipeline of different ones.
    """

    kind: str
    began_s: float
    ended_s: float = math.inf
    bit: int | tuple = 0
    expected: object = None
    ttl_s: float = 0.0
    reply: object = None
    outcome: Outcome = Outcome.UNKNOWN
    node: str = ""
    is_plain_read: bool = False
    is_watched: bool = False
    sent_s: float = 0.0
    failed_s: float = math.inf
    pipeline: object = None
    follows: object = None

    @property
    def is_acknowledged(self):
        return self.outcome is Outcome.ACKNOWLEDGED

    @property
    def is_read(self):
        return SEMANTICS[self.kind].run in (_read, _length, _exists)

    @property
    def shows_all(self):
        return SEMANTICS[self.kind].run is _read

    @property
    def family(self):
        """Each has its own share of requests that must be answered."""
        if self.kind in ("flush", "rename", "replace", "restore"):
            return self.kind
        return "read" if self.is_read else "removal" if self.kind in REMOVALS else "update"

    def lines(self, key, member_bytes=0):
        added, named = (one if type(one) is tuple else () for one in (self.bit, self.expected))
        padded = {member: str(member).ljust(member_bytes, ".") for member in added}
        text = SEMANTICS[self.kind].lines.format(
            key=key,
            bit=self.bit,
            expected=self.expected,
            ttl_ms=round(1000 * self.ttl_s),
            elements=" ".join(padded.values()),
            pairs=" ".join(f"{member} {text}" for member, text in padded.items()),
            named=" ".join(map(str, named)),
        )
        return text.split("; ")

    def applied_to(self, value, expiring):
        """Each possible next value, with the invocation whose TTL it has, and the reply."""
        if self.kind == "restore":
            return [(new, None, reply) for new, reply in self.expected.restored(value)]
        new, effect, reply = SEMANTICS[self.kind].run(value, self.bit, self.expected)
        if self.kind == "persist":
            reply = int(expiring is not None)
        if new is None or effect is CLEAR:
            return [(new, None, reply)]
        return [(new, self if effect is SET else expiring, reply)]

    def __str__(self):
        words = [self.kind, self.bit, self.expected and f"with {self.expected}"]
        words.append(self.ttl_s and f"for {self.ttl_s} s")
        answer = self.reply if self.is_acknowledged else self.outcome.name.lower()
        text = " ".join(str(word) for word in words if word)
        return f"{self.began_s:.4f} to {self.ended_s:.4f} s at {self.node}: {text} -> {answer}"


def as_numbers(reply):
    """A reply with numbers in the place of their digits and padding."""
    if isinstance(reply, list):
        return [as_numbers(one) for one in reply]
    digits = reply.partition("..")[0] if isinstance(reply, str) else ""
    return int(digits) if digits.isdigit() else reply
