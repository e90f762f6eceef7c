"""The checker accepts exactly the histories that a single Redis server could produce."""

import math

import pytest

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.ordering.operations import Dumped, Invocation
from tests.simulation.swarm.ordering.rules import broken_in_merging, broken_in_order


def done(kind, at_s, reply, bit=0, **more):
    more |= {"outcome": Outcome.ACKNOWLEDGED, "is_plain_read": kind == "get"}
    return Invocation(kind, at_s, at_s + 0.5, bit, reply=reply, **more)


def unknown(kind, at_s, bit=0):
    return Invocation(kind, at_s, bit=bit, failed_s=at_s + 0.5)


def refused(kind, at_s, bit):
    return Invocation(kind, at_s, bit=bit, outcome=Outcome.FAILED)


def restore(reply, then):
    dumped = Dumped((8, 9), is_unrelated=True)
    return [PUSH, done("restore", 1, reply, expected=dumped), done("lread", 2, then)]


def pop(at_s, *jobs):
    return done("lpop", at_s, [*jobs], expected=1)


PUSH, FLUSH = done("rpush", 0, 1, (1,)), done("flush", 1, "OK")
SET, LEASE = done("set", 0, "OK", 1), done("lease", 0, "OK", 1, ttl_s=5)

RIGHT = {
    "a late flush": [unknown("flush", -1), PUSH, done("lread", 1, None)],
    "pushed after a rename": [PUSH, done("take", 1, (1,)), done("rpush", 1, 1, (2,)), pop(2, 2)],
    "restored in front": restore("restored", (8, 9, 1)),
    "a conflict is named": restore("conflict", (1,)),
    "a SET outlasts a DEL": [unknown("set", 0, 1), done("del", 1, 0), done("read", 2, 1)],
    "with what has built on it": [
        unknown("set", 0, 1),
        unknown("incr", 1, 2),
        done("del", 2, 0),
        done("read", 3, 3),
    ],
    "overlapping in either order": [done("incr", 0, 3, 1), done("incr", 0.1, 2, 2)],
    "unknown and late": [unknown("set", 0, 1), done("read", 1, None), done("read", 2, 1)],
    "a GET goes back": [SET, unknown("set", 1, 2), done("get", 2, 2), done("get", 3, 1)],
    "a GET shows a loser": [SET, unknown("incr", 1, 2), done("get", 2, 3), done("incr", 3, 5, 4)],
    "a lease ends": [LEASE, done("nx", 4, None, 2), done("nx", 6, "OK", 4)],
    "persisted": [LEASE, done("persist", 1, 1), done("read", 9, 1)],
}

NOT_LINEARIZABLE = {
    "out of turn": [PUSH, done("rpush", 1, 2, (2,)), pop(2, 2)],
    "not flushed": [PUSH, FLUSH, pop(2, 1)],
    "a flush outlasts another": [
        unknown("flush", -2),
        done("flush", -1, "OK"),
        PUSH,
        done("llen", 1, 0),
    ],
    "on both sides of a flush": [FLUSH, done("rpush", 1, 1, (1,)), pop(1, 1), pop(2, 1)],
    "dropped by a rename": [PUSH, done("take", 1, (1,)), done("rpush", 1, 2, (2,))],
    "restored by position": restore("restored", (1, 9)),
    "skipped in silence": restore("kept", (1,)),
    "a push outlasts a DEL": [unknown("rpush", 0, (1,)), done("del", 1, 0), pop(2, 1)],
    "an INCR outlasts a DEL beside a SET": [
        unknown("set", 0, 1),
        unknown("incr", 1, 2),
        done("del", 2, 0),
        done("read", 3, 2),
    ],
    "one base for two": [done("incr", 0, 1, 1), done("incr", 0, 2, 2)],
    "two winners": [done("nx", 0, "OK", 1), done("nx", 0, "OK", 2)],
    "no winner": [done("nx", 0, None, 1), done("nx", 0, None, 2)],
    "on top of a later SET": [SET, done("incr", 0, 2, 2), done("read", 1, 3)],
    "a script goes back": [SET, unknown("set", 1, 2), done("read", 2, 2), done("read", 3, 1)],
    "unknown and twice": [unknown("set", 0, 1), done("getdel", 1, 1), done("read", 2, 1)],
    "refused and shown": [refused("set", 0, 1), done("read", 1, 1)],
    "expired early": [LEASE, done("read", 4, None)],
    "expired late": [LEASE, done("read", 6, 1)],
    "a lost update": [SET, done("incr", 1, 3, 2), done("watch", 2, ["OK"], 4, expected=1)],
}


def rules_broken_by(history, error_s=0.1):
    return [rule for rule, _ in broken_in_order(history, None, error_s)]


@pytest.mark.parametrize("name", RIGHT)
def test_linearizable_history_passes(name):
    assert rules_broken_by(RIGHT[name]) == []


@pytest.mark.parametrize("name", NOT_LINEARIZABLE)
def test_non_linearizable_history_is_rejected(name):
    assert rules_broken_by(NOT_LINEARIZABLE[name]) == ["linearizable"]


@pytest.mark.parametrize("shown", [None, 1, 4], ids=["missing", "replaced", "not yet sent"])
def test_plain_get_must_return_acknowledged_value(shown):
    history = [SET, done("set", 1, "OK", 2), done("get", 2, shown), done("set", 3, "OK", 4)]
    assert rules_broken_by(history) == ["fresh"]


@pytest.mark.parametrize(
    ("short_s", "left", "is_right"), [(1, None, True), (3, None, False), (1, (2,), False)]
)
def test_eviction_must_remove_whole_key_and_only_when_space_is_low(short_s, left, is_right):
    history = [done("rpush", 0, 2, (1, 2)), done("lread", 2, left)]
    assert any(broken_in_order(history, None, 0.1, short_s)) != is_right


def test_value_may_expire_early_but_not_reappear_with_clock_skew():
    history = [LEASE, done("read", 1, None)]
    assert rules_broken_by(history, math.inf) == []
    assert rules_broken_by([*history, done("read", 2, 1)], math.inf) == ["linearizable"]


@pytest.mark.parametrize(("last", "rules"), [(5, []), (7, []), (3, ["lost"]), (13, ["definite"])])
def test_only_concurrent_or_later_set_replaces_write_in_merging_mode(last, rules):
    history = [SET, done("incr", 0, 2, 2), done("incr", 1, 4, 4), refused("incr", 2, 8)]
    assert [rule for rule, _ in broken_in_merging(history, last)] == rules
