"""`dynamo region`: links clusters as regions, shares buckets, and shows how far each is behind."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import BinaryIO, Final, TypeVar

import click
import msgspec

from dynamo.client.client import Client
from dynamo.client.errors import Denied
from dynamo.client.regions import RegionAdmin
from dynamo.commands.bucket_names import require_unambiguous_bucket
from dynamo.commands.key_options import as_json, help_examples
from dynamo.commands.merging_databases import confirm_merging, databases_to_confirm
from dynamo.commands.printing import ExitStatus, escape_unprintable, print_json
from dynamo.core.regions.changes import conditional_takeover_warning, unshare_warning
from dynamo.core.regions.region_config import Card, Deletes
from dynamo.core.reports.regions import Regions
from dynamo.features.regions.commands.region_options import (
    validate_region_name,
    validate_region_names,
)
from dynamo.features.regions.commands.region_status import (
    print_region_status,
    region_problem_messages,
    warn_of_delete_policy_mismatch,
)
from dynamo.files.text_files import NotTextError, read_text
from dynamo.terminal.options import (
    given_credential_options,
    with_connection_options,
    with_node_options,
)

TIMEOUT_S: Final = 60.0
CARD_BYTES_MAX: Final = 64 * 1024

_T = TypeVar("_T")


def _not_empty(_ctx: click.Context, _param: click.Parameter, name: str | None) -> str:
    """Refuse an empty name, so that an unset shell variable cannot share a whole bucket type."""
    if name == "":
        raise click.BadParameter("must not be empty; specify a name or omit the option")
    return name or ""


_type = click.option(
    "--type",
    "bucket_type",
    callback=_not_empty,
    metavar="TYPE",
    help="Bucket type.  [default: default]",
)
_bucket = click.option(
    "--bucket",
    callback=_not_empty,
    metavar="BUCKET",
    help="Apply to this bucket only, instead of all buckets of the type.",
)
_channels = click.option(
    "--channels",
    "prefix",
    callback=_not_empty,
    metavar="PREFIX",
    help="Apply to the Redis channels that start with this prefix, instead of to buckets.",
)
_yes = click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
_other = click.argument("name", callback=validate_region_name)


@click.group(epilog=help_examples("dynamo region status"))
def region() -> None:
    """Manage active-active replication between clusters.

    Each subcommand affects only the region that it connects to, so most must be run once in every
    region. Changes require administrator credentials, even if authentication is disabled. On a
    node's machine, you can pass that node's settings file with --config instead.
    """


def _ask(urls: Sequence[str], request: Callable[[RegionAdmin], Awaitable[_T]]) -> _T:
    async def asked() -> _T:
        async with Client(urls, timeout_s=TIMEOUT_S, **given_credential_options()) as client:
            return await request(client.regions)

    try:
        return asyncio.run(asked())
    except Denied as error:
        if error.status != 401:
            raise
        raise click.ClickException(
            f"{error}\nChanging regions requires an administrator, even when authentication is"
            " off. On a node's machine, pass --config with the node's settings file."
        ) from error


def _confirm_change(
    urls: Sequence[str], name: str, among: Sequence[str], claims: str = ""
) -> set[str]:
    """On a terminal, ask before a change of sharing that may be irreversible.

    Returns what was confirmed: any of "leaving", "takeover" and "merging".
    """
    if not (sys.stdin and sys.stdin.isatty()):
        return set()
    report = _ask(urls, RegionAdmin.status)
    here = report.name
    risks = {}
    for before in (share for share in report.shares if share.name == name):
        if left := [region for region in before.among if region not in (here, *among)]:
            risk = unshare_warning(name, here, left, is_ended=not among)
            risks["leaving"] = f"{risk} Stop replicating {name} to {' and '.join(left)}?"
        paused = [
            region.name
            for region in report.regions
            if region.state == "paused" and region.name in among
        ]
        if paused and before.claims != claims == here:
            risks["takeover"] = f"{conditional_takeover_warning(paused)} Take over the claims?"
    for question in risks.values():
        click.confirm(escape_unprintable(question), abort=True)
    bucket_type, _, bucket = name.partition("/")
    shared = {share.name for share in report.shares}
    if among and bucket_type not in shared:
        ordered = databases_to_confirm(urls, bucket_type, bucket)
        if confirm_merging(each for each in ordered if f"{bucket_type}/{each}" not in shared):
            return {*risks, "merging"}
    return set(risks)


def _warn(report: Regions, confirmed: set[str]) -> None:
    if report.warning and confirmed.isdisjoint({"leaving", "merging"}):
        click.echo(f"Warning: {escape_unprintable(report.warning)}", err=True)


@region.command(epilog=help_examples("dynamo region card eu > eu.card"))
@with_node_options
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="HOST:PORT",
    help="Address at which other regions can reach a link_port, if it differs from the addresses"
    " that the nodes advertise. Can be specified up to 8 times.",
)
@click.argument("name", callback=validate_region_name)
def card(urls: list[str], addresses: tuple[str, ...], name: str) -> None:
    """Set this cluster's region name and print its card.

    A card contains the region's name, CA certificate and addresses, and no secrets. Pass it to
    `dynamo region add` in the other regions.
    """
    print_json(msgspec.to_builtins(_ask(urls, lambda regions: regions.card(name, addresses))))


@region.command(epilog=help_examples("dynamo region add us.card"))
@with_node_options
@click.argument("file", type=click.File("rb"))
def add(urls: list[str], file: BinaryIO) -> None:
    """Link to another region using its card.

    FILE is the output of `dynamo region card` in that region. Adding a newer card for a linked
    region updates its addresses.
    """
    try:
        theirs = msgspec.json.decode(read_text(file, CARD_BYTES_MAX), type=Card)
    except (msgspec.DecodeError, RecursionError, NotTextError) as error:
        why = f"not a valid region card ({error!s:.100}); create one with `dynamo region card`"
        raise click.ClickException(why) from error
    here = _ask(urls, lambda regions: regions.add(theirs)).name
    click.echo(
        f"added {theirs.name} to {here}; the link becomes active once {theirs.name} has also added"
        f" {here}"
    )


def _shared_bucket_type(bucket_type: str, bucket: str) -> str:
    if not (bucket_type or bucket):
        raise click.UsageError("specify --type, --bucket or both, or --channels")
    require_unambiguous_bucket(bucket)
    return bucket_type or "default"


def _share_channels(urls: Sequence[str], prefix: str, among: Sequence[str], *rest: object) -> None:
    if any(rest):
        raise click.UsageError(
            "--channels cannot be combined with --type, --bucket, --claims or --deletes"
        )
    here = _ask(urls, lambda regions: regions.share_channels(prefix, among=among)).name
    others = ", ".join(name for name in among if name != here) or "no other region"
    click.echo(f"{here} replicates these channels to {others}; run this command in every region")


def _share_name(bucket_type: str, bucket: str) -> str:
    return "/".join(filter(None, (bucket_type, bucket)))


@region.command(
    epilog=help_examples(
        "dynamo region share --type carts --among eu,us",
        "dynamo region share --type redis --bucket 0 --among eu,us --claims each --deletes win",
        "dynamo region share --channels socket.io --among eu,us",
    )
)
@with_node_options
@_type
@_bucket
@_channels
@click.option(
    "--among",
    required=True,
    callback=validate_region_names,
    metavar="NAMES",
    help="Comma-separated list of all participating regions.",
)
@click.option(
    "--claims",
    default="",
    metavar="REGION|each",
    help="Region that handles conditional writes (claims) such as SET NX; the other regions reject"
    " them. With `each`, every region handles them independently. Required for Redis"
    " databases.",
)
@click.option(
    "--deletes",
    type=click.Choice(["lose", "win"]),
    help="Whether a delete in this region wins or loses against concurrent updates to the deleted"
    " data. Required when a Redis database is first shared."
    "  [default: the current setting, or lose]",
)
@_yes
def share(
    urls: list[str],
    bucket_type: str,
    bucket: str,
    prefix: str,
    among: list[str],
    claims: str,
    deletes: Deletes | None,
    yes: bool,
) -> None:
    """Set which regions replicate a bucket, bucket type or channels.

    Run this command in each of the regions, starting with the one that has the data. In the other
    regions, the bucket must be empty, and it responds with 503 until the initial sync is complete.

    On a terminal, the command prompts for confirmation before a Redis database loses its
    transactions, and before it drops a region or takes over the claims of a paused region. In a
    script, the first two print a warning, and taking over claims requires --yes.
    """
    if prefix:
        _share_channels(urls, prefix, among, bucket_type, bucket, claims, deletes)
        return
    named = _shared_bucket_type(bucket_type, bucket)
    confirmed = (
        {"takeover"} if yes else _confirm_change(urls, _share_name(named, bucket), among, claims)
    )
    report = _ask(
        urls,
        lambda admin: admin.share(
            named,
            bucket,
            among=among,
            claims=claims,
            deletes=deletes,
            even_if_paused="takeover" in confirmed,
        ),
    )
    _warn(report, confirmed)
    for shared in report.shares:
        if shared.name == _share_name(named, bucket):
            warn_of_delete_policy_mismatch(shared)
    here = report.name
    others = ", ".join(name for name in among if name != here)
    click.echo(
        with_connection_options(
            f"replication enabled from {here} to {others}; run `dynamo region status` to check"
            " that all regions have enabled it"
        )
    )


@region.command(epilog=help_examples("dynamo region unshare --type carts"))
@with_node_options
@_type
@_bucket
@_channels
@_yes
def unshare(urls: list[str], bucket_type: str, bucket: str, prefix: str, yes: bool) -> None:
    """Stop replicating a bucket, bucket type or channels.

    Data that has already been replicated is kept. To replicate the bucket again, you must first
    delete its keys in this region, so the command prompts for confirmation on a terminal. In a
    restored region, this command makes the bucket writable again.
    """
    if prefix:
        _share_channels(urls, prefix, (), bucket_type, bucket)
        return
    named = _shared_bucket_type(bucket_type, bucket)
    confirmed = set() if yes else _confirm_change(urls, _share_name(named, bucket), ())
    report = _ask(urls, lambda regions: regions.share(named, bucket, among=()))
    _warn(report, confirmed)
    if report.name:
        click.echo(
            f"replication stopped in {report.name}; in the other regions, run unshare or change"
            " --among"
        )
    else:
        click.echo("replication stopped; the data is now local to this cluster and accepts writes")


@region.command(epilog=help_examples("dynamo region pause us"))
@with_node_options
@_other
def pause(urls: list[str], name: str) -> None:
    """Pause replication to a region during a long outage.

    Pausing allows new tombstones to be collected, and does not lose any writes. Run this command in
    all other regions.
    """
    click.echo(
        f"{_ask(urls, lambda admin: admin.turn(name, 'paused')).name} paused its link to {name}"
    )


@region.command(epilog=help_examples("dynamo region resume us"))
@with_node_options
@_other
def resume(urls: list[str], name: str) -> None:
    """Resume replication to a paused region.

    Both regions catch up automatically.
    """
    click.echo(
        f"{_ask(urls, lambda admin: admin.turn(name, 'linked')).name} resumed its link to {name}"
    )


@region.command(epilog=help_examples("dynamo region remove us --yes"))
@with_node_options
@_yes
@_other
def remove(urls: list[str], yes: bool, name: str) -> None:
    """Permanently remove a region.

    Run this command in all remaining regions.
    """
    if not yes:
        click.echo(f"Writes stored only in {name} will be lost, and it can never be linked again.")
        click.confirm(f"Remove {name}?", abort=True)
    click.echo(
        f"{_ask(urls, lambda admin: admin.turn(name, 'removed')).name} removed the region {name}"
    )


@region.command(epilog=help_examples("dynamo region wait us --timeout 600"))
@with_node_options
@click.option(
    "--timeout",
    "timeout_s",
    type=click.IntRange(1, 3600),
    default=60,
    show_default=True,
    metavar="SECONDS",
    help="Maximum time to wait.",
)
@_other
def wait(urls: list[str], timeout_s: int, name: str) -> None:
    """Wait until another region has caught up with this one.

    Waits until region NAME has received every write that this region has acknowledged. All nodes in
    this region must be up.
    """
    here = _ask(urls, lambda regions: regions.wait(name, timeout_s)).name
    click.echo(f"{name} has received all writes acknowledged in {here}")


@region.command(epilog=help_examples("dynamo region status", "dynamo region status --json"))
@with_node_options
@as_json
def status(urls: list[str], as_json: bool) -> None:
    """Show replication lag and the state of each replicated bucket.

    "compared" is the time since the last anti-entropy exchange with a region. Clients can use a
    replicated bucket once its stage is "serving". "dead keys" are tombstones and expired keys that
    have not been collected yet.

    Exits with status 5 if a region is unreachable, its clock or CA needs attention, a key cannot be
    replicated, or a replicated bucket has a problem.
    """
    report = _ask(urls, RegionAdmin.status)
    if as_json:
        print_json(msgspec.to_builtins(report))
    else:
        print_region_status(report)
    if region_problem_messages(report):
        raise SystemExit(ExitStatus.UNSETTLED)
