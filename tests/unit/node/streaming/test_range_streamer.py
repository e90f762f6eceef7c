"""Which range of a partition is streamed, by a sample of its keys."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.node.streaming.range_streamer import range_to_stream
from dynamo.storage.records import partition_prefix, storage_key_of
from tests.unit.storage.samples import key


def streamed(sample, partition=7):
    """The sample has an x for each lacking key; the result has a ^ for each key in the range."""
    keys = [key(b"%03d" % number) for number in range(len(sample))]
    rows = [(one, mark == "x") for one, mark in zip(keys, sample, strict=True)]
    start, stop = range_to_stream(partition, reversed(rows)) or (b"\xff\xff\xff", b"")
    storage_keys = [storage_key_of(partition_prefix(partition), one) for one in keys]
    return "".join("^" if start <= at and (at < stop or not stop) else " " for at in storage_keys)


@pytest.mark.parametrize(
    ("sample", "wanted"),
    [
        ("xxxxxxxx", "^^^^^^^^"),
        ("xxx.xxxx", "^^^^^^^^"),  # a client has written one meanwhile
        (".....xxx", "     ^^^"),  # an interrupted stream
        (".x...xxx", "     ^^^"),
        ("..xxx...", "  ^^^   "),  # a bucket that has more replicas now
        ("........", "        "),
        ("...x....." * 4, " " * 36),
        ("", ""),
    ],
)
@pytest.mark.parametrize("partition", [0, 65535])
def test_the_range_in_which_most_keys_are_lacking_is_streamed(sample, wanted, partition):
    assert streamed(sample, partition) == wanted


def test_all_of_a_new_partition_is_streamed_and_not_only_what_the_sample_spans():
    assert range_to_stream(7, [(key(b"k"), True)]) == (partition_prefix(7), partition_prefix(8))


@given(st.text("x.", max_size=40))
def test_a_stream_brings_more_lacking_keys_than_others(sample):
    taken = [mark for mark, it in zip(sample, streamed(sample), strict=True) if it == "^"]
    assert not taken or taken.count("x") > taken.count(".")
