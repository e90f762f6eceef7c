"""Metrics: numbers that a node reports about itself, declared once for `/stats` and `/metrics`.

`/stats` has Riak's format, `/metrics` that of Prometheus. A metric holds a function that reads the
number from where it is counted, so requests pay nothing for it.

                 /stats                          /metrics
    Counter      <name>_total                    dynamo_<name>_total
    Gauge        <name>                          dynamo_<name>
    Histogram    <recent name>_{mean,...,100}    dynamo_<name>_{bucket,sum,count}

With `read_by_kind`, `/metrics` has a series for each value of the label `kind`, and `/stats` has
their sum. The kinds must be a fixed set.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple


class CounterMetric(NamedTuple):
    """A number that only grows, from 0 at the start of the node."""

    name: str
    help: str
    read: Callable[[], float]
    read_by_kind: Callable[[], Mapping[str, float]] | None = None


class Gauge(NamedTuple):
    """A current value."""

    name: str
    help: str
    read: Callable[[], float]
    read_by_kind: Callable[[], Mapping[str, float]] | None = None


class HistogramBuckets(NamedTuple):
    """All values since the start, counted by size.

    Attributes:
        up_to: ascending bounds, each with the number of values up to it.
        values: the number of values.
        total: their sum.
    """

    up_to: tuple[tuple[float, int], ...]
    values: int
    total: float


class Histogram(NamedTuple):
    """The distribution of a measured value.

    Attributes:
        name: ends in the unit.
        help: what is measured.
        read: returns all values since the start.
        recent_name: Riak's name for the statistics of the last minute.
        recent: returns these statistics by the suffix that is appended to `recent_name`.
    """

    name: str
    help: str
    read: Callable[[], HistogramBuckets]
    recent_name: str
    recent: Callable[[], Mapping[str, int]]


Metric = CounterMetric | Gauge | Histogram


def values_by_name(metrics: Iterable[Metric]) -> dict[str, float]:
    """The current values by their names in `/stats`."""
    now: dict[str, float] = {}
    for metric in metrics:
        if isinstance(metric, Histogram):
            for what, value in metric.recent().items():
                now[f"{metric.recent_name}_{what}"] = value
        elif isinstance(metric, CounterMetric):
            now[f"{metric.name}_total"] = metric.read()
        else:
            now[metric.name] = metric.read()
    return now
