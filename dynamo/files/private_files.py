"""Creates files with data or secrets so that only their owner can read them, under any umask.

A private directory protects all that is in it. Existing files and directories keep their mode,
which their owner may have chosen for a backup job.
"""

import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from dynamo.errors import ConfigError
from dynamo.shell import shell_command

DIRECTORY_MODE: Final = 0o700
FILE_MODE: Final = 0o600


def private_opener(path: str, flags: int) -> int:
    """An `opener` for `open` that creates files which only their owner can read and write."""
    return os.open(path, flags, FILE_MODE)


def write_atomically(path: Path, content: bytes, mode: int = FILE_MODE) -> None:
    """Create or replace a file in one step, because another process may be reading it.

    Raises:
        OSError: it cannot be written; an old file is unchanged.
    """
    descriptor, name = tempfile.mkstemp(".new", f".{path.name}.", path.parent)
    new = Path(name)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(descriptor)
        if mode != FILE_MODE:
            new.chmod(mode)
        new.replace(path)
    finally:
        new.unlink(missing_ok=True)


def is_readable_by_others(path: Path) -> bool:
    """Whether every account of the machine can read a file, or enter a directory."""
    try:
        path = path.resolve()
        needed = stat.S_IXOTH if path.is_dir() else stat.S_IROTH
        is_reached = all(above.stat().st_mode & stat.S_IXOTH for above in path.parents)
        return is_reached and bool(path.stat().st_mode & needed)
    except OSError:
        return False


def require_private_key(path: Path) -> None:
    """Refuse a private key to which other accounts have access.

    As in PostgreSQL, the group may read a key that root owns, such as a Kubernetes secret. The same
    holds for any owner other than this process, which then depends on the group.

    Raises:
        ConfigError: the key is exposed. A missing key is left to the caller.
    """
    if os.name != "posix":
        return
    try:
        resolved = path.resolve()
        found = resolved.stat()
        modes_above = [above.stat().st_mode for above in resolved.parents]
    except (OSError, RuntimeError):
        return
    is_group_needed = found.st_uid == 0 or found.st_uid != os.geteuid()
    forbidden = stat.S_IROTH | stat.S_IWOTH | stat.S_IWGRP
    if not is_group_needed:
        forbidden |= stat.S_IRGRP
    is_reachable = all(mode & (stat.S_IXGRP | stat.S_IXOTH) for mode in modes_above)
    if not (is_reachable and found.st_mode & forbidden):
        return
    remedy = f"run `{shell_command('chmod', '600', path)}`"
    if found.st_uid != os.geteuid():
        group = shell_command("chgrp", str(os.getegid()), path)
        remedy = f"run `{group} && {shell_command('chmod', '640', path)}` as root"
    raise ConfigError(
        f"the private key {path} is accessible to other accounts (mode"
        f" {stat.S_IMODE(found.st_mode):o}); {remedy}. {secret_remedies()}"
    )


def secret_remedies() -> str:
    """How to make a container's secret private, given that it is mounted read-only."""
    return (
        "A Compose secret keeps the owner and mode of its source file, so run"
        f" `chown {os.geteuid()} FILE && chmod 400 FILE` on the host; if it has no file, set"
        f' uid: "{os.geteuid()}" and mode: 0400. Mount a Kubernetes secret with defaultMode 0440'
        " and an fsGroup"
    )


def explain_denied_read(path: Path) -> str:
    """Which account may not read a private file, and the remedy."""
    if os.name != "posix":
        return f"this account may not read {path}; grant it read access"
    import pwd

    user = str(os.geteuid())
    with suppress(KeyError):
        user = f"{pwd.getpwuid(os.geteuid()).pw_name} ({user})"
    try:
        found = path.stat()
    except OSError:
        return f"user {user} may not enter a directory above {path}; check their owners and modes"
    return (
        f"user {user} may not read {path} (owner {found.st_uid}, mode"
        f" {stat.S_IMODE(found.st_mode):o}); run `{shell_command('chown', str(os.geteuid()), path)}"
        f" && {shell_command('chmod', '400', path)}` as root. {secret_remedies()}"
    )
