"""Section 6.2: load imbalance with skewed keys, and the efficiency of partitioning strategies."""

from collections.abc import Sequence
from statistics import fmean
from typing import Final

from msgspec import Struct

from chaos.experiments.paper import partitioning as ring
from chaos.experiments.paper.samples import Estimate, compare_ratio
from chaos.experiments.paper.testbed import VALUE_BYTES, Testbed, read_metric
from chaos.report.paper.content import CALCULATED, REAL, Check, Panel, SectionReport
from chaos.report.tables import format_table
from dynamo.bench.requests import key_names

_KEY_COUNTS: Final = (8, 64, 512, 4096)
_ENTRY_COUNTS: Final = (128, 256, 512, 1024)
_PARTITIONS: Final = 256
_REAL_NODES: Final = 5
_DRAWN_KEYS: Final = 50_000
_STORED_RATIO_RANGE: Final = (0.8, 1.5)
"""The bytes stored for each byte of a value. Records also include keys and clocks."""


class Results(Struct):
    """The raw numbers. Each list has one entry per round.

    Attributes:
        acknowledged: the total number of successful writes to the real nodes.
        stored: the bytes that each real node stored, by number of active keys.
        imbalance_percent: the calculated imbalance ratio, by number of active keys.
        efficiency_percent: the calculated efficiency, by strategy and number of ring entries.
    """

    acknowledged: int = 0
    stored: dict[int, list[list[float]]] = {}
    imbalance_percent: dict[int, list[float]] = {}
    efficiency_percent: dict[str, dict[int, list[float]]] = {}


async def measure(testbed: Testbed) -> Results:
    """Measure what real nodes store under skewed writes, and calculate the load on 30 nodes."""
    results = Results()
    rng = testbed.rng
    variants = {f"{keys:,} keys": keys for keys in _KEY_COUNTS}
    async with testbed.start_cluster(_REAL_NODES) as cluster:
        for variant in testbed.alternate(list(variants)):
            keys = variants[variant]
            names = rng.choices(key_names(keys), ring.zipf_weights(keys), k=_DRAWN_KEYS)
            bucket = f"skew-{rng.getrandbits(32)}"  # moves the popular keys to other partitions
            before = await read_metric(cluster, "commit_bytes_total")
            sample = await testbed.apply_load(
                cluster,
                None,
                testbed.size(1.3, short=0.3),
                names,
                bucket=bucket,
                connections=_REAL_NODES,
                read_fraction=0.0,
                warmup_s=0.0,
                quorums=(("w", "all"),),
            )
            after = await read_metric(cluster, "commit_bytes_total")
            results.acknowledged += sample.count()
            stored = [new - old for old, new in zip(before, after, strict=True)]
            results.stored.setdefault(keys, []).append(stored)
    testbed.progress.print_line(f"calculating the load on {ring.NODES} nodes")
    _calculate(testbed, results)
    return results


def _calculate(testbed: Testbed, results: Results) -> None:
    rng = testbed.rng
    draws = range(testbed.size(20, short=2))
    placement = ring.place_like_store(_PARTITIONS)
    for _ in range(testbed.rounds):
        for keys in _KEY_COUNTS:
            weights = ring.zipf_weights(keys)
            loads = [
                ring.sum_loads((rng.choice(placement), weight) for weight in weights) for _ in draws
            ]
            imbalance = fmean(map(ring.imbalance_percent, loads))
            results.imbalance_percent.setdefault(keys, []).append(imbalance)
    for entries in _ENTRY_COUNTS:
        ours = {
            ring.THIS_STORE: ring.sum_loads(
                (owners, 1) for owners in ring.place_like_store(entries)
            )
        }
        for _ in range(testbed.rounds):
            rings = [ring.draw_strategy_loads(entries, rng) | ours for _ in draws]
            for name in rings[0]:
                rounds = results.efficiency_percent.setdefault(name, {}).setdefault(entries, [])
                rounds.append(
                    fmean(ring.efficiency_percent(ring_loads[name]) for ring_loads in rings)
                )


def _mean(percentages: Sequence[float]) -> float | None:
    return fmean(percentages) if percentages else None


def _estimate(percentages: Sequence[float]) -> Estimate:
    return Estimate(_mean(percentages), percentages, "%")


