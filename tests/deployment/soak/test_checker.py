import math

import pytest

from tests.deployment.soak.checker import (
    TOO_LARGE,
    Attributes,
    Outcome,
    Read,
    Transfer,
    Write,
    check_attributes,
    check_changes,
    check_overwrites,
    check_register,
    check_siblings,
    check_transfers,
    check_watch,
    ends_with_stale_read,
)

PUT_A = Write("a", is_acknowledged=True)
PUT_B = Write("b", is_acknowledged=True)
DELETE_A = Write(None, is_acknowledged=True, seen={"a"})
EXPIRING_A = Write("a", is_acknowledged=True, began_s=0, ended_s=2, ttl_s=30)
TRANSFERS = {
    "paid": Transfer("x", "y", 1, Outcome.ACKNOWLEDGED),
    "denied": Transfer("x", "y", 10, Outcome.REFUSED),
    "unsure": Transfer("x", "y", 100, Outcome.UNKNOWN),
}
CREATED = Attributes((("owner", "ann"),), (("n_int", "7"),), earliest_end_s=60, latest_end_s=62)


def unanswered(write):
    return write._replace(is_acknowledged=False)


def moved(amount):
    return {"x": -amount, "y": amount, "unused": None}


def read_at(time_s, *names, is_fresh=True):
    return Read(set(names), is_fresh, began_s=time_s, ended_s=time_s)


@pytest.mark.parametrize("check", [check_register, check_siblings])
@pytest.mark.parametrize(
    ("history", "violations"),
    [
        ([PUT_A, Read({"a"}), DELETE_A, Read(set())], []),
        ([PUT_A, Read(set())], ["lost: a"]),
        ([PUT_A, Read(set(), is_fresh=False)], []),
        ([PUT_A, DELETE_A, Read({"a"})], ["resurrected: a"]),
        ([PUT_A, unanswered(DELETE_A), Read({"a"}), Read(set())], []),
        ([unanswered(PUT_A), Read(set()), Read({"a"})], []),
        ([PUT_A, unanswered(PUT_B), Read(set())], ["lost: a"]),
        ([PUT_A, unanswered(PUT_B._replace(seen={"a"})), Read({"b"}), Read(set())], ["lost: a"]),
        ([unanswered(PUT_A), DELETE_A, Read({"a"})], ["resurrected: a"]),
        ([PUT_A, PUT_B, Read({"a"})], ["lost: b"]),
        ([Read({"a"}, is_fresh=False)], ["never written: a"]),
    ],
)
def test_checker_reports_exactly_the_wrong_reads(check, history, violations):
    assert list(check(history)) == violations


@pytest.mark.parametrize(
    ("history", "violations"),
    [
        ([PUT_A, PUT_B, Read({"b"})], []),
        ([PUT_A, PUT_B, Read({"a", "b"})], ["resurrected: a"]),
        ([PUT_A, PUT_B._replace(is_fresh=False), Read({"a", "b"})], []),
        ([PUT_A, PUT_B._replace(is_fresh=False), Read({"a"})], ["lost: b"]),
        ([PUT_A, DELETE_A, Read({"a"})], ["resurrected: a"]),
        ([PUT_A, unanswered(PUT_B), Read({"b"}), Read(set())], ["lost: a"]),
        ([PUT_A, unanswered(DELETE_A), Read({"a"}), Read(set())], []),
        ([unanswered(PUT_A), PUT_B._replace(began_s=1), Read({"a"})], []),
        ([unanswered(PUT_A), PUT_B._replace(began_s=11), Read({"a"})], ["lost: b"]),
        ([Read({"a"}, is_fresh=False)], ["never written: a"]),
    ],
)
def test_overwrite_may_become_a_sibling_only_during_a_fault(history, violations):
    assert list(check_overwrites(history)) == violations


def test_hidden_sibling_counts_as_lost():
    assert list(check_siblings([PUT_A, PUT_B, Read({"b"})])) == ["lost: a"]


@pytest.mark.parametrize(("delay_s", "violations"), [(1, []), (11, ["lost: b"])])
def test_abandoned_write_may_take_effect_only_briefly(delay_s, violations):
    history = [unanswered(PUT_A), PUT_B._replace(began_s=delay_s), Read({"a"})]
    assert list(check_register(history)) == violations


@pytest.mark.parametrize(("read_s", "violations"), [(2, []), (11, ["lost: b"])])
@pytest.mark.parametrize(("abandoned", "names"), [(PUT_A, {"a"}), (Write(None, True), set())])
def test_abandoned_write_cannot_replace_a_newer_one_that_has_outlasted_it(
    abandoned, names, read_s, violations
):
    history = [unanswered(abandoned), PUT_B._replace(began_s=1), Read({"b"}, began_s=read_s)]
    assert list(check_register([*history, Read(names, began_s=12)])) == violations


def test_abandoned_write_may_appear_late_if_no_put_has_followed_it():
    history = [PUT_B, unanswered(PUT_A), Read({"b"}, began_s=11), Read({"a"}, began_s=12)]
    assert list(check_register(history)) == []


@pytest.mark.parametrize("check", [check_register, check_siblings])
@pytest.mark.parametrize(("names", "is_stale"), [({"a"}, False), (set(), True)])
def test_read_during_a_fault_is_stale_if_it_would_be_wrong_afterwards(check, names, is_stale):
    assert ends_with_stale_read([PUT_A, Read(names, is_fresh=False)], check) == is_stale


