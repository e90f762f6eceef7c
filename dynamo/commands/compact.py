"""`dynamo compact`: gives the unused space in the store of a stopped node back to the disk."""

from pathlib import Path

import click
from rich.filesize import decimal

from dynamo.errors import StartupError, StorageError
from dynamo.local.cluster_directory import DATA
from dynamo.local.discovery import MARKER
from dynamo.storage.disk.directory import (
    ENGINE,
    FORMAT_FILE,
    lock_directory,
    other_process_directories,
)
from dynamo.storage.disk.lmdb_check import DATA_FILE
from dynamo.storage.disk.lmdb_compact import compact_store


@click.command(
    epilog="\b\nExamples:\n  dynamo compact --data-dir /var/lib/dynamo/n1"
    "\n  dynamo compact --data-dir dynamo-data"
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    required=True,
    help="A node's `data_dir`, or the data directory of `dynamo up`.",
)
def compact(data_dir: Path) -> None:
    """Reclaim unused disk space on a stopped node.

    A node reuses the space freed by deleted and transferred keys, but its data file never shrinks.
    This command rewrites the file, and requires enough free space for a copy of the remaining data.
    It is safe to interrupt.
    """
    homes = sorted(data_dir.glob(f"n*/{DATA}")) if (data_dir / MARKER).exists() else [data_dir]
    homes += other_process_directories(data_dir).values()
    nodes = [node for node in homes if (node / FORMAT_FILE).exists()]
    if not nodes:
        raise StorageError(f"no node data found in {data_dir}; specify a node's data_dir")
    for node in nodes:
        data = node / ENGINE / DATA_FILE
        try:
            with lock_directory(node):
                before_bytes = data.stat().st_size
                compact_store(data.parent)
                after_bytes = data.stat().st_size
        except OSError as error:
            raise StorageError(f"cannot compact {data}: {error.strerror}") from error
        except StartupError as error:
            raise StorageError(f"cannot compact: {error}") from error
        click.echo(f"compacted {node} from {decimal(before_bytes)} to {decimal(after_bytes)}")
