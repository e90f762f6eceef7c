"""Keeps a line intact for readers that also split at Unicode line breaks. Pure."""

from typing import Final

_ESCAPES: Final = {char.encode(): b"\\u%04x" % ord(char) for char in "\x85\u2028\u2029"}


def escape_line_breaks(json_text: bytes) -> bytes:
    """Escape the line breaks that JSON allows in a string: U+0085, U+2028 and U+2029."""
    if not json_text.isascii():
        for line_break, escape in _ESCAPES.items():
            json_text = json_text.replace(line_break, escape)
    return json_text
