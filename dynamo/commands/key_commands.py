"""The arguments and help of `dynamo get`, `put`, `touch`, `delete` and `locate`."""

import asyncio
import sys
from typing import BinaryIO

import click
from rich.console import Console

from dynamo.client.paths import Quorum
from dynamo.commands import key_options as options
from dynamo.commands import key_requests
from dynamo.commands.clocks import get_clocks
from dynamo.commands.key_options import help_examples
from dynamo.commands.key_requests import KeyTarget
from dynamo.commands.value_input import guess_content_type, read_value
from dynamo.terminal.console import plain_console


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
@click.option("--clocks", is_flag=True, help="Show each sibling's dot, and the vector clock.")
@options.trace
@options.as_json
def get(
    target: KeyTarget, r: Quorum | None, clocks: bool, trace: Console | None, as_json: bool
) -> None:
    """Print the value of a key.

    Prints the value of KEY in BUCKET: unchanged to a pipe or a file, and with control characters
    escaped to a terminal. If it expires, the time left goes to standard error.

    If concurrent writes left siblings, prints all of them and the context that a write needs to
    replace them; the exit status is 3. If there is no value, it is 4.
    """
    read = get_clocks if clocks else key_requests.get
    raise SystemExit(asyncio.run(read(target, r=r, as_json=as_json, trace=trace)))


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
@click.option("--file", type=click.File("rb"), help="Store the content of this file.")
@click.option(
    "--content-type",
    metavar="TYPE",
    help="Default: by the file's name, text/plain for VALUE, else application/octet-stream.",
)
@options.index_option(
    "An entry for `dynamo keys --index`; FIELD ends in _bin or _int. Can be repeated."
)
@options.ttl
@options.ttl_jitter
@options.context
@options.if_match
@click.option("--if-absent", is_flag=True, help="Only if the key has no value.")
@options.w
@options.pw
@options.strict
@options.trace
def put(
    target: KeyTarget,
    value: str | None,
    file: BinaryIO | None,
    content_type: str | None,
    indexes: options.Entries,
    ttl_s: float | None,
    ttl_jitter: float | None,
    context: str | None,
    if_match: str | None,
    if_absent: bool,
    w: Quorum | None,
    trace: Console | None,
) -> None:
    """Store a value under a key.

    Stores VALUE, standard input (`-`), or a file under KEY in BUCKET.

    Without a context, the write is concurrent with existing values. In a bucket that keeps
    siblings, it becomes another sibling. In a consistent bucket, a write needs the key's current
    context or ETag, or else only creates the key.

    The exit status is 7 if a condition does not hold, and then nothing is changed.
    """
    if if_absent and if_match is not None:
        raise click.UsageError("give either --if-match or --if-absent")
    if value == "-" and file is None:
        body, guessed = read_value(sys.stdin.buffer), None
    elif value is not None and file is None:
        body, guessed = value.encode("utf-8", "surrogateescape"), "text/plain; charset=utf-8"
    elif value is None and file is not None:
        body, guessed = read_value(file), guess_content_type(file.name)
    else:
        raise click.UsageError("give either VALUE (`-` for standard input) or --file")
    work = key_requests.put(
        target,
        body,
        content_type=content_type or guessed or "application/octet-stream",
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
    """Change when a key expires.

    The value of KEY in BUCKET stays as it is. The exit status is 4 if there is none.
    """
    raise SystemExit(
        asyncio.run(key_requests.touch(target, ttl_s=ttl_s, ttl_jitter=ttl_jitter, w=w))
    )


@click.command(epilog=help_examples("dynamo delete fruit apple"))
@options.key_target_options
@options.context
@options.if_match
@options.r
@options.w
@options.pr
@options.pw
@options.strict
@options.trace
def delete(
    target: KeyTarget,
    context: str | None,
    if_match: str | None,
    r: Quorum | None,
    w: Quorum | None,
    trace: Console | None,
) -> None:
    """Delete a key.

    Without --context, reads KEY from -r replicas and deletes the values that it finds. The deletion
    must be acknowledged by -w replicas.

    In a bucket that keeps siblings (allow_mult), --context deletes only the values that the context
    covers. In a consistent bucket, the context must be current. In any other bucket, including an
    untyped bucket with default properties, newer values are deleted too; use --if-match to prevent
    this.

    Exits with status 4 if the key had no value, or 7 if a condition failed.
    """
    work = key_requests.delete(target, context=context, if_match=if_match, r=r, w=w, trace=trace)
    raise SystemExit(asyncio.run(work))


@click.command(epilog=help_examples("dynamo locate fruit apple"))
@options.key_target_options
@options.as_json
def locate(target: KeyTarget, as_json: bool) -> None:
    """Show which nodes hold a key.

    Lists the primaries of KEY in BUCKET, then the nodes that can stand in for them.
    """
    raise SystemExit(asyncio.run(key_requests.locate(target, plain_console(), as_json=as_json)))
