"""The Prometheus endpoint, checked with the parsers of the official client."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.openmetrics.parser import (
    text_string_to_metric_families as openmetrics_families,
)
from prometheus_client.parser import text_string_to_metric_families as text_families

from chaos.checkers.recordings.values import make_incompressible_text
from dynamo.core.reports.verdict import judge_health
from dynamo.core.support.metrics import CounterMetric, Gauge, Histogram, HistogramBuckets
from dynamo.http.resources.metrics import MetricsHandler
from dynamo.node.reports import reports
from dynamo.node.stats import Counters, Stats
from dynamo.version import VERSION
from tests.support.http_client import serving_client
from tests.unit.core.reports.situations import situation
from tests.unit.http.nodes import add_members, running

OPENMETRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"
PROMETHEUS = (
    "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,"
    "application/openmetrics-text;version=0.0.1;q=0.5,"
    "text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2"
)


async def _scraped(client):
    response = await client.get("/metrics")
    assert response.status == 200
    return {family.name: family for family in text_families(response.text)}


def _only(metric):
    """A metric as it comes back."""
    text = MetricsHandler([metric], "n1", health=None).render_metrics("").body.decode()
    return next(family for family in text_families(text) if family.name == f"dynamo_{metric.name}")


def _samples(metric):
    return {(sample.name, sample.labels.get("le", "")): sample.value for sample in metric.samples}


async def test_every_counter_appears_in_metrics_and_stats(node, client):
    counters = node.stats.counters
    metrics = counters.metrics()
    for value, metric in enumerate(metrics):
        setattr(counters, metric.name, value)
    families = await _scraped(client)
    shown = json.loads((await client.get("/stats")).body)
    assert len(metrics) == len(Counters.__slots__)
    for value, metric in enumerate(metrics):
        family = families[f"dynamo_{metric.name}"]
        assert (family.type, family.documentation) == ("counter", metric.help)
        assert _samples(family) == {(f"dynamo_{metric.name}_total", ""): value}
        assert shown[f"{metric.name}_total"] == value


async def test_http_metrics_are_exported_and_advance(client):
    await client.get("/ping")
    first = await _scraped(client)
    second = await _scraped(client)
    for families, requests in ((first, 2), (second, 3)):
        assert _samples(families["dynamo_http_requests"]) == {
            ("dynamo_http_requests_total", ""): requests
        }
        assert families["dynamo_http_requests_in_flight"].type == "gauge"
        assert families["dynamo_node_info"].samples[0].labels == {"node": "n1"}


async def test_store_member_and_health_gauges_are_exported(node, client):
    async def gauges():
        return {name: f.samples[0].value for name, f in (await _scraped(client)).items()}

    before = await gauges()
    assert (before["dynamo_members_down"], before["dynamo_store_free_bytes"] > 0) == (0, True)
    await client.put("/buckets/b/keys/k", make_incompressible_text(5000).encode())
    add_members(node, n2=(0,))
    after = await gauges()
    assert after["dynamo_store_bytes"] >= before["dynamo_store_bytes"] + 5000
    assert [after[f"dynamo_{name}"] for name in ("members", "members_down", "verdict")] == [2, 1, 2]
    versions = (await _scraped(client))["dynamo_member_info"].samples
    assert [one.labels["version"] for one in versions] == [VERSION, "unknown"]


async def test_standard_process_metrics_are_exported(client):
    families = await _scraped(client)
    for name in ("resident_memory_bytes", "cpu_seconds", "open_fds", "start_time_seconds"):
        assert families[f"process_{name}"].samples[0].value > 0


def test_scrape_does_not_change_metrics():
    stats = Stats(lambda: 1000.0)
    stats.get_latency.add(0.25)
    metrics = MetricsHandler(stats.metrics, "n1", health=None)
    first, second = (metrics.render_metrics("").body.splitlines() for _ in range(2))
    own = [line for line in first if line.startswith(b"dynamo_")]
    assert own
    assert own == [line for line in second if line.startswith(b"dynamo_")]


async def test_metrics_are_available_before_join():
    async with running(joins=False) as node, serving_client(node) as client:
        assert "dynamo_node_gets" in await _scraped(client)
        assert (await _scraped(client))["dynamo_verdict"].samples[0].value == 3
        assert (await client.ask("HEAD", "/metrics")).status == 200
        assert (await client.ask("PUT", "/metrics", body=b"")).status == 405


async def test_cannot_wait_gauge_is_set_only_for_urgent_warnings(node, client, monkeypatch):
    async def watched():
        families = await _scraped(client)
        return [families[f"dynamo_{name}"].samples[0].value for name in ("verdict", "cannot_wait")]

    for nodes, expected in [(4, [1, 0]), (3, [1, 1])]:
        verdict = judge_health(situation(nodes, down=["n3"]))
        monkeypatch.setattr(reports, "judge_health", lambda _, verdict=verdict: verdict)
        node.view.reachable.add(f"x{nodes}")  # ends the sharing of the last verdict
        assert await watched() == expected


def test_gauge_name_has_no_suffix():
    gauge = _only(Gauge("hints_held", "hints kept now", lambda: 2.5))
    assert (gauge.type, gauge.documentation) == ("gauge", "hints kept now")
    assert _samples(gauge) == {("dynamo_hints_held", ""): 2.5}


def test_histogram_has_buckets_sum_and_count():
    read = HistogramBuckets(((0.5, 1), (1, 3)), 4, 12.5)
    histogram = _only(Histogram("get_seconds", "time a read took", lambda: read, "x", dict))
    assert (histogram.type, histogram.documentation) == ("histogram", "time a read took")
    assert _samples(histogram) == {
        ("dynamo_get_seconds_bucket", "0.5"): 1,
        ("dynamo_get_seconds_bucket", "1.0"): 3,
        ("dynamo_get_seconds_bucket", "+Inf"): 4,
        ("dynamo_get_seconds_count", ""): 4,
        ("dynamo_get_seconds_sum", ""): 12.5,
    }


def test_help_text_is_escaped():
    help_text = 'a "word", a \\ and\na second line'
    assert _only(CounterMetric("odd", help_text, lambda: 1)).documentation == help_text


@pytest.mark.parametrize("accept", [OPENMETRICS, PROMETHEUS])
async def test_openmetrics_is_served_when_requested(node, client, accept):
    node.stats.counters.hints_rehomed = 3
    response = await client.get("/metrics", Accept=accept)
    assert response.headers["content-type"].startswith(
        "application/openmetrics-text; version=1.0.0"
    )
    assert response.headers["vary"] == "Accept"
    parsed = openmetrics_families(response.text)
    families = {family.name: family for family in parsed}
    assert families["dynamo_hints_rehomed"].samples[0].value == 3
    assert families["dynamo_put_seconds"].type == "histogram"
    assert families["dynamo_node"].samples[0].labels == {"node": "n1"}


@pytest.mark.parametrize(
    "accept",
    [
        "",
        "*/*",
        "text/plain",
        "image/png",
        "application/openmetrics-text; version=abc",
        "application/openmetrics-text; version=1.x",
        "text/plain; version=9.",
        "text/plain; version=" + "1" * 5000,
        "application/openmetrics-text; version=\u0661",
        "application/openmetrics-text;q=0",
        "application/openmetrics-text;version=1.0.0;q=0.1, text/plain",
    ],
)
async def test_text_format_is_default(client, accept):
    response = await client.get("/metrics", Accept=accept)
    assert response.status == 200
    assert response.headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"


_PIECES = ["application/openmetrics-text", "text/plain", ";", ",", "version", "=", "1", ".", "0"]
_PIECES += ["escaping", "values", "dots", "q", " ", "\t", "x", "\udcff", "-", "1.0.0"]


@given(st.lists(st.sampled_from(_PIECES), max_size=20).map("".join))
def test_scrape_accepts_arbitrary_accept_header(accept):
    reply = MetricsHandler(
        [CounterMetric("things", "things", lambda: 1)], "n1", health=None
    ).render_metrics(accept)
    assert reply.status == 200
    assert b"dynamo_things_total 1.0" in reply.body
    assert reply.head.count("\r\n") == 2
