"""Health rules about replicas: too few of them, moving, or all in place."""

from collections.abc import Iterator, Set

from dynamo.core.ids import NodeId
from dynamo.core.reports.health_summary import Finding, FindingKind, HealthSummary, Severity
from dynamo.core.reports.node_rules import cannot_store
from dynamo.core.reports.quorum_rules import QuorumOutlook
from dynamo.core.reports.wording import (
    format_duration,
    format_speed,
    list_nodes,
    pluralize,
    pronoun_for,
    subject_and_verb,
)

SAFE = "Data is safe"

_AUTOMATIC = "Yes. This will finish automatically."
_NOT_NEEDED = "There is nothing to fix."


def missing_replica_findings(seen: HealthSummary, outlook: QuorumOutlook) -> Iterator[Finding]:
    """Partitions with fewer live replicas than `n_val`, reported for the worst affected buckets."""
    condition = FindingKind.UNREACHABLE if seen.away else FindingKind.REPLICAS_MISSING
    usual = seen.situation.n_val
    short = [n for n, live in seen.live.items() if min(live) < n]
    if not short:
        if seen.away:
            message = f"{_away_text(seen)}, but all partitions still have all their replicas."
            yield Finding(
                Severity.WARN,
                _safety_text(seen),
                message,
                "Yes.",
                _with_rebalance_advice(_unreachable_advice(seen), seen),
            ).about(condition, seen.away)
        return
    n = min(short, key=lambda n: (min(seen.live[n]), n != usual, n))
    live = seen.live[n]
    fewest = min(live)
    count = live[fewest] if fewest < 2 else live.total() - live[n]
    cause, to_do = _cause(seen, n)
    which = "" if n == usual else f"in buckets with n_val {n}, "
    message = f"{cause}: {which}{count:,} of {pluralize(live.total(), 'partition')}"
    message += " has" if count == 1 else " have"
    hints = sum(seen.hints[node] for node in seen.away)
    end = (
        f"; {pluralize(hints, 'write is', 'writes are')} queued"
        f" for {pronoun_for(seen.node_or_machine_names(seen.away))}."
        if hints
        else "."
    )
    if fewest == 0:
        yield Finding(
            Severity.BAD,
            "Some data is unavailable",
            f"{message} no live replica.",
            "No. Keys in these partitions cannot be read, or appear to be missing, until a node"
            " that stores them returns.",
            to_do,
            presses=True,
        ).about(condition, seen.away)
    elif fewest == 1:
        yield Finding(
            Severity.BAD,
            "Data is at risk",
            f"{message} 1 of {n} replicas left{end}",
            f"No. If one more {seen.unit} fails, some keys may become unavailable.",
            f"{to_do} Do not stop or remove any other node in the meantime.",
            presses=True,
        ).about(condition, seen.away)
    else:
        most = max(replicas for replicas in live if replicas < n)
        yield Finding(
            Severity.WARN,
            f"{SAFE}, but redundancy is reduced",
            f"{message} {_range_text(fewest, most)} of {n} replicas{end}",
            "No. Another failure would cause requests to fail."
            if outlook.after_a_failure
            else "Yes, but the cluster can tolerate fewer failures.",
            to_do,
            presses=bool(outlook.after_a_failure),
        ).about(condition, seen.away)


def shared_machine_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Keys that have several live replicas, but all on one machine."""
    if seen.fewest_machines == 1 < seen.fewest_replicas:
        yield Finding(
            Severity.BAD if seen.away else Severity.WARN,
            "Data is at risk" if seen.away else "Some data is on one machine",
            "Some keys have all their live replicas on one machine.",
            "No. If that machine fails, these keys become unavailable."
            if seen.away
            else "Only in a test cluster. If that machine fails, these keys become unavailable.",
            _unreachable_advice(seen) if seen.away else "Run nodes on at least three machines.",
            presses=bool(seen.away),
        ).about(FindingKind.ONE_MACHINE_LEFT)


def _with_rebalance_advice(to_do: str, seen: HealthSummary) -> str:
    """Add the command that unblocks a rebalance, which is reported under the nodes' failure."""
    moving = seen.situation.moving
    awaited = sorted(node for node in seen.away if node in moving.waits)
    if not awaited or moving.lacks_majority:
        return to_do
    commands = f"`dynamo cluster change --dead {','.join(awaited)}`"
    if moving.needs_removal:
        commands = " and ".join(f"`dynamo remove {node}`" for node in awaited)
    condition = f"If {list_nodes(awaited)} will never return"
    return f"{to_do} {condition}, unblock the rebalance with {commands}."


