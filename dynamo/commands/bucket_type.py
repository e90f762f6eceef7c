"""`dynamo bucket-type`: creates and changes bucket types while the cluster runs, like `riak-admin`.

One node creates a type and gossip spreads it. It can be activated when all nodes know it.
"""

import asyncio
from collections.abc import Coroutine, Sequence
from dataclasses import dataclass

import click

from dynamo.client.answers import JsonObject
from dynamo.client.client import Client
from dynamo.client.errors import Refused
from dynamo.client.reports import parse_report
from dynamo.commands import key_options as options
from dynamo.commands.key_options import help_examples
from dynamo.commands.merging_databases import confirm_merging, databases_to_confirm, yes_option
from dynamo.commands.printing import ExitStatus, print_json
from dynamo.commands.properties_option import (
    allows_unknown,
    explain_refusal,
    parse_properties,
    print_properties,
    refusal_reason_of,
    server_message_of,
)
from dynamo.errors import BadRequest
from dynamo.terminal.options import (
    given_credential_options,
    suggested_command_line,
    with_node_options,
)

ANSWER_S_MAX = 30.0
"""The request timeout. It is long, because an activation waits for all nodes to answer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TypeListEntry:
    """One entry in the list of bucket types."""

    name: str
    active: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class TypeListReply:
    """All bucket types, the default type first."""

    types: tuple[TypeListEntry, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketTypeStatus:
    """The status of a bucket type.

    Attributes:
        created: the type was created at run time, and is not defined in the settings.
        unaware: the nodes that have not confirmed the type, each with the reason.
    """

    name: str
    active: bool
    created: bool
    unaware: dict[str, str]
    props: dict[str, object]


# -- arguments -----------------------------------------------------------------------------------


def _type_name(ctx: click.Context, param: click.Parameter, name: str) -> str:
    """Click callback that refuses names that cannot be part of a URL path."""
    if name in ("", ".", "..") or not name.isprintable():
        raise click.BadParameter(f"{name!r} is not a valid bucket type name")
    return name


_name = click.argument("name", metavar="TYPE", callback=_type_name)


@click.group(
    name="bucket-type",
    epilog="\b\nExamples:\n"
    '  dynamo bucket-type create carts \'{"props":{"n_val":5}}\'\n'
    "  dynamo bucket-type activate carts\n"
    "  curl http://127.0.0.1:8098/types/carts/buckets/b/props",
)
def bucket_type() -> None:
    """Manage bucket types.

    A bucket type defines the default properties of its buckets. A type must be created and then
    activated before it can be used. Activation requires all nodes to be up.
    """


@bucket_type.command(epilog=help_examples("dynamo bucket-type create sessions '{\"n_val\":2}'"))
@with_node_options
@allows_unknown
@_name
@click.argument("properties", callback=parse_properties, default="{}", metavar="[PROPERTIES]")
def create(urls: list[str], allow_unknown: bool, name: str, properties: JsonObject) -> None:
    """Create a bucket type.

    PROPERTIES is a JSON object containing the properties that differ from the defaults, or @FILE to
    read that object from a file. Until a type is activated, you can create it again with different
    properties.
    """
    _run(_create(urls, name, properties, allow_unknown=allow_unknown))


@bucket_type.command(epilog=help_examples("dynamo bucket-type activate sessions"))
@with_node_options
@_name
def activate(urls: list[str], name: str) -> None:
    """Activate a bucket type so that it can be used.

    Every node must confirm that it has received the type. To redefine an active type, remove it
    first.
    """
    _run(_activate(urls, name))


@bucket_type.command(epilog=help_examples("dynamo bucket-type update sessions '{\"r\":1}'"))
@with_node_options
@allows_unknown
@yes_option
@_name
@click.argument("properties", callback=parse_properties)
def update(
    urls: list[str], allow_unknown: bool, yes: bool, name: str, properties: JsonObject
) -> None:
    """Update the properties of an active bucket type.

    PROPERTIES is a JSON object containing the properties to change, or @FILE to read that object
    from a file. The change applies to every bucket of the type that does not override the property.

    Use the type `default` for untyped buckets. You can also update types that are defined in the
    settings file. The update takes precedence over the file and does not require a restart.
    """
    if not yes:
        confirm_merging(databases_to_confirm(urls, name, "", properties))
    _run(_update(urls, name, properties, allow_unknown=allow_unknown))


@bucket_type.command(epilog=help_examples("dynamo bucket-type remove sessions"))
@with_node_options
@_name
def remove(urls: list[str], name: str) -> None:
    """Remove a bucket type that has no keys.

    Every node must confirm that it holds no key of the type. The properties of its buckets are
    removed too, and the name can then be created again.
    """
    _run(_remove(urls, name))


@bucket_type.command(epilog=help_examples("dynamo bucket-type status sessions"))
@with_node_options
@options.as_json
@_name
def status(urls: list[str], as_json: bool, name: str) -> None:
    """Show the status and properties of a bucket type.

    Exits with status 4 if the type does not exist, or 5 if it cannot be activated yet.
    """
    _run(_status(urls, name, as_json=as_json))


@bucket_type.command(name="list", epilog=help_examples("dynamo bucket-type list"))
@with_node_options
@options.as_json
def list_types(urls: list[str], as_json: bool) -> None:
    """List all bucket types and whether they are active."""
    _run(_list(urls, as_json=as_json))


def _run(work: Coroutine[object, object, ExitStatus]) -> None:
    raise SystemExit(asyncio.run(_without_http_status(work)))


async def _without_http_status(work: Coroutine[object, object, ExitStatus]) -> ExitStatus:
    """Run `work`, and remove the HTTP status code from the text of a refusal."""
    try:
        return await work
    except Refused as refused:
        raise BadRequest(explain_refusal(server_message_of(refused))) from refused


# -- requests ------------------------------------------------------------------------------------


async def _create(
    urls: Sequence[str], name: str, properties: JsonObject, *, allow_unknown: bool
) -> ExitStatus:
    async with Client(urls, timeout_s=ANSWER_S_MAX, **given_credential_options()) as client:
        await client.create_bucket_type(name, properties, allow_unknown=allow_unknown)
    click.echo(
        f"{name} created; activate it with"
        f" `{suggested_command_line('bucket-type', 'activate', name)}`"
    )
    return ExitStatus.DONE


async def _activate(urls: Sequence[str], name: str) -> ExitStatus:
    async with Client(urls, timeout_s=ANSWER_S_MAX, **given_credential_options()) as client:
        is_new = await client.activate_bucket_type(name)
    click.echo(f"{name} has been activated" if is_new else f"{name} is already active")
    return ExitStatus.DONE


async def _update(
    urls: Sequence[str], name: str, properties: JsonObject, *, allow_unknown: bool
) -> ExitStatus:
    async with Client(urls, timeout_s=ANSWER_S_MAX, **given_credential_options()) as client:
        try:
            await client.update_bucket_type(name, properties, allow_unknown=allow_unknown)
        except Refused as refused:
            raise BadRequest(f"cannot update {name}: {refusal_reason_of(refused)}") from refused
    click.echo(f"{name} updated")
    return ExitStatus.DONE


async def _remove(urls: Sequence[str], name: str) -> ExitStatus:
    async with Client(urls, timeout_s=ANSWER_S_MAX, **given_credential_options()) as client:
        await client.remove_bucket_type(name)
    click.echo(f"{name} removed")
    return ExitStatus.DONE


async def _status(urls: Sequence[str], name: str, *, as_json: bool) -> ExitStatus:
    async with Client(urls, timeout_s=ANSWER_S_MAX, **given_credential_options()) as client:
        try:
            report = await client.bucket_type(name)
        except Refused as refused:
            if refused.status != 404:
                raise
            click.echo(f"{name} is not an existing bucket type", err=True)
            return ExitStatus.NOT_FOUND
    seen = parse_report(report, BucketTypeStatus)
    if as_json:
        print_json(report)
    else:
        click.echo(_describe(seen))
        click.echo()
        print_properties(seen.props)
    return (
        ExitStatus.DONE
        if seen.active or (seen.created and not seen.unaware)
        else ExitStatus.UNSETTLED
    )


def _describe(seen: BucketTypeStatus) -> str:
    if seen.active:
        return f"{seen.name} is active"
    if not seen.created:
        return f"{seen.name} is defined in the settings file with active = false"
    if not seen.unaware:
        return f"{seen.name} has been created and may be activated"
    nodes = "; ".join(f"{node} ({why})" for node, why in sorted(seen.unaware.items()))
    return (
        f"{seen.name} has been created, but cannot be activated until it has propagated to {nodes}"
    )


async def _list(urls: Sequence[str], *, as_json: bool) -> ExitStatus:
    async with Client(urls, timeout_s=ANSWER_S_MAX, **given_credential_options()) as client:
        report = await client.bucket_types()
    seen = parse_report(report, TypeListReply)
    if as_json:
        print_json(report)
        return ExitStatus.DONE
    for listed in seen.types:
        click.echo(f"{listed.name} ({'active' if listed.active else 'not active'})")
    return ExitStatus.DONE
