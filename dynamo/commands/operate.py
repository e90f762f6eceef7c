"""`dynamo status`, `hints`, `divergence` and `tombstones`: commands for operators.

Most ask every node of the cluster, because each knows only its own part, and report the nodes that
do not answer.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import asdict
from typing import TypeVar

import click
import msgspec
from rich.console import Console
from rich.markup import escape
from rich.table import Table

from dynamo.client.answers import Json, JsonObject
from dynamo.client.client import Client
from dynamo.client.reports import (
    ComparedPartition,
    Divergence,
    HintRoom,
    Hints,
    KeyName,
    Tombstones,
    TombstoneWait,
    checked,
    members_of,
    runs_twice_at,
    seen_up,
)
from dynamo.commands.printing import Exit, print_json, table_of
from dynamo.core.reports.evidence import Tone
from dynamo.core.reports.verdict import Health, Verdict
from dynamo.errors import DynamoError

_T = TypeVar("_T")

STATUS_S_MAX = 2.0
RETRY_S = 0.5

DIVERGENCE_S_MAX = 65.0
"""A node needs up to a minute to compare all replicas."""

PARTITIONS_SHOWN_MAX = 10
"""The most partition numbers in a row of the table; the JSON output has all."""


async def status(urls: Sequence[str], console: Console, *, as_json: bool) -> Exit:
    """Print the members, who can reach each, how full its room for hints is, and the verdict.

    Raises:
        DynamoError: none of `urls` answers.
    """
    async with Client(urls, timeout_s=STATUS_S_MAX) as client:
        seen = await members_of(client)
    present = [member for member in seen.members if member.state != "removed"]
    verdict, answers, rooms = await asyncio.gather(
        _verdict(urls),
        asyncio.gather(*(_ask_node(f"http://{m.http}", members_of) for m in present)),
        asyncio.gather(*(_ask_node(f"http://{m.http}", _hint_room_of) for m in present)),
    )
    reports = [answer for answer in answers if answer is not None]
    rows = [
        (member, *seen_up(member.node, reports), room)
        for member, room in zip(present, rooms, strict=True)
    ]
    twice = {member.node: runs_twice_at(member.node, reports) for member in present}
    if as_json:
        members: list[Json] = [
            {
                **asdict(member),
                "up_say": up,
                "asked": asked,
                "runs_twice_at": [*twice[member.node]],
                "hint_room": None if room is None else asdict(room),
            }
            for member, up, asked, room in rows
        ]
        print_json(
            {"cluster": seen.cluster, "verdict": msgspec.to_builtins(verdict), "members": members}
        )
        return Exit.DONE
    console.print(f"cluster {seen.cluster}, {len(present)} nodes, {len(reports)} answer")
    table = table_of("node", "state", "others say", "HTTP", "peers", "tokens", "zone", "hints")
    for member, up, asked, room in rows:
        opinion = f"up: {up} of {asked}" if asked else "nothing"
        where = (member.http, member.rpc, str(member.tokens), member.zone)
        table.add_row(member.node, member.state, opinion, *where, _room_taken(room))
    console.print(table)
    for node, addresses in twice.items():
        if addresses:
            said = f"{node} runs twice, at {' and '.join(addresses)}: stop one of the two"
            console.print(f"{said}, and give it a node_id of its own")
    _print_verdict(verdict, console)
    return Exit.DONE


async def _verdict(urls: Sequence[str]) -> Verdict | None:
    """None if the asked node gives none, as before it has joined."""
    try:
        async with Client(urls, timeout_s=2 * STATUS_S_MAX) as client:
            return checked(await client.health(), Health).verdict
    except DynamoError:
        return None


def _print_verdict(verdict: Verdict | None, console: Console) -> None:
    if verdict is None:
        console.print("\nThe asked node cannot tell yet whether data is safe.")
        return
    lines = [f"{verdict.meaning}. {verdict.sentence}"]
    if verdict.tone is not Tone.OK:
        lines += [
            f"  Can it wait? {verdict.can_wait}",
            f"  Do clients notice? {verdict.clients} {verdict.unknown}".rstrip(),
            f"  What to do: {verdict.to_do}",
        ]
    lines += [f"  Also: {finding.sentence}" for finding in verdict.also]
    console.print("", *lines, sep="\n", markup=False, soft_wrap=True)


async def _ask_node(url: str, ask: Callable[[Client], Awaitable[_T]]) -> _T | None:
    """The answer of the node at `url`; None if there is none, or it is malformed."""
    try:
        async with Client([url], timeout_s=STATUS_S_MAX) as client:
            return await ask(client)
    except DynamoError:
        return None


async def _hint_room_of(client: Client) -> HintRoom:
    return checked(await client.stats(), HintRoom)


def _room_taken(room: HintRoom | None) -> str:
    if room is None:
        return "?"
    taken = f"{100 * room.hints_bytes / max(room.hints_bytes_max, 1):.0f} % full"
    refused = room.hints_refused_total
    return f"{taken}, {refused} refused" if refused else taken


async def hints(urls: Sequence[str], console: Console, *, as_json: bool) -> Exit:
    """Print the hints that each node holds.

    Raises:
        DynamoError: none of `urls` answers.
    """
    nodes = await _nodes(urls)
    reports = await asyncio.gather(*(_ask_node(url, _hints_of) for url in nodes.values()))
    kept = dict(zip(nodes, reports, strict=True))
    if as_json:
        print_json({node: None if of is None else _hints_json(of) for node, of in kept.items()})
        return Exit.DONE
    table = table_of("held by", "for", "hints", "bytes", "oldest", "the holder thinks it")
    for node, of in kept.items():
        for row in () if of is None else of.hints:
            oldest = "?" if row.oldest_age_s is None else f"{row.oldest_age_s:.0f} s"
            opinion = "removed" if row.removed else "up" if row.reachable else "down"
            table.add_row(node, row.target, str(row.hints), str(row.size_bytes), oldest, opinion)
    if table.row_count:
        console.print(table)
    else:
        console.print("no hints are held")
    _warn_silent([node for node, of in kept.items() if of is None])
    return Exit.DONE


async def wait_for_hints(urls: Sequence[str], console: Console, *, timeout_s: float) -> Exit:
    """Wait until all current hints of all nodes are gone, and report those left at the timeout.

    Raises:
        DynamoError: none of `urls` answers.
    """
    nodes = await _nodes(urls)
    done = await asyncio.gather(*(_wait_at(url, timeout_s) for url in nodes.values()))
    waiting = [node for node, is_done in zip(nodes, done, strict=True) if is_done is False]
    silent = [node for node, is_done in zip(nodes, done, strict=True) if is_done is None]
    left = await asyncio.gather(*(_ask_node(nodes[node], _hints_of) for node in waiting))
    if waiting:
        said = [
            f"{of.node} holds {row.hints} for {row.target}"
            for of in left
            if of is not None
            for row in of.hints
        ]
        click.echo(f"hints are left: {', '.join(said or waiting)}", err=True)
    _warn_silent(silent)
    if waiting or silent:
        return Exit.UNSETTLED
    console.print("all hints are delivered")
    return Exit.DONE


async def _nodes(urls: Sequence[str]) -> dict[str, str]:
    """The URLs of all nodes that are not removed, by node id."""
    async with Client(urls, timeout_s=STATUS_S_MAX) as client:
        seen = await members_of(client)
    return {m.node: f"http://{m.http}" for m in seen.members if m.state != "removed"}


async def _hints_of(client: Client) -> Hints:
    return checked(await client.hints(), Hints)


async def _wait_at(url: str, timeout_s: float) -> bool | None:
    """Whether a node's hints are gone; None without an answer. Retries, as the node may start."""
    now_s = asyncio.get_running_loop().time
    deadline_s = now_s() + timeout_s
    said: bool | None = None
    while not said and (left_s := deadline_s - now_s()) > 0:
        try:
            async with Client([url], timeout_s=left_s + STATUS_S_MAX) as client:
                said = await client.wait_for_hints(left_s)
        except DynamoError:
            said = None
        if not said:
            await asyncio.sleep(min(RETRY_S, max(deadline_s - now_s(), 0.0)))
    return said