def conclude(results: Results) -> SectionReport:
    """Compare the results with the paper's Figures 6 and 8."""
    measured = {
        keys: list(map(ring.imbalance_percent, rounds)) for keys, rounds in results.stored.items()
    }
    imbalances = (
        (REAL, _REAL_NODES, measured),
        (CALCULATED, ring.NODES, results.imbalance_percent),
    )
    few = min(measured)
    many = max(measured)
    stored = sum(sum(loads) for rounds in results.stored.values() for loads in rounds)
    expected = ring.REPLICAS * VALUE_BYTES * results.acknowledged
    has_load = all(any(loads) for rounds in results.stored.values() for loads in rounds)
    low, high = _STORED_RATIO_RANGE
    counted = Check(
        has_load and low * expected < stored < high * expected,
        f"The real nodes stored {stored / 1e6:,.1f} MB, for {results.acknowledged:,} writes whose"
        f" replicas contain {expected / 1e6:,.1f} MB of values. The ratio must be between {low}"
        f" and {high}, and every round must store data.",
    )
    real, calculated = (
        compare_ratio(
            "Fewer nodes are out of balance at high load, when more popular keys are active"
            " (about 10% instead of 20%; only the trend is tested here).",
            f"Of {nodes} nodes, {{}} were out of balance with {few} keys, and {{}} with {many:,}",
            _estimate(by_keys[few]),
            _estimate(by_keys[many]),
            source=source,
        )
        for source, nodes, by_keys in imbalances
    )
    first, second, third = (
        results.efficiency_percent[name][_PARTITIONS]
        for name in (ring.RANDOM_RANGES, ring.RANDOM_TOKENS, ring.EQUAL_SHARES)
    )
    best = compare_ratio(
        "For the same amount of membership data, strategy 3 balances load best"
        " (the amount is counted here in ring entries).",
        f"With {_PARTITIONS} ring entries, its efficiency was {{}}, and the next best {{}}",
        _estimate(third),
        _estimate(max(first, second, key=sum)),
        ratio_min=1.02,
        source=CALCULATED,
    )
    worst = compare_ratio(
        "Strategy 2 balances load worst (tested here with the same tokens as strategy 1).",
        "The less efficient of the other two reached {}, and strategy 2 reached {}",
        _estimate(min(first, third, key=sum)),
        _estimate(second),
        ratio_min=1.02,
        source=CALCULATED,
    )
    imbalance_panels = [
        Panel(
            title=f"Nodes out of balance, of {nodes} (%)",
            x_label="active keys, with Zipfian popularity",
            groups=[f"{keys:,}" for keys in by_keys],
            series={"out of balance": list(map(_mean, by_keys.values()))},
            source=source,
        )
        for source, nodes, by_keys in imbalances
    ]
    efficiency_panel = Panel(
        title=f"Efficiency by strategy: mean load ÷ highest load on {ring.NODES} nodes (%)",
        x_label="ring entries (tokens or partitions)",
        groups=[f"{entries:,}" for entries in results.efficiency_percent[ring.THIS_STORE]],
        series={
            name: list(map(_mean, by_size.values()))
            for name, by_size in results.efficiency_percent.items()
        },
        source=CALCULATED,
    )
    rows = (
        {"keys": keys, "round": number} | {f"n{node}": load for node, load in enumerate(loads, 1)}
        for keys, rounds in results.stored.items()
        for number, loads in enumerate(rounds, 1)
    )
    return SectionReport(
        method=f"As in the paper, a node is out of balance if its load is {ring.TOLERANCE:.0%} or"
        " more from the mean. The paper attributes the effect of load to the number of active"
        " keys, so this run varies that number directly, with a Zipf exponent of"
        f" {ring.ZIPF_EXPONENT}. The real nodes receive only writes, with W=3, and their load"
        " is the number of bytes that they store. Calculated values"
        " are means over random rings or key positions, and efficiency assumes uniform access."
        " Membership data is counted in ring entries, not bytes, so the paper's thousandfold"
        f" saving in size is not tested. Strategy 2 has {ring.PARTITIONS_PER_TOKEN} partitions per"
        " token, and approaches strategy 1 as that number grows, so a tie is expected. It would"
        " have fewer tokens if its partitions also counted as membership data, and the paper does"
        " not say whether they do. This store assigns each replica"
        " of a partition separately, instead of walking the ring.",
        comparisons=[real.require(counted), calculated, best, worst],
        checks=[counted],
        panels=[imbalance_panels, [efficiency_panel]],
        tables=[format_table("Bytes stored by each real node", "", rows)],
    )
