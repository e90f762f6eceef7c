"""Section 6.1: latency as the load varies, with durable and with buffered writes."""

from dataclasses import replace
from statistics import median
from typing import Final

from msgspec import Struct

from chaos.experiments.paper.samples import (
    KINDS,
    NOTICEABLE_RATIO,
    Sample,
    check_load,
    compare_ratio,
    estimate_latency,
    tabulate_latencies,
)
from chaos.experiments.paper.testbed import Testbed
from chaos.report.paper.content import Check, Panel, SectionReport

DURABLE = "durable"
BUFFERED = "buffered"

_LOAD_PERCENTAGES: Final = (15, 30, 60)
_PROBE_S: Final = 0.3


class Results(Struct):
    """The raw numbers.

    Attributes:
        samples: one per round, by variant and by load as a percentage of `peak_hz`.
        serial_writes: the writes that a single client completed in a fixed time, in each round.
    """

    peak_hz: float
    samples: dict[str, dict[int, list[Sample]]]
    serial_writes: dict[str, list[int]]


async def measure(testbed: Testbed) -> Results:
    """Apply the same loads to a durable and a buffered cluster in turn."""
    async with (
        testbed.start_cluster(3, DURABLE) as durable,
        testbed.start_cluster(3, BUFFERED, lambda node: replace(node, durability="os")) as buffered,
    ):
        clusters = {DURABLE: durable, BUFFERED: buffered}
        peak_hz = min([await testbed.measure_peak_hz(cluster) for cluster in clusters.values()])
        results = Results(peak_hz, {name: {} for name in clusters}, {name: [] for name in clusters})
        for variant in testbed.alternate(list(clusters)):
            probe = await testbed.apply_load(
                clusters[variant], None, _PROBE_S, connections=1, read_fraction=0.0, warmup_s=0.05
            )
            results.serial_writes[variant].append(probe.count())
            for load in testbed.rng.sample(_LOAD_PERCENTAGES, len(_LOAD_PERCENTAGES)):
                rate_hz = peak_hz * load / 100
                duration_s = testbed.sample_duration_s(rate_hz)
                sample = await testbed.apply_load(clusters[variant], rate_hz, duration_s)
                results.samples[variant].setdefault(load, []).append(sample)
    return results


def conclude(results: Results) -> SectionReport:
    """Compare the results with the paper's Figures 4 and 5."""
    durable = results.samples[DURABLE]
    buffered = results.samples[BUFFERED]
    low, middle, high = loads = sorted(durable)
    serial_hz = {name: median(counts) / _PROBE_S for name, counts in results.serial_writes.items()}
    buffering = Check(
        serial_hz[BUFFERED] >= NOTICEABLE_RATIO * serial_hz[DURABLE] > 0,
        f"A single client completed {serial_hz[DURABLE]:,.0f} durable or"
        f" {serial_hz[BUFFERED]:,.0f} buffered writes per second. Buffering must be at least"
        f" {NOTICEABLE_RATIO} times as fast, which requires an idle machine, and"
        " --out on a real disk.",
    )
    variants = {
        f"{name}, {load}% load": by_load[load]
        for name, by_load in results.samples.items()
        for load in loads
    }
    comparisons = [
        compare_ratio(
            "Latency rises and falls with the daily request rate (tested here at two fixed rates).",
            f"The mean was {{}} at {high}% load and {{}} at {low}% load",
            estimate_latency(durable[high], "mean"),
            estimate_latency(durable[low], "mean"),
        ),
        compare_ratio(
            "Writes are slower than reads, because they always access the disk"
            " (the cause is not tested here).",
            f"At {middle}% load, the mean was {{}} for writes and {{}} for reads",
            estimate_latency(durable[middle], "mean", "write"),
            estimate_latency(durable[middle], "mean", "read"),
        ),
        compare_ratio(
            "The p99.9, at about 200 ms, is roughly ten times the mean"
            " (only a lower bound on the ratio is tested here).",
            f"At {middle}% load, the p99.9 was {{}} and the mean {{}}",
            estimate_latency(durable[middle], "p99.9"),
            estimate_latency(durable[middle], "mean"),
            ratio_min=5,
        ),
        compare_ratio(
            "At peak traffic, buffering writes in memory cuts the p99.9 to a fifth"
            " (only a lower bound on the gain for writes is tested here).",
            f"At {high}% load, the p99.9 was {{}} for durable and {{}} for buffered writes",
            estimate_latency(durable[high], "p99.9", "write"),
            estimate_latency(buffered[high], "p99.9", "write"),
            ratio_min=2.5,
        ).require(buffering),
    ]
    panels = [
        [_make_panel(results, kind, statistic) for statistic in ("mean", "p99.9")] for kind in KINDS
    ]
    return SectionReport(
        method="Two clusters of three nodes take turns serving equal numbers of reads and writes"
        " of 1 KiB. Loads are percentages of the slower cluster's peak throughput,"
        f" {results.peak_hz:,.0f} requests per second. Durable nodes sync each write. Buffered"
        ' nodes (durability = "os") leave it in the page cache, whereas the paper uses a buffer'
        " in the process and still has one replica write durably. Where the paper states a"
        " factor, the criterion is half of that factor.",
        comparisons=comparisons,
        checks=[
            buffering,
            check_load([sample for rounds in variants.values() for sample in rounds]),
        ],
        panels=panels,
        tables=[tabulate_latencies(variants)],
    )


def _make_panel(results: Results, kind: str, statistic: str) -> Panel:
    loads = sorted(results.samples[DURABLE])
    estimates = {
        name: [estimate_latency(by_load[load], statistic, kind) for load in loads]
        for name, by_load in results.samples.items()
    }
    return Panel(
        title=f"{kind.capitalize()} latency, {statistic} (ms)",
        x_label="requests per second (share of peak throughput)",
        groups=[f"{results.peak_hz * load / 100:,.0f} ({load}%)" for load in loads],
        series={name: [estimate.overall for estimate in row] for name, row in estimates.items()},
        ranges={
            name: [estimate.range_of_rounds for estimate in row] for name, row in estimates.items()
        },
    )
