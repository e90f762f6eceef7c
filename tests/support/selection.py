"""Chooses subsets of the collected tests: shards, parameter samples and deferred tests."""

import re
from argparse import ArgumentTypeError


def read_deferred(table):
    """The (path, function name) pairs in `table`. The name is empty for a whole file."""
    lines = [line for line in table.read_text().splitlines() if line and not line.startswith("#")]
    entries = [line.partition("::") for line in lines]
    return {(table.parent / file, function) for file, _, function in entries}


def parse_shard(text):
    """Convert `K/N` to a slice that takes every Nth test, which spreads out expensive files."""
    found = re.fullmatch(r"(\d+)/(\d+)", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise ArgumentTypeError(f"expected K/N with 1 <= K <= N, such as 3/9, got {text!r}")
    return slice(int(found[1]) - 1, None, int(found[2]))


def sample_combinations(parameters_by_test):
    """Choose a few tests that together use every value of every parameter."""
    values = {
        test: {(name, repr(value)) for name, value in parameters.items()}
        for test, parameters in parameters_by_test.items()
    }
    chosen, missing = set(), set().union(*values.values())
    while missing:
        best = max(values, key=lambda test: len(values[test] & missing))
        chosen.add(best)
        missing -= values[best]
    return chosen
