"""Finds a Toxiproxy server on this machine, or installs one.

The search order is `$TOXIPROXY_BIN`, a running server at `$TOXIPROXY_URL`, each directory in PATH,
the cache and, unless `$TOXIPROXY_URL` is set, a running server at the default address. If a
candidate does not work, the reason is reported and the next one is tried. Each installation uses
its own directory and renames the result into place, so several may run concurrently.
"""

import asyncio
import itertools
import os
import re
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from chaos.clusters.local.cache import cache_directory
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient
from chaos.clusters.proxies.toxiproxy.installers import (
    BINARY_NAME,
    Installer,
    InstallFailed,
    default_installers,
    run_program,
)
from chaos.clusters.proxies.toxiproxy.loopback import require_shared_loopback
from chaos.clusters.proxies.toxiproxy.server import VERSION, ToxiproxyServer
from chaos.errors import LabError, MeshError, ServerMissing, SettingError
from dynamo.core.ids import Address

LinePrinter = Callable[[str], None]
"""A callback for progress messages."""

DEFAULT_URL: Final = "http://127.0.0.1:8474"

_VERSION_MIN: Final = (2, 7)  # the first Toxiproxy release that reports its version in JSON

_PROGRESS_S: Final = 10
_RUNNING_S_MAX: Final = 1.0
_VERSION_S_MAX: Final = 5.0

INSTALL_ADVICE: Final = (
    f"install Go 1.23 or later and try again, or install Toxiproxy {VERSION} (`brew install"
    " toxiproxy`, or a binary from github.com/Shopify/toxiproxy/releases) and either put it on"
    f" PATH as `{BINARY_NAME}` or set $TOXIPROXY_BIN to its path"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ToxiproxyLocation:
    """A `binary` to start, or the address of a `running` server, and `how` it was found."""

    how: str
    binary: Path | None = None
    running: Address | None = None

    @property
    def description(self) -> str:
        return str(self.binary or self.running)


def cached_binary_path(environment: Mapping[str, str] = os.environ) -> Path:
    """Where an installed server is kept.

    Raises:
        SettingError: there is no cache.
    """
    return cache_directory(environment) / f"{BINARY_NAME}-{VERSION}"


async def find_toxiproxy(
    say: LinePrinter, environment: Mapping[str, str] = os.environ, *, binary_only: bool = False
) -> ToxiproxyLocation | None:
    """The first installed or running server that works; None if there is none.

    With `binary_only`, a server that is already running is not contacted.
    """
    for found in _candidates(say, environment):
        if binary_only and not found.binary:
            continue
        try:
            await _check(found)
        except (InstallFailed, MeshError, OSError) as error:
            if found.binary or environment.get("TOXIPROXY_URL"):  # stay silent for the default URL
                say(f"skipping the Toxiproxy {found.how} ({found.description}): {error}")
        else:
            return found
    return None


def _candidates(say: LinePrinter, environment: Mapping[str, str]) -> Iterator[ToxiproxyLocation]:
    if named := environment.get("TOXIPROXY_BIN"):
        if program := shutil.which(named):
            yield ToxiproxyLocation(
                how="specified by $TOXIPROXY_BIN", binary=Path(program).absolute()
            )
        else:
            say(f"skipping $TOXIPROXY_BIN: {named} is not an executable")
    if url := environment.get("TOXIPROXY_URL"):
        try:
            address = _address(url)
        except ValueError as error:
            say(f"skipping $TOXIPROXY_URL: {url} is not a valid address ({error})")
        else:
            yield ToxiproxyLocation(how="specified by $TOXIPROXY_URL", running=address)
    for directory in dict.fromkeys(environment.get("PATH", "").split(os.pathsep)):
        if program := shutil.which(BINARY_NAME, path=directory):
            yield ToxiproxyLocation(how="found in PATH", binary=Path(program).absolute())
    try:
        if os.path.lexists(cached := cached_binary_path(environment)):
            yield ToxiproxyLocation(how="found in the cache", binary=cached.absolute())
    except SettingError as error:
        say(f"skipping the cache: {error}")
    if not url:
        yield ToxiproxyLocation(how="running at the default address", running=_address(DEFAULT_URL))


def _address(url: str) -> Address:
    """The host and port in a URL, whose scheme is optional. Raises `ValueError`."""
    parts = urlsplit(url if "//" in url else f"//{url}")
    return Address(parts.hostname or "127.0.0.1", parts.port or 8474)


async def _check(found: ToxiproxyLocation) -> None:
    """Raise unless the server is new enough, starts, and responds."""
    if found.running is not None:
        async with ToxiproxyClient(found.running, call_s_max=_RUNNING_S_MAX) as api:
            await api.version()
        async with ToxiproxyClient(found.running, call_s_max=_VERSION_S_MAX) as api:
            await require_shared_loopback(api)
        return
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        output = await run_program(
            found.description, "-version", silence_s_max=_VERSION_S_MAX, cwd=directory
        )
        version = re.search(r"(\d+)\.(\d+)\S*", output)  # a `go install` build prints `git`
        if version and (int(version[1]), int(version[2])) < _VERSION_MIN:
            needed = ".".join(map(str, _VERSION_MIN))
            raise InstallFailed(f"version {needed} or later is required, found {version[0]}")
        async with open_server(found, directory):
            pass


async def find_or_install(
    say: LinePrinter,
    environment: Mapping[str, str] = os.environ,
    installers: Sequence[Installer] | None = None,
) -> ToxiproxyLocation:
    """Find a server, or install one with the first of `installers` that succeeds.

    Raises:
        ServerMissing: every location and installer failed. The message gives the reasons and a
            remedy.
    """
    skipped: list[str] = []

    def note_skipped(line: str) -> None:
        skipped.append(line)
        say(line)

    found = await find_toxiproxy(note_skipped, environment)
    return found or await install_toxiproxy(say, environment, installers, earlier_failures=skipped)


async def install_toxiproxy(
    say: LinePrinter,
    environment: Mapping[str, str],
    installers: Sequence[Installer] | None,
    *,
    earlier_failures: Sequence[str] = (),
) -> ToxiproxyLocation:
    """Install a server in the cache, with the first of `installers` that succeeds.

    Raises:
        ServerMissing: every installer failed. The message gives the reasons and a remedy.
    """
    failures = list(earlier_failures)

    def note_failure(line: str) -> None:
        failures.append(line)
        say(line)

    say(f"no usable Toxiproxy found in PATH or the cache; installing {VERSION}")
    try:
        cached = cached_binary_path(environment)
        cached.parent.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=cached.parent).close()
    except (LabError, OSError) as error:
        note_failure(f"cannot write to the cache: {error}")
    else:
        for installer in default_installers() if installers is None else installers:
            try:
                await _install(say, installer, cached)
            except (InstallFailed, MeshError, OSError) as error:
                note_failure(f"{installer.name}: {error}")
            else:
                return ToxiproxyLocation(how="newly installed in the cache", binary=cached)
    raise ServerMissing(
        f"Toxiproxy {VERSION} is required but could not be installed: {INSTALL_ADVICE}. Tried:"
        f" {'; '.join(failures) or 'nothing'}."
    )


