"""How a program on the machine of a node logs in as its `local-admin`."""

import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from dynamo.core.ids import Address
from dynamo.core.users.passwords import LOCAL_ADMIN
from dynamo.settings.schema import NodeConfig
from dynamo.settings.toml_files import load

_LOOPBACK: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def local_address(config: NodeConfig) -> Address:
    """A node's HTTP address for clients on its machine: loopback in place of a wildcard host."""
    return config.http_address._replace(host=_LOOPBACK.get(config.http_host, config.http_host))


def local_url(config: NodeConfig) -> str:
    """The URL at which a program on the node's machine logs in as `local-admin`.

    The host name is resolved to an IP address, because clients send a password without TLS only to
    `localhost` or to an IP address of this machine.
    """
    address = local_address(config)
    with suppress(OSError):  # keep a name that does not resolve; the client reports that error
        address = address._replace(host=str(socket.getaddrinfo(*address)[0][4][0]))
    return f"http://{address}"


def local_admin_of(settings_path: Path) -> tuple[str, Path]:
    """The URL and the login file for the node with these settings.

    Raises:
        ConfigError: the settings are wrong.
    """
    config = load(settings_path, os.environ).node
    return local_url(config), config.data_dir / LOCAL_ADMIN
