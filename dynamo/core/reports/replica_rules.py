"""Health rules about replicas: too few of them, moving, or all in place."""

from collections.abc import Iterator

from dynamo.core.reports.health_summary import Finding, HealthSummary, Severity
from dynamo.core.reports.quorum_rules import QuorumOutlook
from dynamo.core.reports.wording import (
    format_duration,
    list_nodes,
    pluralize,
    pronoun_for,
    subject_and_verb,
)

SAFE = "Data is safe"


def missing_replica_findings(seen: HealthSummary, outlook: QuorumOutlook) -> Iterator[Finding]:
    """Partitions with fewer live replicas than `n_val`, reported for the worst affected buckets."""
    usual = seen.situation.n_val
    short = [n for n, live in seen.live.items() if min(live) < n]
    if not short:
        if seen.away:
            message = f"{_away_text(seen)}, but no live replica is missing."
            yield Finding(
                Severity.WARN,
                _safety_text(seen),
                message,
                "Yes.",
                _unreachable_advice(seen),
            )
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
        f"; {pluralize(hints, 'write waits', 'writes wait')}"
        f" for {pronoun_for(seen.node_or_machine_names(seen.away))}."
        if hints
        else "."
    )
    if fewest == 0:
        yield Finding(
            Severity.BAD,
            "Some data is out of reach",
            f"{message} no live replica.",
            "No. Keys in these partitions cannot be read, or seem to be missing, until a node that"
            " has them on its disk is back.",
            to_do,
        )
    elif fewest == 1:
        yield Finding(
            Severity.BAD,
            "Data is at risk",
            f"{message} 1 of {n} replicas left{end}",
            f"No. If one more {seen.unit} fails, some keys may be out of reach.",
            f"{to_do} Stop and remove nothing else meanwhile.",
        )
    else:
        most = max(replicas for replicas in live if replicas < n)
        yield Finding(
            Severity.WARN,
            f"{SAFE}, with less in reserve",
            f"{message} {_range_text(fewest, most)} of {n} replicas{end}",
            "No. The next failure makes requests fail."
            if outlook.after_a_failure
            else "Yes, with less in reserve.",
            to_do,
        )


def shared_machine_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Keys that have several live replicas, but all on one machine."""
    if seen.fewest_machines == 1 < seen.fewest_replicas:
        yield Finding(
            Severity.BAD if seen.away else Severity.WARN,
            "Data is at risk" if seen.away else "Some data is on one machine",
            "Some keys have all their live replicas on one machine.",
            "No. If that machine fails, they are out of reach."
            if seen.away
            else "For trying things out, yes. If that machine fails, they are out of reach.",
            _unreachable_advice(seen) if seen.away else "Run nodes on three machines or more.",
        )


def _cause(seen: HealthSummary, n: int) -> tuple[str, str]:
    """Why replicas are missing, and what to do about it."""
    situation = seen.situation
    refills = seen.refilling and subject_and_verb(
        seen.refilling, "lost its disk", "lost their disks"
    )
    if seen.away:
        to_do = f"{_unreachable_advice(seen)} What is missing follows by itself."
        if 2 * len(seen.away) >= len(situation.nodes):
            to_do = f"Check the network first: {situation.me} may be cut off. {to_do}"
        return (f"{_away_text(seen)}, and {refills}" if refills else _away_text(seen)), to_do
    if refills:
        return refills, "Wait: the data is being copied back from the other replicas."
    gateways = seen.nodes_in_state("gateway")
    if (count := len(situation.nodes) - len(gateways)) < n:
        nodes = pluralize(count, "node")
        if gateways:
            nodes += " besides gateways"
        return f"The cluster has only {nodes}", f"Run {n} nodes or more, or lower n_val."
    return "Replicas have yet to be copied", "Follow the move with `dynamo cluster status`."


def _unreachable_advice(seen: HealthSummary) -> str:
    """The advice for unreachable nodes. It covers both a stopped node and a network failure.

    No node can distinguish the two cases.
    """
    away = seen.node_or_machine_names(seen.away)
    return (
        f"Check whether {subject_and_verb(away, 'runs', 'run')}. If so, repair the network; if not,"
        f" start {pronoun_for(away)}, empty if a disk is lost."
    )


def _away_text(seen: HealthSummary) -> str:
    names = seen.node_or_machine_names(seen.away)
    if all(one.opinion == "down" for one in seen.situation.nodes if one.node in seen.away):
        return subject_and_verb(names, "is down", "are down")
    return subject_and_verb(names, "does not answer", "do not answer")


def _safety_text(seen: HealthSummary) -> str:
    return SAFE if seen.fewest_replicas > 1 else "Some data has one copy"


def _range_text(low: int, high: int) -> str:
    return str(low) if low == high else f"{low} to {high}"


def move_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report moving or blocked partitions, and nodes that wait to be admitted."""
    moving = seen.situation.moving
    changes = [
        subject_and_verb(nodes, f"{verb}s", verb)
        for state, verb in (("joining", "join"), ("leaving", "leave"))
        if (nodes := seen.nodes_in_state(state))
    ]
    if not changes and (receivers := seen.nodes_in_state("receiving")):
        changes = [f"{subject_and_verb(receivers, 'takes', 'take')} over data"]
    change = ", ".join(changes) or "The placement changes"
    if moving.waits or (moving.partitions and moving.lacks_majority):
        obstacles = [f"{n} {why}." for n, why in moving.waits.items() if n in seen.vitals]
        lacks_majority = moving.lacks_majority and not obstacles
        awaited = "a majority of the members" if lacks_majority else list_nodes(moving.waits)
        to_do = obstacles[0] if obstacles else "It goes on when enough nodes answer again."
        yield Finding(
            Severity.WARN,
            "A move waits",
            f"{change}, but the move waits for {awaited}.",
            "Yes. Until a partition has moved, its old replicas keep it.",
            f"{to_do} `dynamo cluster status` tells more.",
        )
    elif moving.partitions:
        yield Finding(
            Severity.OK,
            _safety_text(seen),
            f"{change}: {pluralize(moving.partitions, 'partition is', 'partitions are')} moving.",
            "Yes.",
            "Nothing. This ends by itself.",
        )
    if waiting := seen.nodes_in_state("waiting"):
        yield Finding(
            Severity.OK,
            _safety_text(seen),
            f"{subject_and_verb(waiting, 'waits', 'wait')} to be taken in.",
            "Yes.",
            f"If this lasts, run `dynamo cluster change --join {min(waiting)}`.",
        )


