import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dynamo.core.reports.local_copies import KeptHints
from dynamo.core.reports.node_health import EventCounts, Latencies, MoveSummary
from dynamo.core.reports.tombstones import ExpiredKeys
from dynamo.core.reports.verdict import judge_health
from tests.unit.core.reports.situations import needing, replicas_of, situation

HINTS = {"hints": [KeptHints(target="n3", hints=1209)]}
STUCK = ExpiredKeys(keys=12_000, size_bytes=3 * 10**9, obstacle="n3 is away")
SLOW = {"latencies": Latencies(put_p50_ms=900)}


def with_n4(**changes):
    well = situation()
    return replace(well, nodes=[*well.nodes[:3], replace(well.nodes[3], **changes)])


def joins(**moving):
    return situation(5, joining=["n5"], moving=MoveSummary(partitions=40, **moving))


CASES = {
    "well": (situation(), "ok", ["3 live"]),
    "several n_val": (situation(ns=(3, 1)), "ok", ["1 to 3"]),
    "empty": (situation(1, ns=(1,), n1={"is_empty": True}), "ok", ["No data"]),
    "alone": (situation(1, ns=(1,)), "warn", ["one node"]),
    "too small": (situation(2), "warn", ["2 nodes", "2 of 3"]),
    "one down": (situation(down=["n3"], n1=HINTS, n2=HINTS), "warn", ["n3", "192 of", "2,418"]),
    "two down": (situation(down=["n3", "n4"]), "bad", ["n3 and n4", "128 of", "1 of 3"]),
    "three down": (situation(down=["n2", "n3", "n4"]), "bad", ["64 of", "no live"]),
    "only replica down": (situation(down=["n3"], ns=(3, 1)), "bad", ["n_val 1", "64 of"]),
    "joiner down": (situation(5, down=["n5"], joining=["n5"]), "warn", ["n5"]),
    "back": (situation(n1=HINTS), "ok", ["1,209", "n3"]),
    "link cut": (situation(down=["n3"], n2={"unreached": []}), "warn", ["n1 cannot reach n3"]),
    "disk lost": (situation(n2={"refills": True}), "warn", ["n2", "192 of"]),
    "disk full": (situation(n2={"room_bytes": 0}), "bad", ["n2", "space"]),
    "disk filling": (situation(n2={"room_bytes": 10**8}), "warn", ["n2", "90%"]),
    "disk stalled": (situation(n2={"stalled_s": 4}), "bad", ["n2"]),
    "commits": (situation(n2={"recent": EventCounts(commits_failed=7)}), "bad", ["n2", "7 writes"]),
    "damage": (situation(n2={"recent": EventCounts(corrupted_records=1)}), "warn", ["n2"]),
    "hint room": (situation(n2={"recent": EventCounts(hints_refused=1)}), "warn", ["n2", "hints"]),
    "one unmet": (situation(n2={"recent": EventCounts(reads_unmet=1)}), "ok", ["3 live"]),
    "unmet": (situation(n2={"recent": EventCounts(reads_unmet=30)}), "warn", ["30", "quorum"]),
    "overload": (situation(n2={"recent": EventCounts(http_shed=900)}), "bad", ["900", "overload"]),
    "slow for clients": (situation(n2=SLOW | {"requests_s": 5}), "warn", ["n2 is slow"]),
    "one slow request": (situation(n2=SLOW | {"requests_s": 0.02}), "ok", ["3 live"]),
    "slow for peers": (with_n4(answer_ms=400), "warn", ["n4 is slow"]),
    "no report": (with_n4(vitals=None), "warn", ["n4"]),
    "starting": (situation(n2={"serves": False}), "warn", ["n2", "starting"]),
    "expired keys": (situation(n2={"expired": STUCK}), "warn", ["n2", "12,000", "n3 is away"]),
    "expired keys go": (situation(n2={"expired": replace(STUCK, obstacle="")}), "ok", ["3 live"]),
    "wrong clock": (situation(n2={"clock_error_s": 61}), "warn", ["n2", "61"]),
    "leaver waits": (
        situation(moving=MoveSummary(waits={"n2": "is full"})),
        "warn",
        ["waiting for n2"],
    ),
    "rivals": (situation(n2={"rivals": ["n7", "n8"]}), "bad", ["n7 and n8"]),
    "stranger": (situation(n2={"strangers": ["n3"]}), "warn", ["another cluster", "n3"]),
    "restarted": (situation(n2={"awaited": ["n4"]}), "ok", ["3 live"]),
    "certificate": (situation(n2={"certificate_left_s": 29 * 86_400}), "warn", ["n2", "29"]),
    "expired certificate": (situation(n2={"certificate_left_s": -1}), "bad", ["n2", "expired"]),
    "fresh certificate": (situation(n2={"certificate_left_s": 30 * 86_400}), "ok", ["3 live"]),
    "bad certificate": (situation(n2={"certificate_is_refused": True}), "warn", ["n2"]),
    "twice": (with_n4(duplicate="b:1"), "bad", ["n4", "twice"]),
    "waiting": (with_n4(state="waiting"), "ok", ["n4 is waiting"]),
    "joins": (joins(), "ok", ["n5", "40"]),
    "move waits": (joins(waits={"n2": "no room"}), "warn", ["waiting for n2"]),
    "no majority": (joins(lacks_majority=True), "warn", ["majority"]),
}


