"""A key listing is checked as a read of every key."""

import pytest
from msgspec.structs import replace

from chaos.checkers.recordings.recording import KeyList
from chaos.checkers.rules.lists import RULE
from chaos.checkers.rules.standard import check_standard_rules
from tests.unit.chaos.checkers.histories import FAIL, INFO, OK, HistoryBuilder, fault

BEFORE, MEANWHILE, AFTER = (4.0, 4.1), (4.9, 5.5), (7.0, 7.1)


def wrong_keys(history, *keys):
    """Of a list from 5 to 6 s."""
    listed = KeyList(node="n2", bucket="b", invoked_s=5.0, returned_s=6.0, keys=keys)
    [outcome] = (
        one
        for one in check_standard_rules(replace(history.trial(), lists=(listed,)))
        if one.rule == RULE.name
    )
    return [breach.place[1] for breach in outcome.breaches]


@pytest.mark.parametrize(
    ("at", "outcome", "may_show_it", "may_miss_it"),
    [
        (BEFORE, OK, True, False),
        (BEFORE, INFO, True, True),
        (BEFORE, FAIL, False, True),
        (MEANWHILE, OK, True, True),
        (AFTER, OK, False, True),
    ],
)
def test_allowed_listing_depends_on_write_outcome_and_timing(at, outcome, may_show_it, may_miss_it):
    written, deleted = HistoryBuilder(), HistoryBuilder()
    written.write("x", at=at, outcome=outcome)
    deleted.delete(after=deleted.read(deleted.write("x")), at=at, outcome=outcome)
    assert (not wrong_keys(written, "k"), not wrong_keys(written)) == (may_show_it, may_miss_it)
    assert (not wrong_keys(deleted), not wrong_keys(deleted, "k")) == (may_show_it, may_miss_it)


@pytest.mark.violates("lists.RULE")
def test_write_concurrent_with_delete_keeps_key_listed():
    history = HistoryBuilder()
    seen = history.read(history.write("x"))
    history.write("y")
    history.delete(after=seen)
    assert (wrong_keys(history, "k"), wrong_keys(history)) == ([], ["k"])


def test_duplicate_and_unwritten_keys_are_reported():
    history = HistoryBuilder()
    history.write("x")
    assert wrong_keys(history, "k", "k", "other") == ["k", "other"]


def test_listing_is_not_checked_after_disk_loss():
    history = HistoryBuilder(head={"faults": (fault("wipe", 3.0, 3.0, "n1"),)})
    history.write("x")
    assert wrong_keys(history) == []
