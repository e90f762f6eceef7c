"""`dynamo keys --conflicts`: prints the keys that have siblings as they are found."""

import json
import sys
from contextlib import suppress
from typing import Any, Final

import click

from dynamo.client.conflicts import why_no_conflicts
from dynamo.client.errors import Denied
from dynamo.client.paths import Quorum
from dynamo.client.sync_client import SyncBucketClient
from dynamo.commands.printing import as_one_line, escape_unprintable
from dynamo.commands.progress import ProgressLine
from dynamo.core.reports.wording import pluralize
from dynamo.errors import DynamoError

_BAR_COLUMNS: Final = 20


class _ConflictPrinter:
    """Prints keys to standard output, and progress and failures to standard error."""

    def __init__(self, expected_keys: int | None, *, as_json: bool) -> None:
        self.checked = 0
        self.conflicts = 0
        self.unreadable = 0
        self._expected_keys = expected_keys
        self._as_json = as_json
        self._progress = ProgressLine("checking")
        # A JSON item is held back until it is known whether a comma must follow it.
        self._pending_item = ""

    def show_progress(self, checked: int) -> None:
        self.checked = checked
        amount = f"{pluralize(checked, 'key')}, {self.conflicts:,} with conflicts"
        if self._expected_keys:
            done = min(checked / self._expected_keys, 1.0)
            bar = "#" * int(done * _BAR_COLUMNS)
            amount = f"[{bar:<{_BAR_COLUMNS}}] {int(done * 100)}%, {amount}"
        self._progress.show(amount)

    def print_conflict(self, key: str) -> None:
        self.conflicts += 1
        if self._as_json:
            line = f"{self._pending_item}," if self._pending_item else "["
            self._pending_item = f"  {json.dumps(key)}"
        else:
            line = as_one_line(key)
        ProgressLine.print_message(line, err=False)

    def print_failure(self, key: str, error: DynamoError) -> None:
        self.unreadable += 1
        cause = "; ".join([str(error), *getattr(error, "__notes__", ())])
        ProgressLine.print_message(f"cannot read {as_one_line(key)}: {escape_unprintable(cause)}")

    def close_list(self) -> None:
        if self._as_json:
            end = f"{self._pending_item}\n]" if self._pending_item else "[]"
            ProgressLine.print_message(end, err=False)


def print_conflicts(
    bucket: SyncBucketClient[Any],
    *,
    prefix: str | None,
    r: Quorum | None,
    allow_partial: bool,
    timeout_s: float,
    as_json: bool,
) -> None:
    """Print the keys that have siblings, or the reason why the bucket cannot have any.

    Raises:
        DynamoError: the listing failed.
        click.ClickException: some keys could not be read.
    """
    with suppress(Denied):
        if reason := why_no_conflicts(bucket.properties()):
            _ConflictPrinter(None, as_json=as_json).close_list()
            click.echo(f"This bucket cannot have conflicts: {reason}.", err=True)
            return
    expected_keys = None
    if prefix is None and sys.stderr.isatty():
        with suppress(DynamoError):  # the count only scales the progress bar
            expected_keys = bucket.count_keys(timeout_s=timeout_s)
    printer = _ConflictPrinter(expected_keys, as_json=as_json)
    results = bucket.list_conflicts(
        prefix=prefix,
        r=r,
        allow_partial=allow_partial,
        timeout_s=timeout_s,
        on_progress=printer.show_progress,
    )
    try:
        for key, result in results:
            if isinstance(result, DynamoError):
                printer.print_failure(key, result)
            else:
                printer.print_conflict(key)
    finally:
        printer.close_list()
        ProgressLine.clear()
    checked = pluralize(printer.checked - printer.unreadable, "key")
    click.echo(f"checked {checked}: {printer.conflicts:,} with conflicts", err=True)
    if printer.unreadable:
        raise click.ClickException(
            f"{pluralize(printer.unreadable, 'key')} could not be read, so the list may be"
            " incomplete; check `dynamo status`, and try again"
        )
