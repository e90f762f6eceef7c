"""The samples of each process of a node. Counters restart at zero with the process."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from chaos.checkers.recordings.recording import ClusterSample


@dataclass(slots=True, kw_only=True)
class ProcessSamples:
    """One process of a node: when it was sampled, and its metrics each time."""

    node: str
    at_s: list[float] = field(default_factory=list)
    figures: list[Mapping[str, float]] = field(default_factory=list)


def samples_by_process(samples: Iterable[ClusterSample]) -> list[ProcessSamples]:
    """All processes of all nodes, in the order of their first sample."""
    newest: dict[str, ProcessSamples] = {}
    found: list[ProcessSamples] = []
    for sample in samples:
        for node, figures in sorted(sample.nodes.items()):
            life = newest.get(node)
            if life is None or is_other_process(life.figures[-1], figures):
                life = newest[node] = ProcessSamples(node=node)
                found.append(life)
            life.at_s.append(sample.at_s)
            life.figures.append(figures)
    return found


def is_other_process(earlier: Mapping[str, float], later: Mapping[str, float]) -> bool:
    """Whether two samples of a node are of different processes."""
    return earlier.get("os_pid") != later.get("os_pid")


def counter_growth_per_interval(
    life: ProcessSamples, names: Sequence[str]
) -> list[tuple[float, float, float]]:
    """How much the counters grew between consecutive samples: from, until, growth."""
    sums = [sum(figures.get(name, 0.0) for name in names) for figures in life.figures]
    return [(life.at_s[i], life.at_s[i + 1], sums[i + 1] - sums[i]) for i in range(len(sums) - 1)]
