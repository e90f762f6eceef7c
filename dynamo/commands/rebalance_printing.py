"""Prints the preview of a membership change, and the status of a rebalance (rebalancing)."""

from collections.abc import Sequence
from typing import Final

from rich.filesize import decimal

from dynamo.commands.printing import escape_unprintable, new_table
from dynamo.core.rebalancing.report import MoveStatus, NodeShare, PlanPreview, State
from dynamo.core.reports.wording import format_duration, group_by_machine, pluralize
from dynamo.terminal.console import plain_console
from dynamo.terminal.options import suggested_command_line, with_connection_options

_PARTITIONS_SHOWN_MAX: Final = 12


def print_plan_preview(preview: PlanPreview, commit: str) -> None:
    """Print what a planned membership change would move, and the command that starts it."""
    headline = (
        f"plan {preview.plan}   {preview.copies_moving} of {preview.copies} replicas to transfer"
    )
    if preview.copies_moving:
        headline += (
            f": {decimal(preview.moving_bytes)}, about {format_duration(preview.duration_s)} at"
            f" {decimal(preview.assumed_bytes_per_s)}/s per"
            f" node{', as in earlier rebalances' if preview.is_pace_measured else ''}"
        )
    notes = [("risk", risk) for risk in preview.risks]
    notes += [("note", note) for note in preview.notes]
    _print(headline, preview.nodes, [*notes, ("to commit", commit)])


def print_rebalance_status(status: MoveStatus) -> None:
    """Print the progress of rebalancing, and any problems that need an operator."""
    notes = [
        ("waiting", f"for {wait.node}{held_up if wait.partitions else ''}: it {wait.reason}")
        for wait in status.waits
        for held_up in [f" ({pluralize(wait.partitions, 'partition')})"]
    ]
    if status.quorum_unit_pending:
        notes.append(
            ("waiting", "for all nodes to confirm that earlier writes span enough machines")
        )
    awaited = [wait.node for wait in status.waits if wait.reason == "does not answer"]
    if status.needs_removal:
        for node in awaited:
            remove = suggested_command_line("remove", node)
            notes.append(("", f"if {node} will never return: {remove}"))
    elif silent := ",".join(awaited):
        dead = suggested_command_line("cluster", "change", "--dead", silent)
        notes.append(("", f"if {silent} will never return: {dead}"))
    needed = status.majority.needed
    reached = status.majority.reached
    if reached < needed:
        notes.append(
            ("no majority", f"changes require {needed} members, but only {reached} responded")
        )
    if not status.moves and (leaving := ",".join(_nodes_in_state(status, "leaving"))):
        notes.append(
            ("leaving", f"{leaving}: waiting for all new replicas to confirm the transfer")
        )
        if silent := ",".join(node.node for node in status.nodes if node.bytes_now is None):
            notes.append(("", f"no response from {silent}"))
    if waiting := ",".join(sorted(set(status.waiting) - set(_nodes_in_state(status, "joining")))):
        join = suggested_command_line("cluster", "change", "--join", waiting)
        notes.append(("not joined", f"{waiting}: {join}"))
    if shared := status.zones_shared:
        shown = " ".join(map(str, shared[:_PARTITIONS_SHOWN_MAX]))
        more = " ..." if len(shared) > _PARTITIONS_SHOWN_MAX else ""
        notes.append(("risk", f"{len(shared)} partitions lack a replica in a zone: {shown}{more}"))
    notes += [("note", note) for note in status.notes]
    _print(f"epoch {status.epoch}   {rebalance_progress_line(status)}", status.nodes, notes)


def rebalance_progress_line(status: MoveStatus) -> str:
    """The progress of rebalancing, in one line."""
    if not status.moves:
        return "an n_val change is pending" if status.resize_due else "no rebalance in progress"
    if not status.copies_moving:
        return f"comparing the replicas of {len(status.moves)} partitions"
    copies = status.copies_done + status.copies_moving
    estimate = "" if status.left_s is None else f", about {format_duration(status.left_s)}"
    return (
        f"{status.copies_done} of {copies} replicas transferred, {decimal(status.bytes_left)}"
        f" left{estimate}"
    )


def _nodes_in_state(status: MoveStatus, state: State) -> list[str]:
    return [node.node for node in status.nodes if node.state == state]


def _print(headline: str, nodes: Sequence[NodeShare], notes: list[tuple[str, str]]) -> None:
    sizes = ("replicas now", "replicas after", "data after", "free space")
    has_machines = any(node.machine for node in nodes)
    name_columns = ["node", "machine"] if has_machines else ["node"]
    table = new_table(*name_columns, "state", "zone", "weight", *sizes)
    for node in group_by_machine(nodes):
        numbers = map(str, (node.weight, node.copies_now, node.copies_then))
        free_space = "?" if node.room_bytes is None else decimal(node.room_bytes)
        machine = [node.machine or node.node] if has_machines else []
        names = (node.node, *machine, _state_text(node), node.zone)
        table.add_row(
            *map(escape_unprintable, names), *numbers, decimal(node.bytes_then), free_space
        )
    console = plain_console()
    console.print(headline)
    console.print(table)
    for label, note in (*_zone_lines(nodes), *notes):
        console.print(escape_unprintable(f"{label:<12}  {with_connection_options(note)}"))


def _state_text(node: NodeShare) -> str:
    if node.bytes_now is None and node.state in ("member", "leaving"):
        return f"{node.state}, no response"
    return f"{node.state}, rebuilding" if node.refills else node.state


def _zone_lines(nodes: Sequence[NodeShare]) -> list[tuple[str, str]]:
    zones = sorted({node.zone for node in nodes})
    lines = []
    if len(zones) > 1:
        for zone in zones:
            now = sum(node.copies_now for node in nodes if node.zone == zone)
            then = sum(node.copies_then for node in nodes if node.zone == zone)
            lines.append(
                (f"zone {zone}" if zone else "no zone", f"{now} replicas now, {then} after")
            )
    return lines
