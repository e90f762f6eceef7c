"""The handler for `/metrics`: all figures for Prometheus.

A collector reads the figures when Prometheus asks, so nothing is stored twice. The registry is not
the library's global one. The figures of the process have the names that all programs give them.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from dynamo.core.figures import Buckets, Count, Figure, Gauge
from dynamo.http.negotiation import quality_of
from dynamo.http.paths import Target
from dynamo.http.reply import Reply
from dynamo.http.request import Request

PREFIX: Final = "dynamo_"

_ALWAYS_SUITS: Final = frozenset({"text/plain", "*/*"})
_VERSIONS = re.compile(r"version=([^,;]*)")
_VERSION = re.compile(r"[0-9]{1,3}(\.[0-9]{1,3}){0,2}", re.ASCII)


class Metrics:
    """The handler for `/metrics`."""

    def __init__(self, figures: Sequence[Figure], node_id: str) -> None:
        """Register the figures.

        Args:
            figures: what is shown.
            node_id: of the node that they are about.
        """
        self._registry = CollectorRegistry()
        self._registry.register(_Figures(figures, node_id))
        ProcessCollector(registry=self._registry)

    async def scrape(self, request: Request, target: Target, query: str) -> Reply:
        """GET of all figures, in the text format or as OpenMetrics."""
        return self.exposition(request.headers.get("Accept", ""))

    def exposition(self, accept: str) -> Reply:
        """All figures now, in the format that `accept` prefers."""
        encode, content_type = choose_encoder(_legible(_best_first(accept)))
        head = f"Content-Type: {content_type}\r\nVary: Accept\r\n"
        return Reply(200, head, encode(self._registry))


def _best_first(accept: str) -> str:
    """The formats in `accept`, best first, up to the first that the text format satisfies.

    The library ignores `q` and takes the first format it knows; it does not know a `text/plain`
    without a version.
    """
    entries: list[str] = []
    for entry in sorted(accept.split(","), key=quality_of, reverse=True):
        if not quality_of(entry):
            break
        entries.append(entry)
        if entry.partition(";")[0].strip() in _ALWAYS_SUITS:
            break
    return ",".join(entries)


def _legible(accept: str) -> str:
    """The header, or "" if a version in it is malformed: the library raises an error then."""
    if all(_VERSION.fullmatch(version.strip()) for version in _VERSIONS.findall(accept)):
        return accept
    return ""


class _Figures(Collector):
    """Gives the figures to the library."""

    def __init__(self, figures: Sequence[Figure], node_id: str) -> None:
        self._figures = figures
        self._node_id = node_id

    def collect(self) -> Iterator[Metric]:
        yield InfoMetricFamily(PREFIX + "node", "which node this is", {"node": self._node_id})
        for figure in self._figures:
            yield _family(figure)


def _family(figure: Figure) -> Metric:
    name = PREFIX + figure.name
    if isinstance(figure, Count):
        return CounterMetricFamily(name, figure.help, value=figure.read())
    if isinstance(figure, Gauge):
        return GaugeMetricFamily(name, figure.help, value=figure.read())
    buckets = figure.read()
    return HistogramMetricFamily(
        name, figure.help, buckets=_labelled(buckets), sum_value=buckets.total
    )


def _labelled(buckets: Buckets) -> list[tuple[str, float]]:
    bounded = [(str(float(bound)), float(values)) for bound, values in buckets.up_to]
    return [*bounded, ("+Inf", float(buckets.values))]
