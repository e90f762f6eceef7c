"""Planted bugs in scripts (see `bugs.py`)."""

from collections.abc import Iterator
from contextlib import contextmanager

from msgspec.structs import replace

from dynamo.features.redis.node import script_runner
from tests.planted.replacing import replaced


@contextmanager
def scripts_never_decide() -> Iterator[None]:
    """A script is acknowledged as an INCR is, whatever it has read."""

    def wrong(right):
        return lambda *arguments: replace(right(*arguments), number=0)

    with replaced(script_runner, "run_script", wrong):
        yield