@pytest.mark.parametrize(("now", "tone", "facts"), CASES.values(), ids=CASES)
def test_health_status_has_expected_severity_and_details(now, tone, facts):
    verdict = judge_health(now)
    assert verdict.tone == tone
    assert [fact for fact in facts if fact not in verdict.sentence] == []


@pytest.mark.parametrize("now", [case[0] for case in CASES.values()], ids=CASES)
def test_urgency_is_consistent_with_severity_and_advice(now):
    verdict = judge_health(now)
    for finding in (verdict, *verdict.also):
        assert finding.presses == finding.can_wait.startswith(("No.", "No:"))
        assert (finding.tone, finding.presses) not in {("bad", False), ("ok", True)}


@pytest.mark.parametrize("has_majority", [True, False])
def test_majority_is_told_how_to_unblock_a_rebalance_that_waits_for_a_dead_node(has_majority):
    waits = {"n2": "is full", "n3": "does not answer"}
    moving = MoveSummary(partitions=9, waits=waits, lacks_majority=not has_majority)
    verdict = judge_health(situation(down=["n3"], moving=moving))
    assert ("`dynamo cluster change --dead n3`" in verdict.to_do) == has_majority


def test_removal_is_advised_if_the_dead_node_cannot_be_declared_dead():
    moving = MoveSummary(partitions=9, waits={"n3": "does not answer"}, needs_removal=True)
    to_do = judge_health(situation(down=["n3"], moving=moving)).to_do
    assert "`dynamo remove n3`" in to_do
    assert "--dead" not in to_do


def test_all_findings_are_listed_worst_first():
    verdict = judge_health(situation(down=["n3"], n2={"room_bytes": 0}))
    assert [finding.sentence[:2] for finding in (verdict, *verdict.also)] == ["n2", "n3"]
    assert "n3" in verdict.unknown


def test_down_node_is_urgent_if_another_disk_is_filling():
    assert not judge_health(situation(down=["n3"])).presses
    verdict = judge_health(situation(down=["n3"], n2={"room_bytes": 10**8}))
    assert (verdict.presses, "n3" in verdict.sentence, "n2" in verdict.can_wait) == (True,) * 3


def test_minor_finding_does_not_describe_unreplicated_data_as_safe():
    now = situation(2, ns=(1,), joining=["n2"], moving=MoveSummary(partitions=9))
    assert "safe" not in judge_health(now).meaning


@given(
    count=st.integers(1, 7),
    ns=st.lists(st.integers(1, 5), min_size=1, unique=True),
    down=st.sets(st.sampled_from([f"n{i}" for i in range(2, 8)])),
)
def test_data_is_not_called_safe_with_one_replica_left(count, ns, down):
    names = [f"n{i + 1}" for i in range(count)]
    any_one = {needing(n, 1): ["type"] for n in ns}
    verdict = judge_health(situation(count, down=sorted(down), ns=ns, quorums=any_one))
    live = {n: [len(set(nodes) - down) for nodes in replicas_of(names, n)] for n in ns}
    assert verdict.live == [live[ns[0]].count(i) for i in range(ns[0] + 1)]
    assert (verdict.tone == "bad") == any(min(live[n]) < min(n, 2) for n in ns)
    assert verdict.tone != "bad" or "safe" not in verdict.meaning
    assert verdict.removable is None or all(min(some) for some in live.values())


@pytest.mark.parametrize("name", ["writes_unmet", "http_shed", "commits_failed", "hints_refused"])
def test_past_failures_do_not_affect_health_status(name):
    recent, well = EventCounts(node_puts=1000, **{name: 900}), EventCounts(node_puts=9)
    failing = judge_health(
        situation(n2={"recent": recent, "current": replace(well, **{name: 900})})
    )
    assert failing.presses
    healed = judge_health(situation(n2={"recent": recent, "current": well}))
    assert (healed.tone, healed.troubles, healed.can_wait) == (
        "ok",
        {},
        judge_health(situation()).can_wait,
    )
    assert healed.clients.startswith("No")


@pytest.mark.parametrize(
    ("name", "is_current"),
    [
        ("reads_unmet", False),
        ("writes_unmet", False),
        ("hints_refused", False),
        ("http_shed", True),
        ("commits_failed", True),
    ],
)
def test_recovery_clears_only_failures_caused_by_unreachable_peers(name, is_current):
    counts = EventCounts(node_puts=1000, **{name: 900})
    report = {"recent": counts, "current": counts, "has_recovered": True}
    assert judge_health(situation(n2=report)).presses is is_current


def test_headline_names_the_node_from_which_several_others_are_unreachable():
    verdict = judge_health(situation(5, down=["n3", "n4", "n5"]))
    assert verdict.sentence.startswith("n3, n4 and n5 are unreachable from n1")


def test_advice_for_silent_node_considers_a_pause_before_the_network():
    to_do = judge_health(situation(down=["n3"])).to_do
    assert to_do.index("paused") < to_do.index("network")
