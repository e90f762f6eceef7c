"""How the range to stream is chosen from a sample of a partition's keys."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.node.streaming.range_streamer import range_to_stream
from dynamo.storage.records import partition_prefix, storage_key_of
from tests.unit.storage.samples import key


def streamed(sample, partition=7):
    """In `sample`, x marks a missing key. In the result, ^ marks a key in the streamed range."""
    keys = [key(b"%03d" % number) for number in range(len(sample))]
    rows = [(one, mark == "x") for one, mark in zip(keys, sample, strict=True)]
    start, stop = range_to_stream(partition, reversed(rows)) or (b"\xff\xff\xff", b"")
    storage_keys = [storage_key_of(partition_prefix(partition), one) for one in keys]
    return "".join("^" if start <= at and (at < stop or not stop) else " " for at in storage_keys)


@pytest.mark.parametrize(
    ("sample", "wanted"),
    [
        ("xxxxxxxx", "^^^^^^^^"),
        ("xxx.xxxx", "^^^^^^^^"),  # a client has written one of the keys since
        (".....xxx", "     ^^^"),  # an interrupted stream
        (".x...xxx", "     ^^^"),
        ("..xxx...", "  ^^^   "),  # a bucket that has more replicas now
        ("........", "        "),
        ("...x....." * 4, " " * 36),
        ("", ""),
    ],
)
@pytest.mark.parametrize("partition", [0, 65535])
def test_range_with_most_missing_keys_is_streamed(sample, wanted, partition):
    assert streamed(sample, partition) == wanted


def test_new_partition_is_streamed_in_full():
    assert range_to_stream(7, [(key(b"k"), True)]) == (partition_prefix(7), partition_prefix(8))


@given(st.text("x.", max_size=40))
def test_streamed_range_has_more_missing_than_present_keys(sample):
    taken = [mark for mark, it in zip(sample, streamed(sample), strict=True) if it == "^"]
    assert not taken or taken.count("x") > taken.count(".")
