"""The arguments and help of `dynamo get`, `put`, `touch`, `delete` and `locate`."""

import asyncio
import sys
from typing import TYPE_CHECKING, BinaryIO

import click

from dynamo.client.paths import Quorum
from dynamo.commands import key_options as options
from dynamo.commands import key_requests
from dynamo.commands.key_options import help_examples
from dynamo.commands.key_requests import KeyTarget
from dynamo.commands.value_input import guess_content_type, read_value
from dynamo.terminal.console import plain_console

if TYPE_CHECKING:
    from rich.console import Console


@click.command(
    epilog=help_examples(
        "dynamo get fruit apple",
        "dynamo get carts ann --node n3 --strict --clocks",
        "dynamo get --type carts -r all carts alice --json",
    )
)
@options.key_target_options
@options.r
@options.pr
@options.strict
@click.option("--clocks", is_flag=True, help="Show each sibling's dot and the key's vector clock.")
@options.trace
@options.as_json
@options.allow_partial_read
def get(
    target: KeyTarget,
    r: Quorum | None,
    allow_partial: bool,
    clocks: bool,
    trace: "Console | None",
    as_json: bool,
) -> None:
    """Print the value of a key.

    The value is written unchanged to a pipe or file. On a terminal, control characters are escaped.
    If the value has a TTL, the remaining time is printed to standard error.

    If concurrent writes have created siblings, prints all of them, along with the context needed to
    replace them, and exits with status 3. Exits with status 4 if the key is not found.
    """
    read = key_requests.get
    if clocks:
        from dynamo.commands.clocks import get_clocks

        read = get_clocks
    raise SystemExit(
        asyncio.run(read(target, r=r, as_json=as_json, allow_partial=allow_partial, trace=trace))
    )


@click.command(
    epilog=help_examples(
        "dynamo put fruit apple red",
        "dynamo put sessions s1 alice --ttl 30m --index user_bin=alice",
        "dynamo put users ann ann@example.org --if-absent",
        "dynamo put pictures apple --file apple.png",
        "echo red | dynamo put fruit apple -",
    )
)
@options.key_target_options
@click.argument("value", required=False)
@click.option(
    "--file", type=click.File("rb"), metavar="FILE", help="Read the value from this file."
)
@click.option(
    "--content-type",
    metavar="TYPE",
    help="Media type of the value. Defaults to text/plain for VALUE, a type guessed from the file"
    " name for --file, and application/octet-stream otherwise.",
)
@options.index_option(
    "Add a secondary index entry, which `dynamo keys --index` can query. FIELD must end in _bin or"
    " _int. Can be repeated."
)
@options.ttl
@options.ttl_jitter
@click.option(
    "--keep-attributes",
    "keeps_attributes",
    is_flag=True,
    help="Keep the content type, metadata, index entries and expiry of the replaced values,"
    " except those that other options set. Siblings pass on the latest expiry.",
)
@options.context
@options.if_match
@click.option("--if-absent", is_flag=True, help="Succeed only if the key does not have a value.")
@options.sloppy_condition
@options.w
@options.pw
@options.strict
@options.retry_writes
@options.trace
def put(
    target: KeyTarget,
    value: str | None,
    file: BinaryIO | None,
    content_type: str | None,
    indexes: options.Entries,
    ttl_s: float | None,
    ttl_jitter: float | None,
    keeps_attributes: bool,
    context: str | None,
    if_match: str | None,
    if_absent: bool,
    w: Quorum | None,
    trace: "Console | None",
) -> None:
    """Store a value under a key.

    Specify the value as VALUE, as `-` to read standard input, or with --file.

    By default, a write with --context replaces only the values that were read with that context,
    and any other value remains as a sibling. A write without --context replaces the current values,
    but adds a sibling in a bucket with allow_mult=true. In a consistent bucket, overwriting a key
    requires its current context or ETag; without one, the write succeeds only if the key does not
    exist.

    If a condition fails, nothing is changed and the command exits with status 7.
    """
    if if_absent and if_match is not None:
        raise click.UsageError("--if-match cannot be combined with --if-absent")
    if value == "-" and file is None:
        body = read_value(sys.stdin.buffer)
        guessed = None
    elif value is not None and file is None:
        body = value.encode("utf-8", "surrogateescape")
        guessed = "text/plain; charset=utf-8"
    elif value is None and file is not None:
        body = read_value(file)
        guessed = guess_content_type(file.name)
    else:
        raise click.UsageError("specify either VALUE (`-` for standard input) or --file")
    work = key_requests.put(
        target,
        body,
        content_type=content_type or guessed or "application/octet-stream",
        is_type_explicit=bool(content_type),
        keeps_attributes=keeps_attributes,
        indexes=indexes,
        ttl_s=ttl_s,
        ttl_jitter=ttl_jitter,
        context=context,
        if_match=if_match,
        if_absent=if_absent,
        w=w,
        trace=trace,
    )
    raise SystemExit(asyncio.run(work))


@click.command(epilog=help_examples("dynamo touch sessions s1 --ttl 30m"))
@options.key_target_options
@options.ttl
@options.ttl_jitter
@options.w
def touch(
    target: KeyTarget, ttl_s: float | None, ttl_jitter: float | None, w: Quorum | None
) -> None:
    """Change the TTL of a key.

    The value is not modified. Exits with status 4 if the key is not found.
    """
    raise SystemExit(
        asyncio.run(key_requests.touch(target, ttl_s=ttl_s, ttl_jitter=ttl_jitter, w=w))
    )


@click.command(epilog=help_examples("dynamo delete fruit apple"))
@options.key_target_options
@options.context
@options.if_match
@options.sloppy_condition
@options.r
@options.w
@options.pr
@options.pw
@options.strict
@options.retry_writes
@options.trace
def delete(
    target: KeyTarget,
    context: str | None,
    if_match: str | None,
    r: Quorum | None,
    w: Quorum | None,
    trace: "Console | None",
) -> None:
    """Delete a key.

    Without --context, reads KEY from -r replicas and deletes the values that it finds. The deletion
    must be acknowledged by -w replicas.

    With --context, only the values that the context covers are deleted. In a consistent bucket, the
    context must be current. If `dynamo bucket show` reports the conflict_policy latest or
    last_write_wins, newer values are deleted too; use --if-match to prevent this.

    Exits with status 7 if a condition fails. Exits with status 4 if the key is not found or, with
    --context, if the context is that of a missing key.
    """
    work = key_requests.delete(target, context=context, if_match=if_match, r=r, w=w, trace=trace)
    raise SystemExit(asyncio.run(work))


@click.command(epilog=help_examples("dynamo locate fruit apple"))
@options.key_target_options
@options.as_json
def locate(target: KeyTarget, as_json: bool) -> None:
    """Show which nodes store a key.

    Lists the key's primaries, followed by the stand-ins (fallback nodes) that are used when a
    primary is unreachable. If the bucket's type has a group_separator, also shows the key's group.
    """
    raise SystemExit(asyncio.run(key_requests.locate(target, plain_console(), as_json=as_json)))
