"""Finds the running local clusters in a directory; `local/cluster_directory.py` creates them.

Most commands import this module, so the slow imports wait until a cluster is found.
"""

import json
import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dynamo.errors import ConfigError
from dynamo.system.files import is_locked, is_own_file

if TYPE_CHECKING:
    from dynamo.settings.schema import NodeConfig

MARKER: Final = "dynamo-up.json"

HISTORY: Final = "members.json"

_UNREADABLE: Final = (OSError, ValueError, LookupError, TypeError, OverflowError)


def running_clusters(under: Path = Path()) -> list[Path]:
    """The directories of this user's running clusters: `under`, and those directly below it."""
    with suppress(OSError):
        found = [
            directory
            for directory in (under, *sorted(under.iterdir()))
            if _runs(directory / MARKER)
        ]
        # A symbolic link to a cluster's directory does not count as a second cluster.
        return list({directory.resolve(): directory for directory in found}.values())
    return []


def only_running_cluster(under: Path = Path()) -> Path | None:
    """The directory of the only cluster that `running_clusters` finds; None if it finds none.

    Raises:
        ConfigError: there are several.
    """
    found = running_clusters(under)
    if len(found) > 1:
        raise ConfigError(
            f"several local clusters are running ({', '.join(map(str, found))}); change to the"
            " directory of one of them"
        )
    return found[0] if found else None


def _runs(marker: Path) -> bool:
    # Ignore marker files of other users, as in /tmp: they could redirect requests and passwords.
    with suppress(*_UNREADABLE):
        if marker.is_file() and is_own_file(marker):
            with marker.open("rb") as file:
                # Check the process first: probing the lock could make a cluster that is just
                # starting fail to get it.
                os.kill(json.loads(file.read(256))["process"], 0)
                return is_locked(file)
    return False


def node_urls(directory: Path) -> dict[str, str]:
    """The URLs of a local cluster's nodes by name, in order, without removed nodes."""
    from dynamo.settings.toml_files import load

    removed = set()
    urls = {}
    with suppress(*_UNREADABLE):
        removed = set(json.loads((directory / HISTORY).read_bytes())["removed"])
    names = {path.parent.name for path in directory.glob("n*/node.toml")} - removed
    for name in sorted(names, key=lambda name: (len(name), name)):
        with suppress(ConfigError):
            urls[name] = node_url(load(directory / name / "node.toml").node)
    return urls


def urls_of_local_cluster(urls: Collection[str]) -> dict[str, str]:
    """The `node_urls` of the running cluster that has all of `urls`; empty if there is none."""
    clusters = map(node_urls, running_clusters())
    return next((nodes for nodes in clusters if set(urls) <= set(nodes.values())), {})


def node_url(config: "NodeConfig") -> str:
    """A local node's URL; https if it serves a certificate from the cluster's own CA."""
    from dynamo.local.admin_login import local_address

    has_tls = config.certs_dir and not config.http_cert
    return f"{'https' if has_tls else 'http'}://{local_address(config)}"
