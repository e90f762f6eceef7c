"""`dynamo bucket count --prefix` and `dynamo bucket flush --prefix`."""

from typing import Any, Final

import click

from dynamo.client.bucket_requests import LISTING_S
from dynamo.client.bulk.prefixes import IncompleteDeletion, PrefixDeletion, PrefixSize
from dynamo.client.sync_client import SyncBucketClient
from dynamo.commands.printing import as_one_line, escape_unprintable
from dynamo.commands.progress import ProgressLine
from dynamo.core.reports.wording import pluralize
from dynamo.errors import DynamoError

_PREVIEW_KEYS: Final = 5


def measure_with_progress(
    bucket: SyncBucketClient[Any], prefix: str, timeout_s: float, *, allow_partial: bool = False
) -> PrefixSize:
    """Count and measure the keys that start with `prefix`."""
    line = ProgressLine("counting")
    try:
        return bucket.measure_prefix(
            prefix,
            timeout_s=timeout_s,
            allow_partial=allow_partial,
            on_progress=lambda size: line.show(pluralize(size.keys, "key")),
        )
    finally:
        line.clear()


def describe_size(size: PrefixSize) -> str:
    """The number of keys and their size, with what that size covers."""
    text = (
        f"{pluralize(size.keys, 'key')}, {pluralize(size.size_bytes, 'byte')} of names and values"
    )
    if size.unmeasured:
        text += f", excluding the members of {pluralize(size.unmeasured, 'large collection')}"
    return text


def print_preview(bucket: SyncBucketClient[Any], prefix: str) -> int:
    """Print the size and first names of the keys that start with `prefix`. Return their count."""
    size = measure_with_progress(bucket, prefix, LISTING_S)
    click.echo(describe_size(size))
    if size.keys:
        for key, _ in bucket.range(prefix=prefix, limit=_PREVIEW_KEYS, timeout_s=LISTING_S):
            click.echo(f"  {as_one_line(key)}")
    if size.keys > _PREVIEW_KEYS:
        click.echo(f"  ... and {size.keys - _PREVIEW_KEYS:,} more")
    return size.keys


def delete_with_progress(bucket: SyncBucketClient[Any], prefix: str, expected_keys: int) -> None:
    """Delete the keys that start with `prefix`. Raises `click.ClickException` if any remain."""
    line = ProgressLine("deleting", expected_keys)
    done = PrefixDeletion()

    def show_progress(progress: PrefixDeletion) -> None:
        nonlocal done
        done = progress
        line.update(min(done.deleted + done.changed + done.failed, expected_keys), done.deleted)

    def print_remaining(key: str, error: DynamoError | None) -> None:
        reason = escape_unprintable(str(error or "it was written concurrently"))
        line.print_message(f"cannot delete {as_one_line(key)}: {reason}")

    problem = None
    try:
        bucket.delete_prefix(prefix, on_progress=show_progress, on_remaining=print_remaining)
    except IncompleteDeletion as error:
        problem = escape_unprintable(str(error))
    except KeyboardInterrupt:
        problem = "interrupted; the count omits any deletes that were in progress"
    finally:
        line.clear()
    summary = f"deleted {pluralize(done.deleted, 'key')}"
    if done.changed or done.failed:
        summary += f"; {done.changed:,} written concurrently, {done.failed:,} failed"
    click.echo(summary)
    if problem or done.changed:
        problem = problem or "another client is writing these keys"
        raise click.ClickException(
            f"{problem}\nRun the command again to delete the remaining keys."
        )
