"""Tells systemd why `dynamo serve` has failed, and whether to restart it.

systemd's own start limit cannot tell errors apart, so it would give up on a node whose address
appears late after a boot. The unit therefore turns that limit off, and names a file in which the
node counts its other errors. Without that file, every error has the exit status 1.

Errors are counted rather than classified, because many can be either temporary or permanent: a port
is in use, a disk is not mounted yet, or a certificate is not valid until the clock has been set.
"""

import logging
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from dynamo.errors import AddressUnavailable, DynamoError, NodeRemoved
from dynamo.process.journal import is_journal, with_priority
from dynamo.settings.variables import FAILURES_FILE_VARIABLE

NO_RESTART_STATUS: Final = 78
"""The unit's `RestartPreventExitStatus`. It is `EX_CONFIG` of sysexits.h."""

FAILURES_MAX: Final = 10
FAILURES_WINDOW_S: Final = 300.0

_FILE_BYTES_MAX: Final = 4096


@contextmanager
def reporting_to_systemd(
    environment: Mapping[str, str],
    *,
    is_main_process: bool = True,
    clock_s: Callable[[], float] = time.monotonic,
) -> Iterator[None]:
    """Under systemd, print an error of the block and exit. Elsewhere, let the error propagate.

    Args:
        environment: this process's variables.
        is_main_process: false for the child of a supervisor, which systemd does not restart.
        clock_s: a clock that all processes share until the next boot.
    """
    try:
        yield
    except Exception as error:
        file = environment.get(FAILURES_FILE_VARIABLE) if is_main_process else None
        has_journal = is_journal(environment)
        if not (file or has_journal):
            raise
        lines = _describe(error)
        status = 1
        if file:
            try:
                if reason := _reason_to_stay_stopped(error, Path(file), clock_s()):
                    lines.append(f"The service will not be restarted, because {reason}.")
                    status = NO_RESTART_STATUS
            except OSError as file_error:
                lines.append(
                    f"Cannot count this error in {file}: {file_error.strerror}; correct"
                    f" {FAILURES_FILE_VARIABLE}, or the service will be restarted indefinitely."
                )
        text = "\n".join(lines)
        with suppress(OSError):  # the status matters even if nobody reads the output
            sys.stderr.write(f"{with_priority(text, logging.ERROR) if has_journal else text}\n")
        raise SystemExit(status) from error


def _describe(error: Exception) -> list[str]:
    if isinstance(error, DynamoError):
        return [f"Error: {error}", *getattr(error, "__notes__", ())]
    return "".join(traceback.format_exception(error)).splitlines()


def _reason_to_stay_stopped(error: Exception, file: Path, now_s: float) -> str | None:
    if isinstance(error, NodeRemoved):
        return "this machine has left its cluster; run `systemctl disable dynamo`"
    if isinstance(error, AddressUnavailable):
        return None
    failures_s = [at_s for at_s in _read_times(file) if 0 <= now_s - at_s < FAILURES_WINDOW_S]
    failures_s.append(now_s)
    if len(failures_s) < FAILURES_MAX:
        file.write_text(" ".join(map(str, failures_s)), "ascii")
        return None
    file.write_bytes(b"")  # a manual start gets all its attempts again
    return (
        f"it has failed {FAILURES_MAX} times in {FAILURES_WINDOW_S / 60:.0f} minutes; correct the"
        " error, and run `systemctl start dynamo`"
    )


def _read_times(file: Path) -> list[float]:
    try:
        with file.open("rb") as content:
            return [float(word) for word in content.read(_FILE_BYTES_MAX).split()]
    except (FileNotFoundError, ValueError):
        return []
