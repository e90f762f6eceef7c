"""Planted bugs that block the event loop on a slow disk (see `bugs.py`)."""

from dynamo.storage.hints.hint_reader import HintReader
from dynamo.storage.steps import RestartableReadRunner
from tests.planted.replacing import replaced


def delivers_hints_without_fetching_them():
    """Handoff reads each hint when it sends it."""
    return replaced(HintReader, "require_cached", lambda _: lambda it, rows: None)


def background_work_reads_on_the_loop():
    """A task calls its step as any other function."""

    async def call(_runner, step, *args):
        return step(*args)

    return replaced(RestartableReadRunner, "run", lambda _: call)
