"""Tiers, shards and parameter samples must not silently drop tests."""

import re
from argparse import ArgumentTypeError
from itertools import product

import pytest

from tests.support.extended import ThoroughDependencies
from tests.support.selection import (
    CORE_FOLDERS,
    TESTS,
    find_core_modules,
    is_in_folders,
    is_planted_bug_search,
    parse_shard,
    sample_combinations,
    spread_sample,
)


def test_core_modules_contain_the_test_of_each_technique_in_the_paper():
    architecture = (TESTS.parent / "ARCHITECTURE.md").read_text()
    table = architecture.partition("## The paper's techniques")[2].partition("\n## ")[0]
    cited = re.findall(r"`tests/(\S+\.py)`", table)
    assert cited
    assert {TESTS / name for name in cited} <= set(find_core_modules())


def test_core_folders_exist():
    assert [folder for folder in CORE_FOLDERS if not (TESTS / folder).is_dir()] == []


def test_costly_tests_name_a_cheaper_test_that_is_not_left_out_itself():
    marker = re.compile(r'mark\.costly\(\s*"([^"]+)",\s*"(\w+)"')
    sources = (path.read_text() for path in TESTS.rglob("*.py"))
    cheaper_tests = {test for source in sources for test in marker.findall(source)}
    assert cheaper_tests
    for file, function in cheaper_tests:
        before, definition, _ = (TESTS / file).read_text().partition(f"def {function}(")
        assert definition, f"{file} has no {function}"
        decorators = before.rpartition("\n\n")[2]
        assert not re.search(r"@pytest\.mark\.(costly|thorough)", decorators), function


def test_sampled_tests_keep_a_regular_case():
    marker = re.compile(r"mark\.sample_cases\((.*?)\)")
    counts = [count for path in TESTS.rglob("*.py") for count in marker.findall(path.read_text())]
    assert min(map(int, counts)) >= 1


@pytest.mark.parametrize(
    ("folder", "function", "expected"),
    [
        ("swarm", "test_planted_bug_gives_two_winners", True),
        ("swarm/late", "test_abandoned_write_that_starts_is_detected", True),
        ("swarm", "test_schedule_fails_only_with_planted_bug", False),
        ("membership", "test_failure_is_detected", False),
    ],
)
def test_planted_bug_search_is_recognized_only_in_the_swarm(folder, function, expected):
    path = TESTS / "simulation" / folder / "test_new.py"
    assert is_planted_bug_search(path, function) == expected


@pytest.mark.parametrize(
    ("cases", "count", "expected"),
    [("abcdef", 1, "a"), ("abcdef", 3, "ace"), ("ab", 5, "ab"), ("", 2, "")],
)
def test_spread_sample_takes_cases_at_even_intervals(cases, count, expected):
    assert spread_sample(cases, count) == set(expected)


def test_folder_does_not_include_similar_names():
    assert is_in_folders(TESTS / "unit/node/reports/test_new.py", "unit/node/reports")
    assert not is_in_folders(TESTS / "unit/node/reports_of_peers/test_new.py", "unit/node/reports")


HELPERS = """
from tests.search import sized
KEYS = sized(1, thorough=2)
def varying(): return KEYS
def constant(): return constant
"""


@pytest.mark.parametrize(
    ("source", "fixtures", "is_affected"),
    [
        ("from tests.helpers import varying as keys\ndef test(): keys()", [], True),
        ("from tests.helpers import constant, varying\ndef test(): constant()", [], False),
        ("from tests import helpers\ndef test(): helpers.varying()", [], True),
        ("from tests.helpers import KEYS\npytestmark = mark(KEYS)\ndef test(): ...", [], True),
        ("def test():\n from tests.search import SEARCH\n SEARCH.seed", [], True),
        ("from hypothesis import given\n@given()\ndef test(): ...", [], True),
        ("import random\ndef test(): random.random()", [], True),
        ("import random\ndef test(): random.Random(1)", [], False),
        ("from dynamo.client import Client\ndef test(): Client()", [], True),
        ("def test(): ...", ["varying"], True),
        ("def test(): ...", ["constant"], False),
    ],
)
def test_extended_follows_helpers_fixtures_and_seeds(tmp_path, source, fixtures, is_affected):
    path = tmp_path / "tests/unit/test_example.py"
    path.parent.mkdir(parents=True)
    path.write_text(source)
    path.with_name("conftest.py").write_text(HELPERS)
    (tmp_path / "tests/helpers.py").write_text(HELPERS)
    assert ThoroughDependencies(tmp_path).affects_test(path, "test", fixtures) == is_affected


@pytest.mark.parametrize("count", [1, 9, 30])
def test_shards_contain_each_test_exactly_once(count):
    tests = list(range(20))
    shards = [tests[parse_shard(f"{number + 1}/{count}")] for number in range(count)]
    assert sorted(test for shard in shards for test in shard) == tests


@pytest.mark.parametrize("text", ["", "3", "0/9", "10/9", "1/0", "-1/9", "1/2/3"])
def test_parse_shard_rejects_invalid_input(text):
    with pytest.raises(ArgumentTypeError, match="expected K/N"):
        parse_shard(text)


def test_sample_covers_every_value_with_the_fewest_combinations():
    tests = {(a, b): {"shape": a, "mode": [b]} for a, b in product(range(4), range(3))}
    shapes, modes = zip(*sample_combinations(tests), strict=True)
    assert (sorted(shapes), set(modes)) == ([0, 1, 2, 3], {0, 1, 2})
