"""Reads metrics from the nodes of a running cluster, for experiments' scripts."""

from chaos.experiments.trial.context import TrialContext


async def read_gauge(stage: TrialContext, figure: str) -> dict[str, int]:
    """Read a metric such as `hints_held` from each serving node that responds."""
    figures = await stage.observer.read_stats(stage.serving_nodes)
    return {node: int(seen[figure]) for node, seen in figures.items()}


async def is_gauge_zero(stage: TrialContext, figure: str) -> bool:
    """Whether every serving node reports 0 for a metric."""
    found = await read_gauge(stage, figure)
    return len(found) == len(stage.serving_nodes) and not any(found.values())
