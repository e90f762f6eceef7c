"""Describes the operations of a history for messages, by their lines and values."""

from typing import Final

from chaos.checkers.history.reading import OperationHistory
from chaos.checkers.recordings.recording import Action

_LETTERS_MAX: Final = 24


def describe_read(history: OperationHistory, read: int) -> str:
    """Describe a read's result, such as `line 6 shows 'x1'`."""
    texts = history.operation(read).shown or ()
    return f"{history.position(read)} returned {' and '.join(map(quote, texts)) or 'nothing'}"


def describe_write(history: OperationHistory, write: int) -> str:
    """Describe what a write stored, such as `'x2' (line 3)`."""
    operation = history.operation(write)
    value = "a deletion" if operation.action is Action.DELETE else quote(operation.written or "")
    return f"{value} ({history.position(write)})"


def quote(text: str) -> str:
    """Quote a value or key, truncating it if it is too long."""
    return repr(text if len(text) <= _LETTERS_MAX else f"{text[: _LETTERS_MAX - 1]}…")
