"""Sums the nodes' counters over nodes and across restarts. Pure."""

from collections.abc import Iterable, Sequence
from typing import Final

from chaos.checkers.findings import Unknown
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
) -> float | Unknown:
    """How much the counters `names` grew from `from_s` to `until_s`, summed over the nodes.

    Each of the two times uses the last sample before it. The result is not known if a running node
    missed that sample, unless its counters were the same before and afterwards. What a killed
    process counted after its last sample is missing.
    """
    whose = set(trial.head.nodes if nodes is None else nodes)
    for at_s in (from_s, until_s):
        last = next((sample for sample in reversed(trial.samples) if sample.at_s <= at_s), None)
        for node in last.silent_nodes if last else ():
            if node in whose and not _is_unchanged_around(trial, node, names, at_s):
                return Unknown(f"{node} did not respond to the lab")
    return sampled_increase(trial, names, from_s, until_s, nodes=whose)


def _is_unchanged_around(trial: Trial, node: str, names: Sequence[str], at_s: float) -> bool:
    for life in samples_by_process(trial.samples):
        next_s = next((when_s for when_s in life.at_s if when_s > at_s), None)
        if life.node == node and life.at_s[0] <= at_s and next_s is not None:
            return _at(life, names, at_s) == _at(life, names, next_s)
    return False


def sampled_increase(
    trial: Trial,
    names: Sequence[str],
    from_s: float = 0.0,
    until_s: float = float("inf"),
    *,
    nodes: Iterable[str] | None = None,
) -> float:
    """The increase that the samples show: evidence that something happened, but not a count."""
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