def _cause(seen: HealthSummary, n: int) -> tuple[str, str]:
    """Why replicas are missing, and what to do about it."""
    situation = seen.situation
    rebuilds = seen.rebuilding and subject_and_verb(
        seen.rebuilding, "lost its disk", "lost their disks"
    )
    if seen.away:
        to_do = f"{_unreachable_advice(seen)} Missed writes are repaired automatically."
        to_do = _with_rebalance_advice(to_do, seen)
        if 2 * len(seen.away) >= len(situation.nodes) and _on_silent_machines(seen):
            to_do = f"Check the network first: {situation.me} may be isolated. {to_do}"
        return (f"{_away_text(seen)}, and {rebuilds}" if rebuilds else _away_text(seen)), to_do
    if rebuilds:
        return rebuilds, "Wait for the data to be rebuilt from the other replicas."
    gateways = seen.nodes_in_state("gateway")
    if (count := len(situation.nodes) - len(gateways)) < n:
        nodes = pluralize(count, "node")
        if gateways:
            nodes += " (excluding gateways)"
        return f"The cluster has only {nodes}", f"Run at least {n} nodes, or lower n_val."
    return "Rebalancing is not complete", "Monitor its progress with `dynamo cluster status`."


def _on_silent_machines(seen: HealthSummary) -> set[NodeId]:
    """The unreachable nodes on whose machines no other node responds either."""
    responding = {seen.machines[node] for node in seen.vitals}
    return {node for node in seen.away if seen.machines[node] not in responding}


def _unreachable_advice(seen: HealthSummary) -> str:
    """The advice for unreachable nodes.

    A stopped or paused node looks like a network failure, unless another node on its machine
    responds.
    """
    advice = []
    on_silent_machines = _on_silent_machines(seen)
    if away := seen.node_or_machine_names(on_silent_machines):
        pronoun = pronoun_for(away)
        advice.append(
            f"Check whether {subject_and_verb(away, 'is', 'are')} running. If paused, resume"
            f" {pronoun}. If running normally, check the network. If stopped, start {pronoun} (on a"
            " new disk if one was lost)."
        )
    if processes := seen.away - on_silent_machines:
        advice.append(
            f"{subject_and_verb(processes, 'is', 'are')} probably stopped or frozen, because"
            " another node on the same machine responds. Check the log, and restart"
            f" {pronoun_for(processes)}."
        )
    return " ".join(advice)


def _away_text(seen: HealthSummary) -> str:
    names = seen.node_or_machine_names(seen.away)
    if len(names) > 1:  # they may be the other side of a network partition, and serving clients
        return f"{list_nodes(names)} are unreachable from {seen.situation.me}"
    if all(health.opinion == "down" for health in seen.situation.nodes if health.node in seen.away):
        return subject_and_verb(names, "is down", "are down")
    return subject_and_verb(names, "is not responding", "are not responding")


def _safety_text(seen: HealthSummary) -> str:
    return SAFE if seen.fewest_replicas > 1 else "Some data has only one replica"


def _range_text(low: int, high: int) -> str:
    return str(low) if low == high else f"{low} to {high}"


