"""Health rules about running nodes: their disks, links, speed, clocks and certificates."""

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.core.reports.health_summary import Finding, FindingKind, HealthSummary, Severity
from dynamo.core.reports.node_health import RECENT_MIN, LocalHealthReport, NodeHealth
from dynamo.core.reports.wording import list_nodes, pluralize, pronoun_for, subject_and_verb

LATELY: Final = f"in the last {RECENT_MIN} min"

STALLED_S: Final = 1.5
SLOW_MS: Final = 250
CLOCK_ERROR_S_MAX: Final = 1.0
CERTIFICATE_DAYS_MIN: Final = 30
_CERTIFICATE_DAYS_URGENT: Final = 7

_RENEW: Final = (
    "Renew it with `dynamo cert create`, or replace `http_cert`. The node's log identifies the"
    " certificate."
)

_MEDIAN_REQUESTS_S_MIN: Final = 0.5
"""Below this request rate, a node's median latency is too noisy to call it slow."""

_SIGNS: Final[Mapping[str, Callable[[LocalHealthReport], object]]] = {
    "full": lambda local_health: local_health.is_full,
    "cannot store": lambda local_health: local_health.current_counts.commits_failed,
    "stalled": lambda local_health: local_health.stalled_s >= STALLED_S,
    "nearly full": lambda local_health: local_health.held_bytes > 9 * local_health.room_bytes,
    "damaged": lambda local_health: local_health.recent.corrupted_records,
    "refilling": lambda local_health: local_health.refills,
    "not serving": lambda local_health: not local_health.serves,
}


def worst_problem(health: NodeHealth) -> str | None:
    """A running node's worst problem in a word or two, such as "full"; None if it has none."""
    words = (
        word for word, shows in _SIGNS.items() if health.vitals is not None and shows(health.vitals)
    )
    return next(words, "lagging" if health.is_lagging else "slow" if is_slow(health) else None)


def cannot_store(local_health: LocalHealthReport) -> bool:
    """Whether a node's disk is full, failing or stalled."""
    return any(_SIGNS[sign](local_health) for sign in ("full", "cannot store", "stalled"))


def disk_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report disks that are full, refuse writes, stall, or return damaged records."""
    more_space = (
        "Run `dynamo buckets --sizes` to see what uses the space. Then delete keys, enable eviction"
        " for cached data, add a node, or enlarge the disk (raise"
        " map_bytes_max instead if that is the limit)."
    )
    fewer = "No. New writes fail or are stored on fewer replicas."
    if full := seen.full:
        message = f"{subject_and_verb(full, 'has', 'have')} no free space left."
        yield Finding(
            Severity.BAD, "A disk is full", message, fewer, more_space, presses=True
        ).about(FindingKind.DISK_FULL, full)
    if failing := seen.nodes_where(_SIGNS["cannot store"]):
        writes = pluralize(
            seen.sum_over_nodes(lambda local_health: local_health.recent.commits_failed), "write"
        )
        yield Finding(
            Severity.BAD,
            "Disk writes are failing",
            f"{list_nodes(failing)} could not store {writes} {LATELY}.",
            "No. These writes have fewer replicas until they are repaired.",
            f"Check the log and disk on {list_nodes(failing)}. The store may be full. {more_space}",
            presses=True,
        ).about(FindingKind.DISK_FAILING, failing)
    if stalled := seen.nodes_where(_SIGNS["stalled"]):
        message = f"{subject_and_verb(stalled, 'is', 'are')} not completing pending disk writes."
        yield Finding(
            Severity.BAD, "A disk is stalled", message, fewer, "Check the disk.", presses=True
        ).about(FindingKind.DISK_STALLED, stalled)
    if filling := seen.nodes_where(_SIGNS["nearly full"]) - full:
        message = (
            f"{subject_and_verb(filling, 'has', 'have')} used over 90% of the available space."
        )
        wait = "No. Writes are rejected once the disk is full."
        yield Finding(
            Severity.WARN, "A disk is nearly full", message, wait, more_space, presses=True
        ).about(FindingKind.DISK_NEARLY_FULL, filling)
    if damaged := seen.nodes_where(_SIGNS["damaged"]):
        message = f"{list_nodes(damaged)} detected corrupted records {LATELY}."
        wait = "No. The records are repaired from other replicas, but the disk may be failing."
        yield Finding(
            Severity.WARN,
            "Corrupted records were detected",
            message,
            wait,
            "Check the disk.",
            presses=True,
        )
    if crowded := seen.nodes_where(lambda local_health: local_health.current_counts.hints_refused):
        yield Finding(
            Severity.WARN,
            "Hints were rejected",
            f"{list_nodes(crowded)} had no space for hints {LATELY}.",
            "No. Writes that need a stand-in may fail.",
            "Bring the unreachable nodes back online, or raise `hints_bytes_max`.",
            presses=True,
        ).about(FindingKind.HINTS_REJECTED)


def expired_key_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report expired keys that cannot be collected and threaten to fill a disk."""
    if stuck := seen.nodes_where(
        lambda local_health: (
            local_health.expired.obstacle
            and 4 * local_health.expired.size_bytes > local_health.room_bytes
        )
    ):
        expired = seen.vitals[min(stuck)].expired
        yield Finding(
            Severity.WARN,
            "Expired keys are filling a disk",
            f"{min(stuck)} cannot collect {pluralize(expired.keys, 'expired key')}:"
            f" {expired.obstacle}.",
            f"No. On {list_nodes(stuck)}, their size exceeds 25% of the remaining free space.",
            "Bring the unreachable nodes back online, or remove them if they are permanently lost.",
            presses=True,
        ).about(FindingKind.COLLECTION_BLOCKED)


