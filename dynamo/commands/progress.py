"""Shows the progress of a long command."""

import sys
import time
from typing import Final

import click

from dynamo.core.reports.wording import pluralize
from dynamo.terminal.text import unescaped_stream

_BAR_WIDTH: Final = 20


class ProgressLine:
    """Shows progress on standard error: in one updated line on a terminal, else every 10 s."""

    def __init__(self, what: str, partitions: int = 1) -> None:
        self._label = what
        self._partitions = partitions
        self._is_terminal = sys.stderr.isatty()
        self._every_s = 0.2 if self._is_terminal else 10.0
        self._next_s = time.monotonic() + self._every_s

    def update(self, partition: int, keys: int) -> None:
        """Show the percentage done and the number of keys so far, if the next report is due.

        `partition` is the work done so far, out of the constructor's `partitions`. Import and
        export count keys or bytes in these, instead of partitions.
        """
        if time.monotonic() >= self._next_s:
            amount = f"{100 * partition // self._partitions}%, {pluralize(keys, 'key')}"
            if self._is_terminal:
                filled = "#" * min(_BAR_WIDTH * partition // self._partitions, _BAR_WIDTH)
                amount = f"[{filled:-<{_BAR_WIDTH}}] {amount}"
            self.show(amount)

    def show(self, amount: str) -> None:
        """Show a description of the work done so far, if the next report is due."""
        if time.monotonic() >= self._next_s:
            self._next_s = time.monotonic() + self._every_s
            line = f"{self._label}: {amount}"
            shown = f"\x1b[K{line}\r" if self._is_terminal else f"{line}\n"
            click.echo(shown, unescaped_stream(sys.stderr), nl=False)

    @staticmethod
    def print_message(line: str, *, err: bool = True) -> None:
        """Clear the progress line, and print a message."""
        ProgressLine.clear()
        click.echo(line, err=err)

    @staticmethod
    def clear() -> None:
        """Erase the progress line from the terminal."""
        if sys.stderr.isatty():
            click.echo("\x1b[K", unescaped_stream(sys.stderr), nl=False)
