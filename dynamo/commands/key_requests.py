"""`dynamo locate`, `get`, `put`, `touch` and `delete`: requests for one key.

They use `dynamo.client`, like any application. Siblings, a missing key and a failed condition have
exit statuses of their own, so that scripts notice them.
"""

import asyncio
import base64
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING

import click

from dynamo.client.answers import Json, JsonObject
from dynamo.client.buckets import BucketClient
from dynamo.client.client import Client
from dynamo.client.codecs import as_utf8
from dynamo.client.errors import ConditionFailed, unconfirmed_absence
from dynamo.client.indexes import Indexes
from dynamo.client.inheritance import Inheritance
from dynamo.client.options import PutOptions, StoreOptions
from dynamo.client.paths import Quorum
from dynamo.client.values import Context, Found
from dynamo.commands.bucket_names import is_database_name
from dynamo.commands.printing import ExitStatus, as_one_line, new_table, print_json, print_receipt
from dynamo.core.ids import DEFAULT_BUCKET_TYPE
from dynamo.core.values import Value
from dynamo.errors import DynamoError, QuorumError
from dynamo.shell import shell_command
from dynamo.terminal.options import given_credential_options, typed_connection_options

if TYPE_CHECKING:
    from rich.console import Console

    from dynamo.client.reports import Located, PreferenceListNode

_LOCATE_S_MAX = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyTarget:
    """The key that a command acts on, with the nodes to ask and the request's options.

    Attributes:
        urls: nodes to ask; if one does not answer, the next is tried.
        timeout_s: for the whole command.
        sloppy: whether stand-ins count towards the quorum. If this, `pr` or `pw` is None, the
            bucket's property applies.
    """

    urls: Sequence[str]
    bucket_type: str
    bucket: str
    key: str
    timeout_s: float
    sloppy: bool | None = None
    pr: Quorum | None = None
    pw: Quorum | None = None
    sloppy_condition: bool | None = None
    retry_writes: bool = False

    def new_client(self) -> Client:
        """A new client, to be used with `async with`."""
        return Client(
            self.urls,
            timeout_s=self.timeout_s,
            direct=False,
            retry_writes=self.retry_writes,
            **given_credential_options(),
        )

    def bucket_of(self, client: Client, trace: "Console | None" = None) -> BucketClient:
        """The bucket of the key. Receipts of its requests are printed to `trace`."""
        on_receipt = None if trace is None else partial(print_receipt, trace)
        return client.bucket(self.bucket, bucket_type=self.bucket_type, on_receipt=on_receipt)

    @asynccontextmanager
    async def open_bucket(self, trace: "Console | None" = None) -> AsyncIterator[BucketClient]:
        """Open a client, and yield the key's bucket.

        A `QuorumError` from the block gets notes that say which primaries are unreachable.
        """
        async with self.new_client() as client:
            try:
                yield self.bucket_of(client, trace)
            except QuorumError as error:
                # Skip the notes if this fails: the user may lack the permission to locate a key.
                with suppress(DynamoError, TimeoutError):
                    async with asyncio.timeout(_LOCATE_S_MAX):
                        report = await self.bucket_of(client).locate(self.key)
                    for note in self._missed_quorum_notes(_parse_location(report).primaries):
                        error.add_note(note)
                raise

    def _missed_quorum_notes(self, primaries: Sequence["PreferenceListNode"]) -> Iterator[str]:
        if not (lost := [primary.node for primary in primaries if primary.opinion != "up"]):
            return
        names = ", ".join(primary.node for primary in primaries)
        yield (
            f"The key's primaries are {names}; the node you connected to cannot reach"
            f" {', '.join(lost)}."
        )
        yield (
            "Use --node to connect to a node that can reach more of them, or wait for them to"
            " recover."
        )
        given = {"--strict": self.sloppy is False, "--pr": self.pr, "--pw": self.pw}
        if flags := " and ".join(flag for flag in given if given[flag]):
            yield f"Alternatively, omit {flags} to count stand-ins; reads may then miss writes."


async def locate(target: KeyTarget, console: "Console", *, as_json: bool) -> ExitStatus:
    """Print the key's primaries, and the nodes that stand in when those are unreachable.

    Raises:
        DynamoError: no node answers.
    """
    async with target.new_client() as client:
        report = await target.bucket_of(client).locate(target.key)
    if as_json:
        print_json(report)
        return ExitStatus.DONE
    located = _parse_location(report)
    if located.group is not None:
        console.print(f"group {located.group!r}")
    console.print(f"partition {located.partition}")
    if located.coordinator is not None:
        console.print(f"coordinator {located.coordinator}, term {located.term}")
    table = new_table("node", "role", "HTTP", "status")
    for holder in located.primaries:
        table.add_row(*_row(holder, "primary"))
    for holder in located.stand_ins:
        table.add_row(*_row(holder, "stand-in"))
    console.print(table)
    return ExitStatus.DONE


