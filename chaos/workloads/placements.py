"""Keeps a small load representative of the whole ring during a network partition.

Whether a request can succeed depends on how many of its key's primaries are on each side. With a
few random keys and requests, chance would decide the share of each such placement, and so the
result. Stratified sampling gives every placement its true share of both the keys and the requests.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterable, Mapping
from random import Random
from typing import Generic, TypeVar

from chaos.checkers.recordings.recording import KeyPlacement
from chaos.workloads.workload import Workload

_Item = TypeVar("_Item")


def count_primaries_on(
    nodes: Collection[str], workload: Workload, placements: Mapping[tuple[str, str], KeyPlacement]
) -> dict[str, int]:
    """For each key of a workload, how many of its primaries are among the nodes."""
    return {
        key: len(set(nodes).intersection(placements[workload.bucket, key].primaries))
        for key in workload.keys
    }


class StratifiedSampler(Generic[_Item]):
    """Draws items so that each stratum's share of the draws stays close to its share of the items.

    The strata take turns by the Sainte-Laguë method, separately for each side of a partition.
    """

    def __init__(self, strata: Mapping[_Item, Hashable]) -> None:
        """`strata` maps each item to its stratum."""
        self._strata = strata
        self._sizes = Counter(strata.values())
        self._draws_by_side: dict[str, Counter[Hashable]] = defaultdict(Counter)

    def draw(self, rng: Random, side: str, available: Iterable[_Item] | None = None) -> _Item:
        """A random item of the stratum that is furthest behind, among those that are available."""
        items: dict[Hashable, list[_Item]] = defaultdict(list)
        for item in self._strata if available is None else available:
            items[self._strata[item]].append(item)
        draws = self._draws_by_side[side]
        chosen = min(items, key=lambda stratum: (draws[stratum] + 0.5) / self._sizes[stratum])
        draws[chosen] += 1
        return rng.choice(items[chosen])


def select_in_proportion(strata: Mapping[str, int], count: int) -> dict[str, int]:
    """`count` of the keys, with their strata. Each stratum keeps its share."""
    sampler = StratifiedSampler(strata)
    rng = Random(0)
    left = list(strata)
    for _ in range(min(count, len(left))):
        left.remove(sampler.draw(rng, "", left))
    return {key: stratum for key, stratum in strata.items() if key not in left}
