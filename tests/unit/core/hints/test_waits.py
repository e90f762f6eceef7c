"""How long a read may wait for hints, and what shows that their holder is slow."""

import pytest

from dynamo.core.hints.waits import UnfinishedDeliveries, hint_wait_ms


@pytest.mark.parametrize(("time_left_s", "expected_ms"), [(2, 1625), (0.2, 50), (-1, 0)])
def test_wait_is_limited_by_the_timeout(time_left_s, expected_ms):
    assert hint_wait_ms(time_left_s, hedge_delay_s=0.125) == expected_ms


@pytest.mark.parametrize(
    ("key", "has_delivered", "oldest_s"),
    [(b"other", True, 3), (b"other", False, 1), (b"first", True, 1)],
    ids=["overtaken", "no hint", "shared delivery"],
)
def test_only_a_complete_later_delivery_excuses_an_earlier_one(key, has_delivered, oldest_s):
    unfinished = UnfinishedDeliveries()
    unfinished.record_request([b"first"], now_s=1)
    second = unfinished.record_request([key], now_s=2)
    unfinished.record_request([b"third"], now_s=3)
    unfinished.record_end(second, has_delivered=has_delivered)
    assert unfinished.oldest_s == oldest_s


def test_nothing_is_held_against_a_holder_that_has_answered_every_request():
    unfinished = UnfinishedDeliveries()
    request = unfinished.record_request([b"key"], now_s=1)
    unfinished.was_overdue = True
    unfinished.record_end(request, has_delivered=False)
    assert (unfinished.oldest_s, unfinished.was_overdue) == (None, False)
    assert not unfinished.record_request([b"key"], now_s=2).is_repeated
