"""What tests with real processes need: free ports, waits that end, and `dynamo` as a process."""

import asyncio
import os
import re
import signal
import sys
import tarfile
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from chaos.clusters.local.ports import free_base_port as free_base_port
from chaos.clusters.local.ports import is_port_free as is_port_free

START_S_MAX = 60.0
"""Several interpreters start at once on a machine that may be busy with other tests."""

NO_ROOT_CERTIFICATES = {"SSL_CERT_FILE": os.devnull}
"""aiohttp reads them all when it is imported, which is a fifth of what a command takes."""


def is_alive(pid: int) -> bool:
    with suppress(ProcessLookupError):
        os.kill(pid, 0)
        return True
    return False


async def eventually(
    holds: Callable[[], bool | Awaitable[bool]], *, within_s: float, what: str
) -> None:
    """Return once `holds` does; looked at often, for as long as `within_s`."""
    try:
        async with asyncio.timeout(within_s):
            while True:
                now = holds()
                if now if isinstance(now, bool) else await now:
                    return
                await asyncio.sleep(0.02)
    except TimeoutError:
        raise AssertionError(f"not within {within_s:g} s: {what}") from None


@dataclass
class Command:
    """A running `dynamo ...`.

    Attributes:
        output: the standard output that has been read so far.
    """

    process: asyncio.subprocess.Process
    output: str = ""

    async def says(self, pattern: str, *, within_s: float = START_S_MAX) -> re.Match[str]:
        """Read its output until `pattern` is in it."""
        assert self.process.stdout is not None
        try:
            async with asyncio.timeout(within_s):
                while (found := re.search(pattern, self.output)) is None:
                    more = await self.process.stdout.read(65536)
                    assert more, f"{pattern!r} was not printed: {self.output}{await self.errors()}"
                    self.output += more.decode()
        except TimeoutError:
            raise AssertionError(f"{pattern!r} not within {within_s:g} s: {self.output}") from None
        return found

    async def errors(self) -> str:
        """Everything on standard error, once it has ended."""
        assert self.process.stderr is not None
        return (await self.process.stderr.read()).decode()

    async def ends(self, number: signal.Signals | None = None) -> int:
        """Its exit status, after it was sent a signal if one is given."""
        if number is not None:
            os.kill(self.process.pid, number)
        async with asyncio.timeout(START_S_MAX):
            assert self.process.stdout is not None
            self.output += (await self.process.stdout.read()).decode()
            return await self.process.wait()


@asynccontextmanager
async def dynamo(*arguments: object, through: Sequence[str] = ()) -> AsyncIterator[Command]:
    """`python -m dynamo ...`, killed at the end if it still runs.

    It is run by the command `through`, if one is given, which must become it.
    """
    process = await asyncio.create_subprocess_exec(
        *(*through, sys.executable, "-m", "dynamo", *map(str, arguments)),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env=os.environ | NO_ROOT_CERTIFICATES,
    )
    try:
        yield Command(process)
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)
        await process.communicate()


def unpack(sample, directory):
    """Unpack an archive. Python has filters from 3.11.4 on, and later wants one."""
    with tarfile.open(sample) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(directory)
