"""Shards, parameter samples and deferral must not silently drop tests."""

from argparse import ArgumentTypeError
from itertools import product
from pathlib import Path

import pytest

from tests.support.selection import parse_shard, read_deferred, sample_combinations

TESTS = Path(__file__).parents[1]


def test_every_deferred_entry_names_an_existing_test():
    for path, function in read_deferred(TESTS / "deferred.txt"):
        assert (f"def {function}(" if function else "") in path.read_text(), path


def test_paper_and_chaos_tests_are_never_deferred():
    paths = [path for path, _ in read_deferred(TESTS / "deferred.txt")]
    assert not {path.relative_to(TESTS).parts[0] for path in paths} & {"paper", "chaos"}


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
