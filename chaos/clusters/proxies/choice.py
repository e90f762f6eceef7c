"""Chooses and starts the server that carries a cluster's links: Toxiproxy, or the built-in relay.

Both run in a separate process and implement Toxiproxy's HTTP API, so no other code needs to know
which one is running. Toxiproxy is built only on request, because a build takes minutes.
"""

import os
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final, NamedTuple

from chaos.clusters.local.modules import module_command
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient
from chaos.clusters.proxies.toxiproxy.install import (
    LinePrinter,
    ToxiproxyLocation,
    find_or_install,
    find_toxiproxy,
    install_toxiproxy,
    open_server,
)
from chaos.clusters.proxies.toxiproxy.installers import download_installer
from chaos.clusters.proxies.toxiproxy.server import ProxyServer
from chaos.errors import ServerMissing, SettingError

PROXY_VARIABLE: Final = "CHAOS_PROXY"
PROXY_CHOICES: Final = ("toxiproxy", "relay")

QUICK_DOWNLOAD_S_MAX: Final = 5.0
"""The timeout for downloading Toxiproxy when the built-in relay can be used instead."""

_UNAVAILABLE: Final = "could not download Toxiproxy (details: `dynamo chaos doctor`)"


class RunningProxy(NamedTuple):
    """A proxy server's client, and its Toxiproxy version, which is "" for the built-in relay."""

    api: ToxiproxyClient
    toxiproxy_version: str = ""

    @property
    def description(self) -> str:
        """The server's name for users, such as "Toxiproxy 2.12.0"."""
        return f"{self.api.name} {self.toxiproxy_version}".rstrip()


def make_relay_server(directory: Path) -> ProxyServer:
    """The built-in relay, which logs into `directory` once it is started."""
    return ProxyServer(
        "the built-in relay",
        module_command("chaos.clusters.proxies.relay"),
        directory / "relay.log",
    )


@asynccontextmanager
async def run_proxy_server(
    directory: Path,
    say: LinePrinter,
    environment: Mapping[str, str] = os.environ,
    *,
    may_build: bool = False,
) -> AsyncIterator[RunningProxy]:
    """Run the server named by `$CHAOS_PROXY`. The default is Toxiproxy, if it is available.

    With `may_build`, Toxiproxy is built if the variable requires it and the download fails.

    Raises:
        SettingError: the variable has an invalid value.
        ServerMissing: the variable requests Toxiproxy, which is not available.
        MeshError: the server failed to start.
    """
    choice = environment.get(PROXY_VARIABLE, "")
    found = await _find_toxiproxy(choice, say, environment, may_build=may_build)
    async with AsyncExitStack() as stack:
        if found is not None:
            api, version = await stack.enter_async_context(open_server(found, directory))
            say(f"using Toxiproxy {version}, {found.how}")
            yield RunningProxy(api, version)
        else:
            api = (await stack.enter_async_context(make_relay_server(directory))).api
            reason = f"${PROXY_VARIABLE} selects it" if choice else _UNAVAILABLE
            say(f"using the built-in relay: {reason}")
            yield RunningProxy(api)


async def _find_toxiproxy(
    choice: str, say: LinePrinter, environment: Mapping[str, str], *, may_build: bool
) -> ToxiproxyLocation | None:
    if choice and choice not in PROXY_CHOICES:
        raise SettingError(
            f"${PROXY_VARIABLE} must be {' or '.join(PROXY_CHOICES)}, or unset; got {choice!r:.40}"
        )
    if choice == "relay":
        return None
    if choice and may_build:
        return await find_or_install(say, environment)
    if choice:
        try:
            return await find_or_install(say, environment, [download_installer()])
        except ServerMissing as error:
            raise ServerMissing(
                f"${PROXY_VARIABLE} requires Toxiproxy, which is not available. Put"
                " toxiproxy-server on PATH, or run `dynamo chaos doctor`"
            ) from error
    # An unusable installation is worth a warning, but a failed download is normal when offline.
    if found := await find_toxiproxy(say, environment):
        return found
    try:
        download = download_installer(QUICK_DOWNLOAD_S_MAX)
        return await install_toxiproxy(lambda _line: None, environment, [download])
    except ServerMissing:
        return None
