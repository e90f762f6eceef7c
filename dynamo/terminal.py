"""The console that commands print their results to."""

from typing import Final

from rich.console import Console

_COLUMNS_MAX: Final = 100_000


def plain_console(*, stderr: bool = False, fitted: bool = False) -> Console:
    """A console without markup, since output contains text from logs and servers.

    Args:
        stderr: print to standard error.
        fitted: fit tables to the terminal, as a display that is redrawn needs it. This cuts their
            cells short, and an address or a number with it.
    """
    return Console(
        stderr=stderr,
        width=None if fitted else _COLUMNS_MAX,
        markup=False,
        emoji=False,
        highlight=False,
        soft_wrap=True,
    )
