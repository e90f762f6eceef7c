"""Reads metrics from the nodes of a running cluster, for experiments' scripts."""

from chaos.experiments.trial.context import TrialContext


async def read_gauge(stage: TrialContext, figure: str) -> dict[str, int]:
    """Read a metric such as `hints_held` from each serving node that responds."""
    figures = await stage.observer.read_stats(stage.serving_nodes)
    return {node: int(seen[figure]) for node, seen in figures.items()}


async def sum_gauge(stage: TrialContext, figure: str) -> int | None:
    """The sum of a metric over the serving nodes; None if one of them did not respond."""
    found = await read_gauge(stage, figure)
    return sum(found.values()) if len(found) == len(stage.serving_nodes) else None


async def is_gauge_zero(stage: TrialContext, figure: str) -> bool:
    """Whether every serving node reports 0 for a metric."""
    return await sum_gauge(stage, figure) == 0
