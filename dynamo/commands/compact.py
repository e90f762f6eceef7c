"""`dynamo compact`: gives the unused space in the store of a stopped node back to the disk."""

from pathlib import Path

import click
from rich.filesize import decimal

from dynamo.commands.data_directories import data_dir_option, find_node_directories
from dynamo.errors import StartupError, StorageError
from dynamo.storage.disk.directory import (
    ENGINE,
    lock_directory,
)
from dynamo.storage.disk.lmdb_check import DATA_FILE
from dynamo.storage.disk.lmdb_compact import compact_store
from dynamo.storage.disk.log.log_files import LOG_FILES


@click.command(
    epilog="\b\nExamples:\n  dynamo compact --data-dir /var/lib/dynamo/n1"
    "\n  dynamo compact --data-dir dynamo-data"
)
@data_dir_option
def compact(data_dir: Path) -> None:
    """Reclaim unused disk space on a stopped node.

    A node reuses the space freed by deleted and transferred keys, but its data file never shrinks.
    This command rewrites the file, and requires enough free space for a copy of the remaining data.
    It is safe to interrupt. The new file does not contain the remains of deleted values.
    """
    for node in find_node_directories(data_dir):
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
        if any((data.parent / name).exists() for name in LOG_FILES):
            click.echo(
                f"Warning: {node} was not shut down cleanly, so its log may still contain deleted"
                " values. To erase them, start and stop the node, and compact it again.",
                err=True,
            )
