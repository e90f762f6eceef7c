"""Measures the delays between nodes from traced requests, for the staleness model.

A receipt gives each replica's round-trip time. Only requests are delayed, so the return path takes
half of an undelayed round trip, and the outbound path takes the rest.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from statistics import median
from typing import Final, NamedTuple, Self

import numpy as np

from chaos.checkers.predictions.staleness import NO_TIME, ReadDelays, Seconds, WriteDelays
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome
from chaos.workloads.traced import parse_replica_times_s

Pair = tuple[str, str]
"""Coordinator and replica."""

_FEWEST: Final = 5
"""The minimum number of samples for a link to count as measured."""


class MeasuredDelays(NamedTuple):
    """The measured message delays; W, A, R and S are those of the WARS staleness model.

    Attributes:
        write_arrival_s: W, until a write is durable at a replica, by coordinator and replica.
        read_arrival_s: R, until a read reaches a replica.
        return_s: A and S, from a replica back to the coordinator.
        to_client_s: from the coordinator of a write back to its client.
        from_client_s: from the client of a read to its coordinator.
    """

    write_arrival_s: dict[Pair, Seconds]
    read_arrival_s: dict[Pair, Seconds]
    return_s: float
    to_client_s: Seconds
    from_client_s: Seconds

    @classmethod
    def from_requests(cls, undelayed: Iterable[Operation], delayed: Sequence[Operation]) -> Self:
        """Derive the delays from traced requests, sent before and while the links were slow."""
        both = [t for op in _answered(undelayed, Action.GET) for t in _away(op).values()]
        back_s = median(both) / 2 if both else 0.0
        writes, reads = (list(_answered(delayed, kind)) for kind in (Action.PUT, Action.GET))
        return cls(
            write_arrival_s=_samples(writes, back_s),
            read_arrival_s=_samples(reads, back_s),
            return_s=back_s,
            to_client_s=_outside(writes),
            from_client_s=_outside(reads),
        )

    def unmeasured_links(self, nodes: Sequence[str]) -> list[str]:
        """The links that have too few samples."""
        return [
            f"{a}>{b}"
            for a in nodes
            for b in nodes
            if a != b
            and min(
                len(arrivals_s.get((a, b), ()))
                for arrivals_s in (self.write_arrival_s, self.read_arrival_s)
            )
            < _FEWEST
        ]

    def write_delays(self, coordinator: str, primaries: Sequence[str], w: int) -> WriteDelays:
        """The delays of a write that this primary coordinates."""
        return WriteDelays(
            outward_s=[
                self.write_arrival_s.get((coordinator, primary), NO_TIME) for primary in primaries
            ],
            return_s=self._back(coordinator, primaries),
            w=w,
            to_client_s=self.to_client_s,
        )

    def read_delays(self, coordinator: str, primaries: Sequence[str], r: int) -> ReadDelays:
        """The delays of a read that this node coordinates."""
        return ReadDelays(
            outward_s=[
                self.read_arrival_s.get((coordinator, primary), NO_TIME) for primary in primaries
            ],
            return_s=self._back(coordinator, primaries),
            r=r,
            from_client_s=self.from_client_s,
        )

    def _back(self, coordinator: str, primaries: Sequence[str]) -> list[Seconds]:
        away = np.full(1, self.return_s)
        return [NO_TIME if primary == coordinator else away for primary in primaries]


def _answered(operations: Iterable[Operation], kind: Action) -> Iterable[Operation]:
    return (
        op
        for op in operations
        if op.action is kind and op.outcome is RequestOutcome.OK and parse_replica_times_s(op.note)
    )


def _away(operation: Operation) -> dict[str, float]:
    """The round trips of all replicas except the coordinator."""
    return {
        node: t
        for node, t in parse_replica_times_s(operation.note).items()
        if node != operation.node
    }


def _samples(operations: Iterable[Operation], back_s: float) -> dict[Pair, Seconds]:
    """One-way delays. A local write takes as long as its commit; a local read is left out."""
    found: dict[Pair, list[float]] = defaultdict(list)
    for operation in operations:
        for node, t in parse_replica_times_s(operation.note).items():
            if node != operation.node:
                found[operation.node, node].append(max(t - back_s, 0.0))
            elif operation.is_write:
                found[operation.node, node].append(t)
    return {pair: np.asarray(samples) for pair, samples in found.items()}


def _outside(operations: Iterable[Operation]) -> Seconds:
    """One-way delays between client and coordinator.

    Each is half of what remains of a request's duration after its slowest replica's round trip.
    """
    beyond = [
        max(op.returned_s - op.invoked_s - max(parse_replica_times_s(op.note).values()), 0.0) / 2
        for op in operations
    ]
    return np.asarray(beyond or [0.0])
