"""Redis commands on one key, and what each does when it runs alone.

The key holds a number, as a string or in one field of a hash. Each command that writes brings a bit
of its own, which it assigns or adds. So a value tells which commands have made it.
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
}


@dataclass(slots=True, eq=False)
class Invocation:
    """One command that a client has sent.

    Attributes:
        bit: 0 if it brings none.
        ended_s: infinite unless it was acknowledged.
        is_plain_read: it has only the weaker promise of GET.
    """

    kind: str
    began_s: float
    ended_s: float = math.inf
    bit: int = 0
    expected: int | None = None
    ttl_s: float = 0.0
    reply: object = None
    outcome: Outcome = Outcome.UNKNOWN
    node: str = ""
    is_plain_read: bool = False

    @property
    def is_acknowledged(self):
        return self.outcome is Outcome.ACKNOWLEDGED

    @property
    def is_read(self):
        return SEMANTICS[self.kind].run is _read

    def lines(self, key):
        ttl_ms, lines = round(1000 * self.ttl_s), SEMANTICS[self.kind].lines
        return lines.format(key=key, bit=self.bit, expected=self.expected, ttl_ms=ttl_ms).split(
            "; "
        )

    def applied_to(self, value, expiring):
        """The next value, the invocation whose TTL it has, and the reply."""
        new, effect, reply = SEMANTICS[self.kind].run(value, self.bit, self.expected)
        if self.kind == "persist":
            reply = int(expiring is not None)
        if new is None or effect is CLEAR:
            return new, None, reply
        return new, self if effect is SET else expiring, reply

    def __str__(self):
        words = [self.kind, self.bit, self.expected and f"if {self.expected}"]
        words.append(self.ttl_s and f"for {self.ttl_s} s")
        answer = self.reply if self.is_acknowledged else self.outcome.name.lower()
        text = " ".join(str(word) for word in words if word)
        return f"{self.began_s:.4f} to {self.ended_s:.4f} s at {self.node}: {text} -> {answer}"


def as_numbers(reply):
    """A reply with numbers in the place of their digits."""
    if isinstance(reply, list):
        return [as_numbers(one) for one in reply]
    return int(reply) if isinstance(reply, str) and reply.isdigit() else reply
