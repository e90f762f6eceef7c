"""Escapes control characters in users' text, so that they cannot control a terminal.

Names, content types, values and the messages that quote them may hold escape sequences, which
could hide output, or write to the clipboard. So whatever a command writes to a terminal is escaped
on its way. Pipes and files get the exact bytes.
"""

import codecs
import io
import re
import sys
from typing import Any, Final, TextIO

_CONTROL: Final = re.compile(
    r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]|\r(?!\n)"  # all but tabs and the ends of lines
    r"|[\u202a-\u202e\u2066-\u2069]"  # these reverse the direction of what follows
    r"|[\ud800-\udfff]"
)


def escape_control_characters(text: str) -> str:
    r"""A text with its control characters written as in Python, such as `\x1b`."""
    return _CONTROL.sub(lambda found: ascii(found[0])[1:-1], text)


def escape_terminal_output() -> None:
    """Escape what goes to standard output and error from now on, where they are terminals."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is not None and stream.isatty() and not isinstance(stream, _GuardedTerminal):
            setattr(sys, name, _GuardedTerminal(stream))


def unescaped_stream(stream: TextIO) -> TextIO:
    """The stream without its escaping wrapper, for the program's own control sequences."""
    return stream.terminal if isinstance(stream, _GuardedTerminal) else stream


class _GuardedTerminal(io.TextIOWrapper):
    """Wraps a terminal, and escapes control characters in both text and bytes written to it."""

    def __init__(self, terminal: TextIO) -> None:
        escaping: Any = _EscapingStream(terminal)
        super().__init__(escaping, terminal.encoding, "backslashreplace", write_through=True)
        self.terminal = terminal


class _EscapingStream(io.BufferedIOBase):
    def __init__(self, terminal: TextIO) -> None:
        self.name = terminal.name
        self._terminal = terminal
        # Incremental, because a write may end within a character.
        self._decoder = codecs.getincrementaldecoder(terminal.encoding)("backslashreplace")

    def fileno(self) -> int:
        return self._terminal.fileno()

    def isatty(self) -> bool:
        return True

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:  # noqa: ANN401  any buffer
        self._terminal.write(escape_control_characters(self._decoder.decode(data)))
        self._terminal.flush()
        return len(data)
