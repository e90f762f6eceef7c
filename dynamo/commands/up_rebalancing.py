"""The lines that `dynamo up` prints about rebalancing and its progress. Pure."""

import math
from collections import defaultdict

from dynamo.commands.rebalance_printing import rebalance_progress_line
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.report import MoveStatus

PROGRESS_S = 5.0
"""The least time between two lines of progress."""


class RebalanceReporter:
    """Reports each rebalancing: its plan once, then its progress, then its end."""

    def __init__(self) -> None:
        self._target: dict[NodeId, int] | None = None
        self._was_moving = False
        self._progress = ""
        self._progress_s = -math.inf

    def take_new_progress_lines(self, report: MoveStatus, now_s: float) -> list[str]:
        """The lines to print for what has changed since the previous call's report."""
        aim = {share.node: share.copies_then for share in report.nodes if share.copies_then}
        before = self._target
        self._target = aim
        was_moving = self._was_moving
        self._was_moving = bool(report.moves)
        if not report.moves:
            # A rebalance of little data may begin and end between two reports.
            has_ended = was_moving or before not in (None, aim)
            return (
                [f"rebalance complete; the data is stored on {len(aim)} nodes"] if has_ended else []
            )
        is_new = not was_moving or aim != before
        lines = _plan_lines(report) if is_new else []
        line = _progress(report)
        if is_new or (line != self._progress and now_s - self._progress_s >= PROGRESS_S):
            self._progress = line
            self._progress_s = now_s
            lines.append(line)
        return lines


def _plan_lines(report: MoveStatus) -> list[str]:
    alike: dict[tuple[int, int], list[str]] = defaultdict(list)
    for share in report.nodes:
        if share.copies_now != share.copies_then:
            alike[share.copies_now, share.copies_then].append(share.node)
    planned = report.copies_done + report.copies_moving
    return [
        f"transferring {planned} of {report.copies} partition replicas; the cluster remains"
        " available",
        *(f"  {' '.join(nodes)}: {now} now, {then} after" for (now, then), nodes in alike.items()),
    ]


def _progress(report: MoveStatus) -> str:
    waits = [f"; {wait.partitions} partitions waiting for {wait.node}" for wait in report.waits]
    return f"rebalancing: {rebalance_progress_line(report)}{''.join(waits)}"
