"""The console that commands print their results to."""

import sys
from typing import TYPE_CHECKING, Final

from dynamo.terminal.text import unescaped_stream

if TYPE_CHECKING:
    from rich.console import Console

_COLUMNS_MAX: Final = 100_000


def plain_console(*, stderr: bool = False, fitted: bool = False) -> "Console":
    """A console without markup, since output contains text from logs and servers.

    Args:
        stderr: print to standard error.
        fitted: fit tables to the terminal's width, which a live display needs. This may truncate
            cells, including addresses and numbers.
    """
    from dynamo.terminal.escaping_console import EscapingConsole  # rich is slow to import

    return EscapingConsole(
        file=unescaped_stream(sys.stderr if stderr else sys.stdout),
        stderr=stderr,
        width=None if fitted else _COLUMNS_MAX,
        markup=False,
        emoji=False,
        highlight=False,
        soft_wrap=True,
    )
