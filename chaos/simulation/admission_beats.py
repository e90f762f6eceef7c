"""Advances a simulated node's fair scheduler while requests are waiting for it.

A real node does this on the timer that measures event loop lag (`Api.start`). Virtual time has no
lag, so simulated nodes save that timer. Without beats, however, seats would never expire.
"""

import asyncio

from dynamo.api.admission import BEAT_S
from dynamo.api.fairness.gate import AdmissionGate


class AdmissionBeats:
    """The timer of one node."""

    def __init__(self, gate: AdmissionGate) -> None:
        self._gate = gate
        self._is_scheduled = False

    def schedule(self) -> None:
        """Make sure that another beat follows."""
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_later(BEAT_S, self._beat)

    def _beat(self) -> None:
        self._is_scheduled = False
        if any(workload.waiting for workload in self._gate.scheduler.workloads.values()):
            self._gate.on_beat(asyncio.get_running_loop().time(), lag_s=0.0)
            self.schedule()
