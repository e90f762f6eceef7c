"""Counts the refusals and stale reads of the page's clients, in bounded memory."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple

PLOT_WINDOW_S: Final = 60
WRITES_KEPT: Final = 32


class Writes:
    """The latest writes of one key, by their sequence numbers, for detecting stale reads.

    As in `chaos/checkers/rules/staleness.py`, a read is stale if it shows neither a write that was
    acknowledged before it was sent, nor a value that replaced this write. Each stored value lists
    the numbers of its own write and of the writes that it replaces, so no full history is needed. A
    read that misses only writes older than the last `WRITES_KEPT` is not counted.
    """

    def __init__(self) -> None:
        self._is_acknowledged: dict[int, bool] = {}

    def begin(self, number: int, shown: Iterable[int]) -> list[int]:
        """Register a write, and return its value: its number and the numbers that it replaces.

        `shown` has the write numbers in the siblings that the client last saw, whose causal context
        this write sends.
        """
        self._is_acknowledged[number] = False
        if len(self._is_acknowledged) > WRITES_KEPT:
            del self._is_acknowledged[min(self._is_acknowledged)]
        return sorted(self._is_acknowledged.keys() & {number, *shown})

    def acknowledge(self, number: int) -> None:
        if number in self._is_acknowledged:
            self._is_acknowledged[number] = True

    def acknowledged(self) -> set[int]:
        """The numbers of the acknowledged writes, which a read that is sent now must show."""
        return {number for number, is_done in self._is_acknowledged.items() if is_done}

    def is_stale(self, expected: set[int], shown: Iterable[int]) -> bool:
        """Whether a read missed one of the writes that were `acknowledged` when it was sent."""
        return not (expected & self.acknowledged()).issubset(shown)


class Result(NamedTuple):
    """The outcome of one request. `Score` adds up each field over many requests.

    Attributes:
        refused: the request got an error, or no answer in time.
        predicted: the availability model predicted that the request would be refused.
        reads: the request was a read, and was answered.
    """

    refused: bool
    predicted: bool
    reads: bool
    stale: bool
    requests: int = 1


class Score:
    """Counts the results of the strict or of the sloppy clients.

    The counts are kept per node, because the sides of a network split change over time.
    """

    def __init__(self) -> None:
        self._seconds: dict[int, defaultdict[str, Counter[str]]] = {}
        self._totals = defaultdict[str, Counter[str]](Counter)
        self._since_s = 0.0

    def restart(self, now_s: float) -> None:
        """Reset the totals, to count only requests sent from now on. The plot keeps its data."""
        self._totals.clear()
        self._since_s = now_s

    def add(self, node: str, sent_s: float, result: Result) -> None:
        counts = {name: int(count) for name, count in result._asdict().items()}
        self._seconds.setdefault(int(sent_s), defaultdict(Counter))[node].update(counts)
        if len(self._seconds) > PLOT_WINDOW_S + 1:
            del self._seconds[min(self._seconds)]
        if sent_s >= self._since_s:
            self._totals[node].update(counts)

    def total(self, side: Iterable[str]) -> Counter[str]:
        """The summed results of the requests to the nodes in `side` since the last `restart`."""
        return _sum(self._totals, side)

    def seconds(self, side: Iterable[str], now_s: float) -> list[Counter[str]]:
        """The summed results at these nodes for each second of `PLOT_WINDOW_S`, in order."""
        plotted = range(int(now_s) - PLOT_WINDOW_S, int(now_s))
        return [_sum(self._seconds.get(second, {}), side) for second in plotted]


def _sum(by_node: dict[str, Counter[str]], side: Iterable[str]) -> Counter[str]:
    return sum((by_node[node] for node in side if node in by_node), Counter[str]())
