"""What scripts read from a running cluster."""

from chaos.experiments.trial.context import TrialContext


async def held(stage: TrialContext, figure: str) -> dict[str, int]:
    """A figure such as `hints_held`, by node, of those that answer."""
    figures = await stage.observer.figures(stage.serving)
    return {node: int(seen[figure]) for node, seen in figures.items()}


async def none_held(stage: TrialContext, figure: str) -> bool:
    """Whether every node that serves reports 0 for a figure."""
    found = await held(stage, figure)
    return len(found) == len(stage.serving) and not any(found.values())
