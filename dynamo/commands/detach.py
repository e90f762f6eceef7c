"""`dynamo detach`: makes a copy of a cluster's data independent of its original."""

import os
from contextlib import ExitStack
from pathlib import Path

from rich.console import Console

from dynamo.core.cluster.lineage import ID_BYTES
from dynamo.errors import StorageError
from dynamo.local.cluster_directory import DATA
from dynamo.local.discovery import MARKER
from dynamo.storage.disk.directory import FORMAT_FILE, lock_directory, other_process_directories
from dynamo.storage.disk.lineage import LineageFile, detached_lineage


def detach(data_dir: Path, console: Console) -> None:
    """Detach a copy from its original.

    Args:
        data_dir: the copy of a node's data directory, or of the directory of a local cluster. The
            data directory of one node in a local cluster stands for the whole cluster.
        console: shows the result.

    Raises:
        StartupError: a node is running on it.
        StorageError: it is not such a directory, or cannot be written.
    """
    data_dir = data_dir.absolute()
    if data_dir.name == DATA and (data_dir.parent.parent / MARKER).exists():
        data_dir = data_dir.parent.parent
    is_cluster = (data_dir / MARKER).exists()
    nodes = sorted(data_dir.glob(f"n*/{DATA}")) if is_cluster else [data_dir]
    nodes += other_process_directories(data_dir).values()
    nodes = [node for node in nodes if (node / FORMAT_FILE).exists()]
    if not nodes:
        raise StorageError(f"no node data found in {data_dir}")
    with ExitStack() as idle:
        for node in nodes:  # lock all before changing any
            idle.enter_context(lock_directory(node))
        for node in nodes:
            lineage = LineageFile(node)
            lineage.write(detached_lineage(lineage.read(), os.urandom(ID_BYTES)))
    more = "" if is_cluster else "; detach the copies of the other nodes as well"
    console.print(f"detached {data_dir} from its original cluster{more}", soft_wrap=True)
