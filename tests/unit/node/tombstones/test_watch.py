"""`RemovalTracker`, which records when values were removed."""

import pytest

from dynamo.core.ids import Key, encode_key
from dynamo.node.stores.removal_tracker import SLOTS, ProcessTimestamp, RemovalTracker
from dynamo.storage.records import partition_prefix, storage_key_of

PARTITIONS = 4


def key(number: int) -> bytes:
    return encode_key(Key(b"default", b"b", b"%d" % number))


def partition_of(key: bytes) -> int:
    return key[-1] % PARTITIONS


class Clocked(RemovalTracker):
    """A `RemovalTracker` with a clock that the test sets."""

    def __init__(self, process: int = 1) -> None:
        self.now_s = 100.0
        super().__init__(lambda: self.now_s, partition_of, partitions=PARTITIONS, process=process)

    def is_quiet(self, key: bytes, since: ProcessTimestamp) -> bool:
        return not self.recently_removed_keys(
            [storage_key_of(partition_prefix(partition_of(key)), key)], since
        )


def test_key_is_quiet_only_after_last_removal() -> None:
    watch = Clocked()
    before = watch.now()
    assert not watch.is_quiet(key(1), ProcessTimestamp(1, 0))
    assert watch.is_quiet(key(1), before)
    watch.now_s += 5
    watch.record_key_removal(key(1))
    assert not watch.is_quiet(key(1), before)
    assert not watch.is_quiet(key(1), watch.now()), (
        "the value may have been removed after that moment"
    )
    assert watch.is_quiet(key(2), before)
    watch.now_s += 1
    assert watch.is_quiet(key(1), watch.now())


def test_a_partition_is_quiet_if_all_its_keys_are() -> None:
    watch = Clocked()
    before = watch.now()
    watch.now_s += 5
    watch.record_key_removal(key(1))
    assert [watch.has_no_removal_since(p, before) for p in range(PARTITIONS)].count(False) == 1
    assert not watch.has_no_removal_since(partition_of(key(1)), before)


def test_timestamp_from_another_process_is_never_quiet() -> None:
    watch = Clocked(process=2)
    assert not watch.is_quiet(key(1), ProcessTimestamp(1, 50_000))
    assert not watch.has_no_removal_since(0, ProcessTimestamp(1, 50_000))


def test_a_hint_is_recorded_until_it_is_removed() -> None:
    watch = Clocked()
    before = watch.now()
    watch.now_s += 5
    partition = partition_of(key(1))
    assert not watch.may_have_hints(partition)
    watch.record_hint_change(key(1), 1)
    watch.record_hint_change(key(1), 1)
    watch.record_hint_change(key(1), -1)
    assert watch.may_have_hints(partition)
    watch.record_hint_change(key(1), -1)
    assert not watch.may_have_hints(partition)
    assert not watch.is_quiet(key(1), before)
    assert not watch.has_no_removal_since(partition, before)


def test_hint_being_removed_counts_as_held_and_removed() -> None:
    watch = Clocked()
    before = watch.now()
    watch.now_s += 5
    watch.record_hint_change(key(1), 1)
    assert watch.is_quiet(key(1), before)
    watch.record_hint_change(key(1), 0)
    assert not watch.is_quiet(key(1), before)
    assert watch.may_have_hints(partition_of(key(1)))


def test_a_hint_with_an_unknown_key_may_be_in_any_partition() -> None:
    watch = Clocked()
    watch.record_hint_change(b"", 1)
    assert all(watch.may_have_hints(partition) for partition in range(PARTITIONS))


@pytest.mark.parametrize("removed", [1000, 50_000])
def test_false_positive_rate_of_removal_tracker_is_low(removed: int) -> None:
    watch = Clocked()
    before = watch.now()
    watch.now_s += 5
    for number in range(removed):
        watch.record_key_removal(key(number))
    checked = 10_000
    mistaken = sum(not watch.is_quiet(key(removed + n), before) for n in range(checked))
    assert mistaken / checked < 2 * removed / SLOTS + 0.001


def test_key_in_transit_counts_as_being_removed_until_its_last_message_has_ended():
    watch = Clocked()
    watch.record_keys_in_transit([key(1), key(1)], 1)
    watch.record_keys_in_transit([key(1)], -1)
    watch.now_s += 100
    since = watch.now()
    watch.now_s += 100
    assert not watch.has_no_removal_since(partition_of(key(1)), since)
    assert watch.is_quiet(key(2), since)
    watch.now_s += 100
    since = watch.now()
    assert not watch.is_quiet(key(1), since)
    watch.now_s += 100
    since = watch.now()
    watch.record_keys_in_transit([key(1)], -1)
    watch.now_s += 100
    assert not watch.is_quiet(key(1), since)
    assert watch.is_quiet(key(1), watch.now())
