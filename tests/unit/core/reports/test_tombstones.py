"""The tally of tombstones for operators."""

from dynamo.core.ids import Key, encode_key
from dynamo.core.reports.fields import KeyName
from dynamo.core.reports.tombstones import SAMPLE_KEYS_MAX, TombstoneTally


def keys(count: int) -> list[bytes]:
    return [encode_key(Key(b"default", b"b", b"%d" % number)) for number in range(count)]


def test_tally_tracks_tombstone_count_and_oldest_timestamp() -> None:
    waiting = TombstoneTally()
    assert (waiting.owned, waiting.oldest_ms) == (0, None)
    waiting.add_uncollected(2, 5)
    waiting.add_uncollected(1, 6)
    assert (waiting.owned, waiting.oldest_ms) == (3, 5)


def test_reasons_are_sorted_by_frequency_with_sample_keys() -> None:
    waiting = TombstoneTally()
    waiting.add_waiting(keys(1), "rare")
    waiting.add_waiting(keys(8), "frequent")
    waiting.add_waiting([], "never")
    first, second = waiting.waiting_by_reason()
    assert (first.reason, first.count, len(first.keys)) == ("frequent", 8, SAMPLE_KEYS_MAX)
    assert (second.reason, second.count) == ("rare", 1)
    assert second.keys == [KeyName("default", "b", "0")]


def test_reasons_count_no_more_keys_than_remain() -> None:
    waiting = TombstoneTally()
    waiting.add_waiting(keys(2), "rare")
    waiting.add_waiting(keys(8), "frequent")
    counts = [
        [wait.count for wait in waiting.waiting_by_reason(remaining)] for remaining in (11, 9, 3, 0)
    ]
    assert counts == [[8, 2], [8, 1], [3], []]
