"""`dynamo get --clocks`: the siblings of a key with their dots, and its vector clock."""

from typing import Final

import click
from rich.console import Console

from dynamo.client.misses import unconfirmed_miss_error
from dynamo.client.paths import Quorum
from dynamo.client.reports import parse_report
from dynamo.client.values import Context
from dynamo.commands.key_requests import KeyTarget, exit_status_of_read, print_how_to_resolve
from dynamo.commands.printing import (
    ExitStatus,
    as_one_line,
    escape_unprintable,
    new_table,
    print_json,
)
from dynamo.core.reports.key_clocks import KeyClocks
from dynamo.core.reports.key_copies import Sibling
from dynamo.terminal.console import plain_console

_SHOWN_CHARS_MAX: Final = 60


async def get_clocks(
    target: KeyTarget,
    *,
    r: Quorum | None,
    as_json: bool,
    allow_partial: bool = False,
    trace: Console | None = None,
) -> ExitStatus:
    """Read a key, and print its siblings with their dots, and its vector clock.

    Raises:
        DynamoError: the read failed.
    """
    async with target.open_bucket(trace) as bucket:
        report = await bucket.clocks(target.key, r=r, pr=target.pr, sloppy_quorum=target.sloppy)
    seen = parse_report(report, KeyClocks)
    if not (seen.values or seen.reached_primary or allow_partial):
        raise unconfirmed_miss_error()
    if as_json:
        print_json(report)
    else:
        if seen.clock:
            _print(seen)
        if not seen.values:
            click.echo("not found", err=True)
        elif seen.values > 1:
            print_how_to_resolve(target, seen.values, Context(seen.context or b""))
    return exit_status_of_read(seen.values, reached_primary=seen.reached_primary)


def _print(seen: KeyClocks) -> None:
    console = plain_console()
    table = new_table("value", "dot", "")
    for sibling in seen.siblings:
        is_part = sibling.datatype and len(seen.siblings) > 1
        note = f"merged into one {sibling.datatype}" if is_part else ""
        table.add_row(*_cells(sibling), "expired" if sibling.expires_in_ms == 0 else note)
    for sibling in seen.hidden:
        table.add_row(*_cells(sibling), "hidden: a newer concurrent write wins")
    for line in console.render_lines(table, pad=False):
        console.print("".join(segment.text for segment in line).rstrip())
    shared = ", shared by all siblings" if table.row_count > 1 else ""
    console.print(escape_unprintable(f"vector clock [{', '.join(map(str, seen.clock))}]{shared}"))


def _cells(sibling: Sibling) -> tuple[str, str]:
    text = sibling.body.decode(errors="backslashreplace")
    shown = "(tombstone)" if sibling.deleted else as_one_line(text[:_SHOWN_CHARS_MAX]) or '""'
    if sibling.members is not None:
        shown = f"({sibling.members:,} members)"
    elif len(text) > _SHOWN_CHARS_MAX or len(sibling.body) < sibling.size_bytes:
        shown += f"... ({sibling.size_bytes:,} bytes)"
    return shown, escape_unprintable(str(sibling.named_dot))
