"""When a watched key is read, and which results a client is shown."""

import random

import pytest

from dynamo.core.versioning.siblings import DottedVersionVector
from dynamo.features.watches.rules.key_states import (
    RETRY_DELAYS_S,
    KeyProgress,
    KeyState,
    ShownState,
    choose_showing,
)

KEY = b"key"


def clock(**counters):
    return DottedVersionVector(
        entries={name.encode(): (seen, 0) for name, seen in counters.items()}
    )


def state(*, exists=True, generation=KEY, **counters):
    appearance = (generation, *sorted(counters.items())) if exists else None
    return KeyState(generation, clock(**counters), appearance)


def events(*results, confirmed=()):
    """The results after the first that a client is sent."""
    shown = ShownState(results[0], results[0].clock)
    sent = []
    for found in results[1:]:
        showing = choose_showing(shown, found, is_confirmed=found in confirmed)
        shown = showing.shown
        if showing.is_new:
            sent.append(found)
    return sent


def test_newer_and_concurrent_results_are_shown_once():
    results = state(a=1), state(a=2), state(a=2), state(b=1), state(a=2, b=1)
    assert events(*results) == [state(a=2), state(b=1), state(a=2, b=1)]


def test_older_result_is_shown_only_if_all_primaries_confirm_it():
    assert events(state(a=2), state(a=1)) == []
    assert events(state(a=2), state(a=1), confirmed=[state(a=1)]) == [state(a=1)]


def test_expiry_is_shown_although_the_clock_stays_the_same():
    expired = state(b=1, exists=False)
    assert events(state(a=1), state(b=1), expired) == [state(b=1), expired]


def test_flush_starts_the_clocks_again():
    flushed = state(exists=False, generation=b"next")
    assert events(state(a=5), flushed) == [flushed]


def test_results_of_a_consistent_bucket_are_never_older():
    first, second = KeyState(KEY, None, "first"), KeyState(KEY, None, "second")
    assert events(first, second, second, first) == [second, first]


@pytest.mark.parametrize("seed", range(8))
def test_no_result_is_shown_after_one_that_includes_it(seed):
    rng = random.Random(seed)
    results = [state(a=rng.randint(1, 9), b=rng.randint(1, 9)) for _ in range(30)]
    sent = [results[0], *events(*results, state(a=9, b=9))]
    for at, later in enumerate(sent):
        assert not any(earlier.clock.covers(later.clock) for earlier in sent[:at])
    assert sent[-1] == state(a=9, b=9)


def read(progress, found, *, is_from_stand_ins=False, is_confirmed=False):
    progress.on_read(found, is_from_stand_ins=is_from_stand_ins, is_confirmed=is_confirmed)
    return progress.next_retry_s(slow_retry_s=7)


def test_report_causes_a_read_unless_the_latest_read_included_it():
    progress = KeyProgress()
    read(progress, state(a=2))
    assert not progress.on_report(KEY, clock(a=2))
    assert progress.on_report(KEY, clock(a=3))
    assert progress.on_report(KEY, None)
    assert progress.on_report(b"next", clock(a=1))


def test_key_is_read_until_a_result_includes_the_report_or_all_primaries_lack_it():
    progress = KeyProgress()
    progress.on_report(KEY, clock(a=2))
    assert tuple(read(progress, state(a=1)) for _ in RETRY_DELAYS_S) == RETRY_DELAYS_S
    assert progress.needs_all_primaries
    assert read(progress, state(a=1)) == 7
    assert read(progress, state(a=1), is_confirmed=True) is None
    progress.on_report(KEY, clock(a=2))
    assert read(progress, state(a=2)) is None


def test_key_stays_unsettled_after_a_failure_or_a_read_without_primaries():
    progress = KeyProgress()
    assert read(progress, state(a=1), is_from_stand_ins=True) is not None
    assert read(progress, state(a=1)) is None
    assert [progress.on_failure() for _ in range(2)] == [False, True]
    assert not progress.is_settled
