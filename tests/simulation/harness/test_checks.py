from collections.abc import Collection

import pytest

from tests.simulation.support.checks import Outcome, Read, Write, check

OK, FAIL, INFO = Outcome.ACKNOWLEDGED, Outcome.FAILED, Outcome.UNKNOWN


def write(value: str, saw: str = "", outcome: Outcome = OK, key: str = "k") -> Write:
    return Write(key=key, value=value, saw=frozenset(saw.split()), outcome=outcome)


def delete(name: str, saw: str, outcome: Outcome = OK, key: str = "k") -> Write:
    return Write(key=key, value=name, saw=frozenset(saw.split()), outcome=outcome, deletes=True)


def rules(
    writes: list[Write],
    final: str,
    reads: Collection[str] = (),
    key: str = "k",
    *,
    copies_may_go: bool = False,
) -> list[tuple[str, str]]:
    """The rules broken, each with the value (or first word) that it names."""
    shown = [Read(key=key, values=frozenset(read.split())) for read in reads]
    violations = check(writes, shown, {key: final.split()}, copies_may_go=copies_may_go)
    return [(violation.rule, violation.text.split()[0]) for violation in violations]


# -- good ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("writes", "final"),
    [
        ([], ""),
        ([write("a")], "a"),
        ([write("a"), write("b")], "a b"),
        ([write("a"), write("b", "a")], "b"),
        ([write("a"), write("b", "a"), write("c", "a")], "b c"),
        ([write("a"), write("b", "a"), write("c", "b")], "c"),
        ([write("a"), write("b"), write("c", "a b")], "c"),
        ([write("a"), write("b"), write("c", "a")], "b c"),
        ([write("a", outcome=FAIL)], ""),
        ([write("a", outcome=FAIL), write("b")], "b"),
    ],
)
def test_valid_history_passes(writes: list[Write], final: str) -> None:
    assert rules(writes, final) == []


@pytest.mark.parametrize("final", ["a", "b"])
def test_write_with_unknown_outcome_may_or_may_not_take_effect(final: str) -> None:
    assert rules([write("a"), write("b", "a", INFO)], final) == []


def test_write_with_unknown_outcome_may_be_superseded_once_it_is_read() -> None:
    writes = [write("a"), write("b", "a", INFO), write("c", "b")]
    assert rules(writes, "c", ["a", "b"]) == []


def test_unobserved_unknown_write_need_not_replace_its_predecessor() -> None:
    writes = [write("a"), write("b", "a", INFO), write("c", "a")]
    assert rules(writes, "c") == []
    assert rules(writes, "b c") == []


@pytest.mark.parametrize(
    ("writes", "final"),
    [
        ([write("a"), delete("d", "a")], ""),
        ([delete("d", "")], ""),
        ([write("a"), delete("d", "a"), write("b")], "b"),
        ([write("a"), write("b"), delete("d", "a")], "b"),
        ([write("a"), write("b", "a"), delete("d", "b")], ""),
        ([write("a"), delete("d", "a"), delete("e", "a")], ""),
        ([write("a"), delete("d", "a"), write("b", "a")], "b"),
        ([write("a"), delete("d", "a", FAIL)], "a"),
        ([write("a", outcome=INFO), delete("d", "a")], ""),
    ],
)
def test_valid_history_with_deletes_passes(writes: list[Write], final: str) -> None:
    assert rules(writes, final) == []


@pytest.mark.parametrize("final", ["", "a"])
def test_delete_with_unknown_outcome_may_or_may_not_take_effect(final: str) -> None:
    assert rules([write("a"), delete("d", "a", INFO)], final) == []


def test_write_after_unknown_delete_allows_either_outcome() -> None:
    """Its client saw no value, and no delete by name; the delete may have been anybody's."""
    writes = [write("a"), delete("d", "a", INFO), write("b", "")]
    assert rules(writes, "b") == []
    assert rules(writes, "a b") == []


def test_observed_unknown_write_may_be_lost_with_its_only_disk() -> None:
    writes = [write("a"), write("b", "a", INFO)]
    assert rules(writes, "a", ["b"], copies_may_go=True) == []


def test_keys_are_checked_independently() -> None:
    writes = [write("a"), write("b", key="l")]
    assert check(writes, [], {"k": ["a"], "l": ["b"]}) == []


# -- bad -----------------------------------------------------------------------------------------


