"""Checks that requests release everything that they were given.

leaked seats      only running requests occupy seats, apart from large writes for a short time
leaked requests   once the load has ended, no request is counted as in flight or waiting
leaked memory     once the load has ended, no bytes are reserved

Seats expire and idle workloads are forgotten, either of which would hide a leak. The checker
therefore inspects the seats before every beat, and keeps its own references to the workloads.
"""

from dynamo.api.fairness import scheduler
from tests.planted.replacing import replaced
from tests.simulation.support.checks import Violation


class ReleaseChecker:
    """Reports the first leak of each kind."""

    def __init__(self):
        self._workloads = {}
        self._violations = {}

    def watching(self):
        """Check the seats at every beat within the block."""

        def wrap(on_beat):
            def watched(fair_scheduler, *arguments):
                for workload in fair_scheduler.workloads.values():
                    self._workloads[workload] = None
                    self._check_seats(workload)
                on_beat(fair_scheduler, *arguments)

            return watched

        return replaced(scheduler.FairScheduler, "on_beat", wrap)

    def check_idle(self, api):
        """Check a node whose clients have no requests left."""
        self._expect_zero(
            "leaked requests",
            "node",
            in_flight=api.admission.in_flight,
            busy_workloads=api.gate.scheduler._busy_count,
        )
        self._expect_zero(
            "leaked memory",
            "node",
            bytes=api.memory.reserved_bytes,
            waiting=api.memory.waiting_count,
        )
        for workload in api.gate.scheduler.workloads.values():
            self._expect_zero("leaked seats", workload.name, seats=workload.seats)
        for workload in self._workloads:
            self._expect_zero(
                "leaked requests",
                workload.name,
                requests=workload.requests,
                in_flight=workload.in_flight,
                waiting=len(workload.waiting),
            )

    def violations(self):
        return list(self._violations.values())

    def _check_seats(self, workload):
        expected = sum(
            ticket.seats
            for ticket in workload.seated
            if ticket.weight or (ticket.is_write and workload.kind is scheduler.LARGE)
        )
        self._expect_zero("leaked seats", workload.name, seats=workload.seats - expected)

    def _expect_zero(self, rule, subject, **counts):
        if any(counts.values()):
            violation = Violation(rule=rule, key=str(subject), text=f"left over: {counts}")
            self._violations.setdefault(rule, violation)
