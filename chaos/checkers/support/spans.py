"""When faults were in force. Pure."""

from collections.abc import Iterable

from chaos.model.recording import Fault
from chaos.model.windows import Window


def extent(fault: Fault, end_s: float = float("inf")) -> Window:
    """While it may have been in force: from before it began until it was over, or `end_s`."""
    return Window(fault.began.from_s, end_s if fault.ended is None else fault.ended.until_s)


def core(fault: Fault, end_s: float = float("inf")) -> Window:
    """While it was certainly in force."""
    return Window(fault.began.until_s, end_s if fault.ended is None else fault.ended.from_s)


def merged(windows: Iterable[Window]) -> list[Window]:
    """The same time as sorted windows that do not overlap."""
    found: list[Window] = []
    for window in sorted(windows):
        if found and window.from_s <= found[-1].until_s:
            window = Window(found[-1].from_s, max(found.pop().until_s, window.until_s))
        found.append(window)
    return found
