"""A list is judged as a read of every key."""

import pytest
from msgspec.structs import replace

from chaos.checkers.recordings.recording import KeyList
from chaos.checkers.rules.lists import RULE
from chaos.checkers.rules.standard import check_standard_rules
from tests.unit.chaos.checkers.histories import FAIL, INFO, OK, Told, fault

BEFORE, MEANWHILE, AFTER = (4.0, 4.1), (4.9, 5.5), (7.0, 7.1)


def wrong_keys(told, *keys):
    """Of a list from 5 to 6 s."""
    listed = KeyList(node="n2", bucket="b", invoked_s=5.0, returned_s=6.0, keys=keys)
    [outcome] = (
        one
        for one in check_standard_rules(replace(told.trial(), lists=(listed,)))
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
def test_what_a_list_may_show_of_a_write_and_of_a_delete(at, outcome, may_show_it, may_miss_it):
    written, deleted = Told(), Told()
    written.write("x", at=at, outcome=outcome)
    deleted.delete(after=deleted.read(deleted.write("x")), at=at, outcome=outcome)
    assert (not wrong_keys(written, "k"), not wrong_keys(written)) == (may_show_it, may_miss_it)
    assert (not wrong_keys(deleted), not wrong_keys(deleted, "k")) == (may_show_it, may_miss_it)


def test_a_write_that_the_delete_had_not_seen_keeps_the_key():
    told = Told()
    seen = told.read(told.write("x"))
    told.write("y")
    told.delete(after=seen)
    assert (wrong_keys(told, "k"), wrong_keys(told)) == ([], ["k"])


def test_a_key_twice_and_a_key_that_nobody_wrote_are_wrong():
    told = Told()
    told.write("x")
    assert wrong_keys(told, "k", "k", "other") == ["k", "other"]


def test_a_list_after_a_lost_disk_is_not_judged():
    told = Told(head={"faults": (fault("wipe", 3.0, 3.0, "n1"),)})
    told.write("x")
    assert wrong_keys(told) == []
