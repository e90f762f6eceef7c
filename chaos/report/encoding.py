"""Substitutes ASCII for the symbols that the output's encoding cannot represent."""

import codecs
import io
import sys
from typing import Final

_HANDLER: Final = "dynamo-ascii-fallback"

_SUBSTITUTES: Final = dict(
    zip("✔✘⚠“”·…━▁▂▃▄▅▆▇█⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏", r'+x!""-.=_.:-=+*#||//--\\||', strict=True)
)
"""Each substitute is one character wide, so that tables stay aligned."""


def enable_ascii_fallback() -> None:
    """Prevent encoding errors on standard output and error, for example in an ASCII locale."""
    codecs.register_error(_HANDLER, _substitute)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors=_HANDLER)


def _substitute(error: UnicodeError) -> tuple[str | bytes, int]:
    if not isinstance(error, UnicodeEncodeError):
        raise error
    character = error.object[error.start]
    if "\udc80" <= character <= "\udcff":  # an undecodable byte of a file name
        return character.encode("ascii", "surrogateescape"), error.start + 1
    return _SUBSTITUTES.get(character, "?"), error.start + 1
