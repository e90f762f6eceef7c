"""`dynamo up`: starts a local cluster, shows the state of its nodes, and stops it.

Events are printed as lines. On a terminal, a table below them shows the current state of the nodes.
A node that dies is not restarted, so that users can see the effect of a failure; the event line has
the command that starts it again. A node that has left the cluster or was removed is not started
any more.
"""

import asyncio
import signal
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import NamedTuple

from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from dynamo.client.reports import (
    MemberList,
    RequestLoad,
    count_peers_reaching,
    fetch_member_list,
    parse_report,
)
from dynamo.commands.up_first_steps import print_first_steps
from dynamo.commands.up_rebalancing import RebalanceReporter
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.report import MoveStatus
from dynamo.errors import DynamoError
from dynamo.local.advice import list_startup_warnings
from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import NodeProcess, ProcessState
from dynamo.local.readiness import removed_nodes_in
from dynamo.process.signals import make_stop_signal_event, run_unless_stopped
from dynamo.shell import shell_command

REFRESH_S = 1.0

ASK_S_MAX = 0.8

_COLUMNS_MAX = 1000  # wider than any table

_TABLE_HEAD_ROWS = 2  # the titles, and the line of the cursor below the table

_COLOURS = {
    ProcessState.STARTING: "yellow",
    ProcessState.SERVING: "green",
    ProcessState.PAUSED: "yellow",
    ProcessState.STOPPED: "red",
    ProcessState.DIED: "red",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSnapshot:
    """The state of one node at one moment.

    Attributes:
        state: the state of the process that was started here.
        seen_up_by: the number of other nodes that can reach it.
        asked: the number of other nodes that answered.
        load: its recent request counts; None if it does not answer.
        other_pid: the node's new process id, if its process died and a user restarted it by hand.
            0 if that process does not report its id; None if there is no such process.
        is_removed: it has left the cluster, or was removed.
    """

    state: ProcessState
    seen_up_by: int
    asked: int
    load: RequestLoad | None
    other_pid: int | None = None
    is_removed: bool = False

    @property
    def process_state(self) -> str:
        """The state of its process, in one or two words."""
        return str(self.state) if self.other_pid is None else "serving elsewhere"

    @property
    def peer_status(self) -> str:
        """Whether the other nodes consider this node up or suspected, in a few words."""
        if self.asked == 0:
            return "seen by nobody"
        if self.seen_up_by == self.asked:
            return "up"
        return "suspected by all" if self.seen_up_by == 0 else "suspected by some"


async def run_up(cluster: LocalCluster, console: Console) -> int:
    """Start `cluster`, show its state, and stop it at SIGINT, SIGTERM, SIGQUIT or SIGHUP.

    Returns:
        The exit status: 0 after a signal, the normal end; 1 if no node is left.

    Raises:
        ConfigError, StartupError: it cannot start.
    """
    stopping = make_stop_signal_event()
    console.print(f"starting nodes in {cluster.data_dir}")
    if not await run_unless_stopped(stopping, cluster.start()):
        return 0
    try:
        for warning in list_startup_warnings(cluster.nodes.values()):
            console.print(warning)
        print_first_steps(cluster, console)
        status = await _watch(cluster, console, stopping)
        left = await _left_running(cluster)
        console.print("stopping all nodes")
    finally:
        await cluster.stop()
    for line in left:
        console.print(line)
    console.print(
        f"all {'other ' if left else ''}nodes stopped; the data remains in {cluster.data_dir}"
    )
    return status


async def _left_running(cluster: LocalCluster) -> list[str]:
    """Messages about nodes that a user started again, which `dynamo up` does not stop."""
    died = [node for node in cluster.nodes.values() if node.state is ProcessState.DIED]
    now = await _observe(cluster, died)
    return [
        f"{node.node_id} is still running{_pid_suffix(pid)}; it was started manually, so you must"
        " stop it yourself"
        for node in died
        if (pid := now[node.node_id].other_pid) is not None
    ]


def _pid_suffix(pid: int) -> str:
    return f" as process {pid}" if pid else ""


async def _watch(cluster: LocalCluster, console: Console, stopping: asyncio.Event) -> int:
    """Show events until `stopping` is set (returns 0) or no node is left (returns 1)."""
    before: dict[NodeId, NodeSnapshot] = {}
    moves = RebalanceReporter()
    with ExitStack() as open_here:
        live = None
        if console.is_terminal:
            live = open_here.enter_context(Live(console=console, auto_refresh=False))
        while True:
            is_last = stopping.is_set()  # poll once more, to catch nodes that have just left
            now = await _observe(cluster, list(cluster.nodes.values()))
            for node in await cluster.stop_removed_nodes(
                {name for name in now if now[name].is_removed}
            ):
                del now[node.node_id]
                console.print(
                    f"{node.node_id} is no longer a member; {node.log_path.parent} can be deleted"
                )
            if is_last:
                return 0
            for node in cluster.nodes.values():
                for line in state_change_lines(node, before.get(node.node_id), now[node.node_id]):
                    console.print(line)
            answering = [cluster.nodes[name] for name in now if now[name].load is not None]
            if answering:
                for line in await _move_lines(moves, answering[0]):
                    console.print(line)
            if live is not None:
                live.update(node_table(cluster, now, console), refresh=True)
            if all(view.process_state == ProcessState.DIED for view in now.values()):
                console.print("no nodes are running")
                return 1
            before = now
            await run_unless_stopped(stopping, asyncio.sleep(REFRESH_S))


async def _move_lines(moves: RebalanceReporter, node: NodeProcess) -> list[str]:
    try:
        async with node.client(ASK_S_MAX) as client:
            report = parse_report(await client.cluster(), MoveStatus)
    except DynamoError:
        return []
    return moves.take_new_progress_lines(report, asyncio.get_running_loop().time())


async def _observe(
    cluster: LocalCluster, nodes: Sequence[NodeProcess]
) -> dict[NodeId, NodeSnapshot]:
    # Read the process states before asking the nodes. If a node has exited because it left the
    # cluster, the answers then show its removal, and it is not reported as having died.
    states = {node_id: node.state for node_id, node in cluster.nodes.items()}
    replies = await asyncio.gather(*map(_ask, nodes))
    answers = {node.node_id: answer for node, answer in zip(nodes, replies, strict=True)}
    reports = [answer.members for answer in answers.values() if answer is not None]
    removed = removed_nodes_in(reports)
    views = {}
    for node_id, state in states.items():
        up_by, asked = count_peers_reaching(node_id, reports)
        answer = answers.get(node_id)
        died = state is ProcessState.DIED
        is_it = answer is not None and answer.members.node == node_id
        views[node_id] = NodeSnapshot(
            state=state,
            seen_up_by=up_by,
            asked=asked,
            load=None if answer is None else answer.load,
            other_pid=answer.pid if answer is not None and died and is_it else None,
            is_removed=node_id in removed,
        )
    return views


class _NodeSelfReport(NamedTuple):
    """A node's report about itself; `pid` is 0 if it reports none."""

    members: MemberList
    load: RequestLoad
    pid: int


async def _ask(node: NodeProcess) -> _NodeSelfReport | None:
    try:
        # A new client each time, since a node gets a new `local-admin` password when it restarts.
        async with node.client(ASK_S_MAX) as client:
            members = await fetch_member_list(client)
            stats = await client.stats()
        pid = stats.get("os_pid")
        return _NodeSelfReport(
            members, parse_report(stats, RequestLoad), pid if isinstance(pid, int) else 0
        )
    except DynamoError:
        return None


def state_change_lines(
    node: NodeProcess, before: NodeSnapshot | None, now: NodeSnapshot
) -> list[str]:
    """The event lines for a node whose state changed from `before` to `now`."""
    lines = []
    if now.state is ProcessState.DIED and (before is None or before.state is not now.state):
        ending = _describe_exit(node.exit_status)
        lines.append(f"{node.node_id} died ({ending}); last log line: {node.last_log_line()}")
        restart = shell_command("dynamo", "serve", "--config", node.settings_path)
        lines.append(f"  restart it with: {restart}")
    if now.other_pid is not None and (before is None or before.other_pid is None):
        lines.append(f"{node.node_id} was restarted manually{_pid_suffix(now.other_pid)}")
    if now.asked and now.peer_status != ("up" if before is None else before.peer_status):
        lines.append(f"{node.node_id} is {now.peer_status}")
    return lines


def _describe_exit(exit_status: int | None) -> str:
    if exit_status is not None and exit_status < 0:
        return f"killed by {signal.Signals(-exit_status).name}"
    return f"exit status {exit_status}"


def node_table(
    cluster: LocalCluster, now: Mapping[NodeId, NodeSnapshot], console: Console
) -> Group:
    """The table of nodes, with as many columns and rows as fit without truncating addresses."""
    rows_max = max(1, console.height - _TABLE_HEAD_ROWS)
    shown = list(cluster.nodes.values())
    hidden = len(shown) - rows_max + 1 if len(shown) > rows_max else 0
    shown = shown[: len(shown) - hidden]
    unbounded = console.options.update(width=_COLUMNS_MAX)
    for with_pid, with_load in ((True, True), (False, True), (False, False)):
        table = _node_table(shown, now, with_pid=with_pid, with_load=with_load)
        if console.measure(table, options=unbounded).maximum <= console.width:
            break
    hint = [Text(f"{hidden} more nodes; enlarge the window to see them")] if hidden else []
    return Group(table, *hint)


def _node_table(
    nodes: Sequence[NodeProcess],
    now: Mapping[NodeId, NodeSnapshot],
    *,
    with_pid: bool,
    with_load: bool,
) -> Table:
    table = Table(box=None, pad_edge=False)
    for title in ("node", "HTTP", *(["pid"] if with_pid else []), "process", "peer view"):
        table.add_column(title, no_wrap=True, overflow="fold")
    if with_load:
        for title in ("reads/min", "writes/min"):
            table.add_column(title, justify="right", no_wrap=True)
    for node in nodes:
        view = now[node.node_id]
        load = ("", "") if view.load is None else (view.load.node_gets, view.load.node_puts)
        pid = view.other_pid or node.pid or ""
        table.add_row(
            node.node_id,
            node.url.partition("://")[2],
            *([str(pid)] if with_pid else []),
            Text(
                view.process_state,
                style=_COLOURS[view.state] if view.other_pid is None else "yellow",
            ),
            f"up: {view.seen_up_by} of {view.asked}",
            *(map(str, load) if with_load else ()),
        )
    return table