def blocked_transaction_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report transactions that can be neither finished nor aborted."""
    if nodes := seen.nodes_where(lambda local_health: local_health.blocked_transactions):
        reasons = seen.vitals[min(nodes)].blocked_transactions
        yield Finding(
            Severity.WARN,
            "Transactions are blocked",
            f"{min(nodes)} cannot finish {pluralize(sum(reasons.values()), 'transaction')}:"
            f" {max(reasons, key=reasons.__getitem__)}.",
            "No. Commands on the keys that are still locked fail until then.",
            "Bring the unreachable nodes back online, or free disk space. The transactions then"
            " finish automatically.",
        ).about(FindingKind.TRANSACTIONS_BLOCKED)


def duplicate_node_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report node ids that two processes use at once."""
    if twice := [health.node for health in seen.situation.nodes if health.duplicate]:
        yield Finding(
            Severity.BAD,
            "Duplicate node ID",
            f"{subject_and_verb(twice, 'is', 'are')} running twice.",
            "No. Each process receives only some of the writes.",
            "Stop one of the processes. `dynamo status` shows their addresses.",
            presses=True,
        )


def membership_conflict_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report conflicts over which nodes belong to the cluster.

    These are two sides of a network split that removed each other's nodes, a node of another
    cluster at a member's address, and a node with a new disk that cannot reach enough peers.
    """
    if rivals := seen.nodes_named_in_reports(lambda local_health: local_health.rivals):
        yield Finding(
            Severity.BAD,
            "Nodes were removed on both sides of a network partition",
            f"{list_nodes(rivals)} continued as a separate cluster, and may have writes that are"
            " missing from this one.",
            "No. The smaller side shuts down, and its writes exist only on its own disks.",
            'Keep those disks, and see "Mutual removal" in docs/operate/members.md.',
            presses=True,
        )
    if strangers := seen.nodes_named_in_reports(lambda local_health: local_health.strangers):
        yield Finding(
            Severity.WARN,
            "Address conflict with another cluster",
            f"A node from another cluster is responding at the address of {list_nodes(strangers)}.",
            "No. Clients that use this address reach the wrong cluster.",
            f"Stop that node so that {list_nodes(strangers)} can use the address again.",
            presses=True,
        ).about(FindingKind.ADDRESS_CONFLICT, strangers)
    if waiting := seen.nodes_where(
        lambda local_health: local_health.refills and local_health.awaited
    ):
        missing = {peer for node in waiting for peer in seen.vitals[node].awaited}
        awaited = list_nodes(missing)
        yield Finding(
            Severity.WARN,
            "A rebuild is blocked",
            f"{list_nodes(waiting)} cannot be rebuilt or vote without {awaited}.",
            "Yes, but some replicas are missing in the meantime.",
            f"Check the network, and check whether {awaited} stopped. Declare any permanently lost"
            " nodes dead.",
        ).about(FindingKind.REBUILD_BLOCKED, missing)


def link_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report partial network failures: running nodes that only some peers can reach."""
    running = {health.node for health in seen.situation.nodes} - seen.away
    cut = {
        node: running.intersection(local_health.unreached)
        for node, local_health in seen.vitals.items()
    }
    if broken := sum(map(len, cut.values())):
        worst = max(cut, key=lambda node: len(cut[node]))
        ends = {node for node in cut if cut[node]}.union(*cut.values())
        others = broken - len(cut[worst])
        end = f"; {pluralize(others, 'more link is', 'more links are')} down." if others else "."
        yield Finding(
            Severity.WARN,
            "Partial network failure",
            f"{worst} cannot reach {list_nodes(cut[worst])}{end}",
            "Yes, but some writes do not reach all replicas, so reads may be stale.",
            f"Check the network and firewalls from {worst} to {list_nodes(cut[worst])}, and back.",
        ).about(FindingKind.LINKS_DOWN, ends)


