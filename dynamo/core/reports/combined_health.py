"""Combines the health reports from all sides of a network fault into one.

Each side knows best which requests it can serve, so those statements are kept. Its claim that the
other nodes are down is replaced by the diagnosis of `reachability.py`.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from dynamo.core.ids import NodeId
from dynamo.core.reports.health_summary import Finding, FindingKind, Severity
from dynamo.core.reports.node_health import NodeHealth
from dynamo.core.reports.reachability import Reachability, Side, name_order
from dynamo.core.reports.stale_reads import stale_reads_in_cluster
from dynamo.core.reports.verdict import Health, Verdict
from dynamo.core.reports.wording import list_nodes, pronoun_for, subject_and_verb

_NAMED_MAX: Final = 8

_NETWORK_FAULTS: Final = (FindingKind.UNREACHABLE, FindingKind.LINKS_DOWN)
_LISTED_CONSEQUENCES: Final = (
    FindingKind.HINTS_REJECTED,
    FindingKind.REBUILD_BLOCKED,
    FindingKind.REBALANCE_BLOCKED,
)
"""The consequences of a network fault that `describe_service` does not cover."""

_STATEMENT_OPENINGS: Final = {
    "Yes: ": "",
    "Partly: ": "",
    "Possibly: ": "quorums can be met, but ",
    "Minimally: ": "quorums can be met; ",
    "Not any more, but ": "quorums can be met; ",
    "Not on the other nodes: ": "quorums can be met; ",
    "No: ": "quorums can be met; ",
}
"""Turns a node's answer to "Are clients affected?" into a statement about its side."""


def combine_health(reachability: Reachability, healths: Sequence[Health]) -> Health:
    """The health of the whole cluster, given the reports that `reachability` is based on."""
    healths = sorted(healths, key=lambda health: name_order(health.node))
    largest = max(reachability.sides, key=lambda side: len(side.nodes)).health
    verdict = largest.verdict
    calls_running_nodes_down = not set(verdict.away) <= set(reachability.silent)
    misses_broken_links = bool(reachability.broken_links) and verdict.tone is Severity.OK
    if reachability.is_partitioned or calls_running_nodes_down or misses_broken_links:
        verdict = _combined_verdict(reachability, verdict)
    troubles = {node: word for health in healths for node, word in health.verdict.troubles.items()}
    nodes: dict[NodeId, NodeHealth] = {}
    for health in (largest, *healths):
        for node in health.nodes:
            if node.node not in nodes or (node.vitals and not nodes[node.node].vitals):
                nodes[node.node] = node
    for name in nodes.keys() - set(reachability.silent):
        nodes[name] = replace(nodes[name], opinion="up", away_since_ms=None)
    combined = list(nodes.values())
    verdict = replace(verdict, troubles=troubles, stale_reads=stale_reads_in_cluster(combined))
    return replace(largest, verdict=verdict, nodes=combined)


def describe_sides(reachability: Reachability) -> str:
    """The sides, as in "n1, n2 | n3, n4, n5"."""
    return " | ".join(map(_side_name, reachability.sides))


def describe_service(side: Side) -> str:
    """Which requests a side can serve."""
    answer = side.health.verdict.clients
    for opening, replacement in _STATEMENT_OPENINGS.items():
        if answer.startswith(opening):
            answer = replacement + answer.removeprefix(opening)
    return f"On {_side_name(side)}: {answer[:1].lower()}{answer[1:]}"


def describe_other_faults(reachability: Reachability) -> Iterator[str]:
    """Sentences about the broken links within sides, and the nodes that are on no side."""
    if broken := reachability.broken_links:
        worst = max(broken, key=lambda node: len(broken[node]))
        others = ", and other links are also down" if len(broken) > 1 else ""
        yield f"{worst} cannot reach {list_nodes(broken[worst])}{others}."
    if nodes := reachability.not_serving:
        yield (
            f"{subject_and_verb(nodes, 'is', 'are')} running, but provided no health status, and"
            f" the other nodes cannot reach {pronoun_for(nodes)}."
        )
    if nodes := reachability.silent:
        yield f"{subject_and_verb(nodes, 'is', 'are')} not responding."


def _side_name(side: Side) -> str:
    named = ", ".join(side.nodes[:_NAMED_MAX])
    omitted = len(side.nodes) - _NAMED_MAX
    return f"{named} and {omitted} more" if omitted > 0 else named


def _combined_verdict(reachability: Reachability, largest: Verdict) -> Verdict:
    """The severity is that of the worst side, because clients may be connected to any side."""
    verdicts = [side.health.verdict for side in reachability.sides]
    worst = min(verdicts, key=lambda side: (list(Severity).index(side.tone), not side.presses))
    sentences = list(describe_other_faults(reachability))
    meaning = "Some nodes cannot reach each other"
    if reachability.is_partitioned:
        meaning = "The network is partitioned"
        sentences.insert(0, f"Partitioned: {describe_sides(reachability)}.")
    to_do = " ".join(_remedies(reachability))
    connected = [node for side in reachability.sides for node in side.nodes]
    unknown = ""
    if missing := [*reachability.not_serving, *reachability.silent]:
        unknown = f"Request, hint and disk statistics are unavailable for {list_nodes(missing)}."
    return replace(
        largest,
        tone=Severity.WARN if worst.tone is Severity.OK else worst.tone,
        meaning=meaning,
        sentence=" ".join(sentences),
        can_wait=worst.can_wait,
        to_do=to_do,
        presses=worst.presses,
        condition=FindingKind.LINKS_DOWN.value,
        nodes=tuple(sorted([*connected, *missing])),
        clients=" ".join(map(describe_service, reachability.sides)),
        also=_other_findings(reachability.sides, to_do),
        unknown=unknown,
        away=reachability.silent,
        removable=None,
    )


def _remedies(reachability: Reachability) -> Iterator[str]:
    if reachability.is_partitioned:
        yield "Fix the network between the sides, and do not remove their nodes."
    elif reachability.broken_links:
        yield "Check the network and firewalls between these nodes, in both directions."
    if nodes := reachability.not_serving:
        yield (
            f"{list_nodes(nodes)} may be starting, stopping or overloaded; if this persists, check"
            " the logs and the network."
        )
    if nodes := reachability.silent:
        yield f"Check whether {subject_and_verb(nodes, 'is', 'are')} running."


def _other_findings(sides: Sequence[Side], to_do: str) -> list[Finding]:
    """The findings that the diagnosis does not replace, with its own consequences first."""
    consequences = []
    independent = []
    for side in sides:
        for finding in _findings_of(side.health.verdict):
            if finding.condition in _NETWORK_FAULTS:
                continue
            located = replace(finding, sentence=f"On {_side_name(side)}: {finding.sentence}")
            if finding.caused_by not in _NETWORK_FAULTS:
                independent.append(located)
            elif finding.condition in _LISTED_CONSEQUENCES:
                cause = FindingKind.LINKS_DOWN.value
                consequences.append(replace(located, caused_by=cause, to_do=to_do))
    return [*consequences, *independent]


def _findings_of(verdict: Verdict) -> Iterator[Finding]:
    if verdict.tone is not Severity.OK:
        yield Finding(**{field: getattr(verdict, field) for field in Finding.__struct_fields__})
    yield from verdict.also
