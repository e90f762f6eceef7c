"""Makes a Python application's wall clock follow the nodes' clocks, which run ahead of real time.

Otherwise a key could expire early by the application's clock, and an expiry that it computes from
that clock could have passed already. Monotonic clocks stay real, so that no timeout fires early.
"""

import mmap
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

import time_machine

from chaos.simulation.patched_stdlib import is_freezegun_active, replace_attribute

_NANOSECONDS: Final = struct.Struct("q")


class WallClockOffset:
    """How far the nodes' wall clock is ahead of real time, in memory shared between forks."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _NANOSECONDS.size)

    def raise_to(self, lead_s: float) -> None:
        """Raise the offset to `lead_s`. Lowering it would set the application's clock back."""
        _NANOSECONDS.pack_into(self._memory, 0, max(int(lead_s * 1e9), self._read_ns()))

    @contextmanager
    def shift_wall_clock(self) -> Iterator[None]:
        """Inside the block, `time.time` and `datetime.now` of this process include the offset."""

        def read_date_ns() -> int:
            return time_machine.escape_hatch.time.time_ns() + self._read_ns()

        with ExitStack() as undo:
            if not is_freezegun_active():
                wall = undo.enter_context(time_machine.travel(0, tick=False))
                undo.enter_context(replace_attribute(wall, "time_ns", read_date_ns))
            yield

    def _read_ns(self) -> int:
        return int(_NANOSECONDS.unpack_from(self._memory)[0])
