"""The cache for downloaded and compiled tools."""

import os
from collections.abc import Mapping
from pathlib import Path

from chaos.errors import SettingError


def cache_directory(environment: Mapping[str, str] = os.environ) -> Path:
    """The lab's directory in the user's cache. It may not exist yet.

    Raises:
        SettingError: the user has no home directory, and `$XDG_CACHE_HOME` is not set.
    """
    base = environment.get("XDG_CACHE_HOME") or "~/.cache"
    try:
        return Path(base).expanduser() / "dynamo-chaos"
    except RuntimeError:
        raise SettingError(
            "cannot determine the home directory for the cache: set $XDG_CACHE_HOME to a directory"
        ) from None
