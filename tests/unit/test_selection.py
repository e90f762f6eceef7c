"""Tiers, shards and parameter samples must not silently drop tests."""

import re
from argparse import ArgumentTypeError
from itertools import product

import pytest

from tests.support.selection import (
    CORE_FOLDERS,
    TESTS,
    is_in_folders,
    parse_shard,
    sample_combinations,
)


def test_core_folders_contain_the_test_of_each_technique_in_the_paper():
    architecture = (TESTS.parent / "ARCHITECTURE.md").read_text()
    table = architecture.partition("## The paper's techniques")[2].partition("\n## ")[0]
    cited = re.findall(r"`tests/(\S+\.py)`", table)
    assert cited
    assert [name for name in cited if not is_in_folders(TESTS / name, *CORE_FOLDERS)] == []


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
