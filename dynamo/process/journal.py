"""Gives lines of standard error their priority in systemd's journal (`man sd-daemon`).

The journal removes a prefix such as `<4>` from each line. It stores a line without one as `info`.
"""

import logging
import os
from collections.abc import Mapping
from typing import Final

_ERROR: Final = 2

_PRIORITIES: Final = {logging.CRITICAL: 2, logging.ERROR: 3, logging.WARNING: 4, logging.INFO: 6}
_DEBUG_PRIORITY: Final = 7


def is_journal(environment: Mapping[str, str]) -> bool:
    """Whether standard error goes to the journal.

    The variable alone does not tell, since a process with redirected output still inherits it.
    """
    try:
        stream = os.fstat(_ERROR)
    except OSError:
        return False
    return environment.get("JOURNAL_STREAM") == f"{stream.st_dev}:{stream.st_ino}"


def with_priority(text: str, level: int) -> str:
    """Prefix each line of `text` with the priority that corresponds to a `logging` level."""
    reached = [priority for lowest, priority in _PRIORITIES.items() if level >= lowest]
    priority = min(reached, default=_DEBUG_PRIORITY)
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))
