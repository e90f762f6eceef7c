"""The handler for `/metrics`: all metrics for Prometheus.

A collector reads the metrics when Prometheus asks, so nothing is stored twice. The registry is not
the library's global one. The metrics of the process have the names that all programs give them.
"""

import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
)
from prometheus_client.metrics_core import Metric as MetricFamily
from prometheus_client.registry import Collector

from dynamo.core.reports.health_summary import Severity
from dynamo.core.reports.verdict import Health
from dynamo.core.support.metrics import CounterMetric, Gauge, HistogramBuckets, Metric
from dynamo.http.negotiation import quality_of
from dynamo.http.paths import PathNames
from dynamo.http.reply import HttpReply
from dynamo.http.request import HttpRequest

PREFIX: Final = "dynamo_"

_VERDICTS: Final = {Severity.OK: 0, Severity.WARN: 1, Severity.BAD: 2}
_NO_VERDICT: Final = 3

_TEXT_FORMAT_TYPES: Final = frozenset({"text/plain", "*/*"})
_VERSIONS = re.compile(r"version=([^,;]*)")
_VERSION = re.compile(r"[0-9]{1,3}(\.[0-9]{1,3}){0,2}", re.ASCII)


class MetricsHandler:
    """The handler for `/metrics`."""

    def __init__(
        self,
        metrics: Sequence[Metric],
        node_id: str,
        health: Callable[[], Awaitable[Health | None]],
    ) -> None:
        """Register the metrics.

        Args:
            metrics: what is shown.
            node_id: the node that the metrics are about.
            health: returns the cluster's health, or None if it is unknown.
        """
        self._health = health
        self._metrics = _NodeCollector(metrics, node_id)
        self._registry = CollectorRegistry()
        self._registry.register(self._metrics)
        ProcessCollector(registry=self._registry)

    async def scrape(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of all metrics, in the text format or as OpenMetrics."""
        self._metrics.health = await self._health()
        return self.render_metrics(request.headers.get("Accept", ""))

    def render_metrics(self, accept: str) -> HttpReply:
        """All metrics now, in the format that `accept` prefers."""
        encode, content_type = choose_encoder(_valid_accept_header(_best_first(accept)))
        head = f"Content-Type: {content_type}\r\nVary: Accept\r\n"
        return HttpReply(200, head, encode(self._registry))


def _best_first(accept: str) -> str:
    """Sort an `Accept` header by `q`, and cut it after the first `text/plain` or `*/*`.

    The Prometheus client library ignores `q` and takes the first format it knows; it does not know
    a `text/plain` without a version.
    """
    entries: list[str] = []
    for entry in sorted(accept.split(","), key=quality_of, reverse=True):
        if not quality_of(entry):
            break
        entries.append(entry)
        if entry.partition(";")[0].strip() in _TEXT_FORMAT_TYPES:
            break
    return ",".join(entries)


def _valid_accept_header(accept: str) -> str:
    """The `Accept` header, or "" if a `version=` in it is malformed.

    The Prometheus client library would raise an exception for such a version.
    """
    if all(_VERSION.fullmatch(version.strip()) for version in _VERSIONS.findall(accept)):
        return accept
    return ""


class _NodeCollector(Collector):
    """Exposes the node's metrics to the Prometheus client library."""

    def __init__(self, metrics: Sequence[Metric], node_id: str) -> None:
        self.health: Health | None = None
        self._metrics = metrics
        self._node_id = node_id

    def collect(self) -> Iterator[MetricFamily]:
        yield InfoMetricFamily(PREFIX + "node", "the ID of this node", {"node": self._node_id})
        for metric in self._metrics:
            yield _metric_family(metric)
        yield from _cluster_metrics(self.health)


def _cluster_metrics(health: Health | None) -> Iterator[MetricFamily]:
    yield GaugeMetricFamily(
        PREFIX + "verdict",
        "health status reported by `dynamo status`: 0 ok, 1 warn, 2 bad, 3 unknown on this node",
        value=_NO_VERDICT if health is None else _VERDICTS[health.verdict.tone],
    )
    if health is None:
        return
    for name, description, value in (
        ("cannot_wait", "1 if the health status requires urgent action", health.verdict.presses),
        ("members", "number of nodes in the cluster", len(health.nodes)),
        ("members_down", "members that no responding node can reach", len(health.verdict.away)),
        (
            "upgrade_available",
            "1 if `dynamo cluster upgrade` can raise the feature level",
            health.can_upgrade,
        ),
    ):
        yield GaugeMetricFamily(PREFIX + name, description, value=value)
    versions = InfoMetricFamily(PREFIX + "member", "the version that each member runs")
    for member in health.nodes:
        versions.add_metric([], {"member": member.node, "version": member.version or "unknown"})
    yield versions


def _metric_family(metric: Metric) -> MetricFamily:
    name = PREFIX + metric.name
    if isinstance(metric, CounterMetric | Gauge):
        family_type = GaugeMetricFamily if isinstance(metric, Gauge) else CounterMetricFamily
        if metric.read_by_kind is None:
            return family_type(name, metric.help, value=metric.read())
        family = family_type(name, metric.help, labels=["kind"])
        for kind, value in metric.read_by_kind().items():
            family.add_metric([kind], value)
        return family
    buckets = metric.read()
    return HistogramMetricFamily(
        name, metric.help, buckets=_labelled_buckets(buckets), sum_value=buckets.total
    )


def _labelled_buckets(buckets: HistogramBuckets) -> list[tuple[str, float]]:
    bounded = [(str(float(bound)), float(values)) for bound, values in buckets.up_to]
    return [*bounded, ("+Inf", float(buckets.values))]
