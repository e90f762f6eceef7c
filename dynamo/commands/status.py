"""`dynamo status`: the nodes of a cluster, and its health."""

import asyncio
import shutil
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import click
import msgspec
from click.core import ParameterSource
from rich.filesize import decimal

from dynamo.client.client import Client
from dynamo.client.reports import HintUsage, parse_report
from dynamo.commands import key_options as options
from dynamo.commands.one_node import POLL_S, connect_to_one_node
from dynamo.commands.printing import ExitStatus, escape_unprintable, new_table, print_json
from dynamo.commands.status_notes import expired_key_notes, restart_notes, stale_read_notes
from dynamo.commands.status_survey import Survey
from dynamo.commands.top import ask_group_notes
from dynamo.commands.unfinished_work import UnfinishedWork
from dynamo.core.ids import NodeId
from dynamo.core.reports.combined_health import (
    combine_health,
    describe_other_faults,
    describe_service,
    describe_sides,
)
from dynamo.core.reports.health_summary import Severity
from dynamo.core.reports.hidden_writes import HiddenWrites
from dynamo.core.reports.members import CallerRights, Member, MemberList
from dynamo.core.reports.node_health import LocalHealthReport, NodeHealth
from dynamo.core.reports.reachability import (
    Reachability,
    diagnose_reachability,
    has_unreachable_peers,
)
from dynamo.core.reports.traffic import Traffic
from dynamo.core.reports.traffic_notes import traffic_notes
from dynamo.core.reports.verdict import Health, Verdict
from dynamo.core.reports.wording import group_by_machine, list_nodes, pluralize
from dynamo.errors import ConfigError, DynamoError
from dynamo.local.discovery import urls_of_local_cluster
from dynamo.terminal.console import plain_console
from dynamo.terminal.options import (
    FiniteRange,
    typed_connection_options,
    with_connection_options,
    with_node_options,
)

_EXITS: Final = {
    Severity.OK: ExitStatus.DONE,
    Severity.WARN: ExitStatus.UNSETTLED,
    Severity.BAD: ExitStatus.BAD,
}
_COLUMNS: Final = ("state", "replicas", "data", "free space", "hints", "version", "zone")
_ADDRESS_COLUMNS: Final = ("HTTP", "peer address")
_UNKNOWN: Final = "?"
_TEXT_WIDTH: Final = 80
_FAILURES_SHOWN_MAX: Final = 3
_QUORUM_UNIT_NOTES: Final = {
    "node": "quorums count nodes, so one machine can acknowledge a write alone; run `dynamo cluster"
    " change --quorum-unit machine`",
    "machine": "quorums count machines",
    "machine_pending": "quorums count machines (pending): dumps and flushes count nodes until"
    " earlier writes have reached their primaries",
}


class _StatusReports(NamedTuple):
    """The reports of the node that was asked. `health` is None if it is starting or stopping.

    `traffic_notes` is None if the Traffic report was not available to the user. `reachability`
    is None unless other addresses were asked; `failed_addresses` then gives each failure's reason.
    `members` and `health` then combine all views.
    """

    members: MemberList
    health: Health | None
    hint_usages: Mapping[NodeId, HintUsage | None]
    hidden_writes: HiddenWrites = HiddenWrites()
    traffic_notes: Sequence[str] | None = None
    reachability: Reachability | None = None
    failed_addresses: Mapping[str, str] = {}

    @property
    def seen_from(self) -> str:
        if self.reachability is None:
            return self.members.node
        return list_nodes([side.health.node for side in self.reachability.sides])

    @property
    def exit(self) -> ExitStatus:
        return ExitStatus.UNSETTLED if self.health is None else _EXITS[self.health.verdict.tone]

    @property
    def vitals(self) -> dict[NodeId, LocalHealthReport]:
        nodes = () if self.health is None else self.health.nodes
        return {
            node_health.node: node_health.vitals
            for node_health in nodes
            if node_health.vitals is not None
        }


