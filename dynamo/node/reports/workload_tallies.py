"""Counts the delayed and rejected requests of each workload, in bounded memory."""

from typing import TypeAlias

from msgspec import Struct

from dynamo.core.reports.sampling import COUNTED_KEYS_MAX
from dynamo.core.reports.traffic import SENT_ROWS_MAX

WorkloadKey: TypeAlias = tuple[str, bytes, bytes, str]
"""The kind of request, bucket type, bucket and user."""


class WorkloadTally(Struct):
    """The numbers of delayed and rejected requests, and the total delay."""

    delayed: int = 0
    waited_s: float = 0.0
    rejected: int = 0


class WorkloadTallies(dict[WorkloadKey, WorkloadTally]):
    """Creates tallies on demand. When it is full, it merges the lowest ones by kind of request."""

    def __missing__(self, name: WorkloadKey) -> WorkloadTally:
        if len(self) >= COUNTED_KEYS_MAX:
            kept = self.summarize()
            self.clear()
            self.update(kept)
        return self.setdefault(name, WorkloadTally())

    def summarize(self) -> dict[WorkloadKey, WorkloadTally]:
        """A copy in which only the highest tallies keep their buckets and users."""
        ranked = sorted(self.items(), key=lambda entry: -entry[1].rejected - entry[1].delayed)
        summary: dict[WorkloadKey, WorkloadTally] = {}
        for rank, (name, tally) in enumerate(ranked):
            kept_name = name if rank < SENT_ROWS_MAX else (name[0], b"", b"", "")
            total = summary.setdefault(kept_name, WorkloadTally())
            total.delayed += tally.delayed
            total.waited_s += tally.waited_s
            total.rejected += tally.rejected
        return summary
