"""Builds the commands that messages suggest, so that a user can paste them into a POSIX shell."""

import re
import shlex
from pathlib import PurePath


def shell_command(*words: str | PurePath) -> str:
    """A command line, or part of one, in which each word remains a single literal argument."""
    return shlex.join(
        _path_argument(word) if isinstance(word, PurePath) else word for word in words
    )


def _path_argument(path: PurePath) -> str:
    """A path that cannot be mistaken for an option, a variable assignment or `scp`'s HOST:PATH."""
    text = str(path)
    if not path.anchor and re.match(r"-|[^/]*[=:]", text):
        return f"./{text}"
    return text
