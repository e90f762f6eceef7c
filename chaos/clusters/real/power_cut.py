"""Simulates a power cut: tracks a process's syncs, and rolls back the writes it did not sync.

    command = command_with_sync_tracking(COMMAND, data_dir, copies)
    ...  # a process runs by this command, and is killed
    lost = roll_back_unsynced_writes(data_dir, copies)

`power_cut.c` is preloaded into the process. For each file that the process writes, it keeps a copy
of the durable content; that source file explains why the copies are correct. Processes may share a
directory of copies, and a restarted process continues to use it.

Everything that was not synced is lost, whereas a real power cut may spare any part of it. The
following are not rolled back:

* Directories. A file that was never synced still exists, but is empty. Renames and deletions
  persist even if their directory was not synced.
* Files with a writable shared mapping (MAP_SHARED), such as LMDB's lock file. A store that writes
  its data through such a mapping appears to lose nothing.
* Writes made through C's `fopen`, or without the C library, as in Go.

A process must not

* write a file with `splice`, `io_uring` or `libaio`, or share it with another writing process,
  because data that it then syncs may appear to be lost;
* close descriptors that it did not open, as some daemons do at startup.
"""

import hashlib
import re
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from chaos.clusters.local.cache import cache_directory
from chaos.errors import PowerError
from chaos.system import IS_LINUX

_SOURCE: Final = Path(__file__).with_suffix(".c")
_OPTIONS: Final = ("-shared", "-fPIC", "-O2", "-pthread", "-U_FORTIFY_SOURCE")
_BUILD_S_MAX: Final = 60.0  # typically takes 0.2 s

_COPY: Final = re.compile(r"\d+-\d+")  # device and inode number of the file
_UNFINISHED: Final = re.compile(r"\d+-\d+\.new")  # the process was killed while copying


def command_with_sync_tracking(
    command: Sequence[str], data_dir: Path, copies: Path
) -> tuple[str, ...]:
    """Wrap a command, so that `roll_back_unsynced_writes` can undo what it did not sync.

    Args:
        command: the command to wrap. It may start several processes.
        data_dir: the directory whose files are watched. It need not exist yet.
        copies: the directory for the copies, made if it is missing.

    Raises:
        PowerError: this machine does not support sync tracking.
    """
    preloaded = build_preload_library(cache_directory())
    copies.mkdir(parents=True, exist_ok=True)
    return (
        "env",
        f"LD_PRELOAD={preloaded}",
        f"UNSYNCED_DATA={data_dir.resolve()}",
        f"UNSYNCED_COPIES={copies.resolve()}",
        *command,
    )


def build_preload_library(directory: Path) -> Path:
    """Compile `power_cut.c` into `directory` unless that is done, and return the library's path.

    Raises:
        PowerError: the library cannot be built, or cannot be loaded from that directory.
    """
    if not IS_LINUX:
        raise PowerError("power cuts are supported only on Linux")
    if re.search(r"[\s:]", str(directory)):
        raise PowerError(
            f"LD_PRELOAD paths cannot contain spaces or colons, got {directory}: set"
            " $XDG_CACHE_HOME to a different directory"
        )
    version = hashlib.sha256(_SOURCE.read_bytes()).hexdigest()[:16]
    built = directory / f"unsynced-{version}.so"
    if not built.exists():
        directory.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=directory, prefix="building-") as own:
            _compile(Path(own) / built.name).replace(built)
    return built


def _compile(target: Path) -> Path:
    compiler = shutil.which("cc")
    if compiler is None:
        raise PowerError(
            "power cuts require a C compiler, but `cc` was not found in PATH: install one (on"
            " Debian and Ubuntu: apt install gcc libc6-dev)"
        )
    try:
        subprocess.run(
            [compiler, *_OPTIONS, "-o", str(target), str(_SOURCE)],
            check=True,
            capture_output=True,
            text=True,
            timeout=_BUILD_S_MAX,
        )
    except subprocess.CalledProcessError as error:
        raise PowerError(
            f"{compiler} failed to build {_SOURCE}, which requires the glibc headers (on Debian"
            f" and Ubuntu: apt install libc6-dev). Compiler output: {error.stderr.strip()}"
        ) from None
    except subprocess.TimeoutExpired:
        raise PowerError(f"{compiler} timed out after {_BUILD_S_MAX:g} s") from None
    return target


def roll_back_unsynced_writes(data_dir: Path, copies: Path) -> list[Path]:
    """Reset the files of a dead process to their last synced content.

    This function is idempotent. The copies are kept for the next start of the process.

    Args:
        data_dir: the directory that was watched, or the part of it that belongs to the process.
        copies: the directory with the copies.

    Returns:
        The files that lost data.

    Raises:
        PowerError: `copies` contains unrelated files, or no copy of this process's files. Nothing
            is changed.
    """
    copy_of = _numbered(copies)
    files = [path for path in data_dir.rglob("*") if path.is_file() and not path.is_symlink()]
    pairs = [(path, copy_of[name]) for path in files if (name := _name(path)) in copy_of]
    if not pairs:
        raise PowerError(
            f"{copies} contains no copies of the files in {data_dir}: either the process wrote no"
            " files or the library was not loaded; check the process's log"
        )
    return [path for path, copy in pairs if _replaced(path, copy.read_bytes())]


def _numbered(copies: Path) -> dict[str, Path]:
    if not copies.is_dir():
        raise PowerError(f"directory {copies} does not exist")
    found = {path.name: path for path in copies.iterdir() if not _UNFINISHED.fullmatch(path.name)}
    for name in found:
        if not _COPY.fullmatch(name):
            raise PowerError(
                f"{copies} is not a directory of synced copies: unexpected file {name}"
            )
    return found


def _name(path: Path) -> str:
    status = path.stat()
    return f"{status.st_dev}-{status.st_ino}"


def _replaced(path: Path, content: bytes) -> bool:
    """Give the file this content, keeping its inode. Returns whether it had to be changed."""
    if path.read_bytes() == content:
        return False
    path.write_bytes(content)
    return True
