"""`dynamo counter`, `set`, `hll` and `map`: read and update data types."""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import click

from dynamo.client.answers import Json
from dynamo.client.datatypes.keys import Fetched
from dynamo.client.datatypes.operations import Increment, Members
from dynamo.client.options import GetOptions
from dynamo.client.paths import Quorum
from dynamo.client.sync_client import SyncBucketClient, SyncClient, SyncMapKey, SyncSetKey
from dynamo.commands import key_options as options
from dynamo.commands.key_options import Command, help_examples
from dynamo.commands.key_requests import (
    KeyTarget,
    expiry_text,
    put_options_of_flags,
    warn_of_stand_ins,
)
from dynamo.commands.printing import ExitStatus, as_one_line, print_json
from dynamo.terminal.options import given_credential_options

_PAGE_MEMBERS = 10_000

_members = click.argument("members", metavar="MEMBER...", nargs=-1, required=True)
_amount = click.argument("amount", type=click.IntRange(min=0), default=1)


def _update_options(command: Command) -> Command:
    return options.key_target_options(options.ttl(options.w(command)))


@contextmanager
def _open_bucket(target: KeyTarget) -> Iterator[SyncBucketClient]:
    with SyncClient(
        target.urls, timeout_s=target.timeout_s, direct=False, **given_credential_options()
    ) as client:
        yield client.bucket(target.bucket, bucket_type=target.bucket_type)


def _command_group(kind: str, summary: str, *uses: str) -> click.Group:
    """Make the command group for one data type, with its `get` subcommand.

    `kind` is the group's name, and also the bucket client's method for that type, such as `set`.
    """
    create = f'dynamo bucket-type create {kind}s \'{{"datatype":"{kind}"}}\''
    group = click.Group(
        kind,
        help=f"{summary}\n\nThe bucket type must have the matching `datatype` property. To delete a"
        " key, use `dynamo delete`.",
        epilog=help_examples(create, f"dynamo bucket-type activate {kind}s", *uses),
    )

    @group.command()
    @options.key_target_options
    @options.r
    @options.as_json
    @options.allow_partial_read
    def get(target: KeyTarget, r: Quorum | None, as_json: bool, allow_partial: bool) -> None:
        """Print the value of a key.

        Exits with status 4 if the key is not found.
        """
        with _open_bucket(target) as bucket:
            key = getattr(bucket, kind)(target.key)
            reading = GetOptions(r=r, allow_partial=allow_partial)
            is_paged = kind in ("set", "map")
            _print(_read_pages(key, reading) if is_paged else key.get(**reading), as_json=as_json)

    return group


def _read_pages(key: SyncSetKey | SyncMapKey, reading: GetOptions) -> Fetched[Any]:
    """Read a set or a map of any size."""
    whole: Fetched[Any] = key.page(max_results=_PAGE_MEMBERS, **reading)
    while whole.continuation is not None:
        page = key.page(whole.continuation, max_results=_PAGE_MEMBERS, **reading)
        whole = replace(
            whole,
            value=whole.value | page.value,
            continuation=page.continuation,
            reached_primary=whole.reached_primary and page.reached_primary,
        )
    return whole


def _print(fetched: Fetched[object], *, as_json: bool) -> None:
    value = _as_json(fetched.value)
    if as_json:
        facts: dict[str, Json] = {"exists": fetched.exists, "ttl_s": fetched.ttl_s}
        print_json({"value": value, **facts, "reached_primary": fetched.reached_primary})
    elif not fetched.exists:
        click.echo("not found", err=True)
    elif isinstance(value, list):
        for member in value:
            click.echo(as_one_line(str(member)))
    else:
        print_json(value)
    if fetched.ttl_s is not None and not as_json:
        click.echo(expiry_text(fetched.ttl_s), err=True)
    if not fetched.reached_primary:
        warn_of_stand_ins(has_value=fetched.exists)
    if not fetched.exists:
        raise SystemExit(ExitStatus.NOT_FOUND)


def _as_json(value: Any) -> Json:  # noqa: ANN401  the value of any data type
    if isinstance(value, dict):
        return {name: _as_json(held) for name, held in value.items()}
    return sorted(value) if isinstance(value, frozenset) else value


# -- counters ------------------------------------------------------------------------------------

counter = _command_group(
    "counter",
    "Read and update counters.",
    "dynamo counter increment --type counters visits home",
    "dynamo counter get --type counters visits home",
)


@counter.command()
@_update_options
@_amount
def increment(target: KeyTarget, ttl_s: float | None, w: Quorum | None, amount: int) -> None:
    """Increment a counter and print its new value.

    AMOUNT defaults to 1.
    """
    with _open_bucket(target) as bucket:
        click.echo(bucket.counter(target.key).increment(amount, **put_options_of_flags(w, ttl_s)))


