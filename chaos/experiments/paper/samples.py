"""Pools latency samples, and decides whether a ratio supports one of the paper's findings. Pure."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec import Struct

from chaos.report.paper.content import REAL, Check, Comparison, Conclusion
from chaos.report.tables import TextTable, format_table
from chaos.report.words import format_number
from dynamo.bench.summary import summarize_latencies

KINDS: Final = ("read", "write")

SAMPLES_MIN: Final = {"mean": 30, "p99": 1_000, "p99.9": 10_000}
"""The samples needed for each statistic. A percentile must have ten samples beyond it."""

NOTICEABLE_RATIO: Final = 1.1
"""The criterion for findings that give only the direction of an effect."""

_ROUNDS_MIN: Final = 3
_AGREEMENT_MIN: Final = 0.8
_MISSED_SHARE_MAX: Final = 0.001


class Sample(Struct, frozen=True):
    """The result of one period of load.

    Attributes:
        latencies_us: for reads and for writes, the number of successes by latency.
        missed: the requests that failed, or that could not be sent.
    """

    latencies_us: dict[str, dict[int, int]]
    missed: int = 0

    def count(self, kinds: Sequence[str] = KINDS) -> int:
        """The number of successful requests."""
        return sum(sum(self.latencies_us[kind].values()) for kind in kinds)


def pool_samples(samples: Sequence[Sample]) -> Sample:
    """Merge the histograms of several samples, because percentiles cannot be averaged."""
    pooled = {kind: Counter[int]() for kind in KINDS}
    for sample in samples:
        for kind in KINDS:
            pooled[kind].update(sample.latencies_us[kind])
    return Sample(
        {kind: dict(pooled[kind]) for kind in KINDS}, sum(sample.missed for sample in samples)
    )


@dataclass(frozen=True, slots=True)
class Estimate:
    """A value over all rounds, and in each of them. None means too few samples."""

    overall: float | None
    rounds: Sequence[float | None]
    unit: str = "ms"
    is_biased: bool = False

    @property
    def range_of_rounds(self) -> tuple[float, float] | None:
        """The lowest and highest value of a round, or None if any round has too few samples."""
        values = [value for value in self.rounds if value is not None]
        if self.overall is None or len(values) < len(self.rounds):
            return None
        return min(values), max(values)


def estimate_latency(rounds: Sequence[Sample], statistic: str, kind: str = "") -> Estimate:
    """Compute a statistic of `SAMPLES_MIN` for one kind of request, or by default for all."""
    kinds = (kind,) if kind else KINDS

    def compute_ms(sample: Sample, count_min: int) -> float | None:
        if sample.count(kinds) < count_min:
            return None
        counts = sum((Counter(sample.latencies_us[kind]) for kind in kinds), Counter[int]())
        summary = summarize_latencies(counts)
        return {"mean": summary.mean_ms, "p99": summary.p99_ms, "p99.9": summary.p999_ms}[statistic]

    pooled = pool_samples(rounds)
    needed = SAMPLES_MIN[statistic]
    return Estimate(
        compute_ms(pooled, needed),
        # A round needs fewer samples, because it only shows how consistent the overall result is.
        [compute_ms(sample, needed // 10) for sample in rounds],
        is_biased=not check_load(rounds).passed,
    )


def check_load(samples: Sequence[Sample]) -> Check:
    """Check that nearly all requests succeeded, since latencies cover only those that did."""
    missed = sum(sample.missed for sample in samples)
    total = missed + sum(sample.count() for sample in samples)
    evidence = (
        f"{missed:,} of {total:,} requests failed or could not be sent."
        f" The limit is {_MISSED_SHARE_MAX:.1%}."
    )
    return Check(total > 0 and missed <= _MISSED_SHARE_MAX * total, evidence)


def compare_ratio(
    finding: str,
    template: str,
    higher: Estimate,
    lower: Estimate,
    *,
    ratio_min: float = NOTICEABLE_RATIO,
    source: str = REAL,
) -> Comparison:
    """Test whether `higher` is at least `ratio_min` times `lower`. `template` describes both."""
    criterion = (
        f"a ratio of at least {ratio_min:g}; inconclusive unless there are {_ROUNDS_MIN} or more"
        f" rounds and at least {_AGREEMENT_MIN:.0%} of them agree with the overall result"
    )
    if higher.overall is None or lower.overall is None:
        return Comparison(finding, "Too few samples.", criterion, Conclusion.INCONCLUSIVE, source)

    def meets_criterion(high: float, low: float) -> bool:
        return high > low and high >= ratio_min * low

    votes = [
        meets_criterion(high, low)
        for high, low in zip(higher.rounds, lower.rounds, strict=True)
        if high is not None and low is not None
    ]
    holds = meets_criterion(higher.overall, lower.overall)
    result = template.format(
        *(format_number(estimate.overall, estimate.unit) for estimate in (higher, lower))
    )
    if lower.overall:
        result += f" (ratio {higher.overall / lower.overall:.2f})"
    conclusion = Conclusion.INCONCLUSIVE
    if higher.is_biased or lower.is_biased:
        result += ". Too many requests failed or could not be sent."
    elif len(votes) < _ROUNDS_MIN:
        result += ". Too few rounds."
    else:
        result += f". The criterion was met in {sum(votes)} of {len(votes)} rounds."
        if votes.count(holds) >= _AGREEMENT_MIN * len(higher.rounds):
            conclusion = Conclusion.REPRODUCED if holds else Conclusion.NOT_REPRODUCED
    return Comparison(finding, result, criterion, conclusion, source)


def tabulate_latencies(variants: Mapping[str, Sequence[Sample]]) -> TextTable:
    """List every statistic of each variant, with its number of samples."""
    rows = (
        {
            "variant": name,
            "requests": kind or "all",
            "samples": pool_samples(rounds).count((kind,) if kind else KINDS),
        }
        | {
            f"{statistic}_ms": estimate_latency(rounds, statistic, kind).overall
            or "too few samples"
            for statistic in SAMPLES_MIN
        }
        for name, rounds in variants.items()
        for kind in (*KINDS, "")
    )
    return format_table("Latencies and sample counts", "", rows)
