import pytest

from tests.deployment.soak.checker import Read, Write, check_register, check_siblings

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
