"""The search for an order accepts serializable histories, and rejects the known anomalies."""

import math

import pytest

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.transactions.history import Call, traces_of_failures, unexplained_calls


def call(lines, began_s, ended_s, *replies, **relations):
    commands = [tuple(line.split()) for line in lines.split("; ")]
    result = {"outcome": Outcome.ACKNOWLEDGED, "replies": list(replies)}
    return Call(commands, "n1", began_s, ended_s, **result, **relations)


def unanswered(lines, began_s, outcome=Outcome.UNKNOWN):
    request = call(lines, began_s, math.inf)
    request.outcome = outcome
    return request


def has_order(*history, evicts_from_s=math.inf):
    return not unexplained_calls(history, 0.0, evicts_from_s)


@pytest.mark.parametrize(
    ("values", "is_right"),
    [([None, None], True), (["<1>", "<2>"], True), (["<1>", None], False)],
)
def test_unknown_transaction_takes_effect_as_a_whole_or_not_at_all(values, is_right):
    write = unanswered("MSET a <1> b <2>", 0)
    assert has_order(write, call("MGET a b", 5, 6, values)) is is_right


@pytest.mark.parametrize(("began_s", "is_right"), [(1, True), (3, False)])
def test_read_may_miss_only_a_concurrent_transaction(began_s, is_right):
    write = call("MSET a <1> b <2>", 0, 2, "OK")
    assert has_order(write, call("MGET a b", began_s, 4, [None, None])) is is_right


def test_single_reads_must_not_see_half_of_a_transaction():
    write = call("MSET a <1> b <2>", 0, 9, "OK")
    assert not has_order(write, call("GET a", 1, 2, "<1>"), call("GET b", 3, 4, None))


def test_write_skew_has_no_order():
    watch_a = call("WATCH a", 0, 1, "OK")
    watch_b = call("WATCH b", 0, 1, "OK")
    write_b = call("SET b <1>", 2, 3, "OK", watches=[watch_a])
    write_a = call("SET a <2>", 2, 3, "OK", watches=[watch_b])
    assert has_order(watch_a, watch_b, write_b)
    assert not has_order(watch_a, watch_b, write_b, write_a)


def test_pipelined_writes_take_effect_in_order():
    first = call("SET a <1>", 0, 9, "OK")
    second = call("SET b <2>", 0, 9, "OK", follows=[first])
    assert has_order(first, second, call("MGET a b", 1, 2, ["<1>", None]))
    assert not has_order(first, second, call("MGET a b", 1, 2, [None, "<2>"]))


@pytest.mark.parametrize(
    ("at_s", "value", "is_right"),
    [(2, "<1>", True), (2, None, False), (7, None, True), (7, "<1>", False)],
)
def test_value_expires_on_time(at_s, value, is_right):
    write = call("SET a <1> PX 5000", 0, 1, "OK")
    assert has_order(write, call("GET a", at_s, at_s + 1, value)) is is_right


def test_value_may_vanish_only_once_eviction_has_begun():
    history = call("SET a <1>", 0, 1, "OK"), call("GET a", 2, 3, None)
    assert has_order(*history, evicts_from_s=2)
    assert not has_order(*history, evicts_from_s=4)


def test_value_of_failed_transaction_is_reported():
    history = [unanswered("MSET a <1> b <2>", 0, Outcome.FAILED), unanswered("SET a <3>", 0)]
    assert traces_of_failures(history, ["<3><2>"])
    assert not traces_of_failures(history, ["<3>"])


@pytest.mark.parametrize(("value", "is_right"), [(None, True), ("<2>", False)])
def test_failed_condition_prevents_every_write(value, is_right):
    create = call("IF a absent; SET a <1>", 0, 1, None, "OK")
    failed = call("IF a absent; IF b absent; SET b <2>", 2, 3, "mismatch", None, None)
    assert has_order(create, failed, call("GET b", 4, 5, value)) is is_right


def test_only_one_write_replaces_a_version():
    create = call("SET a <1>", 0, 1, "OK")
    first = call("IF a 1; SET a <2>", 2, 5, "<1>", "OK")
    assert has_order(create, first, call("IF a 1; SET a <3>", 2, 5, "mismatch", None))
    assert not has_order(create, first, call("IF a 1; SET a <3>", 2, 5, "<1>", "OK"))