def _hints_json(kept: Hints) -> list[Json]:
    return [
        {
            "for": row.target,
            "hints": row.hints,
            "bytes": row.size_bytes,
            "oldest_age_s": row.oldest_age_s,
            "reachable": row.reachable,
            "removed": row.removed,
        }
        for row in kept.hints
    ]


def _warn_silent(nodes: Sequence[str]) -> None:
    if nodes:
        click.echo(f"no answer from {', '.join(nodes)}: what is held there is not known", err=True)


async def divergence(
    urls: Sequence[str], console: Console, *, keys_max: int, timeout_s: float, as_json: bool
) -> Exit:
    """Print whether the replicas of all partitions are equal, and the differences.

    Raises:
        DynamoError: none of `urls` answers.
    """
    async with Client(urls, timeout_s=timeout_s) as client:
        report = await client.divergence(keys_max=keys_max)
    seen = checked(report, Divergence)
    if as_json:
        print_json(report)
    else:
        _print_divergence(seen, console)
    return Exit.DONE if seen.equal else Exit.UNSETTLED


def _print_divergence(seen: Divergence, console: Console) -> None:
    """Print the partitions and keys that differ, and the nodes that were not compared."""
    everything = {found.partition for found in seen.partitions}
    unequal = {found.partition for found in seen.partitions if not found.equal}
    partial = {found.partition for found in seen.partitions if found.silent}
    counts = f"{len(unequal)} differ, {len(partial)} not compared with all replicas"
    console.print(f"{len(everything)} partitions: {counts}")
    for node in sorted({node for found in seen.partitions for node in found.silent}):
        missed = {found.partition for found in seen.partitions if node in found.silent}
        console.print(f"no answer from {node}, which holds {len(missed)} of them")
    alone = {
        found.partition
        for found in seen.partitions
        if found.silent and len(found.primaries) - len(found.silent) < 2
    }
    if alone:
        console.print(f"of {len(alone)} no two replicas answered, so nothing was compared")
    if unequal:
        console.print(_table_of_unequal(seen.partitions))
    if not seen.keys:
        return
    table = table_of("partition", "type", "bucket", "key", "digests of what is held")
    for key in seen.keys:
        held = " ".join(f"{node}: {digest or 'nothing'}" for node, digest in key.digests.items())
        name = (escape(_printable(part)) for part in (key.bucket_type, key.bucket, key.key))
        table.add_row(str(key.partition), *name, held)
    console.print(table)
    if seen.keys_left_out:
        console.print("and more keys")


