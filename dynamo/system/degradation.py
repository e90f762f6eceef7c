"""Reports a feature that the system has denied to this process, which continues without it.

A suppressed error would hide the cause of a slower or less protected node. Such an error usually
recurs at every attempt, so each one is logged only once.
"""

import errno
import logging
from collections.abc import Container, Iterator
from contextlib import contextmanager
from typing import Final

log = logging.getLogger(__name__)

UNSUPPORTED_CODES: Final = frozenset({errno.ENOTSUP, errno.EINVAL, errno.ENOTTY})
"""The errors with which a file system rejects a request that it does not know."""

_reported: set[str] = set()


def warn_once(message: str, reason: object, remedy: str) -> None:
    """Log a warning, unless this process has already logged it. Any thread may call this.

    Args:
        message: a constant text that names the feature and the effect of its absence.
        reason: the error, or a description of the cause.
        remedy: what restores the feature.
    """
    if message in _reported:
        return
    _reported.add(message)
    if log.hasHandlers():
        log.warning(message, extra={"reason": str(reason), "remedy": remedy})
    else:  # until logging is set up, Python prints only the message
        log.warning("%s (%s); %s", message, reason, remedy)


@contextmanager
def optional_feature(message: str, remedy: str, *, expected: Container[int] = ()) -> Iterator[None]:
    """Suppress an `OSError`, and report it with `warn_once` unless its number is `expected`."""
    try:
        yield
    except OSError as error:
        if error.errno not in expected:
            warn_once(message, error, remedy)