@counter.command()
@_update_options
@_amount
def decrement(target: KeyTarget, ttl_s: float | None, w: Quorum | None, amount: int) -> None:
    """Decrement a counter and print its new value.

    AMOUNT defaults to 1.
    """
    with _open_bucket(target) as bucket:
        click.echo(bucket.counter(target.key).increment(-amount, **put_options_of_flags(w, ttl_s)))


# -- sets and HyperLogLogs -----------------------------------------------------------------------

set_ = _command_group(
    "set",
    "Read and update sets and grow-only sets (gset).",
    "dynamo set add --type sets carts alice milk bread",
    "dynamo set get --type sets carts alice",
)


@set_.command()
@_update_options
@_members
def add(target: KeyTarget, ttl_s: float | None, w: Quorum | None, members: Sequence[str]) -> None:
    """Add members to a set."""
    with _open_bucket(target) as bucket:
        bucket.set(target.key).add(*members, **put_options_of_flags(w, ttl_s))


@set_.command()
@_update_options
@_members
def remove(
    target: KeyTarget, ttl_s: float | None, w: Quorum | None, members: Sequence[str]
) -> None:
    """Remove members from a set.

    Members that are not in the set are ignored.
    """
    with _open_bucket(target) as bucket:
        bucket.set(target.key).remove(*members, **put_options_of_flags(w, ttl_s))


hll = _command_group(
    "hll",
    "Estimate distinct counts with HyperLogLog.",
    "dynamo hll add --type hlls visitors home alice bob",
    "dynamo hll get --type hlls visitors home",
)


@hll.command(name="add")
@_update_options
@_members
def count(target: KeyTarget, ttl_s: float | None, w: Quorum | None, members: Sequence[str]) -> None:
    """Add members to a HyperLogLog.

    Adding the same member again does not change the estimate.
    """
    with _open_bucket(target) as bucket:
        bucket.hll(target.key).add(*members, **put_options_of_flags(w, ttl_s))


# -- maps ----------------------------------------------------------------------------------------

map_ = _command_group(
    "map",
    "Read and update maps of registers, flags, counters and sets.",
    "dynamo map update --type maps users alice --assign address.city Oslo --increment visits 1",
    "dynamo map get --type maps users alice",
)


@map_.command()
@_update_options
@click.option("--assign", nargs=2, multiple=True, metavar="FIELD TEXT", help="Set a register.")
@click.option("--enable", multiple=True, metavar="FIELD", help="Set a flag to true.")
@click.option("--disable", multiple=True, metavar="FIELD", help="Set a flag to false.")
@click.option(
    "--increment",
    type=(str, int),
    multiple=True,
    metavar="FIELD N",
    help="Increment a counter by N.",
)
@click.option(
    "--add", nargs=2, multiple=True, metavar="FIELD MEMBER", help="Add a member to a set."
)
@click.option(
    "--remove", nargs=2, multiple=True, metavar="FIELD MEMBER", help="Remove a member from a set."
)
@click.option("--delete", multiple=True, metavar="FIELD", help="Remove a field.")
def update(
    target: KeyTarget, ttl_s: float | None, w: Quorum | None, **given: Sequence[Any]
) -> None:
    r"""Update the fields of a map atomically.

    Each option can be repeated. Use a dotted name such as `address.city` for a field of a nested
    map, and `\.` for a dot within a name.
    """
    changes = _nest_changes(_map_changes(given))
    if not changes:
        raise click.UsageError("specify at least one change, such as --assign FIELD TEXT")
    with _open_bucket(target) as bucket:
        bucket.map(target.key).update(changes, **put_options_of_flags(w, ttl_s))


def _map_changes(given: dict[str, Sequence[Any]]) -> Iterator[tuple[str, object]]:
    yield from given["assign"]
    for option, change in (("enable", True), ("disable", False), ("delete", None)):
        yield from ((field, change) for field in given[option])
    yield from ((field, Increment(by)) for field, by in given["increment"])
    for field in dict([*given["add"], *given["remove"]]):
        added = [member for name, member in given["add"] if name == field]
        removed = [member for name, member in given["remove"] if name == field]
        yield field, Members(add=added, remove=removed)


def _nest_changes(changes: Iterator[tuple[str, object]]) -> dict[str, Any]:
    root: dict[str, Any] = {}
    for field, change in changes:
        *outer, name = (part.replace(r"\.", ".") for part in re.split(r"(?<!\\)\.", field))
        inside: object = root
        for step in outer:
            inside = inside.setdefault(step, {}) if isinstance(inside, dict) else None
        if not isinstance(inside, dict) or name in inside:
            raise click.UsageError(
                f"field {field!r} is changed more than once; use separate commands"
            )
        inside[name] = change
    return root