@click.command(
    epilog=options.help_examples(
        "dynamo status",
        "dynamo status --node http://10.0.0.1:8098 --json",
        "dynamo status --check --wait-s 600",
    )
)
@with_node_options
@click.option(
    "--check",
    is_flag=True,
    help="Report the health status as the exit status: 0 if healthy, 5 for a warning, 6 if bad.",
)
@click.option(
    "--wait-s",
    type=FiniteRange(min=0),
    metavar="SECONDS",
    help="Wait up to this long for the cluster to become healthy. Implies --check.",
)
@options.as_json
def status(urls: list[str], check: bool, wait_s: float | None, as_json: bool) -> None:
    """Show node health, data safety and the impact on clients.

    The node that you connect to collects the status of all other nodes. "level" is the feature
    level, which `dynamo cluster upgrade` raises. "replicas" is the number of partition replicas on
    a node, and "hints" is the number of writes that it is holding for other nodes. Event loop lag
    rises with load; --json shows it for each node.

    If some nodes are unreachable, the command also asks the other addresses in --node, or those of
    the local cluster, to recognize a network partition. --check then judges the worst side. If you
    specify exactly one node, --check and --json judge that node's view.
    """
    work = UnfinishedWork()
    first = asyncio.run(_wait_until_healthy(urls, wait_s or 0.0, work))
    seen = asyncio.run(_with_other_views(first, urls))
    judged = first if _is_one_node_specified(urls) else seen
    if as_json:
        _print_json(first, seen, judged.health)
    else:
        _print(first, seen)
    if check or wait_s is not None:
        _record_work(judged, work)
        work.warn_of_silent_nodes()
        if judged.exit is ExitStatus.DONE and work.silent_nodes:
            raise SystemExit(ExitStatus.UNSETTLED)
        raise SystemExit(judged.exit)


def _is_one_node_specified(urls: Sequence[str]) -> bool:
    source = click.get_current_context().get_parameter_source("urls")
    is_specified = source is not ParameterSource.DEFAULT or _is_local_admin()
    return is_specified and len(set(urls)) == 1


def _is_local_admin() -> bool:
    return "--config" in typed_connection_options()


async def _with_other_views(first: _StatusReports, urls: Sequence[str]) -> _StatusReports:
    """Add what the nodes at the other addresses report, if any node is unreachable."""
    if first.health is None or not has_unreachable_peers(first.health):
        return first
    if _is_local_admin():
        return first  # other nodes would reject the password, and log a failed login
    urls = list(urls_of_local_cluster(urls).values()) or urls
    if len(set(urls)) == 1:
        return first
    survey = Survey(first.members, first.health)
    await survey.ask(urls)
    member_lists = list(survey.member_lists.values())
    reachability = diagnose_reachability(survey.healths, member_lists)
    members: dict[NodeId, Member] = {}
    for member_list in (first.members, *member_lists):
        for member in member_list.members:
            members.setdefault(member.node, member)
    for node in members.keys() - set(reachability.silent):
        members[node] = msgspec.structs.replace(members[node], opinion="up")
    return first._replace(
        members=msgspec.structs.replace(first.members, members=list(members.values())),
        health=combine_health(reachability, survey.healths),
        hint_usages={**first.hint_usages, **survey.hint_usages},
        reachability=reachability,
        failed_addresses=survey.failures,
    )


async def _wait_until_healthy(
    urls: Sequence[str], wait_s: float, work: UnfinishedWork
) -> _StatusReports:
    clock_s = asyncio.get_running_loop().time
    until_s = clock_s() + wait_s
    while clock_s() < until_s:
        try:
            seen = await _ask(urls)
            _record_work(seen, work)
            if seen.exit is ExitStatus.DONE and not work.silent_nodes:
                return seen
        except ConfigError:
            raise
        except DynamoError:
            pass  # the node may be starting
        await asyncio.sleep(min(POLL_S, until_s - clock_s()))
    return await _ask(urls)


def _record_work(seen: _StatusReports, work: UnfinishedWork) -> None:
    # A node that is not serving may know neither all members nor that it has lost its data.
    serving = {
        node: local_health for node, local_health in seen.vitals.items() if local_health.serves
    }
    work.record({node: "rebuilding" if one.refills else None for node, one in serving.items()})
    if seen.health is not None:
        work.forget_removed_nodes({member.node for member in seen.members.present_members})


async def _ask(urls: Sequence[str]) -> _StatusReports:
    async with connect_to_one_node(urls) as asked:
        try:
            reports = await asyncio.gather(asked.client.health(), asked.client.each("stats"))
        except DynamoError:
            own = parse_report(await asked.client.stats(), HintUsage)
            return _StatusReports(asked.members, None, {asked.members.node: own})
        health = parse_report(reports[0], Health)
        hidden_writes = await _ask_hidden_writes(asked.client, health)
        notes = await _ask_traffic_notes(asked.client, health)
        members = await _with_waiting_machines(asked.client, asked.members, health)
    return _StatusReports(
        members,
        health,
        parse_report(reports[1], dict[NodeId, HintUsage | None]),
        hidden_writes,
        notes,
    )


