"""Decides which sloppy requests the latency guarantee covers, and describes those that miss it.

The guarantee is under "Availability" in `docs/reference/promises.md`, and its exceptions are under
"Partial failures" on the same page. An exclusion follows from the recorded faults and
the key's placement, so it applies to fast and slow requests alike.
"""

import enum
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from chaos.checkers.outcomes import Breach
from chaos.checkers.recordings.recording import Operation, RecordedFault, Trial
from chaos.checkers.support.spans import possible_fault_span

LIMIT_MS: Final = 300

_FORWARDED_AFTER_FAILURE_S: Final = 0.005
"""For this long after a coordinator fails, a write may still be forwarded to it."""


class Exclusion(enum.StrEnum):
    """Why the guarantee does not cover a request."""

    NO_HEALTHY_QUORUM = "the receiving node was unhealthy or had too few healthy peers"
    INTERRUPTED_WRITE = "a forwarded write was in flight when a fault hit one of its primaries"
    SLOW_PRIMARIES = "all primaries of a read were slow but still responding"


class LatencyGuarantee:
    """The guarantee, applied to a trial whose faults do not overlap."""

    def __init__(self, trial: Trial) -> None:
        self._trial = trial
        self._modes = {mode.name: mode for mode in trial.head.modes}
        self._primaries = {
            (placement.bucket, placement.key): placement.primaries
            for placement in trial.head.placements
        }

    def find_exclusion(self, request: Operation) -> Exclusion | None:
        """Why a request is excluded; None if it is covered."""
        for fault in self._faults_during(request):
            if exclusion := self._exclusion_by(fault, request):
                return exclusion
        return None

    def is_cut_off(self, request: Operation) -> bool:
        """Whether a fault separated the receiving node from most of the key's primaries."""
        primaries = self._primaries.get(request.bucket_and_key, ())
        return any(
            2 * sum(_impairs(fault, request.node, node) for node in primaries) > len(primaries)
            for fault in self._faults_during(request)
        )

    def make_breach(self, request: Operation) -> Breach:
        """The violation for a covered request that was late or failed."""
        cells = {
            "request": f"{request.action} #{request.index}",
            "sent": f"{request.invoked_s:.2f} s",
            "node": request.node,
            "primaries": " ".join(self._primaries.get(request.bucket_and_key, ("unknown",))),
            "fault": ", ".join(fault.kind for fault in self._faults_during(request)) or "none",
            "latency": f"{1000 * request.latency_s:.0f} ms",
            "result": "late" if request.is_answered else "failed",
        }
        return Breach(self.describe_request(request), (request.index,), cells=tuple(cells.items()))

    def describe_request(self, request: Operation) -> str:
        """A request's outcome, primaries and latest fault, and any pause of the lab itself."""
        outcome = f"took {1000 * request.latency_s:.0f} ms"
        if not request.is_answered:
            outcome += f" and failed ({request.error})"
        primaries = " ".join(self._primaries.get(request.bucket_and_key, ("unknown",)))
        return (
            f"{request.label} {outcome}, with primaries {primaries},"
            f" sent {self._describe_latest_fault(request)},"
            f" longest gap in all client traffic {1000 * self._longest_gap_s(request):.0f} ms"
        )

    def _faults_during(self, request: Operation) -> Iterator[RecordedFault]:
        # A fault does not excuse a request that was already late when the fault began.
        until_s = min(request.returned_s, request.intended_s + LIMIT_MS / 1000)
        for fault in self._trial.head.faults:
            span = possible_fault_span(fault)
            if span.from_s <= until_s and request.invoked_s <= span.until_s:
                yield fault

    def _exclusion_by(self, fault: RecordedFault, request: Operation) -> Exclusion | None:
        mode = self._modes[request.mode]
        quorum = mode.w if request.is_write else mode.r
        healthy = {
            node for node in self._trial.head.nodes if not _impairs(fault, request.node, node)
        }
        if request.node not in healthy or len(healthy) < quorum:
            return Exclusion.NO_HEALTHY_QUORUM
        primaries = self._primaries.get(request.bucket_and_key, ())
        if request.node in primaries or healthy.issuperset(primaries):
            return None
        if request.is_write:
            # The recording does not say which primary was the coordinator.
            if request.invoked_s <= fault.began.until_s + _FORWARDED_AFTER_FAILURE_S:
                return Exclusion.INTERRUPTED_WRITE
        elif fault.kind == "latency" and healthy.isdisjoint(primaries):
            return Exclusion.SLOW_PRIMARIES
        return None

    def _describe_latest_fault(self, request: Operation) -> str:
        begun = [
            fault for fault in self._trial.head.faults if fault.began.from_s <= request.returned_s
        ]
        if not begun:
            return "before any fault"
        fault = max(begun, key=lambda fault: fault.began.from_s)
        edge = "start"
        bounds = fault.began
        if fault.ended is not None and fault.ended.from_s <= request.invoked_s:
            edge = "end"
            bounds = fault.ended
        offset_ms = 1000 * (request.invoked_s - bounds.from_s)
        return (
            f"{abs(offset_ms):.0f} ms {'before' if offset_ms < 0 else 'after'} the {edge}"
            f" ({bounds.from_s:.3f} to {bounds.until_s:.3f} s) of “{fault.description}”"
        )

    def _longest_gap_s(self, request: Operation) -> float:
        """The longest time during a request in which no client sent or received anything.

        Requests are sent on a schedule, so a long gap means that the lab or its machine stalled.
        """
        events_s = sorted(
            at_s
            for operation in self._trial.operations
            for at_s in (operation.invoked_s, operation.returned_s)
            if request.invoked_s <= at_s <= request.returned_s
        )
        return max(later_s - earlier_s for earlier_s, later_s in pairwise(events_s))


def _impairs(fault: RecordedFault, source: str, node: str) -> bool:
    """Whether a fault affects a node, or its connection to `source`."""
    names = {node, f"{source}>{node}", f"{source}->{node}", f"{node}->{source}"}
    return not names.isdisjoint(fault.targets)
