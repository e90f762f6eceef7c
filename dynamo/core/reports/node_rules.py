"""Health rules about running nodes: their disks, links, speed and requests."""

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.core.reports.health_summary import Finding, HealthSummary, Severity
from dynamo.core.reports.node_health import RECENT_MIN, LocalHealthReport, NodeHealth
from dynamo.core.reports.wording import list_nodes, pluralize, pronoun_for, subject_and_verb

LATELY: Final = f"in the last {RECENT_MIN} min"

STALLED_S: Final = 1.5
SLOW_MS: Final = 250
CLOCK_ERROR_S_MAX: Final = 1.0
CERTIFICATE_DAYS_MIN: Final = 30
_CERTIFICATE_DAYS_URGENT: Final = 7

_RENEW: Final = (
    "Renew it with `dynamo cert create`, or replace `http_cert`. The node's log says which."
)

_MEDIAN_REQUESTS_S_MIN: Final = 0.5
"""Below this request rate, a node's median latency is too noisy to call it slow."""

NOTICED_FRACTION: Final = 0.001
ALARMING_FRACTION: Final = 0.05
"""The fractions of failed requests above which the verdict warns, and raises an alarm."""

_SIGNS: Final[Mapping[str, Callable[[LocalHealthReport], object]]] = {
    "full": lambda vitals: vitals.is_full,
    "cannot store": lambda vitals: vitals.current_counts.commits_failed,
    "stalled": lambda vitals: vitals.stalled_s >= STALLED_S,
    "nearly full": lambda vitals: vitals.held_bytes > 9 * vitals.room_bytes,
    "damaged": lambda vitals: vitals.recent.corrupted_records,
    "refilling": lambda vitals: vitals.refills,
    "not serving": lambda vitals: not vitals.serves,
}


def worst_problem(one: NodeHealth) -> str | None:
    """A running node's worst problem in a word or two, such as "full"; None if it has none."""
    words = (word for word, shows in _SIGNS.items() if one.vitals is not None and shows(one.vitals))
    return next(words, "lagging" if one.is_lagging else "slow" if is_slow(one) else None)


def disk_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report disks that are full, refuse writes, stall, or return damaged records."""
    more_space = (
        "Add a node, delete keys, or set eviction for a cache. Or raise map_bytes_max if that is"
        " the limit, and otherwise enlarge the disk."
    )
    fewer = "No. New writes get fewer replicas, or fail."
    if full := seen.full:
        message = f"{subject_and_verb(full, 'has', 'have')} no free space left."
        yield Finding(Severity.BAD, "A disk is full", message, fewer, more_space)
    if failing := seen.nodes_where(_SIGNS["cannot store"]):
        writes = pluralize(
            seen.sum_over_nodes(lambda vitals: vitals.recent.commits_failed), "write"
        )
        yield Finding(
            Severity.BAD,
            "Writes were not stored",
            f"{list_nodes(failing)} could not store {writes} {LATELY}.",
            "No. These writes have fewer replicas until they are repaired.",
            f"Read the log of {list_nodes(failing)}, and check the disk. Is the store full?"
            f" {more_space}",
        )
    if stalled := seen.nodes_where(_SIGNS["stalled"]):
        message = f"{subject_and_verb(stalled, 'stores', 'store')} nothing, although writes wait."
        yield Finding(Severity.BAD, "A disk stands still", message, fewer, "Check the disk.")
    if filling := seen.nodes_where(_SIGNS["nearly full"]) - full:
        message = (
            f"{subject_and_verb(filling, 'has', 'have')} used over 90 % of the space for data."
        )
        wait = "No. A full disk refuses writes."
        yield Finding(Severity.WARN, "A disk is nearly full", message, wait, more_space)
    if damaged := seen.nodes_where(_SIGNS["damaged"]):
        message = f"{list_nodes(damaged)} found damaged records {LATELY}."
        wait = "No. They are replaced from other replicas, but the disk may be failing."
        yield Finding(Severity.WARN, "Records were damaged", message, wait, "Check the disk.")
    if crowded := seen.nodes_where(lambda vitals: vitals.current_counts.hints_refused):
        yield Finding(
            Severity.WARN,
            "Hints were refused",
            f"{list_nodes(crowded)} had no space for hints {LATELY}.",
            "No. Writes that need a stand-in may fail.",
            "Bring back the nodes that are away, or raise `hints_bytes_max`.",
        )


def expired_key_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report expired keys that cannot be collected and threaten to fill a disk."""
    if stuck := seen.nodes_where(
        lambda vitals: vitals.expired.obstacle and 4 * vitals.expired.size_bytes > vitals.room_bytes
    ):
        expired = seen.vitals[min(stuck)].expired
        yield Finding(
            Severity.WARN,
            "Expired keys fill a disk",
            f"{min(stuck)} cannot collect {pluralize(expired.keys, 'expired key')}:"
            f" {expired.obstacle}.",
            f"No. On {list_nodes(stuck)} they take over a quarter as much space as is free.",
            "Bring back the nodes that are away, or remove those that will not return.",
        )


