"""Finds the nodes in the directory that `dynamo compact` or `dynamo disk` is given."""

from pathlib import Path

import click

from dynamo.errors import StorageError
from dynamo.local.cluster_directory import DATA
from dynamo.local.discovery import MARKER
from dynamo.storage.disk.directory import FORMAT_FILE, other_process_directories

data_dir_option = click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    required=True,
    help="A node's `data_dir`, or the data directory of `dynamo up`.",
)


def find_node_directories(data_dir: Path) -> list[Path]:
    """The data directories of a local cluster's nodes, or of a node and its further processes.

    Raises:
        StorageError: there is none, or the directory cannot be read.
    """
    try:
        homes = sorted(data_dir.glob(f"n*/{DATA}")) if (data_dir / MARKER).exists() else [data_dir]
        homes += other_process_directories(data_dir).values()
        nodes = [node for node in homes if (node / FORMAT_FILE).exists()]
    except PermissionError as error:
        raise StorageError(
            f"cannot read {data_dir}: {error.strerror}; run this command as the node's user"
        ) from error
    if not nodes:
        raise StorageError(f"no node data found in {data_dir}; specify a node's data_dir")
    return nodes
