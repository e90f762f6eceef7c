"""Computes when faults were active. Pure."""

from collections.abc import Iterable
from typing import TypeVar

from chaos.checkers.recordings.recording import KeyList, Operation, RecordedFault, Trial
from chaos.checkers.recordings.windows import Window

_Request = TypeVar("_Request", Operation, KeyList)


def possible_fault_span(fault: RecordedFault, end_s: float = float("inf")) -> Window:
    """When a fault may have been active: from before it began until it was over, or `end_s`."""
    return Window(fault.began.from_s, end_s if fault.ended is None else fault.ended.until_s)


def certain_fault_span(fault: RecordedFault, end_s: float = float("inf")) -> Window:
    """When a fault was certainly active."""
    return Window(fault.began.until_s, end_s if fault.ended is None else fault.ended.from_s)


def requests_before_disk_loss(trial: Trial, requests: Iterable[_Request]) -> list[_Request]:
    """Requests that returned before a disk was lost; later ones may legitimately miss a write."""
    lost_s = [fault.began.from_s for fault in trial.head.faults if fault.kind == "wipe"]
    return [request for request in requests if all(request.returned_s < at_s for at_s in lost_s)]


def merge_windows(windows: Iterable[Window]) -> list[Window]:
    """Merge overlapping windows, and return them sorted."""
    found: list[Window] = []
    for window in sorted(windows):
        if found and window.from_s <= found[-1].until_s:
            window = Window(found[-1].from_s, max(found.pop().until_s, window.until_s))
        found.append(window)
    return found
