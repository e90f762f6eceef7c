"""The console that commands print their results to."""

import sys
from typing import Any, Final

from rich.console import Console
from rich.text import Text

from dynamo.terminal.text import escape_control_characters, unescaped_stream

_COLUMNS_MAX: Final = 100_000


class _EscapingConsole(Console):
    """A rich console that escapes control characters in the text that it prints.

    It writes past the wrapper of `escape_terminal_output`, which would escape its colour codes too.
    """

    def render_str(self, text: str, **options: Any) -> Text:  # noqa: ANN401  as rich has them
        return super().render_str(escape_control_characters(text), **options)


def plain_console(*, stderr: bool = False, fitted: bool = False) -> Console:
    """A console without markup, since output contains text from logs and servers.

    Args:
        stderr: print to standard error.
        fitted: fit tables to the terminal's width, which a live display needs. This may truncate
            cells, including addresses and numbers.
    """
    return _EscapingConsole(
        file=unescaped_stream(sys.stderr if stderr else sys.stdout),
        stderr=stderr,
        width=None if fitted else _COLUMNS_MAX,
        markup=False,
        emoji=False,
        highlight=False,
        soft_wrap=True,
    )