async def _ask_traffic_notes(client: Client, health: Health) -> list[str] | None:
    """The unusual keys, groups and clients, if the user may see their names."""
    limits = [node.vitals.siblings_max for node in health.nodes if node.vitals]
    try:
        # Ask first, because a denied request is counted and logged.
        if not parse_report(await client.rights(), CallerRights).may_list_all_keys:
            return None
        traffic = parse_report(await client.traffic(), Traffic)
        notes = traffic_notes(traffic, filter(None, limits))
        return [*notes, *await ask_group_notes(client, traffic)]
    except DynamoError:
        return None


class _WaitingMachines(msgspec.Struct, frozen=True):
    """The part of `MoveStatus` that this command uses."""

    waiting_machines: dict[NodeId, str] = {}


async def _with_waiting_machines(client: Client, members: MemberList, health: Health) -> MemberList:
    """Add the machines of nodes that are not admitted yet, which the member list lacks."""
    if all(node.state != "waiting" for node in health.nodes):
        return members
    try:
        machines = parse_report(await client.cluster(), _WaitingMachines).waiting_machines
    except DynamoError:
        return members
    named = {machine for node, machine in machines.items() if machine != node}
    completed = [
        msgspec.structs.replace(member, machine=machines[member.node])
        if machines.get(member.node) in named
        else member
        for member in members.members
    ]
    return msgspec.structs.replace(members, members=completed)


async def _ask_hidden_writes(client: Client, health: Health) -> HiddenWrites:
    """The report on concurrent writes hidden by `allow_mult=false`; fetched only if any exist."""
    if not (
        count := sum(
            node_health.vitals.hidden_writes for node_health in health.nodes if node_health.vitals
        )
    ):
        return HiddenWrites()
    try:
        return parse_report(await client.hidden_writes(), HiddenWrites)
    except DynamoError as error:
        message = pluralize(count, "concurrent write is", "concurrent writes are")
        return HiddenWrites(
            sentence=f"{message} hidden, but the affected buckets could not be determined: {error}"
        )


def _print_json(first: _StatusReports, seen: _StatusReports, judged: Health | None) -> None:
    """Print the first node's view, with the verdict of `judged`, and all views in `reachability`.

    Scripts use `members` and `verdict.away` to find out whether the nodes reach each other, so
    these fields never show what only this command can reach.
    """
    health = first.health
    local_health = first.vitals
    verdict = None
    if health is not None and judged is not None:
        verdict = msgspec.structs.replace(judged.verdict, away=health.verdict.away)
    nodes = (
        {} if health is None else {node_health.node: node_health for node_health in health.nodes}
    )
    members = []
    for member in first.members.present_members:
        others = [
            node_local_health
            for node, node_local_health in local_health.items()
            if node != member.node
        ]
        more = {
            "up_say": sum(
                member.node not in node_local_health.unreached for node_local_health in others
            ),
            "asked": len(others),
            "runs_twice_at": _duplicate_address(member, seen),
            "hint_room": first.hint_usages.get(member.node),
            "health": nodes.get(member.node),
        }
        members.append(msgspec.structs.asdict(member) | more)
    report: dict[str, object] = {
        "cluster": seen.members.cluster,
        "level": seen.members.level,
        "can_upgrade": health is not None and health.can_upgrade,
        "verdict": verdict,
        "hidden_writes": seen.hidden_writes,
        "traffic_notes": seen.traffic_notes,
        "members": members,
    }
    if first.members.startup_wait is not None:
        report["startup_wait"] = first.members.startup_wait
    if health is not None and health.quorum_unit != "node":
        report["quorum_unit"] = health.quorum_unit
    if (reachability := seen.reachability) is not None:
        report["reachability"] = {
            "partitioned": reachability.is_partitioned,
            "sides": [
                {
                    "nodes": side.nodes,
                    "seen_from": side.health.node,
                    "tone": side.health.verdict.tone,
                    "clients": describe_service(side),
                    "health": [node for node in side.health.nodes if node.node in side.nodes],
                }
                for side in reachability.sides
            ],
            "broken_links": reachability.broken_links,
            "not_serving": reachability.not_serving,
            "silent": reachability.silent,
            "failed_addresses": seen.failed_addresses,
        }
    print_json(msgspec.to_builtins(report))


def _duplicate_address(member: Member, seen: _StatusReports) -> list[str]:
    """The addresses of all processes that run under this member's node id; empty if only one."""
    its_duplicates = (
        member.duplicate,
        *(local_health.duplicates.get(member.node) for local_health in seen.vitals.values()),
    )
    duplicates = {address for address in its_duplicates if address is not None}
    return sorted({member.rpc, *duplicates}) if duplicates else []