def slow_node_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Nodes that can be reached, but answer late or not at all."""
    if lagging := [health.node for health in seen.situation.nodes if health.is_lagging]:
        yield Finding(
            Severity.WARN,
            "A node is lagging",
            f"{subject_and_verb(lagging, 'is', 'are')} lagging, so other nodes coordinate writes.",
            f"Yes, but requests that need {pronoun_for(lagging)} are slower or fail.",
            f"If this persists, check `dynamo_commit_delay_seconds` on {list_nodes(lagging)}. A"
            " high value indicates the disk, and a low value the network.",
        ).about(FindingKind.LAGGING, lagging)
    if slow := [
        health.node for health in seen.situation.nodes if is_slow(health) and not health.is_lagging
    ]:
        # A high request latency can originate on any node, unlike a late health report.
        late = {
            node.node
            for node in seen.situation.nodes
            if node.node in slow and (node.answer_ms or 0) > SLOW_MS
        }
        yield Finding(
            Severity.WARN,
            "Responses are slow",
            f"{subject_and_verb(slow, 'is', 'are')} slow: responses take more than {SLOW_MS} ms.",
            f"Yes, but requests that need {pronoun_for(slow)} are slower.",
            f"Check the CPU, disk and network on {list_nodes(slow)}, and run `dynamo top` to look"
            " for expensive requests.",
        ).about(FindingKind.SLOW, late)


def is_slow(health: NodeHealth) -> bool:
    """Whether a node answers the reporting node slowly, or has a high median request latency."""
    if health.opinion != "up":
        return False
    times_ms = [health.answer_ms or 0]
    if health.vitals is not None and health.vitals.requests_s >= _MEDIAN_REQUESTS_S_MIN:
        times_ms += [health.vitals.latencies.get_p50_ms, health.vitals.latencies.put_p50_ms]
    return max(times_ms) > SLOW_MS


def silent_node_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report nodes that sent no health report, unless another finding explains their silence.

    A node that stalls while the reports are collected is not yet unreachable in any of them.
    """
    unreached = seen.away | seen.nodes_named_in_reports(lambda local_health: local_health.unreached)
    silent = [
        health.node
        for health in seen.situation.nodes
        if not health.vitals
        and not is_slow(health)
        and (health.opinion == "up" or health.node not in unreached)
    ]
    if silent:
        yield Finding(
            Severity.WARN,
            "The status is incomplete",
            f"{list_nodes(silent)} can be reached, but did not send a health report.",
            "Unknown.",
            f"If this persists, check the log on {list_nodes(silent)}.",
        )


