"""Reports a feature that the system has denied to this process, which continues without it.

A suppressed error would hide the cause of a slower or less protected node. Such an error usually
recurs at every attempt, so each one is logged only once.
"""

import logging

log = logging.getLogger(__name__)

_reported: set[str] = set()


def warn_once(message: str, reason: object, remedy: str) -> None:
    """Log a warning, unless this process has already logged it. Any thread may call this.

    Args:
        message: a constant text that names the feature and the effect of its absence.
        reason: the error, or a description of the cause.
        remedy: what restores the feature.
    """
    if message not in _reported:
        _reported.add(message)
        log.warning(message, extra={"reason": str(reason), "remedy": remedy})
