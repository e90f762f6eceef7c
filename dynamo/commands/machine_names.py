"""Expands `machine:NAME` in membership commands to the nodes of that machine.

The prefix is required because a machine is usually named after its first node. A node ID cannot
contain a colon, so no argument has both meanings. The cluster itself receives only node IDs.
"""

from collections.abc import Mapping, Sequence, Set
from typing import Any, Final

import click

from dynamo.core.rebalancing.report import MoveStatus

MACHINE_PREFIX: Final = "machine:"

_NODE_OPTIONS: Final = ("join", "leave", "dead", "replace", "weight", "zone")


def is_machine(name: str) -> bool:
    """Whether an argument names a machine instead of a node."""
    return name.startswith(MACHINE_PREFIX)


def has_machine_names(changes: Mapping[str, Any]) -> bool:
    """Whether any option of `dynamo cluster change` names a machine."""
    return any(is_machine(name) for option in _NODE_OPTIONS for name in changes[option])


def nodes_of_machine(name: str, status: MoveStatus) -> list[str]:
    """The members and waiting nodes of `machine:NAME`, in the order of their process numbers.

    Raises:
        ClickException: the cluster has no such machine.
    """
    machines = dict(status.waiting_machines)
    for share in status.nodes:
        if share.state != "dead":
            machines[share.node] = share.machine or share.node
    wanted = name.removeprefix(MACHINE_PREFIX)
    nodes = [node for node, machine in machines.items() if machine == wanted]
    if not nodes:
        known = ", ".join(map(repr, sorted(set(machines.values()))))
        raise click.ClickException(
            f"the cluster has no machine named {wanted!r:.80}; its machines are {known}. A new"
            " machine is listed once its nodes are running"
        )
    return sorted(nodes, key=lambda node: (len(node), node))


def expand_machine_names(changes: Mapping[str, Any], status: MoveStatus) -> dict[str, Any]:
    """The options of `dynamo cluster change`, with each machine replaced by its nodes.

    A node that is named individually is exempt from the corresponding change to its machine.

    Raises:
        ClickException: a machine is unknown, or none of its nodes can take part in the change.
    """
    successors = changes["replace"]
    named = {*changes["join"], *changes["leave"], *changes["dead"]}
    named.update(successors.keys(), successors.values())
    members = {share.node for share in status.nodes}
    responding = {share.node for share in status.nodes if share.bytes_now is not None}
    may_go = members - named
    may_come = responding.union(status.waiting) - named

    expanded = dict(changes)
    expanded["join"] = _expand(changes["join"], status, may_come, "join")
    expanded["leave"] = _expand(changes["leave"], status, may_go, "leave")
    expanded["dead"] = _expand(changes["dead"], status, may_go, "be declared dead")
    expanded["replace"] = {}
    for old, new in successors.items():
        old_nodes = _expand([old], status, may_go, "be replaced")
        new_nodes = _expand([new], status, may_come, "join")
        expanded["replace"].update(zip(old_nodes, new_nodes, strict=False))
        expanded["join"].extend(new_nodes[len(old_nodes) :])
        for node in old_nodes[len(new_nodes) :]:
            expanded["leave" if node in responding else "dead"].append(node)

    members.update(expanded["join"], expanded["replace"].values())
    for option in ("weight", "zone"):
        expanded[option] = {
            node: changes[option].get(node, value)
            for name, value in changes[option].items()
            for node in _expand([name], status, members, f"change its {option}")
        }
    return expanded


def _expand(names: Sequence[str], status: MoveStatus, eligible: Set[str], action: str) -> list[str]:
    expanded = []
    for name in names:
        if not is_machine(name):
            expanded.append(name)
            continue
        nodes = [node for node in nodes_of_machine(name, status) if node in eligible]
        if not nodes:
            raise click.ClickException(
                f"no node of {name!r} can {action}: its nodes are listed in another option, have"
                " not joined, or do not respond. Check `dynamo cluster status`"
            )
        expanded.extend(nodes)
    return expanded
