"""Counts the failed requests and stale reads of the page's clients, in bounded memory."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple

from chaos.checkers.recordings.recording import Operation, RequestOutcome
from chaos.checkers.rules.staleness import check_reads_for_staleness

PLOT_WINDOW_S: Final = 60
OPERATIONS_KEPT: Final = 32


class RecentOperations:
    """The latest operations on one key, in which the lab's checker finds stale reads.

    Old operations are dropped. A dropped operation that ended after a write was sent might have
    shown that this write was replaced. A read therefore counts as stale only if it missed a write
    that was sent after every dropped operation had ended.
    """

    def __init__(self) -> None:
        self._operations: dict[int, Operation] = {}
        self._dropped_until_s = -math.inf

    def record(self, operation: Operation) -> None:
        """Add an operation, or its outcome. A write is first added as one that never returns."""
        self._operations[operation.index] = operation
        if operation.outcome is RequestOutcome.FAIL:
            del self._operations[operation.index]
        oldest = min(
            self._operations.values(), key=lambda recorded: recorded.returned_s, default=operation
        )
        if len(self._operations) > OPERATIONS_KEPT and oldest.returned_s < math.inf:
            self._dropped_until_s = max(self._dropped_until_s, oldest.returned_s)
            del self._operations[oldest.index]

    def is_stale(self, read: Operation) -> bool | None:
        """Whether a recorded read missed a write that was acknowledged before it was sent.

        Returns None if only the dropped operations could tell.
        """
        are_certain = [
            self._operations[write].invoked_s > self._dropped_until_s
            for check in check_reads_for_staleness(list(self._operations.values()), ())
            if check.operation == read.index
            for write in check.missed
        ]
        if not are_certain:
            return False
        return True if any(are_certain) else None


class RequestCounts(NamedTuple):
    """The outcome of one request. `Scoreboard` adds up each field over many requests.

    Attributes:
        refused: the request returned an error or timed out.
        predicted: the availability model predicted that the request would fail.
        reads: the request was a successful read, and it is known whether that was stale.
        predictable: no disk or link was so degraded that the model does not apply.
    """

    refused: bool
    predicted: bool
    reads: bool
    stale: bool
    predictable: bool = True
    requests: int = 1


class Scoreboard:
    """Counts the results of one kind of client.

    The counts are kept per node, because the sides of a network partition change over time.
    """

    def __init__(self) -> None:
        self._seconds: dict[int, defaultdict[str, Counter[str]]] = {}
        self._totals = defaultdict[str, Counter[str]](Counter)
        self._since_s = 0.0
        self._totals_since_change = defaultdict[str, Counter[str]](Counter)
        self._changed_s = 0.0

    def record_change(self, now_s: float) -> None:
        """Restart `total_since_change`, because a fault or setting has changed."""
        self._totals_since_change.clear()
        self._changed_s = now_s

    def reset_totals(self, now_s: float) -> None:
        """Reset `total`, to count only requests sent from now on. The plot keeps its data."""
        self._totals.clear()
        self._since_s = now_s

    def add(self, node: str, sent_s: float, result: RequestCounts) -> None:
        counts = {name: int(count) for name, count in result._asdict().items()}
        self._seconds.setdefault(int(sent_s), defaultdict(Counter))[node].update(counts)
        if len(self._seconds) > PLOT_WINDOW_S + 1:
            del self._seconds[min(self._seconds)]
        if sent_s >= self._since_s:
            self._totals[node].update(counts)
        if sent_s >= self._changed_s:
            self._totals_since_change[node].update(counts)

    def total_since_change(self, side: Iterable[str]) -> Counter[str]:
        """The summed results of the requests to the nodes in `side` since `record_change`."""
        return _sum(self._totals_since_change, side)

    def total(self, side: Iterable[str]) -> Counter[str]:
        """The summed results of the requests to the nodes in `side` since `reset_totals`."""
        return _sum(self._totals, side)

    def counts_by_second(self, side: Iterable[str], now_s: float) -> list[Counter[str]]:
        """The summed results at these nodes for each second of `PLOT_WINDOW_S`, in order."""
        plotted = range(int(now_s) - PLOT_WINDOW_S, int(now_s))
        return [_sum(self._seconds.get(second, {}), side) for second in plotted]


def _sum(by_node: dict[str, Counter[str]], side: Iterable[str]) -> Counter[str]:
    return sum((by_node[node] for node in side if node in by_node), Counter[str]())