def _print(first: _StatusReports, seen: _StatusReports) -> None:
    members = seen.members
    health = seen.health
    console = plain_console()
    machines = {member.machine or member.node for member in members.present_members}
    has_machines = any(member.machine for member in members.present_members)
    counts = pluralize(len(members.present_members), "node")
    if has_machines:
        counts += f" on {pluralize(len(machines), 'machine')}"
    counts += f", {_describe_answers(first, seen)}"
    level = members.level
    console.print(f"cluster {members.cluster}, {counts}, level {level}, seen from {seen.seen_from}")
    nodes = (
        {} if health is None else {node_health.node: node_health for node_health in health.nodes}
    )
    name_columns = ["node", "machine"] if has_machines else ["node"]
    table = new_table(*name_columns, *_COLUMNS, *_ADDRESS_COLUMNS)
    for member in group_by_machine(members.present_members):
        node_health = nodes.get(member.node)
        machine = [member.machine or member.node] if has_machines else []
        cells = (
            *machine,
            _state_text(member, node_health, seen),
            _UNKNOWN if node_health is None else str(node_health.partitions),
            *_usage_cells(seen.vitals.get(member.node), seen.hint_usages.get(member.node)),
            (node_health and node_health.version) or _UNKNOWN,
        )
        table.add_row(
            *map(escape_unprintable, (member.node, *cells, member.zone, member.http, member.rpc))
        )
    verdict_lines = _verdict_lines(health, members)
    if health and seen.reachability and seen.reachability.is_partitioned:
        verdict_lines = _partition_lines(seen.reachability, health.verdict)
        # Wrapped rows would take twice the space. Scripts always get every column.
        is_too_wide = console.measure(table).maximum > shutil.get_terminal_size().columns
        if is_too_wide and console.file.isatty():
            del table.columns[-len(_ADDRESS_COLUMNS) :]
    console.print(table)
    for line in (
        *_notes(seen),
        "",
        *verdict_lines,
        *_viewpoint_lines(seen),
        *_loop_lag_lines(seen),
    ):
        console.print(escape_unprintable(with_connection_options(line)))
    if seen.traffic_notes:
        heading = "Unusual traffic in the last 10 min; run `dynamo top` for details:"
        console.print(escape_unprintable(with_connection_options(heading)))
        for note in seen.traffic_notes:
            console.print(escape_unprintable(f"  {note}"))
    if (hidden := seen.hidden_writes).sentence:
        unknown = f" The count excludes {list_nodes(hidden.silent)}." if hidden.silent else ""
        console.print(escape_unprintable(hidden.sentence + unknown))
    if hidden.to_do:
        console.print(escape_unprintable(f"  What to do: {hidden.to_do}"))
    if exposed := [
        node for node, local_health in seen.vitals.items() if local_health.is_unprotected
    ]:
        message = (
            f"Other machines can reach {list_nodes(exposed)} without a password or certificate"
        )
        console.print(escape_unprintable(f"{message}; see docs/operate/security.md."))


def _describe_answers(first: _StatusReports, seen: _StatusReports) -> str:
    """How many nodes answer the first node, which stays below the total in a network partition.

    Scripts match this wording, as in "5 answer".
    """
    if first.health is None and len(first.members.present_members) > 1:
        return f"only {first.members.node} was asked"
    answers = pluralize(len(first.vitals) or 1, "answers", "answer")
    if cut_off := len(seen.vitals.keys() - first.vitals.keys()):
        return f"{answers} {first.members.node}, {cut_off:,} cut off"
    return answers


def _state_text(member: Member, node_health: NodeHealth | None, seen: _StatusReports) -> str:
    if node_health is None or seen.health is None:
        return "not serving" if member.node == seen.members.node else _UNKNOWN
    verdict = seen.health.verdict
    if node_health.node in verdict.away:
        return "down"
    if node_health.opinion != "up":
        return f"unreachable from {seen.members.node}"
    usual = "up" if node_health.state == "member" else node_health.state
    return verdict.troubles.get(
        node_health.node, "no report" if node_health.vitals is None else usual
    )


