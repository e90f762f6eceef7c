"""The release comparison accepts only the differences that a correction describes."""

import pytest

from tests.compatibility.comparison import (
    NOT_RUN,
    Correction,
    Difference,
    Outcome,
    find_differences,
    find_stale,
    find_unexplained,
)

CORRECTION = Correction("wrong status", ["1.0"], ["delete"], "^204$", "^404$", must_warn=True)
CORRECTED = Difference("1.0", "delete #2", Outcome("204"), Outcome("404", has_warned=True))


def test_candidate_is_compared_with_every_release():
    old, new = Outcome("old"), Outcome("new")
    releases = {"1.0": {"get": old}, "2.0": {"get": new}}
    assert find_differences(releases, {"get": new}) == [Difference("1.0", "get", old, new)]
    assert find_differences(releases, {"get": old}) == [Difference("2.0", "get", new, old)]


def test_new_steps_and_new_warnings_are_not_differences():
    candidate = {"get": Outcome("1", has_warned=True), "new": Outcome("2")}
    assert find_differences({"1.0": {"get": Outcome("1")}}, candidate) == []


@pytest.mark.parametrize(
    ("elapsed_s", "expected"), [(0.1, []), (2, []), (4, ["1; 4 times slower"])]
)
def test_only_a_severalfold_slowdown_is_a_difference(elapsed_s, expected):
    releases = {"1.0": {"get": Outcome("1", elapsed_s=1)}}
    differences = find_differences(releases, {"get": Outcome("1", elapsed_s=elapsed_s)})
    assert [difference.after.result for difference in differences] == expected


def test_step_that_the_candidate_skips_is_a_difference():
    (difference,) = find_differences({"1.0": {"get": Outcome("1")}}, {})
    assert difference.after == NOT_RUN


@pytest.mark.parametrize(
    "change",
    [
        {"release": "2.0"},
        {"step": "delete_many #2"},
        {"before": Outcome("200")},
        {"after": Outcome("500", has_warned=True)},
        {"after": Outcome("404")},
    ],
)
def test_correction_explains_only_its_own_difference(change):
    other = CORRECTED._replace(**change)
    assert find_unexplained([CORRECTED, other], [CORRECTION]) == [other]
    assert find_stale([other], [CORRECTION]) == [("1.0", "delete")]


def test_correction_can_be_limited_to_one_round():
    assert CORRECTION._replace(round="2").explains(CORRECTED)
    assert not CORRECTION._replace(round="1").explains(CORRECTED)


def test_correction_is_stale_for_each_release_and_step_without_the_difference():
    broad = CORRECTION._replace(releases=["1.0", "2.0"], steps=["delete", "get"])
    assert find_stale([CORRECTED], [broad]) == [("1.0", "get"), ("2.0", "delete"), ("2.0", "get")]