def _parse_location(report: JsonObject) -> "Located":
    from dynamo.client.reports import Located, parse_report  # most requests do not need it

    return parse_report(report, Located)


def _row(holder: "PreferenceListNode", role: str) -> tuple[str, str, str, str]:
    return holder.node, role, holder.http or "?", holder.opinion


async def get(
    target: KeyTarget,
    *,
    r: Quorum | None,
    as_json: bool,
    allow_partial: bool = False,
    trace: "Console | None" = None,
) -> ExitStatus:
    """Read a key, and print its value unchanged, or all its siblings with their context.

    The receipt, a trace of what each replica did, is printed to `trace`.

    Raises:
        DynamoError: the read failed.
    """
    async with target.open_bucket(trace) as bucket:
        found = await bucket.get(
            target.key, r=r, pr=target.pr, sloppy_quorum=target.sloppy, allow_partial=allow_partial
        )
    if as_json:
        print_json(found_json(found))
    elif not found.values:
        click.echo("not found", err=True)
    elif len(found.siblings) == 1:
        # Only a terminal gets an additional newline; a pipe gets exactly the stored bytes.
        body = found.values[0].body
        click.echo(body, nl=sys.stdout.isatty() and not body.endswith(b"\n"))
        if found.ttl_s is not None:
            click.echo(expiry_text(found.ttl_s), err=True)
    else:
        _print_siblings(target, found)
    return exit_status_of_read(
        len(found.siblings) if found else 0, reached_primary=found.reached_primary
    )


def exit_status_of_read(siblings: int, *, reached_primary: bool) -> ExitStatus:
    """The exit status of a read, after a warning if only stand-ins answered it."""
    if not reached_primary:
        warn_of_stand_ins(has_value=siblings > 0)
    return {0: ExitStatus.NOT_FOUND, 1: ExitStatus.DONE}.get(siblings, ExitStatus.SIBLINGS)


def warn_of_stand_ins(*, has_value: bool) -> None:
    """Warn that a read reached no primary, so its result may be stale."""
    what = "there may be a newer value" if has_value else "the key may still exist"
    click.echo(
        f"only stand-ins responded, because none of the key's primaries could be reached: {what}",
        err=True,
    )


def _print_siblings(target: KeyTarget, found: Found) -> None:
    count = len(found.siblings)
    for number, value in enumerate(found.siblings, start=1):
        what = f"{as_one_line(value.content_type)}, {len(value.body)} bytes"
        what = "deleted" if value.deleted else what
        if (ttl_s := found.ttls_s[number - 1]) is not None and not value.deleted:
            what += f", {expiry_text(ttl_s)}"
        click.echo(f"--- sibling {number} of {count}: {what}")
        if not value.deleted:
            click.echo(value.body, nl=not value.body.endswith(b"\n"))
    print_how_to_resolve(target, count, found.context)


def print_how_to_resolve(target: KeyTarget, count: int, context: Context | None) -> None:
    """Print the command that replaces `count` siblings."""
    click.echo(f"--- {count} concurrent writes; a write with this context replaces them:")
    options = [*typed_connection_options(), "--keep-attributes", "--context", str(context)]
    if target.bucket_type != DEFAULT_BUCKET_TYPE.decode() or is_database_name(target.bucket):
        options += ["--type", target.bucket_type]
    if target.bucket.startswith("-") or target.key.startswith("-"):
        options.append("--")
    click.echo(shell_command("dynamo", "put", *options, target.bucket, target.key, "VALUE"))


