"""Sums the nodes' counters over nodes and across restarts. Pure."""

from collections.abc import Iterable, Sequence
from typing import Final

from chaos.checkers.recordings.recording import ClusterSample, Trial
from chaos.checkers.support.processes import ProcessSamples, samples_by_process

KEYS_REPAIRED: Final = ("exchange_keys_pulled_total", "exchange_keys_pushed_total")
"""Keys that anti-entropy copied between nodes."""

READ_REPAIRS: Final = ("read_repairs_total",)
HINTS_STORED: Final = ("hints_stored_total",)
HINTS_DELIVERED: Final = ("hints_delivered_total",)


def hints_held(sample: ClusterSample) -> float:
    """How many hints the sampled nodes held together."""
    return sum(figures.get("hints_held", 0.0) for figures in sample.nodes.values())


def counter_increase(
    trial: Trial,
    names: Sequence[str],
    from_s: float = 0.0,
    until_s: float = float("inf"),
    *,
    nodes: Iterable[str] | None = None,
) -> float:
    """How much the counters `names` grew from `from_s` to `until_s`, summed over the nodes.

    Each of the two times uses the last sample before it. What a killed process counted after its
    last sample is missing.
    """
    whose = set(trial.head.nodes if nodes is None else nodes)
    return sum(
        _at(life, names, until_s) - _at(life, names, from_s)
        for life in samples_by_process(trial.samples)
        if life.node in whose
    )


def _at(life: ProcessSamples, names: Sequence[str], at_s: float) -> float:
    """What a process had counted by then; 0 before its start."""
    seen = [
        figures for when_s, figures in zip(life.at_s, life.figures, strict=True) if when_s <= at_s
    ]
    return sum(seen[-1].get(name, 0.0) for name in names) if seen else 0.0