def test_missing_acknowledged_write_is_reported_as_lost() -> None:
    assert rules([write("a")], "") == [("lost", "a")]
    assert rules([write("a"), write("b")], "b") == [("lost", "a")]


def test_key_missing_from_final_state_is_treated_as_empty() -> None:
    violations = check([write("a")], [], {})
    assert [violation.rule for violation in violations] == ["lost"]
    assert str(violations[0]) == "lost: key k: a was acknowledged; in the end there is []"


def test_blind_write_supersedes_nothing() -> None:
    """A server that covers more with a context than it showed loses the write beside it."""
    assert rules([write("a"), write("b"), write("c", "a")], "c") == [("lost", "b")]


def test_write_and_its_missing_successor_are_both_reported_as_lost() -> None:
    writes = [write("a"), write("b", "a"), write("c")]
    assert rules(writes, "c") == [("lost", "a"), ("lost", "b")]


def test_write_is_reported_as_lost_if_unknown_successor_is_also_missing() -> None:
    assert rules([write("a"), write("b", "a", INFO)], "") == [("lost", "a")]


def test_superseded_sibling_is_reported_as_resurrected() -> None:
    writes = [write("a"), write("b", "a"), write("c", "b")]
    assert rules(writes, "b c") == [("resurrected", "b")]
    assert rules(writes, "a c") == [("resurrected", "a")]


def test_observed_unknown_write_supersedes_its_predecessor() -> None:
    writes = [write("a"), write("b", "a", INFO)]
    assert rules(writes, "a", ["b"]) == [("resurrected", "a")]


def test_deleted_value_is_reported_as_resurrected() -> None:
    assert rules([write("a"), delete("d", "a")], "a") == [("resurrected", "a")]
    writes = [write("a"), write("b", "a"), delete("d", "b")]
    assert rules(writes, "a") == [("resurrected", "a")]


def test_deleted_value_alongside_later_write_is_reported_as_resurrected() -> None:
    writes = [write("a"), delete("d", "a"), write("b", "")]
    assert rules(writes, "a b") == [("resurrected", "a")]


def test_value_removed_by_concurrent_delete_is_reported_as_lost() -> None:
    writes = [write("a"), write("b"), delete("d", "a")]
    assert rules(writes, "") == [("lost", "b")]


def test_failed_delete_must_not_remove_values() -> None:
    assert rules([write("a"), delete("d", "a", FAIL)], "") == [("lost", "a")]


def test_delete_with_unknown_outcome_must_be_atomic() -> None:
    writes = [write("a"), write("b"), delete("d", "a b", INFO)]
    assert rules(writes, "a") == [("lost", "b")]


def test_deleted_unknown_write_must_not_reappear() -> None:
    writes = [write("a", outcome=INFO), delete("d", "a")]
    assert rules(writes, "a") == [("resurrected", "a")]


def test_replicated_write_must_survive_disk_loss() -> None:
    writes = [write("a"), write("b", "a")]
    assert rules(writes, "a", ["b"], copies_may_go=True) == [("lost", "b"), ("resurrected", "a")]


def test_failed_write_must_not_be_visible() -> None:
    writes = [write("a"), write("b", outcome=FAIL)]
    assert rules(writes, "a b") == [("failed", "b")]
    assert rules(writes, "a", ["a b"]) == [("failed", "b")]


def test_value_never_written_to_key_is_reported() -> None:
    writes = [write("a"), write("b", key="l")]
    shown = [Read(key="k", values=frozenset({"b"}))]
    violations = check(writes, shown, {"k": ["a"], "l": ["b"]})
    assert [(violation.rule, violation.key) for violation in violations] == [("stranger", "k")]
    assert rules([write("a")], "a z") == [("stranger", "z")]


def test_write_with_unknown_outcome_must_not_be_sibling_of_its_predecessor() -> None:
    writes = [write("a", outcome=INFO), write("b", "a", INFO)]
    assert rules(writes, "a b") == [("siblings", "siblings")]


def test_violations_name_each_affected_key() -> None:
    violations = check([write("a"), write("b", key="l"), write("c", key="m")], [], {"l": ["b"]})
    assert [violation.key for violation in violations] == ["k", "m"]


def test_duplicate_values_raise_assertion_error() -> None:
    with pytest.raises(AssertionError, match="not unique"):
        check([write("a"), write("a")], [], {})
    with pytest.raises(AssertionError, match="not unique"):
        check([write("a"), delete("a", "")], [], {})
