"""What scripts read from a running cluster."""

from chaos.experiments.trial.context import TrialContext


async def read_gauge(stage: TrialContext, figure: str) -> dict[str, int]:
    """A figure such as `hints_held`, by node, of those that answer."""
    figures = await stage.observer.read_stats(stage.serving_nodes)
    return {node: int(seen[figure]) for node, seen in figures.items()}


async def is_gauge_zero(stage: TrialContext, figure: str) -> bool:
    """Whether every node that serves reports 0 for a figure."""
    found = await read_gauge(stage, figure)
    return len(found) == len(stage.serving_nodes) and not any(found.values())
