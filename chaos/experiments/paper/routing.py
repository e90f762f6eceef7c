"""Section 6.4: latency when clients go directly to a replica, and through any node."""

from typing import Final

from msgspec import Struct

from chaos.experiments.paper.samples import (
    KINDS,
    Sample,
    check_load,
    compare_ratio,
    estimate_latency,
    pool_samples,
    tabulate_latencies,
)
from chaos.experiments.paper.testbed import Testbed, read_metric
from chaos.report.paper.content import Check, Panel, SectionReport

ANY_NODE = "through any node"
DIRECT = "directly to a replica"

_LOAD_SHARE: Final = 0.25
_FORWARDED_SHARE_MIN: Final = 0.2
_DIRECT_FORWARDED_SHARE_MAX: Final = 0.01

_PAPER_MS: Final = {
    ("mean", "read"): (3.9, 1.55),
    ("mean", "write"): (4.02, 1.9),
    ("p99.9", "read"): (68.9, 30.4),
    ("p99.9", "write"): (68.5, 30.4),
}
"""The latencies with server-driven and client-driven coordination in the paper's Table 2."""


class Results(Struct):
    """The raw numbers by variant. `forwarded` counts writes, including those of the warm-up."""

    rate_hz: float
    samples: dict[str, list[Sample]]
    forwarded: dict[str, float]


async def measure(testbed: Testbed) -> Results:
    """Apply the same load with each kind of routing in turn."""
    async with testbed.start_cluster(5) as cluster:
        rate_hz = _LOAD_SHARE * await testbed.measure_peak_hz(cluster)
        duration_s = testbed.sample_duration_s(rate_hz)
        results = Results(rate_hz, {ANY_NODE: [], DIRECT: []}, {ANY_NODE: 0, DIRECT: 0})
        for variant in testbed.alternate([ANY_NODE, DIRECT]):
            before = await read_metric(cluster, "coord_redirs_total")
            sample = await testbed.apply_load(
                cluster, rate_hz, duration_s, direct=variant == DIRECT
            )
            after = await read_metric(cluster, "coord_redirs_total")
            results.samples[variant].append(sample)
            results.forwarded[variant] += sum(after) - sum(before)
    return results


def conclude(results: Results) -> SectionReport:
    """Compare the results with the paper's Table 2."""
    samples = results.samples
    forwarded = results.forwarded
    writes = {name: pool_samples(rounds).count(["write"]) for name, rounds in samples.items()}
    routing = Check(
        # Two of the five nodes are not replicas of a given key, so about 40% are expected.
        forwarded[ANY_NODE] > _FORWARDED_SHARE_MIN * writes[ANY_NODE] > 0
        and forwarded[DIRECT] < _DIRECT_FORWARDED_SHARE_MAX * writes[DIRECT],
        f"Nodes forwarded {forwarded[ANY_NODE]:,.0f} writes when clients used any node, and"
        f" {forwarded[DIRECT]:,.0f} when they went directly to a replica. These must be over"
        f" {_FORWARDED_SHARE_MIN:.0%} of {writes[ANY_NODE]:,} writes and under"
        f" {_DIRECT_FORWARDED_SHARE_MAX:.0%} of {writes[DIRECT]:,}, respectively.",
    )
    comparisons = [
        compare_ratio(
            f"Bypassing the load balancer and the extra hop lowers the {statistic} of {kind}s"
            f" (from {server_ms} ms to {client_ms} ms; only the trend is tested here).",
            "It was {} through any node, and {} directly",
            estimate_latency(samples[ANY_NODE], statistic, kind),
            estimate_latency(samples[DIRECT], statistic, kind),
        ).require(routing)
        for (statistic, kind), (server_ms, client_ms) in _PAPER_MS.items()
    ]
    panels = [
        Panel(
            title=f"Latency, {statistic} (ms)",
            x_label=f"at {results.rate_hz:,.0f} requests per second",
            groups=[f"{kind}s" for kind in KINDS],
            series={
                name: [estimate_latency(rounds, statistic, kind).overall for kind in KINDS]
                for name, rounds in samples.items()
            },
        )
        for statistic in ("mean", "p99.9")
    ]
    return SectionReport(
        method=f"Five nodes serve equal numbers of reads and writes of 1 KiB, at {_LOAD_SHARE:.0%}"
        " of their peak throughput. Direct clients send each request to its key's first primary,"
        " whereas the paper's clients coordinate requests themselves. There is also no load"
        " balancer or physical network here, so the criterion tests only the direction of the"
        " effect, and not the paper's factor of about two.",
        comparisons=comparisons,
        checks=[routing, check_load([*samples[ANY_NODE], *samples[DIRECT]])],
        panels=[panels],
        tables=[tabulate_latencies(samples)],
    )
