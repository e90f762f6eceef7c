"""`dynamo disk`: what a data directory holds, and what would free each part."""

from functools import partial
from pathlib import Path
from typing import Final

import click
from rich.filesize import decimal

from dynamo.commands import key_options as options
from dynamo.commands.data_directories import data_dir_option, find_node_directories
from dynamo.commands.printing import new_table, print_json
from dynamo.core.reports.wording import pluralize
from dynamo.errors import StorageError
from dynamo.storage.disk.lmdb_check import REMEDY_IN_MANUAL
from dynamo.storage.disk.lmdb_faults import exit_on_unreadable_page
from dynamo.storage.disk.usage import DiskContent, measure_usage
from dynamo.terminal.console import plain_console

_FREED_BY: Final = {
    DiskContent.VALUES: "deleting or flushing keys; see `dynamo buckets --sizes`",
    DiskContent.TOMBSTONES: "collection, while all nodes are up; see `dynamo tombstones`",
    DiskContent.HINTS: "delivery, once their targets are up; see `dynamo hints`",
    DiskContent.INDEXES: "deleting keys that have index entries or a TTL",
    DiskContent.HASH_TREES: "deleting keys",
    DiskContent.METADATA: "nothing; the node manages it",
    DiskContent.PAGE_OVERHEAD: "`dynamo compact`, in part",
    DiskContent.FREE_PAGES: "`dynamo compact`; new writes also reuse them",
    DiskContent.PREALLOCATED: "stopping the node; an idle node keeps at most 17 MB",
    DiskContent.LOG: "stopping the node; never delete these files",
    DiskContent.RESERVE: "the node, when its disk is full",
    DiskContent.OTHER_FILES: "removing your own files, or the text logs of `dynamo up`",
    DiskContent.FILE_SYSTEM_SAVINGS: "(compression or sparse files)",
}


@click.command(
    epilog=options.help_examples(
        "dynamo disk --data-dir /var/lib/dynamo", "dynamo disk --data-dir dynamo-data/n1/data"
    )
)
@data_dir_option
@options.as_json
def disk(data_dir: Path, as_json: bool) -> None:
    """Show what uses the space in a data directory.

    Lists each kind of content with its size and what would free it. The sizes add up to the total
    that `du` reports. The nodes can keep running. Like a backup, this reads their entire stores.
    """
    nodes = find_node_directories(data_dir)
    damage = f"Error: a store in {data_dir} has an unreadable page; {REMEDY_IN_MANUAL}"
    try:
        with exit_on_unreadable_page(partial(click.echo, damage, err=True)):
            usage = measure_usage(data_dir, nodes)
    except OSError as error:
        raise StorageError(f"cannot read {error.filename}: {error.strerror}") from error
    if as_json:
        sizes = {f"{content}_bytes": usage[content] for content in DiskContent}
        print_json({"nodes": len(nodes), **sizes, "total_bytes": usage.total()})
        return
    table = new_table("content", "size", "freed by")
    table.columns[1].justify = "right"
    for content in DiskContent:
        if usage[content] or content is not DiskContent.FILE_SYSTEM_SAVINGS:
            sign = "-" if usage[content] < 0 else ""
            size = sign + decimal(abs(usage[content]))
            table.add_row(content.replace("_", " "), size, _FREED_BY[content])
    table.add_row(f"total ({pluralize(len(nodes), 'node')})", decimal(usage.total()))
    console = plain_console()
    console.print(table)
    console.print("Space freed in the store becomes free pages. See docs/operate/disks.md.")
