"""Request pacing and workload generation."""

from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.bench.schedule import (
    TICK_S,
    ClosedLoop,
    OpenLoop,
    PlannedRequest,
    PreloadWorkload,
    ReadWriteMix,
)


def test_closed_loop_sends_without_delay_until_end_time() -> None:
    pace = ClosedLoop(end_s=10.0)
    assert [pace.next(now_s) for now_s in (3.0, 3.0, 9.9, 10.0, 11.0)] == [
        3.0,
        3.0,
        9.9,
        None,
        None,
    ]


def test_open_loop_is_due_at_fixed_intervals() -> None:
    pace = OpenLoop(rate=10.0, start_s=100.0, end_s=101.0)
    assert pace.next(100.0) == 100.0
    assert pace.next(100.05) is None
    assert pace.next(100.1) == 100.1


def test_open_loop_sends_nothing_before_start() -> None:
    pace = OpenLoop(rate=10.0, start_s=100.0, end_s=101.0)
    assert pace.next(100.0 - TICK_S / 2) is None
    assert pace.next(100.0) == 100.0


def test_late_request_is_timed_from_scheduled_time() -> None:
    pace = OpenLoop(rate=10.0, start_s=100.0, end_s=101.0)
    assert [pace.next(100.25) for _ in range(4)] == [100.0, 100.1, 100.2, None]


def test_slightly_early_request_is_timed_from_actual_send_time() -> None:
    pace = OpenLoop(rate=10.0, start_s=100.0, end_s=101.0)
    pace.next(100.0)
    early_s = 100.1 - TICK_S / 2
    assert pace.next(early_s) == early_s


def test_open_loop_stops_at_end_and_counts_unsent_requests() -> None:
    pace = OpenLoop(rate=10.0, start_s=100.0, end_s=101.0)
    assert [pace.next(100.35) for _ in range(5)] == [100.0, 100.1, 100.2, 100.3, None]
    assert pace.next(101.0) is None
    assert pace.unsent_count() == 6


@settings(deadline=None, max_examples=50)
@given(st.floats(1, 10_000), st.lists(st.floats(0, 0.1), max_size=200))
def test_open_loop_sends_only_due_requests(rate: float, steps: list[float]) -> None:
    pace = OpenLoop(rate=rate, start_s=0.0, end_s=1e9)
    now_s, given = 0.0, []
    for step in steps:
        now_s += step
        began_s = pace.next(now_s)
        if began_s is not None:
            assert began_s <= now_s
            given.append(began_s)
    assert given == sorted(given)
    assert len(given) <= (now_s + TICK_S) * rate + 1


def test_mix_is_deterministic_for_seed() -> None:
    choices = [
        [mix.next() for _ in range(100)]
        for mix in (
            ReadWriteMix(keys=50, read_fraction=0.5, rng=Random(seed)) for seed in (1, 1, 2)
        )
    ]
    assert choices[0] == choices[1] != choices[2]


def test_mix_respects_read_fraction_and_covers_all_keys() -> None:
    mix = ReadWriteMix(keys=20, read_fraction=0.25, rng=Random(1))
    choices = [mix.next() for _ in range(4000)]
    reads = sum(not choice.is_write for choice in choices if choice is not None)
    assert 900 < reads < 1100
    assert {choice.key for choice in choices if choice is not None} == set(range(20))


def test_mix_can_be_all_reads_or_all_writes() -> None:
    for read_fraction, is_write in ((1.0, False), (0.0, True)):
        mix = ReadWriteMix(keys=3, read_fraction=read_fraction, rng=Random(1))
        assert {choice.is_write for choice in (mix.next() for _ in range(100)) if choice} == {
            is_write
        }


def test_preload_writes_each_key_once_and_retries_failures() -> None:
    work = PreloadWorkload(keys=3)
    assert [work.next() for _ in range(4)] == [PlannedRequest(True, key) for key in range(3)] + [
        None
    ]
    work.record_failure(PlannedRequest(True, 1))
    assert [work.next(), work.next()] == [PlannedRequest(True, 1), None]