def duplicate_node_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report node ids that two processes use at once."""
    if twice := [one.node for one in seen.situation.nodes if one.duplicate]:
        yield Finding(
            Severity.BAD,
            "Two processes have one name",
            f"{subject_and_verb(twice, 'runs', 'run')} twice.",
            "No. Each of the two gets only a part of the writes.",
            "Stop one of them; `dynamo status` says where they run.",
        )


def membership_conflict_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report conflicts over which nodes belong to the cluster.

    These are two sides of a network split that removed each other's nodes, a node of another
    cluster at a member's address, and a node with a new disk that cannot reach enough peers.
    """
    if rivals := seen.nodes_named_in_reports(lambda vitals: vitals.rivals):
        yield Finding(
            Severity.BAD,
            "Nodes were removed on both sides of a split",
            f"{list_nodes(rivals)} went on apart, and may have writes that this cluster lacks.",
            "No. The smaller side stops, and its writes are only on its disks.",
            'Keep those disks, and read "Removed on both sides" in docs/operate/members.md.',
        )
    if strangers := seen.nodes_named_in_reports(lambda vitals: vitals.strangers):
        yield Finding(
            Severity.WARN,
            "A node of another cluster is in the way",
            f"A node of another cluster answers at the address of {list_nodes(strangers)}.",
            "No. Clients that use this address reach the wrong cluster.",
            f"Stop that node, and give {list_nodes(strangers)} the address back.",
        )
    if waiting := seen.nodes_where(lambda vitals: vitals.refills and vitals.awaited):
        awaited = list_nodes({node for one in waiting for node in seen.vitals[one].awaited})
        yield Finding(
            Severity.WARN,
            "A node with a new disk waits",
            f"{subject_and_verb(waiting, 'is', 'are')} not refilled and cannot vote without"
            f" {awaited}.",
            "At a cost. Replicas are missing meanwhile.",
            f"Check the network, and whether {awaited} stopped. Declare dead what will not return.",
        )


