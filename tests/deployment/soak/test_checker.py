import pytest

from tests.deployment.soak.checker import (
    Read,
    Write,
    check_register,
    check_siblings,
    ends_with_stale_read,
)

PUT_A = Write("a", is_acknowledged=True)
PUT_B = Write("b", is_acknowledged=True)
DELETE_A = Write(None, is_acknowledged=True, seen={"a"})


def unanswered(write):
    return write._replace(is_acknowledged=False)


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
