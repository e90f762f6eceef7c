"""`dynamo backup`: copies the data of a node, or of a local cluster, also while the nodes run.

The copy is a directory of the same kind, so a node or `dynamo up` can start on it. It is detached
from its original, as by `dynamo detach`, so both can run as separate clusters.

Snapshots of all stores are taken before the first is copied, so that they are close enough in time
to be restored together (`core/cluster/backups.py`), however long the copying takes.
"""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path

from rich.console import Console
from rich.filesize import decimal
from rich.progress import (
    BarColumn,
    DownloadColumn,
    Progress,
    TaskID,
    TextColumn,
    TimeRemainingColumn,
)

from dynamo.core.cluster.backups import BackupInterval
from dynamo.core.cluster.lineage import ID_BYTES
from dynamo.errors import StartupError, StorageError
from dynamo.files.private_files import DIRECTORY_MODE, private_opener
from dynamo.local.cluster_directory import DATA, SHARED
from dynamo.local.discovery import HISTORY, MARKER
from dynamo.process.installation import dynamo_command
from dynamo.storage.disk.backup_file import BACKUP_FILE, encode_backup
from dynamo.storage.disk.directory import (
    ENGINE,
    FORMAT_FILE,
    lock_for_reading,
    other_process_directories,
)
from dynamo.storage.disk.lineage import LINEAGE_FILE, LineageFile, detached_lineage, encode_lineage
from dynamo.storage.disk.lmdb_check import (
    DATA_FILE,
    REMEDY_IN_MANUAL,
    find_damage,
    reason_to_suspect_damage,
    require_intact,
)
from dynamo.storage.disk.lmdb_copy import LmdbSnapshot
from dynamo.storage.disk.lmdb_faults import exit_on_unreadable_page
from dynamo.storage.disk.lmdb_files import is_own_pid_in_use
from dynamo.system.files import fsync_descriptor, sync_directory


def back_up(source: Path, copy: Path, console: Console, *, compact: bool) -> None:
    """Copy the data directory of a node, or the directory of a local cluster.

    Args:
        source: the directory to copy.
        copy: an empty directory, or a new one in an existing directory.
        console: shows the progress.
        compact: leave out unused pages.

    Raises:
        StorageError: it cannot be copied; `copy` is left empty.
    """
    is_cluster = (source / MARKER).exists()
    if not is_cluster and not (source / FORMAT_FILE).exists():
        raise StorageError(f"{source} is not the data directory of a node or a local cluster")
    if any(is_own_pid_in_use(source / node / ENGINE) for node in _nodes_in(source)):
        flags = ["--compact"] if compact else []
        options = ["--data-dir", source, *flags, "--", copy]
        # A process in another container has the store open under our process id, and LMDB cannot
        # tell the two apart. So rerun the backup in a child process, which has another id.
        sys.exit(subprocess.call([*dynamo_command(), "backup", *map(str, options)]))
    try:
        copy.mkdir(DIRECTORY_MODE, exist_ok=True)
        if os.listdir(copy):
            raise StorageError(f"{copy} is not empty; back up to an empty or new directory")
    except OSError as error:
        raise StorageError(f"cannot create a backup in {copy}: {error.strerror}") from error

    def say_unreadable() -> None:
        _empty_directory(copy)
        sys.stderr.write(
            f"Error: cannot copy {source}: the store contains an unreadable page, so it is damaged"
            f" or its disk has failed; {REMEDY_IN_MANUAL}\n"
        )
        sys.stderr.flush()

    try:
        with exit_on_unreadable_page(say_unreadable):
            _copy(source, copy, console, is_cluster=is_cluster, compact=compact)
    except BaseException as error:
        _empty_directory(copy)
        if isinstance(error, OSError):
            raise StorageError(f"cannot copy {source} to {copy}: {error}") from error
        raise
    size = sum(file.stat().st_size for file in copy.rglob(f"{ENGINE}/*"))
    console.print(f"copied {source} to {copy}, {decimal(size)}")


def _empty_directory(directory: Path) -> None:
    for entry in directory.iterdir():
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()


def _nodes_in(source: Path) -> list[Path]:
    """The nodes' data directories in `source` that hold a store, as paths relative to it."""
    further = [path.relative_to(source) for path in other_process_directories(source).values()]
    nodes = [Path(home, DATA) for home in _node_homes_in(source)] or [Path(), *further]
    return [node for node in nodes if (source / node / FORMAT_FILE).exists()]


def _node_homes_in(source: Path) -> list[str]:
    """The directories of the nodes of a local cluster."""
    settings = source.glob("n*/node.toml") if (source / MARKER).exists() else ()
    return [path.parent.name for path in settings]


