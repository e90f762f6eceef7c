"""Keeps the other accounts of a machine out of a data directory.

A directory that they can enter, as after a copy that did not preserve modes, is made private. One
that only its group can enter is left alone, since a backup job or Kubernetes may rely on that. If
the directory is a volume that belongs to another account, the store in it is made private instead.
"""

import os
import stat
from contextlib import suppress
from pathlib import Path

from dynamo.errors import StartupError
from dynamo.files.private_files import is_readable_by_others
from dynamo.shell import shell_command
from dynamo.storage.disk.directory import ENGINE


def require_privacy_possible(directory: Path) -> None:
    """Raise `StartupError` if the store is exposed, and this account may not change that."""
    store = directory / ENGINE
    if is_readable_by_others(store) and not any(map(_may_change_mode, (directory, store))):
        raise StartupError(
            f"the data in {directory} is readable by all local users, and belongs to another"
            f" account; run `{shell_command('chmod', 'o-rwx', store)}` as root"
        )


def make_private(directory: Path) -> bool:
    """Close a data directory to other accounts. Returns whether the store is private now."""
    store = directory / ENGINE
    _restrict(directory)
    if is_readable_by_others(store):
        _restrict(store)
    return not is_readable_by_others(store)


def _may_change_mode(path: Path) -> bool:
    return os.geteuid() in (0, path.stat().st_uid)


def _restrict(path: Path) -> None:
    with suppress(OSError):  # the caller checks the result
        mode = stat.S_IMODE(path.stat().st_mode)
        if mode & stat.S_IRWXO:
            # An owner other than the node may have given it access through the group.
            is_own = path.stat().st_uid == os.geteuid()
            path.chmod(mode & ~(stat.S_IRWXO | stat.S_IRWXG if is_own else stat.S_IRWXO))
