"""Prints the status of linked regions, and of the buckets and channels that they share."""

from collections.abc import Iterator

import click

from dynamo.commands.printing import escape_unprintable, new_table
from dynamo.core.reports.region_rules import PAUSE_KEYS_MIN, clock_and_authority_findings
from dynamo.core.reports.regions import Regions, ShareStatus, SlowKey
from dynamo.terminal.console import plain_console
from dynamo.terminal.options import with_connection_options


def print_region_status(report: Regions) -> None:
    """Print the tables, and below them what needs attention."""
    console = plain_console()
    no_region = "this cluster is not a region; run `dynamo region card NAME` to make it one"
    console.print(
        f"local region: {report.name}" if report.name else with_connection_options(no_region)
    )
    regions = new_table("region", "state", "lag", "queued keys", "last compared")
    for region in report.regions:
        state = "unreachable" if region.problem else region.state
        lag = "unknown" if region.lag_ms is None else f"{region.lag_ms / 1000:,.2f} s"
        ago = (
            "" if region.compared_ms_ago is None else f"{region.compared_ms_ago / 1000:,.0f} s ago"
        )
        figures = ("", "", "") if state == "removed" else (lag, f"{region.queued_keys:,}", ago)
        regions.add_row(region.name, state, *figures)
    shares = new_table(
        "share", "regions", "claims", "deletes", "stage", "keys received", "dead keys"
    )
    for share in report.shares:
        counts = f"{share.keys_received:,}", f"{share.dead_keys:,}"
        shares.add_row(
            escape_unprintable(share.name),
            ",".join(share.among),
            share.claims,
            share.deletes,
            share.stage,
            *counts,
        )
    channels = new_table("channels", "among")
    for shared in report.channels:
        channels.add_row(escape_unprintable(shared.prefix), ",".join(shared.among))
    for table in (regions, shares, channels):
        if table.rows:
            console.print(table)
    for line in (*_notes(report), *region_problem_messages(report)):
        console.print(escape_unprintable(with_connection_options(line)))
    for share in report.shares:
        warn_of_delete_policy_mismatch(share)


def warn_of_delete_policy_mismatch(share: ShareStatus) -> None:
    """Warn if another region is known to have a different `--deletes` for a shared bucket."""
    if share.other_deletes:
        warning = (
            f"Warning: {share.name} has a different --deletes policy in"
            f" {', '.join(share.other_deletes)}. If this is not intended, run `dynamo region share`"
            " with the same --deletes in every region."
        )
        click.echo(escape_unprintable(warning), err=True)


def _notes(report: Regions) -> Iterator[str]:
    for region in report.regions:
        if region.waits_for:
            yield f"{region.name} is behind: {region.waits_for}"
        if (slow := region.slow_key) and not slow.problem:
            part = f"{slow.arrived_bytes / max(slow.size_bytes, 1):.0%}"
            yield f"{region.name} has received {part} of {_describe_slow_key(slow)}"
    for share in report.shares:
        if share.other_deletes:
            others = ", ".join(share.other_deletes)
            yield f"{share.name}: deletes {share.deletes} in {report.name}, but not in {others}"


def _describe_slow_key(slow: SlowKey) -> str:
    name = f"the key {slow.key!r:.200}" if slow.key else "a key"
    size_mb = slow.size_bytes / 1e6
    waited_s = slow.waited_ms / 1000
    return f"{name} in {slow.bucket} ({size_mb:,.1f} MB, waiting for {waited_s:,.0f} s)"


def region_problem_messages(report: Regions) -> list[str]:
    """The problems in a status report, one message for each."""
    found = list(report.fenced)
    found += [
        f"{node} is not responding, so the replication lag is unknown" for node in report.silent
    ]
    for region in report.regions:
        if region.problem:
            found.append(f"{region.name} cannot be reached: {region.problem}")
            if report.waiting_dead_key_count(region.name) >= PAUSE_KEYS_MIN:
                found.append(
                    f"deleted keys are accumulating; run `dynamo region pause {region.name}`"
                    " to limit them"
                )
        if region.slow_key and region.slow_key.problem:
            found.append(
                f"{region.name} has not received {_describe_slow_key(region.slow_key)}:"
                f" {region.slow_key.problem}"
            )
        found += [
            f"{finding.sentence} {finding.to_do}"
            for finding in clock_and_authority_findings(report.name, region)
        ]
    found += [
        f"{name} does not replicate the channels {shared.prefix!r}: run `dynamo region share"
        " --channels` there, or `unshare` here"
        for shared in report.channels
        for name in shared.refused_by
    ]
    unsettled = (share for share in report.shares if share.problem or share.stage != "serving")
    return found + [
        f"{share.name}: "
        f"{share.problem or 'requests fail with 503 until the initial sync completes'}"
        for share in unsettled
    ]