def rebalance_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report moving or blocked partitions, and nodes that wait to be admitted."""
    moving = seen.situation.moving
    changes = [
        subject_and_verb(nodes, f"is {state}", f"are {state}")
        for state in ("joining", "leaving")
        if (nodes := seen.nodes_in_state(state))
    ]
    if not changes and (receivers := seen.nodes_in_state("receiving")):
        changes = [f"{subject_and_verb(receivers, 'is', 'are')} receiving data"]
    change = ", ".join(changes) or "The placement is changing"
    if moving.waits or (moving.partitions and moving.lacks_majority):
        obstacles = [f"{n} {why}." for n, why in moving.waits.items() if n in seen.vitals]
        lacks_majority = moving.lacks_majority and not obstacles
        awaited = "a majority of the members" if lacks_majority else list_nodes(moving.waits)
        to_do = obstacles[0] if obstacles else "It will resume when enough nodes respond."
        yield Finding(
            Severity.WARN,
            "Rebalancing is blocked",
            f"{change}, but rebalancing is waiting for {awaited}.",
            "Yes. Each partition stays on its old replicas until its transfer is complete.",
            f"{to_do} Run `dynamo cluster status` for details.",
        ).about(FindingKind.REBALANCE_BLOCKED, moving.waits)
    elif moving.partitions:
        yield Finding(
            Severity.OK,
            _safety_text(seen),
            f"{change}: {pluralize(moving.partitions, 'partition is', 'partitions are')} moving.",
            "Yes.",
            "Nothing. Rebalancing will finish automatically.",
        )
    if waiting := seen.nodes_in_state("waiting"):
        yield Finding(
            Severity.OK,
            _safety_text(seen),
            f"{subject_and_verb(waiting, 'is', 'are')} waiting to join the cluster.",
            "Yes.",
            f"If this persists, run `dynamo cluster change --join {min(waiting)}`.",
        )


def rebuild_rate_findings(seen: HealthSummary) -> Iterator[Finding]:
    """How fast the nodes that lost their disks get their data back."""
    for node in sorted(seen.nodes_where(lambda local_health: local_health.refill_bytes_per_s)):
        rate = seen.vitals[node].refill_bytes_per_s
        left_s = seen.vitals[node].refill_left_s
        message = f"{node} is being rebuilt at {format_speed(rate)}"
        message += f", with about {format_duration(left_s)} remaining." if left_s else "."
        yield Finding(Severity.OK, _safety_text(seen), message, _AUTOMATIC, "Nothing.")


def handoff_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report hinted handoff to members that are running, and whether they can accept it."""
    targets = (seen.hints.keys() & {node.node for node in seen.situation.nodes}) - seen.away
    unable = seen.nodes_where(cannot_store)
    for local_health in seen.vitals.values():
        unable |= {
            kept.target for kept in local_health.hints if kept.target in local_health.unreached
        }
    if blocked := targets & unable:
        yield Finding(
            Severity.OK,
            _safety_text(seen),
            f"{_hints_text(seen, blocked)} waiting for {list_nodes(blocked)}, and cannot be"
            " delivered yet.",
            "Yes. Delivery resumes automatically.",
            "Nothing.",
        ).about(FindingKind.HINTS_BLOCKED, blocked)
    rows = [
        kept for local_health in seen.vitals.values() for kept in local_health.hints if kept.hints
    ]
    targets -= unable
    if stalled := targets & {kept.target for kept in rows if kept.is_stalled}:
        message = f"{_hints_text(seen, stalled)} waiting for {list_nodes(stalled)}."
        yield Finding(Severity.OK, _safety_text(seen), message, "Yes.", "Nothing.")
    if back := targets - stalled:
        message = f"{_hints_text(seen, back)} being delivered to {list_nodes(back)}."
        yield Finding(Severity.OK, _safety_text(seen), message, _AUTOMATIC, "Nothing.")


def _hints_text(seen: HealthSummary, targets: Set[NodeId]) -> str:
    count = sum(seen.hints[target] for target in targets)
    return pluralize(count, "hinted write is", "hinted writes are")


def healthy_finding(seen: HealthSummary) -> Finding:
    """The finding to report when no health rule has found anything."""
    nodes = len(seen.situation.nodes)
    most = max(seen.live)
    if len(seen.nodes_where(lambda local_health: local_health.is_empty)) == nodes:
        message = "No data has been stored yet."
        return Finding(Severity.OK, "Ready", message, _NOT_NEEDED, "Store your first key.")
    if most == 1:
        what = "All data" if nodes == 1 else "Each key"
        return Finding(
            Severity.WARN,
            "Data is not replicated",
            f"{what} is stored on only one node: if that disk fails, the data is lost.",
            "Only in a test cluster.",
            "Run at least three nodes, and set n_val to 3.",
        )
    end = "." if seen.fewest_replicas == most else ", as configured for each bucket."
    message = f"All data has {_range_text(seen.fewest_replicas, most)} live replicas{end}"
    return Finding(Severity.OK, _safety_text(seen), message, _NOT_NEEDED, "Nothing.")
