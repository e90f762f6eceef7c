"""Reads the system's wall clock, even if the application has replaced `time.time`.

Tests often freeze that function. The first write of each client would then miss its deadline, and
be sent twice.
"""

import time


def system_wall_s() -> float:
    """The Unix time in seconds. Windows has only `time.time`."""
    if hasattr(time, "clock_gettime"):
        return time.clock_gettime(time.CLOCK_REALTIME)
    return time.time()
