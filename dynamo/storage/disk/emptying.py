"""Tells an operator how to empty one node's data directory without harming the machine's others.

With `dynamo serve --processes`, the first node's directory contains those of the other nodes.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from dynamo.errors import StartupError
from dynamo.storage.disk.directory import PROCESSES

_ADVICE: Final = re.compile(r"\bempty (data_dir|(data )?directory|one)\b")


@contextmanager
def explain_how_to_empty(directory: Path) -> Iterator[None]:
    """Append the exact steps to a `StartupError` that advises starting with an empty directory.

    The advice is recognized by its text, because it can come from a peer.
    """
    try:
        yield
    except StartupError as error:
        if _ADVICE.search(str(error)):
            error.args = (f"{error}. {_describe_steps(directory)}",)
        raise


def _describe_steps(directory: Path) -> str:
    steps = (
        "To empty the data directory, stop the `dynamo serve` command or service that runs this"
        f" node, and delete everything in {directory}"
    )
    if (directory / PROCESSES).is_dir():
        steps += f" except {PROCESSES}/, which holds the data of this machine's other nodes"
    return steps