def _usage_cells(
    local_health: LocalHealthReport | None, usage: HintUsage | None
) -> tuple[str, str, str]:
    """The table cells for a node's data, free space and hints."""
    if local_health is None:
        return _UNKNOWN, _UNKNOWN, _UNKNOWN
    hints = [f"{sum(kept.hints for kept in local_health.hints):,}"]
    if usage and (percent := 100 * usage.hints_bytes // max(usage.hints_bytes_max, 1)):
        hints.append(f"{percent}% full")
    if usage and usage.hints_refused_total:
        hints.append(f"{usage.hints_refused_total:,} rejected")
    return decimal(local_health.held_bytes), decimal(local_health.room_bytes), ", ".join(hints)


def _notes(seen: _StatusReports) -> Iterator[str]:
    for member in seen.members.present_members:
        if addresses := _duplicate_address(member, seen):
            message = (
                f"{member.node} is running twice, at {' and '.join(addresses)}; stop one of them"
            )
            yield f"{message} and give it a unique node_id"
    yield from restart_notes(seen.vitals)
    yield from expired_key_notes(seen.vitals)
    if seen.health is not None and seen.health.can_upgrade:
        yield "all nodes support a higher feature level; run `dynamo cluster upgrade` to enable it"
    if seen.health is not None:
        yield from _quorum_unit_notes(seen.health)
        yield from stale_read_notes(seen.health.verdict.stale_reads)


def _quorum_unit_notes(health: Health) -> Iterator[str]:
    """The quorum unit, if it matters: there are several machines, and some run several nodes."""
    machines = [node.machine or node.node for node in health.nodes if node.partitions]
    if 1 < len(set(machines)) < len(machines) and health.quorum_unit in _QUORUM_UNIT_NOTES:
        yield _QUORUM_UNIT_NOTES[health.quorum_unit]


def _verdict_lines(health: Health | None, members: MemberList) -> Iterator[str]:
    if health is None:
        yield (
            f"{members.node} cannot determine whether data is safe, because it is starting,"
            " stopping or overloaded."
        )
        if wait := members.startup_wait:
            yield f"  {wait.sentence}"
            yield f"  What to do: {wait.to_do}"
        return
    verdict = health.verdict
    yield f"{verdict.meaning}. {verdict.sentence}"
    if verdict.tone is not Severity.OK:
        yield f"  Are clients affected? {verdict.clients} {verdict.unknown}".rstrip()
    if verdict.next_failure:
        yield f"  {verdict.next_failure}"
    if verdict.tone is not Severity.OK:
        yield f"  Can it wait? {verdict.can_wait}"
        yield f"  What to do: {verdict.to_do}"
    yield from _other_finding_lines(verdict)


def _partition_lines(reachability: Reachability, verdict: Verdict) -> Iterator[str]:
    yield f"Partitioned: {describe_sides(reachability)}"
    for paragraph in (
        *map(describe_service, reachability.sides),
        *describe_other_faults(reachability),
        f"What to do: {verdict.to_do}",
    ):
        yield from textwrap.wrap(
            paragraph,
            _TEXT_WIDTH,
            initial_indent="  ",
            subsequent_indent="    ",
            break_long_words=False,
            break_on_hyphens=False,
        )
    yield from _other_finding_lines(verdict)


def _viewpoint_lines(seen: _StatusReports) -> Iterator[str]:
    """Say whose view is shown, because a node that appears to be down may only be cut off."""
    if seen.health is None or not (away := seen.health.verdict.away):
        return
    viewpoint = f"This is the view from {seen.seen_from}"
    if not seen.failed_addresses:
        remedy = "list all nodes in --node"
        if _is_local_admin():
            remedy += " instead of using --config"
        yield f"{viewpoint}. To ask {list_nodes(away)} too, {remedy}."
        return
    failures = list(seen.failed_addresses.items())
    yield f"{viewpoint}; {pluralize(len(failures), 'address', 'addresses')} provided no status:"
    for url, reason in failures[:_FAILURES_SHOWN_MAX]:
        yield f"  {reason}" if url in reason else f"  {url}: {reason}"
    if len(failures) > _FAILURES_SHOWN_MAX:
        yield "  Use --json to list the others."


def _other_finding_lines(verdict: Verdict) -> Iterator[str]:
    for finding in verdict.also:
        if finding.caused_by:
            yield f"    Same cause: {finding.sentence}"
            continue
        yield f"  Also: {finding.sentence}"
        if finding.tone is not Severity.OK:
            yield f"    What to do: {finding.to_do}"


def _loop_lag_lines(seen: _StatusReports) -> Iterator[str]:
    """The lag is not a column, because scripts count the table's fields from both ends."""
    if lags_ms := [local_health.event_loop_lag_ms for local_health in seen.vitals.values()]:
        extremes = f"lowest {min(lags_ms):,.1f} ms, highest {max(lags_ms):,.1f} ms"
        silent = {member.node for member in seen.members.present_members} - seen.vitals.keys()
        unknown = f"; unknown for {list_nodes(silent)}" if silent else ""
        yield f"Event loop lag: {extremes}{unknown}."