def _copy(source: Path, copy: Path, console: Console, *, is_cluster: bool, compact: bool) -> None:
    # Nodes without data get a directory too, since `dynamo up` counts the directories.
    for home in _node_homes_in(source):
        (copy / home).mkdir(DIRECTORY_MODE)
    for node in _nodes_in(source):
        _require_current(source / node)
    suspicions = {
        node: reason_to_suspect_damage(source / node / ENGINE) for node in _nodes_in(source)
    }
    made_at_ms = time.time_ns() // 1_000_000
    with ExitStack() as held:
        stores = {node: _snapshot(source / node, held, compact=compact) for node in suspicions}
        _copy_nodes(source, copy, stores, console, made_at_ms)
    # Verify each copy, since a damaged store is copied without any error.
    for node, suspicion in suspicions.items():
        damaged = StorageError(
            f"the store in {source / node / ENGINE} is damaged; {REMEDY_IN_MANUAL}"
        )
        try:
            require_intact(copy / node / ENGINE)
        except StartupError as error:
            raise damaged from error
        if suspicion and find_damage(copy / node / ENGINE / DATA_FILE):
            raise damaged
    if is_cluster:  # copy the marker file last, so that `dynamo up` refuses an unfinished backup
        history = [HISTORY] if (source / HISTORY).exists() else []
        _copy_files(source, copy, [*history, SHARED, MARKER])
    for directory, _, _ in os.walk(copy):
        sync_directory(Path(directory))
    sync_directory(copy.parent)


def _require_current(node: Path) -> None:
    """Raise `StorageError` if the node's cluster has refused this data directory.

    A backup of it would make stale data look new, and could bring deleted keys back.
    """
    lineage = LineageFile(node).read()
    if lineage is not None and lineage.shut_out:
        raise StorageError(
            f"{node} was rejected by its cluster ({lineage.shut_out}), so a backup of it could"
            " resurrect deleted keys; to back it up anyway, run `dynamo detach` on it first"
        )


def _snapshot(node: Path, held: ExitStack, *, compact: bool) -> LmdbSnapshot:
    """A snapshot of a data directory's store, valid until `held` is closed."""
    is_read_only = not os.access(node / ENGINE, os.W_OK)
    if is_read_only:
        try:
            held.enter_context(lock_for_reading(node))
        except BlockingIOError as error:
            raise StorageError(
                f"cannot back up {node} from a read-only mount while the node is running, because"
                " the node could overwrite data during the copy; mount it read-write and run as"
                " the node's user, or stop the node"
            ) from error
    return held.enter_context(LmdbSnapshot(node / ENGINE, compact=compact, is_idle=is_read_only))


def _copy_nodes(
    source: Path, copy: Path, stores: Mapping[Path, LmdbSnapshot], console: Console, made_at_ms: int
) -> None:
    """Copy data directories. `stores` has their paths relative to `source`."""
    bytes_max = sum(store.bytes_max for store in stores.values())
    free_bytes = shutil.disk_usage(copy).free
    if free_bytes < bytes_max:  # refuse before filling a disk that the nodes may use
        raise StorageError(
            f"not enough space in {copy}: {decimal(free_bytes)} free, but the backup may need"
            f" {decimal(bytes_max)}"
        )
    columns = TextColumn("copying"), BarColumn(), DownloadColumn(), TimeRemainingColumn()
    with Progress(*columns, console=console, disable=not console.is_terminal) as bar:
        task = bar.add_task("", total=bytes_max)
        for node, store in stores.items():
            for directory in (*reversed((node / ENGINE).parents), node / ENGINE):
                (copy / directory).mkdir(DIRECTORY_MODE, exist_ok=True)
            _write(
                copy / node / ENGINE / DATA_FILE,
                _with_progress(store.read_data_file_pieces(), bar, task),
            )
            for name, content in store.log.items():
                _write(copy / node / ENGINE / name, [content])
            lineage = detached_lineage(LineageFile(source / node).read(), os.urandom(ID_BYTES))
            _write(copy / node / LINEAGE_FILE, [encode_lineage(lineage)])
            backup = BackupInterval(changed_at_ms=store.changed_at_ms, made_at_ms=made_at_ms)
            _write(copy / node / BACKUP_FILE, [encode_backup(backup)])
            # Copy the format file last, so that a node refuses an unfinished backup. Other files
            # are left out, because they may be logins or keys.
            _copy_files(source / node, copy / node, [FORMAT_FILE])


def _with_progress(chunks: Iterable[bytes], bar: Progress, task: TaskID) -> Iterator[bytes]:
    for chunk in chunks:
        yield chunk
        bar.advance(task, len(chunk))


def _copy_files(source: Path, copy: Path, names: Iterable[str]) -> None:
    for name in names:
        _write(copy / name, [(source / name).read_bytes()])


def _write(path: Path, chunks: Iterable[bytes]) -> None:
    """Create a file and flush it to disk."""
    with open(path, "xb", opener=private_opener) as file:
        file.writelines(chunks)
        file.flush()
        fsync_descriptor(file.fileno())
