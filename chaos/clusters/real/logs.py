"""Searches the nodes' logs for evidence of crashes."""

import json
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

from dynamo.local.server_process import ServerProcess

_LINE_MAX: Final = 500
_CRASH: Final = ("Traceback", "exception was never retrieved", "was never awaited")


def error_lines(log: Path, expected: Collection[str]) -> Iterator[str]:
    """Uncaught exceptions, and errors that contain none of the `expected` texts."""
    with log.open(errors="replace") as lines:
        for line in lines:
            is_error = _level(line) in ("error", "critical")
            is_expected = any(part in line for part in expected)
            if any(mark in line for mark in _CRASH) or (is_error and not is_expected):
                yield line.rstrip()[:_LINE_MAX]


def describe_exit(node: ServerProcess) -> str:
    """A message that the node has exited, with its last log line if that may show the cause."""
    message = f"{node.name} exited unexpectedly with status {node.exit_status}"
    line = node.last_log_line()
    is_routine = _level(line) in ("debug", "info", "warning")
    return message if is_routine else f"{message}; last log line: {line[:_LINE_MAX]}"


def _level(line: str) -> str:
    try:
        entry = json.loads(line)
    except ValueError:
        return ""
    return str(entry.get("level", "")).lower() if isinstance(entry, dict) else ""