def expiry_text(ttl_s: float) -> str:
    """The time left, in its two largest units."""
    minutes, seconds = divmod(int(ttl_s), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return f"expires in {days} d {hours} h"
    if hours:
        return f"expires in {hours} h {minutes} min"
    return f"expires in {minutes} min {seconds} s" if minutes else f"expires in {ttl_s:.1f} s"


def found_json(found: Found) -> dict[str, Json]:
    """A key's state, as `--json` prints it."""
    siblings: list[Json] = list(map(_value_json, found.siblings, found.ttls_s))
    context = None if found.context is None else str(found.context)
    shown: dict[str, Json] = {"context": context, "siblings": siblings}
    if found.etag:
        shown["etag"] = found.etag
    return shown | {"reached_primary": found.reached_primary}


def _value_json(value: Value, ttl_s: float | None) -> Json:
    shown: dict[str, Json] = {"content_type": value.content_type, "deleted": value.deleted}
    shown["meta"] = dict(value.meta)
    if value.indexes:
        shown["indexes"] = [list(entry) for entry in value.indexes]
    if ttl_s is not None:
        shown["ttl_s"] = ttl_s
    try:
        shown["body"] = value.body.decode()
    except UnicodeDecodeError:
        shown["body_base64"] = base64.b64encode(value.body).decode()
    return shown


async def put(
    target: KeyTarget,
    body: bytes,
    *,
    content_type: str,
    is_type_explicit: bool = False,
    keeps_attributes: bool = False,
    context: str | None,
    w: Quorum | None,
    if_match: str | None = None,
    if_absent: bool = False,
    indexes: Indexes | None = None,
    ttl_s: float | None = None,
    ttl_jitter: float | None = None,
    trace: "Console | None" = None,
) -> ExitStatus:
    """Store `body`, and print the receipt to `trace`.

    With `keeps_attributes`, it inherits from the key's values as in `BucketClient.update`.

    Raises:
        DynamoError: the write failed, or its outcome is unknown.
    """
    seen = None if context is None else Context.parse(context)
    async with target.open_bucket(trace) as bucket:
        options = PutOptions(
            w=w,
            dw=w,  # as in `put_options_of_flags`
            pw=target.pw,
            ttl_s=ttl_s,
            ttl_jitter=ttl_jitter,
            sloppy_quorum=target.sloppy,
            sloppy_condition=target.sloppy_condition,
        )
        value = Value(body=body, content_type=content_type)
        if keeps_attributes:
            found = await bucket.get(
                target.key, pr=target.pr, sloppy_quorum=target.sloppy, allow_partial=True
            )
            if not (found or found.reached_primary):  # `put` has no --allow-partial to suggest
                raise unconfirmed_absence()
            if found:
                value = _with_format_of(found, value)
            options["keep"] = "all" if ttl_s is None else "indexes,metadata,links"
        try:
            await bucket.put(
                target.key,
                value,
                content_type=content_type if is_type_explicit else None,
                context=seen,
                if_match=if_match,
                if_none_match=if_absent,
                indexes=indexes,
                **options,
            )
        except ConditionFailed:
            return _exit_for_condition(expects_value=not if_absent and bool(if_match or context))
    return ExitStatus.DONE


def _with_format_of(found: Found, value: Value) -> Value:
    """Give `value` the content type and encoding of a read's newest value."""
    newest = partial(max, key=attrgetter("modified_at_ms"))
    stored = Inheritance(replace(found, resolve=newest)).encode(value.body)
    is_text = value.content_type.endswith("charset=utf-8")
    content_type = as_utf8(stored.content_type) if is_text else stored.content_type
    return replace(value, content_type=content_type, content_encoding=stored.content_encoding)


def put_options_of_flags(
    w: Quorum | None, ttl_s: float | None, ttl_jitter: float | None = None
) -> StoreOptions:
    """The client's write options for a command's flags."""
    # `dw` is set too, since a higher `dw` of the bucket would override `-w`. No durability is lost:
    # replicas acknowledge only what is on disk.
    return StoreOptions(w=w, dw=w, ttl_s=ttl_s, ttl_jitter=ttl_jitter)


async def touch(
    target: KeyTarget, *, ttl_s: float | None, ttl_jitter: float | None, w: Quorum | None
) -> ExitStatus:
    """Change when the key expires.

    Raises:
        DynamoError: the touch failed, or its outcome is unknown.
    """
    async with target.open_bucket() as bucket:
        options = put_options_of_flags(w, ttl_s, ttl_jitter)
        return _exit_for(was_there=await bucket.touch(target.key, **options))


async def delete(
    target: KeyTarget,
    *,
    context: str | None,
    r: Quorum | None,
    w: Quorum | None,
    if_match: str | None = None,
    trace: "Console | None" = None,
) -> ExitStatus:
    """Delete the key, or only what `context` has seen of it, and print the receipt to `trace`.

    Raises:
        DynamoError: the delete failed, or its outcome is unknown.
    """
    seen = None if context is None else Context.parse(context)
    async with target.open_bucket(trace) as bucket:
        try:
            was_there = await bucket.delete(
                target.key,
                context=seen,
                if_match=if_match,
                r=r,
                w=w,
                dw=w,
                pr=target.pr,
                pw=target.pw,
                sloppy_quorum=target.sloppy,
                sloppy_condition=target.sloppy_condition,
            )
        except ConditionFailed:
            return _exit_for_condition(expects_value=True)
    return _exit_for(
        was_there=was_there, otherwise="nothing was deleted" if context else "not found"
    )


def _exit_for_condition(*, expects_value: bool) -> ExitStatus:
    cause = "is missing or its ETag does not match" if expects_value else "already exists"
    click.echo(
        f"nothing was changed: the key {cause}; use `dynamo get --json` to get its ETag for"
        " --if-match",
        err=True,
    )
    return ExitStatus.CONDITION_FAILED


def _exit_for(*, was_there: bool, otherwise: str = "not found") -> ExitStatus:
    if not was_there:
        click.echo(otherwise, err=True)
        return ExitStatus.NOT_FOUND
    return ExitStatus.DONE