def link_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report partial network failures: running nodes that only some peers can reach."""
    running = {one.node for one in seen.situation.nodes} - seen.away
    cut = {node: running.intersection(vitals.unreached) for node, vitals in seen.vitals.items()}
    if broken := sum(map(len, cut.values())):
        worst = max(cut, key=lambda node: len(cut[node]))
        others = broken - len(cut[worst])
        end = f"; {pluralize(others, 'more link is', 'more links are')} broken." if others else "."
        yield Finding(
            Severity.WARN,
            "The network is partly broken",
            f"{worst} cannot reach {list_nodes(cut[worst])}{end}",
            "At a cost. Some writes miss replicas, and reads may miss these writes.",
            "Check the network between these nodes.",
        )


def slow_node_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Nodes that can be reached, but answer late or not at all."""
    if lagging := [one.node for one in seen.situation.nodes if one.is_lagging]:
        yield Finding(
            Severity.WARN,
            "A node lags",
            f"{subject_and_verb(lagging, 'lags', 'lag')}, so other nodes coordinate the writes.",
            f"At a cost. Requests that need {pronoun_for(lagging)} take longer, or fail.",
            f"Check disk and network of {list_nodes(lagging)}.",
        )
    if slow := [one.node for one in seen.situation.nodes if is_slow(one) and not one.is_lagging]:
        yield Finding(
            Severity.WARN,
            "Answers are slow",
            f"{subject_and_verb(slow, 'is', 'are')} slow: answers take more than {SLOW_MS} ms.",
            f"At a cost. Requests that need {pronoun_for(slow)} take longer.",
            f"Check processor, disk and network of {list_nodes(slow)}.",
        )


def is_slow(one: NodeHealth) -> bool:
    """Whether a node answers the reporting node slowly, or has a high median request latency."""
    if one.opinion != "up":
        return False
    times_ms = [one.answer_ms or 0]
    if one.vitals is not None and one.vitals.requests_s >= _MEDIAN_REQUESTS_S_MIN:
        times_ms += [one.vitals.latencies.get_p50_ms, one.vitals.latencies.put_p50_ms]
    return max(times_ms) > SLOW_MS


def silent_node_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report nodes that are reachable but sent no health report."""
    nodes = seen.situation.nodes
    if silent := [n.node for n in nodes if n.opinion == "up" and not n.vitals and not is_slow(n)]:
        yield Finding(
            Severity.WARN,
            "Not all is known",
            f"{list_nodes(silent)} can be reached, but gave no report.",
            "That is not known.",
            f"If this lasts, read the log of {list_nodes(silent)}.",
        )


def not_serving_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Nodes that answer their peers, but no clients."""
    if idle := seen.nodes_where(_SIGNS["not serving"]):
        yield Finding(
            Severity.WARN,
            "Not all nodes serve",
            f"{subject_and_verb(idle, 'is', 'are')} starting or stopping.",
            "Yes, if clients can use other nodes.",
            f"If this lasts, read the log of {list_nodes(idle)}.",
        )


def pending_level_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report a new cluster that has all its seed nodes, but has yet to raise its feature level.

    Until it does, it refuses features such as Redis and users.
    """
    if founders := seen.nodes_where(lambda vitals: vitals.is_level_due):
        yield Finding(
            Severity.WARN,
            "The cluster is being set up",
            f"{list_nodes(founders)} is about to switch all features on.",
            "Yes. It takes a second or two.",
            "If this lasts, `dynamo cluster upgrade` says why.",
        )


def clock_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Wall clocks that differ from that of the majority."""
    if wrong := seen.nodes_where(lambda vitals: vitals.clock_error_s > CLOCK_ERROR_S_MAX):
        error_s = max(seen.vitals[node].clock_error_s for node in wrong)
        yield Finding(
            Severity.WARN,
            "A clock is wrong",
            f"The clock of {list_nodes(wrong)} is off by up to {error_s:,.1f} s.",
            "At a cost. Where the last write wins, an earlier one may win instead.",
            f"Check the time service (NTP) of {list_nodes(wrong)}.",
        )


def nodes_with_expired_certificate(seen: HealthSummary) -> set[NodeId]:
    """The nodes with an expired certificate."""
    return seen.nodes_where(lambda vitals: (vitals.certificate_left_s or 0) < 0)