async def _install(say: LinePrinter, installer: Installer, destination: Path) -> None:
    """Run this installer, check that the server works, and move it to `destination`."""
    say(f"trying {installer.name}")
    progress = asyncio.create_task(_report_progress(say))
    try:
        with tempfile.TemporaryDirectory(
            dir=destination.parent, prefix="getting-", ignore_cleanup_errors=True
        ) as directory:
            made = await installer.get(Path(directory))
            made.chmod(0o755)
            async with ToxiproxyServer(made, Path(directory)) as server:
                if server.version != VERSION:
                    raise InstallFailed(
                        f"the installed server reports unexpected version {server.version}"
                    )
            made.replace(destination)
    finally:
        progress.cancel()
    say(f"installed {destination} using {installer.name}")


async def _report_progress(say: LinePrinter) -> None:
    for waited_s in itertools.count(_PROGRESS_S, _PROGRESS_S):
        await asyncio.sleep(_PROGRESS_S)
        say(f"  {waited_s} s elapsed; this is a one-time step, and a build takes about a minute")


@asynccontextmanager
async def open_server(
    found: ToxiproxyLocation, directory: Path
) -> AsyncIterator[tuple[ToxiproxyClient, str]]:
    """Start the server that was found, with logs in `directory`, or connect to a running one.

    Yields a client and the server's version. Raises `MeshError` if it does not start.
    """
    if found.binary is not None:
        async with ToxiproxyServer(found.binary, directory) as server:
            yield server.api, server.version
    else:
        assert found.running is not None
        async with ToxiproxyClient(found.running) as api:
            yield api, await api.version()