@pytest.mark.parametrize("check", [check_register, check_siblings])
@pytest.mark.parametrize(
    ("history", "violations"),
    [
        ([EXPIRING_A, read_at(29, "a"), read_at(33)], []),
        ([EXPIRING_A, read_at(31), read_at(31, "a")], []),
        ([EXPIRING_A, read_at(29)], ["expired early: a"]),
        ([EXPIRING_A, read_at(29, is_fresh=False)], []),
        ([EXPIRING_A, Read(set(), began_s=29, ended_s=31)], []),
        ([EXPIRING_A, Read({"a"}, began_s=31, ended_s=40)], []),
        ([EXPIRING_A, read_at(33, "a")], ["outlived its expiry: a"]),
        ([EXPIRING_A, read_at(33, "a", is_fresh=False)], ["outlived its expiry: a"]),
        ([unanswered(EXPIRING_A), read_at(41, "a")], []),
        ([unanswered(EXPIRING_A), read_at(43, "a")], ["outlived its expiry: a"]),
        ([EXPIRING_A, PUT_B._replace(seen={"a"}), read_at(33)], ["lost: b"]),
        ([PUT_B, unanswered(EXPIRING_A._replace(seen={"b"})), read_at(29)], ["lost: b"]),
        ([PUT_B, unanswered(EXPIRING_A._replace(seen={"b"})), read_at(33)], []),
    ],
)
def test_value_must_expire_neither_early_nor_late(check, history, violations):
    assert list(check(history)) == violations


@pytest.mark.parametrize("check", [check_register, check_siblings])
def test_expiry_must_not_expose_an_older_value(check):
    history = [PUT_B, EXPIRING_A._replace(seen={"b"}), read_at(33, "b")]
    assert len(list(check(history))) == 1


def test_sibling_without_a_ttl_must_outlive_an_expiring_one():
    assert list(check_siblings([PUT_B, EXPIRING_A, read_at(33)])) == ["lost: b"]


def test_abandoned_write_that_has_won_may_expire():
    history = [unanswered(EXPIRING_A), PUT_B._replace(began_s=3), read_at(33), read_at(34)]
    assert list(check_register(history)) == []


@pytest.mark.parametrize(
    ("remaining", "violations"), [({"b"}, []), ({"a", "b"}, ["not deleted: a"])]
)
def test_response_to_a_delete_must_not_contain_a_deleted_value(remaining, violations):
    history = [PUT_A, PUT_B, DELETE_A._replace(remaining=remaining)]
    assert list(check_siblings(history)) == violations


@pytest.mark.parametrize(
    ("shown", "found", "is_wrong"),
    [
        ({"k": {"a-1", "b-1"}}, {"k": {"a-1", "b-1"}}, False),
        ({}, {"k": set()}, False),
        ({"k": TOO_LARGE}, {"k": {"a-300000"}}, False),
        ({"k": {"a-1"}}, {"k": {"b-1"}}, True),
        ({"k": {"a-1"}}, {"k": {"a-1", "b-1"}}, True),
        ({"k": {"a-1"}}, {"k": set()}, True),
        ({"k": {"a-1"}}, {}, True),
        ({}, {"k": {"a-1"}}, True),
        ({"k": TOO_LARGE}, {"k": set()}, True),
        ({"k": TOO_LARGE}, {"k": {"a-20000"}}, True),
        (None, {}, True),
    ],
)
def test_watch_must_equal_a_read(shown, found, is_wrong):
    assert any(check_watch(shown, found)) == is_wrong


@pytest.mark.parametrize(
    ("applied", "violations"),
    [
        (["paid"], []),
        (["unsure", "paid"], []),
        (["unsure"], ["lost: paid"]),
        (["paid", "paid"], ["applied 2 times: paid"]),
        (["unsure", "paid", "unsure"], ["applied 2 times: unsure"]),
        (["paid", "denied"], ["refused, but applied: denied"]),
        (["paid", "other"], ["never written: other"]),
    ],
)
def test_change_must_be_applied_as_its_outcome_says(applied, violations):
    outcomes = {name: transfer.outcome for name, transfer in TRANSFERS.items()}
    assert list(check_changes(outcomes, applied)) == violations


@pytest.mark.parametrize(
    ("snapshots", "receipts", "violations"),
    [
        ([moved(0), moved(1)], ["paid"], []),
        ([moved(101)], ["paid", "unsure"], []),
        ([{"x": -1, "y": None}, moved(1)], ["paid"], ["the total is -1"]),
        ([moved(0)], [], ["lost: paid"]),
        ([moved(11)], ["paid", "denied"], ["refused, but applied: denied"]),
        ([moved(0)], ["paid"], ["x has 0", "y has 0"]),
        ([moved(2)], ["paid"], ["x has -2", "y has 2"]),
        ([moved(101)], ["paid"], ["x has -101", "y has 101"]),
        ([moved(1)], ["paid", "unsure"], ["x has -1", "y has 1"]),
    ],
)
def test_transfer_must_be_atomic_and_applied_at_most_once(snapshots, receipts, violations):
    found = list(check_transfers(TRANSFERS, snapshots, receipts))
    assert len(found) == len(violations)
    assert all(map(str.startswith, found, violations))


@pytest.mark.parametrize(
    ("changes", "is_wrong"),
    [
        ({"earliest_end_s": 61, "latest_end_s": 70}, False),
        ({"earliest_end_s": 50, "latest_end_s": 61}, False),
        ({"earliest_end_s": 63, "latest_end_s": 70}, True),
        ({"earliest_end_s": 50, "latest_end_s": 59}, True),
        ({"earliest_end_s": math.inf, "latest_end_s": math.inf}, True),
        ({"meta": ()}, True),
        ({"indexes": ()}, True),
    ],
)
def test_updates_must_keep_the_attributes(changes, is_wrong):
    assert any(check_attributes(CREATED, CREATED._replace(**changes))) == is_wrong
