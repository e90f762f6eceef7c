"""Which repairs are paused after they have blocked a link that cannot carry pieces."""

from dynamo.node.transfers.blocking_repairs import FAILURES_MAX, PAUSE_S, BlockingRepairs

MEDIUM_BYTES = 100_000
HUGE_BYTES = 2_000_000


def after_blockages(count):
    """In each blockage, a medium and a huge repair fail together. The last one ends at time 0."""
    repairs = BlockingRepairs()
    for ended_s in range(10 - 10 * count, 1, 10):
        for size_bytes in (MEDIUM_BYTES, HUGE_BYTES):
            repairs.record_blockage(size_bytes, ended_s - 2, ended_s)
    return repairs


def test_occasional_blockages_pause_nothing():
    assert not after_blockages(FAILURES_MAX - 1).is_paused(HUGE_BYTES, 1)


def test_only_the_largest_repair_is_paused_and_only_for_a_while():
    repairs = after_blockages(FAILURES_MAX)
    repairs.record_arrival(MEDIUM_BYTES)
    assert repairs.is_paused(HUGE_BYTES, 1)
    assert not repairs.is_paused(MEDIUM_BYTES, 1)
    assert not repairs.is_paused(HUGE_BYTES, PAUSE_S)


def test_arrival_of_a_large_repair_restarts_the_count():
    repairs = after_blockages(FAILURES_MAX)
    repairs.record_arrival(HUGE_BYTES)
    repairs.record_blockage(HUGE_BYTES, 1, 2)
    assert not repairs.is_paused(HUGE_BYTES, 3)
