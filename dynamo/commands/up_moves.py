"""The lines in which `dynamo up` tells what moves between nodes, and how far that is. Pure."""

import math
from collections import defaultdict
from dataclasses import dataclass

from rich.filesize import decimal

PROGRESS_S = 5.0
"""The least time between two lines of progress."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Share:
    """The copies of partitions that a node holds, now and after the move."""

    node: str
    copies_now: int
    copies_then: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Wait:
    """A node that is down, and the number of partitions that wait for it."""

    node: str
    partitions: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Moving:
    """The part of `/admin/cluster` that is told."""

    copies: int
    copies_moving: int
    copies_done: int
    bytes_left: float | None
    left_s: float | None
    waits: tuple[Wait, ...]
    nodes: tuple[Share, ...]


class MoveLines:
    """Tells each move once, then its progress, then its end."""

    def __init__(self) -> None:
        self._aim: dict[str, int] | None = None
        self._was_moving = False
        self._progress = ""
        self._progress_s = -math.inf

    def after(self, report: Moving, now_s: float) -> list[str]:
        """The lines for what is new in a report."""
        aim = {share.node: share.copies_then for share in report.nodes if share.copies_then}
        before, self._aim = self._aim, aim
        was_moving, self._was_moving = self._was_moving, report.copies_moving > 0
        if not report.copies_moving:
            # A move of little data may begin and end between two reports.
            has_ended = was_moving or before not in (None, aim)
            return [f"nothing moves any more; {len(aim)} nodes hold the data"] if has_ended else []
        is_new = not was_moving or aim != before
        lines = _plan(report) if is_new else []
        progress = _progress(report)
        if is_new or (progress != self._progress and now_s - self._progress_s >= PROGRESS_S):
            self._progress, self._progress_s = progress, now_s
            lines.append(progress)
        return lines


def _plan(report: Moving) -> list[str]:
    alike: dict[tuple[int, int], list[str]] = defaultdict(list)
    for share in report.nodes:
        if share.copies_now != share.copies_then:
            alike[share.copies_now, share.copies_then].append(share.node)
    return [
        f"{report.copies_moving} of {report.copies} copies of partitions move; requests go on",
        *(f"  {' '.join(nodes)}: {now} now, then {then}" for (now, then), nodes in alike.items()),
    ]


def _progress(report: Moving) -> str:
    parts = [f"moving: {report.copies_done} of {report.copies_moving} copies done"]
    if report.bytes_left:
        parts.append(f"{decimal(round(report.bytes_left))} left")
    if report.left_s:
        parts.append(f"about {math.ceil(report.left_s)} s")
    parts += [f"{wait.partitions} partitions wait for {wait.node}" for wait in report.waits]
    return ", ".join(parts)
