"""Finds the processes of a cluster by its directory."""

from contextlib import suppress
from pathlib import Path

from tests.support.processes import START_S_MAX, eventually


def processes_of(directory):
    found = {}
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if bytes(directory) in (line := path.read_bytes()):
                found[int(path.parent.name)] = line
    return found


async def until_none_is_left(directory):
    await eventually(lambda: not processes_of(directory), within_s=START_S_MAX, what="all exit")
