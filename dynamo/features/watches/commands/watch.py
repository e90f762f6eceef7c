"""`dynamo watch`: prints the changes of keys until Ctrl-C, or until nobody reads its output."""

import asyncio
import signal
import threading
from collections.abc import Coroutine
from contextlib import aclosing
from types import FrameType
from typing import Final

import click

from dynamo.client.buckets import BucketClient
from dynamo.client.client import Client
from dynamo.client.errors import Denied, Refused
from dynamo.client.network.tasks import stop_tasks
from dynamo.client.watches.status import WatchStatus
from dynamo.commands import key_options as options
from dynamo.commands.bucket_names import check_bucket_argument
from dynamo.commands.key_options import help_examples
from dynamo.core.watch_limits import KEYS_MAX
from dynamo.features.watches.commands.watch_lines import JsonLines, ReadableLines
from dynamo.terminal.options import FiniteRange, given_credential_options, with_node_options
from dynamo.terminal.streams import discard_output, has_reader_left, is_output_closed

READER_CHECK_INTERVAL_S: Final = 0.25

_DENIED_ADVICE: Final = (
    "A watch needs the permission to read the bucket and, unless it names its keys, to list them."
    " An administrator can add permissions with `dynamo grant`."
)


@click.command(
    epilog=help_examples(
        "dynamo watch carts",
        "dynamo watch carts ann bob --node n3",
        "dynamo watch todo --prefix list1/ --json",
        "dynamo watch chat --prefix lobby/ --start lobby/2027-01-08",
    )
)
@with_node_options
@options.bucket_type
@click.option(
    "--timeout-s",
    type=FiniteRange(min=0.001),
    default=options.TIMEOUT_S_DEFAULT,
    show_default=True,
    metavar="SECONDS",
    help="Timeout for opening a connection, and for each read. It does not end a running watch.",
)
@click.argument("bucket", callback=check_bucket_argument)
@click.argument("keys", nargs=-1, metavar="[KEY]...")
@options.prefix
@options.group
@click.option("--start", metavar="KEY", help="Include only this key and higher ones.")
@click.option("--end", metavar="KEY", help="Include only this key and lower ones.")
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="Print one JSON object per line, with complete values. An object has either a key and its"
    " state, or the `status` of the watch.",
)
@options.allow_partial_read
def watch(
    urls: list[str],
    bucket_type: str,
    timeout_s: float,
    bucket: str,
    keys: tuple[str, ...],
    prefix: str | None,
    group: str | None,
    start: str | None,
    end: str | None,
    as_json: bool,
    allow_partial: bool,
) -> None:
    """Print keys as they change.

    Prints the current state of each key, and then one line for each new state. Without KEY,
    watches the whole bucket, or the part that --prefix, --group, --start and --end select, which
    requires the permission to list its keys. Writes in quick succession can share one line. Values
    are quoted and escaped, and long ones are shortened.

    Lines that begin with `---` report unreachable nodes, unreadable keys and lost connections. The
    command reconnects automatically, and then prints what has changed in the meantime.

    Exits with status 0 on Ctrl-C, or when the program that reads its output exits.
    """
    if keys and (prefix, group) != (None, None):
        option = "--prefix" if group is None else "--group"
        raise click.UsageError(f"specify either KEY or {option}, but not both")
    if keys and (start, end) != (None, None):
        raise click.UsageError("specify either KEY or --start and --end, but not both")
    if len(keys) > KEYS_MAX:
        raise click.UsageError(f"expected at most {KEYS_MAX} keys, got {len(keys)}; use --prefix")
    if is_output_closed():
        raise click.ClickException("cannot write the output: standard output is closed")
    lines = JsonLines() if as_json else ReadableLines(keys)

    async def run() -> None:
        _release_blocked_output_on_interrupt()
        credentials = given_credential_options()
        async with Client(urls, timeout_s=timeout_s, direct=False, **credentials) as client:
            watched = client.bucket(bucket, bucket_type=bucket_type)
            await _run_while_output_is_read(
                _print_changes(
                    watched, keys, prefix, group, start, end, lines, allow_partial=allow_partial
                )
            )

    try:
        asyncio.run(run())
    except (Denied, Refused) as error:
        if error.status == 403:
            error.add_note(_DENIED_ADVICE)
        raise
    except BrokenPipeError:
        discard_output()
    except KeyboardInterrupt:
        pass


async def _print_changes(
    bucket: BucketClient,
    keys: tuple[str, ...],
    prefix: str | None,
    group: str | None,
    start: str | None,
    end: str | None,
    lines: ReadableLines | JsonLines,
    *,
    allow_partial: bool,
) -> None:
    def print_status(status: WatchStatus) -> None:
        for line in lines.format_status(status):
            click.echo(line)

    if not keys and (prefix, group, start, end) == (None, None, None, None):
        prefix = ""
    changes = bucket.watch(
        keys,
        prefix=prefix,
        group=group,
        start=start,
        end=end,
        on_status=print_status,
        allow_partial=allow_partial,
    )
    async with aclosing(changes):
        async for key, found in changes:
            click.echo(lines.format_change(key, found))


async def _run_while_output_is_read(work: Coroutine[None, None, None]) -> None:
    """Without this check, `dynamo watch b | head -1` would end only at the next change."""
    task = asyncio.create_task(work)
    try:
        while not task.done() and not has_reader_left():
            await asyncio.wait([task], timeout=READER_CHECK_INTERVAL_S)
        if task.done():
            task.result()
    finally:
        await stop_tasks([task])


def _release_blocked_output_on_interrupt() -> None:
    """Make Ctrl-C work while a write waits for a full pipe, which also blocks the event loop."""
    interrupt = signal.getsignal(signal.SIGINT)
    if not callable(interrupt) or threading.current_thread() is not threading.main_thread():
        return

    def discard_and_interrupt(number: int, frame: FrameType | None) -> None:
        discard_output()
        interrupt(number, frame)

    signal.signal(signal.SIGINT, discard_and_interrupt)
    click.get_current_context().call_on_close(
        lambda: signal.signal(signal.SIGINT, signal.default_int_handler)
    )
