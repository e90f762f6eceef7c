"""Removes the advice that a command cannot follow from a node's explanation of a missed quorum.

A node suggests the query parameters of its endpoint (`http/quorum_texts.py`), but a command may not
offer all of them.
"""

import re
from collections.abc import Collection
from typing import Final

_REMEDY: Final = re.compile(r", or (?:accept weaker guarantees with|set) (\w+=[\w=&]+)[^,]*")


def with_available_remedies(text: str, options: Collection[str]) -> str:
    """Keep only the remedies in `text` that a command with these `options` can apply."""
    parameters = {*options, "dw"} if "w" in options else options  # -w sets both

    def if_available(remedy: re.Match[str]) -> str:
        names = [setting.partition("=")[0] for setting in remedy[1].split("&")]
        return remedy[0] if all(name in parameters for name in names) else ""

    return _REMEDY.sub(if_available, text)