def not_serving_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Nodes that answer their peers, but no clients."""
    if idle := seen.nodes_where(_SIGNS["not serving"]):
        yield Finding(
            Severity.WARN,
            "Some nodes are not serving requests",
            f"{subject_and_verb(idle, 'is', 'are')} starting or stopping.",
            "Yes, if clients can use other nodes.",
            f"If this persists, check the log on {list_nodes(idle)}.",
        ).about(FindingKind.NOT_SERVING, idle)


def clock_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report wall clocks that have no majority, or that differ from the majority."""
    if ahead := seen.nodes_named_in_reports(lambda local_health: local_health.clocks_ahead_s):
        behind = seen.nodes_where(lambda local_health: local_health.clocks_ahead_s)
        lead_s = max(max(seen.vitals[node].clocks_ahead_s.values()) for node in behind)
        doubting = seen.nodes_where(lambda local_health: local_health.is_clock_in_doubt) | behind
        yield Finding(
            Severity.WARN,
            "Clocks disagree",
            f"The clock on {list_nodes(ahead)} is up to {lead_s:,.0f} s ahead of"
            f" {list_nodes(behind - ahead or behind)}, and no majority agrees on the time.",
            f"No. {subject_and_verb(doubting, 'rejects', 'reject')} keys with a TTL.",
            "Synchronize the clocks of all machines with NTP.",
            presses=True,
        ).about(FindingKind.CLOCKS_SPLIT, ahead | doubting)
    if wrong := seen.nodes_where(
        lambda local_health: local_health.clock_error_s > CLOCK_ERROR_S_MAX
    ):
        error_s = max(seen.vitals[node].clock_error_s for node in wrong)
        yield Finding(
            Severity.WARN,
            "Clock skew detected",
            f"The clock on {list_nodes(wrong)} is off by up to {error_s:,.1f} s.",
            "Yes, but where the last write wins, an older write may override a newer one.",
            f"Check time synchronization (NTP) on {list_nodes(wrong)}.",
        ).about(FindingKind.CLOCK_SKEW)


def nodes_with_expired_certificate(seen: HealthSummary) -> set[NodeId]:
    """The nodes with an expired certificate."""
    return seen.nodes_where(lambda local_health: (local_health.certificate_left_s or 0) < 0)


def expired_certificate_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report expired certificates. They can make running nodes look as if they were down."""
    if expired := nodes_with_expired_certificate(seen):
        yield Finding(
            Severity.BAD,
            "A certificate has expired",
            f"The certificate on {list_nodes(expired)} has expired.",
            "No. New TLS connections fail.",
            _RENEW,
            presses=True,
        )


def certificate_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Certificates that expire soon, and new ones that cannot be used."""
    wait = "No. A node cannot accept new connections once its certificate expires."
    days = {
        node: local_health.certificate_left_s // 86_400
        for node, local_health in seen.vitals.items()
        if local_health.certificate_left_s is not None
    }
    if due := {node: left for node, left in days.items() if 0 <= left < CERTIFICATE_DAYS_MIN}:
        left = pluralize(min(due.values()), "full day remains", "full days remain")
        message = f"{subject_and_verb(due, 'needs', 'need')} a new certificate: {left}."
        is_urgent = min(due.values()) < _CERTIFICATE_DAYS_URGENT
        can_wait = wait if is_urgent else "Yes, for a few days."
        yield Finding(
            Severity.WARN,
            "A certificate expires soon",
            message,
            can_wait,
            _RENEW,
            presses=is_urgent,
        )
    if refusing := seen.nodes_where(lambda local_health: local_health.certificate_is_refused):
        message = f"{list_nodes(refusing)} could not load the new certificate and kept the old one."
        to_do = f"Check the log on {list_nodes(refusing)} for the reason."
        yield Finding(
            Severity.WARN, "A new certificate was rejected", message, wait, to_do, presses=True
        )


def past_disk_failure_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report recent disk write failures that have ended."""
    if nodes := seen.nodes_where(
        lambda v: v.recent.commits_failed and not v.current_counts.commits_failed
    ):
        writes = pluralize(sum(seen.vitals[node].recent.commits_failed for node in nodes), "write")
        yield Finding(
            Severity.OK,
            "Disk writes failed earlier",
            f"{list_nodes(nodes)} could not store {writes} {LATELY}, but the failures have"
            " stopped.",
            "Yes. Replicas that missed writes are repaired automatically.",
            f"If you do not know the cause, check the log on {list_nodes(nodes)}.",
        )