def expired_certificate_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report expired certificates. They can make running nodes look as if they were down."""
    if expired := nodes_with_expired_certificate(seen):
        yield Finding(
            Severity.BAD,
            "A certificate has expired",
            f"The certificate of {list_nodes(expired)} has expired.",
            "No. New connections with TLS fail.",
            _RENEW,
        )


def certificate_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Certificates that expire soon, and new ones that cannot be used."""
    wait = "No. With an expired certificate a node gets no new connections."
    days = {
        node: vitals.certificate_left_s // 86_400
        for node, vitals in seen.vitals.items()
        if vitals.certificate_left_s is not None
    }
    if due := {node: left for node, left in days.items() if 0 <= left < CERTIFICATE_DAYS_MIN}:
        left = pluralize(min(due.values()), "whole day is", "whole days are")
        message = f"{subject_and_verb(due, 'needs', 'need')} a new certificate: {left} left."
        can_wait = wait if min(due.values()) < _CERTIFICATE_DAYS_URGENT else "Yes, for some days."
        yield Finding(Severity.WARN, "A certificate expires", message, can_wait, _RENEW)
    if refusing := seen.nodes_where(lambda vitals: vitals.certificate_is_refused):
        message = f"{list_nodes(refusing)} cannot use the new certificate files, only the old ones."
        to_do = f"Read in the log of {list_nodes(refusing)} what is wrong with the files."
        yield Finding(Severity.WARN, "A certificate is refused", message, wait, to_do)


def failed_request_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report requests that currently miss their quorums, or are refused for overload."""
    if seen.failing_fraction <= NOTICED_FRACTION:
        return
    failed = seen.sum_over_nodes(lambda vitals: vitals.recent.failed_requests)
    shed = seen.sum_over_nodes(lambda vitals: vitals.recent.http_shed)
    if (
        seen.sum_over_nodes(
            lambda vitals: (
                2 * vitals.current_counts.http_shed - vitals.current_counts.failed_requests
            )
        )
        > 0
    ):
        message = (
            f"{pluralize(shed, 'request was', 'requests were')} refused for overload {LATELY}."
        )
        to_do = "Send fewer requests, or add nodes."
    else:
        message = f"{pluralize(failed - shed, 'request')} ended without a quorum {LATELY}."
        to_do = "See under Traffic in the console why they failed."
    if seen.failing_fraction > ALARMING_FRACTION:
        yield Finding(
            Severity.BAD, "Requests failed", message, "No. Many clients get errors.", to_do
        )
    else:
        yield Finding(
            Severity.WARN, "Requests failed", message, "At a cost. Some get errors.", to_do
        )


def past_request_failure_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report recent request failures that have ended."""
    failed = seen.sum_over_nodes(lambda vitals: vitals.recent.failed_requests)
    if failed and not seen.failing_fraction:
        yield Finding(
            Severity.OK,
            "Requests failed earlier",
            f"{pluralize(failed, 'request')} failed {LATELY}, but the failures have stopped.",
            "Yes. The failures have stopped.",
            "If you do not know the cause, see Traffic in the console.",
        )


def past_disk_failure_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report recent disk write failures that have ended."""
    if nodes := seen.nodes_where(
        lambda v: v.recent.commits_failed and not v.current_counts.commits_failed
    ):
        writes = pluralize(sum(seen.vitals[node].recent.commits_failed for node in nodes), "write")
        yield Finding(
            Severity.OK,
            "Writes were not stored earlier",
            f"{list_nodes(nodes)} could not store {writes} {LATELY}, but the failures have"
            " stopped.",
            "Yes. Replicas that have missed writes are repaired.",
            f"If you do not know the cause, read the log of {list_nodes(nodes)}.",
        )


def refused_command_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report Redis commands refused as unsupported or forbidden, as clients may hide the errors."""
    if nodes := seen.nodes_where(lambda vitals: vitals.recent.refused_commands):
        count = seen.sum_over_nodes(lambda vitals: vitals.recent.refused_commands)
        yield Finding(
            Severity.WARN,
            "Clients send commands that are refused",
            f"{list_nodes(nodes)} refused {pluralize(count, 'Redis command')} {LATELY}, as"
            " unsupported or not granted; the log says which.",
            "At a cost. A program may hide the error, and leave its work undone.",
            f'Search the log of {list_nodes(nodes)} for "Redis command rejected".',
        )