def _table_of_unequal(partitions: Sequence[ComparedPartition]) -> Table:
    """The differing partitions, grouped by the nodes that hold them."""
    table = table_of("differ", "n", "replicas", "partitions")
    by_holders: dict[tuple[int, str], list[int]] = {}
    for found in partitions:
        if not found.equal:
            holders = " ".join(sorted(found.primaries))
            by_holders.setdefault((found.n_val, holders), []).append(found.partition)
    for (n_val, holders), differing in sorted(by_holders.items()):
        shown = " ".join(map(str, differing[:PARTITIONS_SHOWN_MAX]))
        more = " ..." if len(differing) > PARTITIONS_SHOWN_MAX else ""
        table.add_row(str(len(differing)), str(n_val), holders, shown + more)
    return table


def _printable(name: str) -> str:
    """A name with invalid characters escaped, so that a terminal can show it."""
    return name.encode("utf-8", "backslashreplace").decode()


async def tombstones(urls: Sequence[str], console: Console, *, as_json: bool) -> Exit:
    """Print how many deleted keys the nodes hold, and why they are not forgotten yet.

    Raises:
        DynamoError: none of `urls` answers.
    """
    async with Client(urls, timeout_s=STATUS_S_MAX) as client:
        seen = await members_of(client)
    present = [member for member in seen.members if member.state != "removed"]
    reports = await asyncio.gather(
        *(_ask_node(f"http://{m.http}", Client.tombstones) for m in present)
    )
    if as_json:
        print_json({m.node: report for m, report in zip(present, reports, strict=True)})
        return Exit.DONE
    table = table_of("node", "holds", "is to forget", "of these wait", "for", "for example")
    for member, report in zip(present, reports, strict=True):
        for row in _tombstone_rows(member.node, report):
            table.add_row(*row)
    console.print(table)
    return Exit.DONE


def _tombstone_rows(node: str, report: JsonObject | None) -> list[tuple[str, ...]]:
    """One row for each reason to wait. The first also has the numbers of the node."""
    if report is None:
        return [(node, "no answer", "", "", "", "")]
    seen = checked(report, Tombstones)
    rows = [
        (str(wait.count), _reason(wait, seen), " ".join(_path(key) for key in wait.keys[:1]))
        for wait in seen.waits
    ]
    first, *others = rows or [("", "", "")]
    return [
        (node, str(seen.held), str(seen.owned), *first),
        *(("", "", "", *row) for row in others),
    ]


def _reason(wait: TombstoneWait, seen: Tombstones) -> str:
    more = f", {seen.settling_s_max:.0f} s at most" if wait.reason == "settling" else ""
    return escape(_printable(wait.reason)) + more


def _path(key: KeyName) -> str:
    return escape(_printable(f"{key.bucket_type}/{key.bucket}/{key.key}"))
