"""Limits the rate of an import, so that the cluster has capacity left for other clients."""

import threading
import time
from collections.abc import Callable
from typing import Final

BATCHES_PER_S: Final = 20
"""A limited import sends small batches, since a full page would still be a burst of load."""


class ImportPacer:
    """Spaces batches of keys evenly, across threads. Idle time does not allow a later burst."""

    def __init__(
        self,
        keys_per_s: int | None = None,
        clock_s: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        """There is no limit if `keys_per_s` is None."""
        self._keys_per_s = keys_per_s
        self._clock_s = clock_s
        self._sleep = sleep
        self._lock = threading.Lock()
        self._next_start_s = clock_s()

    def batch_size(self, size_max: int) -> int:
        """The number of keys to send together."""
        if self._keys_per_s is None:
            return size_max
        return min(size_max, max(self._keys_per_s // BATCHES_PER_S, 1))

    def wait_to_send(self, keys: int) -> None:
        """Block until a batch of this many keys may start."""
        if self._keys_per_s is None:
            return
        with self._lock:
            now_s = self._clock_s()
            start_s = max(self._next_start_s, now_s)
            self._next_start_s = start_s + keys / self._keys_per_s
        self._sleep(start_s - now_s)


UNLIMITED: Final = ImportPacer()
