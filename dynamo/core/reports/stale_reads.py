"""Decides whether pending hints can still cause stale reads, and what to do about it."""

from collections import defaultdict
from collections.abc import Mapping, Sequence, Set
from typing import Final, NamedTuple

from msgspec import Struct

from dynamo.core.ids import NodeId
from dynamo.core.reports.local_copies import EarlyDelivery, KeptHints
from dynamo.core.reports.node_health import NodeHealth
from dynamo.core.reports.node_rules import cannot_store
from dynamo.core.reports.wording import list_nodes


class StaleReads(Struct, frozen=True, kw_only=True):
    """Whether the pending hints can cause stale reads of keys.

    Attributes:
        possible: False if every node reports that its hints are delivered before their keys are
            read. Null if no obstacle was found, but some nodes did not report, or hints are
            delayed by a slow link or a stalled delivery.
        sentence: The answer, with its reasons.
        to_do: The recommended action, or empty if none is needed.
    """

    possible: bool | None
    sentence: str
    to_do: str = ""


class _Obstacle(NamedTuple):
    """Templates in which `{holders}` and `{targets}` stand for the nodes involved."""

    reason: str
    remedy: str


_OBSTACLES: Final[Mapping[str | None, _Obstacle]] = {
    EarlyDelivery.UNREACHABLE: _Obstacle(
        "{holders} cannot reach {targets}", "Restore the connection to {targets}."
    ),
    EarlyDelivery.HANDOFF_DISABLED: _Obstacle(
        "hinted handoff is disabled on {holders}", "Enable `hinted_handoff` on {holders}."
    ),
    EarlyDelivery.DISABLED: _Obstacle(
        "early delivery is disabled on {holders}", "Enable `hints_before_reads` on {holders}."
    ),
    EarlyDelivery.DISABLED_ON_TARGET: _Obstacle(
        "early delivery is disabled on a node that awaits the hints for {targets}",
        "Enable `hinted_handoff` and `hints_before_reads` on every node.",
    ),
    EarlyDelivery.UNCONFIRMED: _Obstacle(
        "the list of hinted keys has not been acknowledged by {targets} yet",
        "If this lasts more than a few seconds, check the load and network of {targets}.",
    ),
}
_CANNOT_STORE: Final = _Obstacle("{targets} cannot store them", "Check the disk of {targets}.")

_PROTECTED: Final = (
    "Pending hints do not cause stale reads while the nodes are healthy, because a key's hints are"
    " delivered before it is read."
)


def judge_stale_reads(
    hints_by_holder: Mapping[NodeId, Sequence[KeptHints] | None],
    nodes: Sequence[NodeHealth],
) -> StaleReads | None:
    """None if no hint is known to be pending. A holder that did not respond maps to None.

    `nodes` show whether the hints' targets can store them. That is unknown for any other target.
    """
    local_health = {node.node: node.vitals for node in nodes if node.vitals}
    unable_to_store = {node for node, report in local_health.items() if cannot_store(report)}
    pending = [
        (holder, kept)
        for holder, rows in hints_by_holder.items()
        for kept in rows or ()
        if kept.hints
    ]
    if not pending:
        return None
    unreported = {holder for holder, rows in hints_by_holder.items() if rows is None}
    holders = defaultdict[_Obstacle, set[NodeId]](set)
    targets = defaultdict[_Obstacle, set[NodeId]](set)
    for holder, kept in pending:
        if obstacle := _find_obstacle(kept, unable_to_store):
            holders[obstacle].add(holder)
            targets[obstacle].add(kept.target)
        elif kept.early_delivery != EarlyDelivery.ACTIVE:
            unreported.add(holder)  # a newer release may report other reasons
        elif kept.target not in local_health and not kept.removed:
            unreported.add(kept.target)
    if holders:
        reasons = []
        remedies = []
        for obstacle, its_holders in holders.items():
            names = {"holders": list_nodes(its_holders), "targets": list_nodes(targets[obstacle])}
            reasons.append(obstacle.reason.format_map(names))
            remedies.append(obstacle.remedy.format_map(names))
        sentence = f"Pending hints can cause stale reads: {'; '.join(reasons)}."
        return StaleReads(possible=True, sentence=sentence, to_do=" ".join(remedies))
    if unreported:
        silent = list_nodes(unreported)
        return StaleReads(
            possible=None,
            sentence=f"Pending hints may cause stale reads: {silent} did not report on this.",
            to_do="Check that all nodes can be reached, and run the same release.",
        )
    if delayed := {kept.target for _, kept in pending if kept.slow_link or kept.is_stalled}:
        late = list_nodes(delayed)
        return StaleReads(
            possible=None,
            sentence=f"Pending hints may cause stale reads: they may not reach {late} in time.",
        )
    return StaleReads(possible=False, sentence=_PROTECTED)


def _find_obstacle(kept: KeptHints, unable_to_store: Set[NodeId]) -> _Obstacle | None:
    if kept.early_delivery in _OBSTACLES:
        return _OBSTACLES[kept.early_delivery]
    return _CANNOT_STORE if kept.target in unable_to_store else None


def stale_reads_in_cluster(nodes: Sequence[NodeHealth]) -> StaleReads | None:
    """`judge_stale_reads` for the members' health reports."""
    return judge_stale_reads(
        {node.node: None if node.vitals is None else node.vitals.hints for node in nodes},
        nodes,
    )
