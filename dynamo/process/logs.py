"""Log lines on standard error: a constant message with fields, as text or as JSON.

Callers write `log.info("hint delivered", extra={"target": peer})`. The formatters here add the time
and the node's id. Each record is one line, whatever its fields contain, so that programs can split
a log into records; only in the text format, a traceback follows on further lines.
"""

import json
import logging
import os
import sys
import time

from dynamo.core.ids import NodeId
from dynamo.process.journal import is_journal, with_priority
from dynamo.settings.schema import LogFormat, LogLevel

# The attributes that `logging` itself gives a record. Any other attribute came from `extra`.
_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime"}

_LINE_BREAKS = {
    ord(char): json.dumps(char)[1:-1] for char in "\n\r\v\f\x1c\x1d\x1e\x85\u2028\u2029"
}
"""The escape of each character at which `str.splitlines` splits."""


def log_to_stderr(node_id: NodeId, level: LogLevel, form: LogFormat) -> None:
    """Send the log of this process, from `level` up, to standard error."""
    handler = logging.StreamHandler(sys.stderr)
    formatter = JsonFormatter(node_id) if form == "json" else TextFormatter(node_id)
    handler.setFormatter(JournalFormatter(formatter) if is_journal(os.environ) else formatter)
    root = logging.getLogger()
    root.handlers = [handler]
    root.setLevel(level.upper())
    # asyncio logs its selector at DEBUG.
    logging.getLogger("asyncio").setLevel(logging.WARNING)


class TextFormatter(logging.Formatter):
    """`2026-01-31T12:00:00.123Z INFO n1 dynamo.node.repair.handoff: hint delivered target=n2`."""

    def __init__(self, node_id: NodeId) -> None:
        super().__init__()
        self._node_id = node_id

    def format(self, record: logging.LogRecord) -> str:
        fields = "".join(
            f" {name}={_quote_if_needed(value)}" for name, value in _extra_fields(record).items()
        )
        message = record.getMessage().translate(_LINE_BREAKS)
        at = _utc_time(record)
        line = f"{at} {record.levelname} {self._node_id} {record.name}: {message}{fields}"
        if not record.exc_info:
            return line
        traceback_lines = self.formatException(record.exc_info).split("\n")
        return "\n".join([line, *(text.translate(_LINE_BREAKS) for text in traceback_lines)])


class JsonFormatter(logging.Formatter):
    """One JSON object per line: time, level, node, logger, message, and the fields in `extra`."""

    def __init__(self, node_id: NodeId) -> None:
        super().__init__()
        self._node_id = node_id

    def format(self, record: logging.LogRecord) -> str:
        line = {
            "time": _utc_time(record),
            "level": record.levelname.lower(),
            "node": self._node_id,
            "logger": record.name,
            "message": record.getMessage(),
        } | _extra_fields(record)
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        return json.dumps(line, default=str)


class JournalFormatter(logging.Formatter):
    """Adds each record's priority to the lines of another formatter, for systemd's journal."""

    def __init__(self, formatter: logging.Formatter) -> None:
        super().__init__()
        self._formatter = formatter

    def format(self, record: logging.LogRecord) -> str:
        return with_priority(self._formatter.format(record), record.levelno)


def _extra_fields(record: logging.LogRecord) -> dict[str, object]:
    """The fields given as `extra`."""
    return {name: value for name, value in vars(record).items() if name not in _STANDARD}


def _quote_if_needed(value: object) -> str:
    text = str(value)
    return text if text and text.isprintable() and " " not in text else json.dumps(text)


def _utc_time(record: logging.LogRecord) -> str:
    seconds = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
    return f"{seconds}.{int(record.msecs):03d}Z"