def refill_rate_findings(seen: HealthSummary) -> Iterator[Finding]:
    """How fast the nodes that lost their disks get their data back."""
    for node in sorted(seen.nodes_where(lambda vitals: vitals.refill_bytes_per_s)):
        rate, left_s = seen.vitals[node].refill_bytes_per_s, seen.vitals[node].refill_left_s
        message = f"{node} is being refilled at "
        message += f"{rate / 1e6:.1f} MB/s" if rate >= 1e6 else f"{rate / 1e3:.1f} kB/s"
        message += f", with about {format_duration(left_s)} left." if left_s else "."
        yield Finding(
            Severity.OK, _safety_text(seen), message, "Yes. This ends by itself.", "Nothing."
        )


def handoff_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report hinted handoff to members that are reachable again."""
    if back := (seen.hints.keys() & {one.node for one in seen.situation.nodes}) - seen.away:
        writes = pluralize(
            sum(seen.hints[n] for n in back), "write is on its", "writes are on their"
        )
        message = f"{writes} way to {list_nodes(back)}."
        yield Finding(
            Severity.OK, _safety_text(seen), message, "Yes. This ends by itself.", "Nothing."
        )


def healthy_finding(seen: HealthSummary) -> Finding:
    """The finding to report when no health rule has found anything."""
    nodes, most = len(seen.situation.nodes), max(seen.live)
    if len(seen.nodes_where(lambda vitals: vitals.is_empty)) == nodes:
        message = "No data yet: the first write can come."
        return Finding(Severity.OK, "Ready", message, "Nothing waits.", "Store a first key.")
    if most == 1:
        what = "All data" if nodes == 1 else "Each key"
        return Finding(
            Severity.WARN,
            "One copy of everything",
            f"{what} is on one node: if its disk fails, the data is gone.",
            "For trying things out, yes. Not for data that matters.",
            "Run three nodes or more, and set n_val to 3.",
        )
    end = "." if seen.fewest_replicas == most else ", as many as its bucket asks for."
    message = f"All data has {_range_text(seen.fewest_replicas, most)} live replicas{end}"
    return Finding(Severity.OK, _safety_text(seen), message, "Nothing waits.", "Nothing.")
