"""A rich console that is safe for text from users."""

from typing import Any

from rich.console import Console
from rich.text import Text

from dynamo.terminal.text import escape_control_characters


class EscapingConsole(Console):
    """A rich console that escapes control characters in the text that it prints.

    It writes past the wrapper of `escape_terminal_output`, which would escape its colour codes too.
    """

    def render_str(self, text: str, **options: Any) -> Text:  # noqa: ANN401  as rich has them
        return super().render_str(escape_control_characters(text), **options)
