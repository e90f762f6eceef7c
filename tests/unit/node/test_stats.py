"""The counts of a node, and its metrics."""

from collections.abc import Sequence
from dataclasses import fields, replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.ids import Actor
from dynamo.core.support.metrics import CounterMetric, Histogram, values_by_name
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.node.stats import Counters, Distribution, RecentLatency, Stats

pytestmark = pytest.mark.core


class _Clock:
    def __init__(self) -> None:
        self.now_s = 1000.0

    def __call__(self) -> float:
        return self.now_s


def _state(*values: bytes) -> Siblings:
    return Siblings(entries={Actor(b"actor_n1"): (len(values), values)})


def _histogram(stats: Stats, name: str) -> Histogram:
    return next(f for f in stats.metrics if isinstance(f, Histogram) and f.name == name)


def test_every_counter_is_exported_with_unique_help_text() -> None:
    metrics = Counters().metrics()
    assert [metric.name for metric in metrics] == [field.name for field in fields(Counters)]
    assert all(isinstance(metric, CounterMetric) and " " in metric.help for metric in metrics)
    assert len({metric.help for metric in metrics}) == len(metrics)


def test_metrics_show_the_current_counts() -> None:
    stats = Stats(_Clock())
    before = values_by_name(stats.metrics)
    stats.counters.hints_rehomed += 3
    after = values_by_name(stats.metrics)
    assert (before["hints_rehomed_total"], after["hints_rehomed_total"]) == (0, 3)
    assert {name for name in after if after[name] != before[name]} == {"hints_rehomed_total"}


def test_reading_metrics_has_no_side_effects() -> None:
    stats = Stats(_Clock())
    stats.get_latency.add(0.25)
    stats.record_read_sizes([_state(b"value")])
    counted = replace(stats.counters)
    first = values_by_name(stats.metrics), [_histogram(stats, "get_seconds").read()]
    second = values_by_name(stats.metrics), [_histogram(stats, "get_seconds").read()]
    assert first == second
    assert stats.counters == counted


def test_recent_counts_cover_last_minute() -> None:
    clock = _Clock()
    stats = Stats(clock)
    stats.gets.add()
    stats.puts.add()
    clock.now_s += 59
    stats.gets.add()
    assert stats.recent_counts() == {"node_gets": 2, "node_puts": 1}
    clock.now_s += 2
    assert stats.recent_counts() == {"node_gets": 1, "node_puts": 0}


def test_histogram_is_in_seconds_and_recent_latency_is_in_microseconds() -> None:
    stats = Stats(_Clock())
    for _ in range(4):
        stats.get_latency.add(0.0005)
    stats.get_latency.add(2.0)
    read = _histogram(stats, "get_seconds").read()
    assert dict(read.up_to)[0.0005] == 4  # a bound is part of its bucket
    assert dict(read.up_to)[1] == 4
    assert dict(read.up_to)[2.5] == 5
    assert (read.values, round(read.total, 6)) == (5, 2.002)
    recent = values_by_name(stats.metrics)
    assert recent["node_get_fsm_time_median"] in range(496, 505)
    assert recent["node_get_fsm_time_100"] in range(1_980_000, 2_020_000)
    assert recent["node_put_fsm_time_100"] == 0


def test_rounding_error_does_not_change_latency_bucket() -> None:
    latency = RecentLatency(_Clock())
    for started_s in range(1000):
        latency.add((started_s / 7 + 0.005) - started_s / 7)
    assert dict(latency.buckets().up_to)[0.005] == 1000
    assert dict(latency.buckets().up_to)[0.0025] == 0


def test_siblings_and_sizes_of_reads_are_counted() -> None:
    stats = Stats(_Clock())
    stats.record_read_sizes([EMPTY])
    stats.record_read_sizes([_state(b"123")])
    stats.record_read_sizes([_state(b"1" * 200, b"2" * 200, b"3" * 200)])
    siblings = _histogram(stats, "read_siblings").read()
    assert dict(siblings.up_to)[0] == 1
    assert dict(siblings.up_to)[1] == dict(siblings.up_to)[2] == 2
    assert dict(siblings.up_to)[3] == 3
    assert (siblings.values, siblings.total) == (3, 4)
    sizes = _histogram(stats, "read_object_bytes").read()
    assert (dict(sizes.up_to)[256], dict(sizes.up_to)[1024]) == (1, 2)
    assert (sizes.values, sizes.total) == (2, 603), "a missing key has no size"
    recent = values_by_name(stats.metrics)
    assert (recent["node_get_fsm_siblings_median"], recent["node_get_fsm_siblings_100"]) == (1, 3)
    assert recent["node_get_fsm_objsize_100"] in range(595, 606)


def test_riak_distribution_names_are_present() -> None:
    names = values_by_name(Stats(_Clock()).metrics).keys()
    for what in ("get_fsm_time", "put_fsm_time", "get_fsm_siblings", "get_fsm_objsize"):
        for how in ("mean", "median", "95", "99", "100"):
            assert f"node_{what}_{how}" in names


def test_recent_latency_expires_but_histogram_persists() -> None:
    clock = _Clock()
    latency = RecentLatency(clock)
    latency.add(0.1)
    assert latency.recent()["100"] > 0
    clock.now_s += 30
    assert latency.recent()["100"] > 0
    clock.now_s += 61
    assert set(latency.recent().values()) == {0}
    assert latency.buckets().values == 1
    latency.add(0.1)
    assert latency.recent()["100"] > 0
    clock.now_s += 61
    assert set(latency.recent().values()) == {0}, "also if it was not read in between"


@given(st.lists(st.integers(0, 2000), max_size=2 * Distribution.BATCH + 2))
def test_buckets_count_every_value_once(values: Sequence[int]) -> None:
    distribution = Distribution(_Clock(), (0, 1, 10, 1000))
    for value in values:
        distribution.add(value)
    read = distribution.buckets()
    for bound, up_to in read.up_to:
        assert up_to == len([value for value in values if value <= bound])
    assert (read.values, read.total) == (len(values), sum(values))


@given(st.lists(st.integers(0, 10**9), min_size=1))
def test_recent_maximum_is_within_one_percent(values: Sequence[int]) -> None:
    distribution = Distribution(_Clock(), ())
    for value in values:
        distribution.add(value)
    assert abs(distribution.recent()["100"] - max(values)) <= max(values) / 100


def test_a_value_above_all_bounds_is_counted() -> None:
    distribution = Distribution(_Clock(), (1,))
    distribution.add(10**6)
    assert distribution.buckets() == (((1, 0),), 1, 10**6)
    assert distribution.recent()["100"] in range(990_000, 1_000_001)
