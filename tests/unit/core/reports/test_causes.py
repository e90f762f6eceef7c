"""The health status gives one remedy per cause, and hides no independent problem."""

from graphlib import TopologicalSorter

import pytest
from msgspec.structs import replace

from dynamo.core.reports.causes import CAUSES
from dynamo.core.reports.local_copies import KeptHints
from dynamo.core.reports.node_health import EventCounts, Latencies
from dynamo.core.reports.verdict import judge_health
from tests.unit.core.reports.situations import needing, situation

FULL = {"room_bytes": 0}
HINTS = {"hints": [KeptHints(target="n2", hints=5)]}
SLOW = {"latencies": Latencies(put_p50_ms=900), "requests_s": 5}
SLOW_DISK = {"disk_delay_ms": 800}
SLOW_LINK = {"slow_round_trips_ms": {"n2": 800}}


def counted(**counts):
    return {"recent": EventCounts(**counts)}


def with_lagging_n2(**local_health):
    cluster = situation(**local_health)
    nodes = [replace(node, is_lagging=node.node == "n2") for node in cluster.nodes]
    return replace(cluster, nodes=nodes)


UNMET = counted(writes_unmet=900, server_errors=900)

CASES = {
    "partition": (situation(3, down=["n2", "n3"], n1=UNMET), "bad", ["unreachable"]),
    "strict bucket": (
        situation(3, down=["n3"], quorums={needing(3, 3): ["ledger"]}),
        "bad",
        ["unreachable"],
    ),
    "cannot connect": (
        situation(n2=UNMET | {"unreached": ["n1", "n3", "n4"]}),
        "bad",
        ["links_down"],
    ),
    "full disk": (
        situation(n1=UNMET | HINTS, n2=FULL | counted(commits_failed=9)),
        "bad",
        ["disk_full"],
    ),
    "two disks": (
        situation(n2=FULL, n3=counted(commits_failed=9)),
        "bad",
        ["disk_full", "disk_failing"],
    ),
    "slow disk": (with_lagging_n2(n1=SLOW, n2=SLOW_DISK), "warn", ["slow_disk"]),
    "slow link": (with_lagging_n2(n1=SLOW_LINK, n3=SLOW_LINK), "warn", ["slow_link"]),
    "unrelated slow disk": (
        with_lagging_n2(n3=SLOW_DISK | counted(node_puts=99)),
        "warn",
        ["lagging", "slow_disk"],
    ),
    "harmless slow link": (situation(n1=SLOW_LINK), "ok", ["", "slow_link"]),
    "split clocks": (
        situation(n1={"clocks_ahead_s": {"n3": 30}} | counted(server_errors=900)),
        "warn",
        ["clocks_split"],
    ),
    "overload": (
        situation(n1=SLOW | SLOW_LINK | {"is_saturated": True} | counted(http_shed=900)),
        "bad",
        ["overload"],
    ),
    "independent problems": (
        situation(down=["n3"], n1=UNMET, n2=counted(http_shed=300), n4={"clock_error_s": 9}),
        "bad",
        ["unreachable", "overload", "clock_skew"],
    ),
    "errors during startup": (
        situation(n1=counted(server_errors=900)),
        "ok",
        ["", "other_failures"],
    ),
    "internal errors during an outage": (
        situation(down=["n3"], n1=counted(server_errors=9, http_failures=9)),
        "warn",
        ["unreachable", ""],
    ),
    "rare errors": (situation(n1=counted(server_errors=1)), "ok", ["", "other_failures"]),
}


@pytest.mark.parametrize(("cluster", "tone", "causes"), CASES.values(), ids=CASES)
def test_only_causes_have_remedies_of_their_own(cluster, tone, causes):
    verdict = judge_health(cluster)
    findings = (verdict, *verdict.also)
    remedies = {finding.condition: finding.to_do for finding in findings if not finding.caused_by}
    assert (verdict.tone, list(remedies)) == (tone, causes)
    assert {finding.to_do for finding in findings} == set(remedies.values())
    assert verdict.presses == verdict.can_wait.startswith("No")


def test_causes_have_no_cycles():
    TopologicalSorter(CAUSES).prepare()


def test_hints_for_full_node_are_not_described_as_being_delivered():
    (hints,) = judge_health(situation(n1=HINTS, n2=FULL)).also
    assert "waiting for n2" in hints.sentence


@pytest.mark.parametrize("handoff", [{}, HINTS])
@pytest.mark.parametrize(
    "problem",
    [
        counted(server_errors=1),
        SLOW_LINK,
        SLOW_DISK | counted(node_puts=99),
        {"current": EventCounts(writes_unmet=900, server_errors=901), "has_recovered": True},
    ],
)
def test_advisory_problems_are_not_described_as_nothing_to_fix(problem, handoff):
    verdict = judge_health(situation(n1=problem, n3=handoff))
    assert verdict.tone == "ok"
    assert "nothing" not in f"{verdict.can_wait} {verdict.to_do}".lower()
