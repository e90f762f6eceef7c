"""Records a node's unplanned restarts, which a supervisor would otherwise hide from operators.

A marker file exists from the time that the node serves clients until it is asked to stop. A start
that finds the marker therefore follows a crash, a kill, a power failure or a fatal error. Deleting
the marker needs no free space, so a planned restart on a full disk is not mistaken for a crash.

The files are in the engine's directory, from which backups copy only the data. They are only
informational, so no failure to read or write them stops the node.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from dynamo.core.reports.node_health import RESTARTS_KEPT_H
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.storage.disk.files import write_durably

log = logging.getLogger(__name__)

RESTARTS_FILE: Final = "restarts.json"
RESTARTS_MAX: Final = 1000
_MARKER_FILE: Final = "serving"
_KEPT_MS: Final = RESTARTS_KEPT_H * 3_600_000


class RestartHistory:
    """The times of a node's recent unplanned restarts."""

    def __init__(self, store: Path, wall_ms: Callable[[], int]) -> None:
        self._file = store / RESTARTS_FILE
        self._marker = store / _MARKER_FILE
        self._wall_ms = wall_ms
        self._times_ms: list[int] = []

    def record_start(self) -> None:
        """Load the history, and add this start if the previous process ended unexpectedly."""
        with _warn_on_failure():
            if self._file.exists():
                self._times_ms = msgspec.json.decode(self._file.read_bytes(), type=list[int])
        with _warn_on_failure():
            if self._marker.exists():
                log.warning("restarting after an unplanned stop")
                self._times_ms = [*self._recent_times_ms(), self._wall_ms()][-RESTARTS_MAX:]
                self._marker.unlink()
                write_durably(self._file, msgspec.json.encode(self._times_ms))

    @contextmanager
    def mark_serving(self) -> Iterator[None]:
        """Count the next start as unplanned, unless the block completes or is cancelled."""
        with _warn_on_failure():
            self._marker.touch()
        try:
            yield
        except asyncio.CancelledError:
            self._record_planned_stop()
            raise
        self._record_planned_stop()

    def metrics(self) -> list[Metric]:
        """The number of recent unplanned restarts, and the age of the latest."""
        return [
            Gauge(
                "unplanned_restarts",
                f"restarts after a crash, kill or fatal error in the last {RESTARTS_KEPT_H} hours",
                lambda: len(self._recent_times_ms()),
            ),
            Gauge(
                "unplanned_restart_age_seconds",
                "time since the latest unplanned restart, or 0 if there was none recently",
                self._latest_age_s,
            ),
        ]

    def _record_planned_stop(self) -> None:
        with _warn_on_failure():
            self._marker.unlink(missing_ok=True)

    def _recent_times_ms(self) -> list[int]:
        now_ms = self._wall_ms()
        # A time is in the future if the clock has been set back since.
        return [at_ms for at_ms in self._times_ms if abs(now_ms - at_ms) < _KEPT_MS]

    def _latest_age_s(self) -> float:
        times_ms = self._recent_times_ms()
        return max(self._wall_ms() - times_ms[-1], 0) / 1000 if times_ms else 0


@contextmanager
def _warn_on_failure() -> Iterator[None]:
    try:
        yield
    except (OSError, msgspec.DecodeError) as error:
        log.warning("count of unplanned restarts may be inaccurate", extra={"reason": str(error)})
