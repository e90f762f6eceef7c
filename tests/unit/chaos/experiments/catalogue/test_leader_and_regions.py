"""Findings of the Redis comparison and of the regions experiment."""

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import (
    Action,
    Operation,
    RequestOutcome,
    StoreKind,
    Trial,
    TrialMetadata,
)
from chaos.checkers.rules import web_sessions
from chaos.cli import main
from chaos.experiments.catalogue.leader import LeaderComparison, measure_fault_cost
from chaos.experiments.catalogue.regions import (
    LAG,
    TwoRegions,
    check_loss_within_lag,
    check_no_request_fails,
)
from chaos.experiments.runner.judging import find_anomalies
from chaos.report.charts.costs import draw_costs
from chaos.report.sentences import describe_findings
from chaos.workloads.redis_clients import REDIS
from tests.unit.chaos.checkers.histories import fault, marks
from tests.unit.chaos.experiments.recordings import recording

GET, SET, DEL = Action.GET, Action.PUT, Action.DELETE


def asked(action, key, at_s, value=None, *, of="logins", side="near", outcome=RequestOutcome.OK):
    return Operation(
        index=0,
        workload=of,
        mode=REDIS.name,
        client=f"{side}1",
        side=side,
        node="n1",
        action=action,
        bucket=of,
        key=key,
        intended_s=at_s,
        invoked_s=at_s,
        returned_s=at_s + 0.002,
        outcome=outcome,
        written=None if action is GET else value or key,
        shown=((value,) if value else ()) if action is GET else None,
    )


def trial(name, *operations, there=(), gone=(), **head):
    """It ends with the sessions `there` and without those `gone`."""
    reads = [asked(GET, key, 30, key) for key in there] + [asked(GET, key, 30) for key in gone]
    head = {"faults": (fault("cut", 3, 9),), **head}
    return Trial(
        head=TrialMetadata(
            name=name, title=name, duration_s=30, nodes=("n1",), modes=(REDIS,), **head
        ),
        operations=tuple(replace(one, index=index) for index, one in enumerate(operations)),
        last_reads=tuple(reads),
    )


def split_brain(name, **head):
    return trial(
        name,
        asked(SET, "a", 1),
        asked(SET, "k", 2, "old", of="sessions", side="far"),
        asked(SET, "b", 4),
        asked(SET, "k", 6, "new", of="sessions", side="far"),
        asked(SET, "lock", 6.5, of="locks"),
        asked(SET, "lock", 6.5, of="locks", side="far"),
        asked(GET, "k", 7, "old", of="sessions"),
        asked(GET, "k", 7, "new", of="sessions", side="far"),
        asked(SET, "c", 9, outcome=RequestOutcome.INFO),
        there="a",
        gone="bc",
        **head,
    )


def test_fault_cost_is_measured_from_client_history():
    cost = measure_fault_cost(split_brain("cut-redis"))
    assert (cost.lost, cost.writes, cost.stale, cost.reads) == (1, 2, 1, 2)
    assert (cost.locks_shared, cost.locks) == (1, 1)
    measured = (cost.near_outage_s, cost.far_outage_s, cost.set_ms)
    assert measured == pytest.approx((5, 4, 2), abs=0.01)
    shown = ("5.0 / 4.0", "1 of 2", "1 of 2", "1 of 1", "no lists", "no lists", "2.0")
    assert draw_costs([cost]).data.rows[0][2:] == shown


@pytest.mark.violates("redis_clients.RULE")
def test_anomalies_include_redis_stale_reads_and_lost_writes():
    noted = find_anomalies(recording(split_brain("cut-redis")))["cut-redis"]
    assert (noted.stale, noted.lost) == ({6}, {2})


def test_reading_indeterminate_write_is_stale_only_if_seen_before_newer_write():
    unconfirmed = asked(SET, "k", 1, "x", of="sessions", outcome=RequestOutcome.INFO)
    rest = asked(SET, "k", 5, "y", of="sessions"), asked(GET, "k", 6, "x", of="sessions")
    seen = asked(GET, "k", 2, "x", of="sessions")
    assert measure_fault_cost(trial("cut-redis-safe", unconfirmed, *rest)).stale == 0
    assert measure_fault_cost(trial("cut-redis-safe", unconfirmed, seen, *rest)).stale == 1


@pytest.mark.parametrize(
    ("name", "store", "verdict"),
    [
        ("cut-redis", StoreKind.REDIS, LabVerdict.PASS),
        pytest.param(
            "cut-loose",
            StoreKind.CLUSTER,
            LabVerdict.FAIL,
            marks=pytest.mark.violates("leader.RULED_OUT_COSTS_ARE_ZERO"),
        ),
    ],
)
def test_anomalies_count_as_failure_for_dynamo_but_not_for_redis(name, store, verdict):
    assert LeaderComparison().rules(split_brain(name, store=store))[-1].verdict is verdict


@pytest.mark.parametrize("lacking", ["logins", "sessions", "locks"])
def test_fully_rejected_workload_is_invalid(lacking):
    done = [asked(SET, "a", 1), asked(GET, "k", 2, of="sessions"), asked(SET, "l", 2, of="locks")]
    assert (
        LeaderComparison().rules(trial("cut-strict", *done, there="a"))[-1].verdict
        is LabVerdict.PASS
    )
    done = [replace(o, outcome=RequestOutcome.FAIL) if o.workload == lacking else o for o in done]
    assert (
        LeaderComparison().rules(trial("cut-strict", *done, there="a"))[-1].verdict
        is LabVerdict.INVALID
    )


def test_trial_without_requests_is_invalid():
    assert LeaderComparison().rules(trial("cut-strict"))[-1].verdict is LabVerdict.INVALID


def test_missing_redis_server_error_suggests_install(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    result = CliRunner().invoke(main, ["run", "leader", "--out", str(tmp_path / "runs")])
    assert result.exit_code == 2
    assert "apt install redis-server" in result.output
    assert not (tmp_path / "runs").exists()


@pytest.mark.parametrize(
    ("there", "gone", "verdict"),
    [
        ("a", "b", LabVerdict.PASS),
        ("", "ab", LabVerdict.FAIL),
        ("ab", "", LabVerdict.FAIL),
        ("a", "", LabVerdict.INVALID),
    ],
)
def test_session_must_exist_exactly_until_logout(there, gone, verdict):
    done = asked(SET, "a", 1), asked(SET, "b", 2), asked(DEL, "b", 3)
    assert web_sessions.check(trial("cut", *done, there=there, gone=gone)).verdict is verdict


@pytest.mark.parametrize(
    ("logout", "verdict"),
    [
        pytest.param(
            RequestOutcome.FAIL, LabVerdict.FAIL, marks=pytest.mark.violates("web_sessions.RULE")
        ),
        (RequestOutcome.INFO, LabVerdict.PASS),
    ],
)
def test_failed_logout_does_not_explain_lost_session(logout, verdict):
    done = asked(SET, "a", 1), asked(DEL, "a", 2, outcome=logout)
    assert web_sessions.check(trial("cut", *done, gone="a")).verdict is verdict


@pytest.mark.parametrize(
    ("gone", "lag_s", "verdict"),
    [
        ("c", 2.1, LabVerdict.PASS),
        pytest.param(
            "bc", 2.1, LabVerdict.FAIL, marks=pytest.mark.violates("regions.LOSS_IS_WITHIN_LAG")
        ),
        ("ac", 2.1, LabVerdict.FAIL),
        ("c", 0.5, LabVerdict.FAIL),
        ("bc", 60, LabVerdict.INVALID),
        ("", 2.1, LabVerdict.INVALID),
    ],
)
def test_region_outage_may_lose_only_local_writes_within_replication_lag(gone, lag_s, verdict):
    done = [
        asked(SET, *one, side=side)
        for *one, side in [("a", 4, "eu"), ("b", 2, "us"), ("c", 4, "us")]
    ]
    head = {"marks": marks(asked=5.0), "figures": {LAG: lag_s}}
    lost = trial("lost", *done, there=set("abc") - set(gone), gone=gone, **head)
    assert check_loss_within_lag(lost).verdict is verdict


@pytest.mark.parametrize(
    ("side", "at_s", "verdict"),
    [
        ("us", 6, LabVerdict.SKIPPED),
        pytest.param(
            "us",
            4,
            LabVerdict.FAIL,
            marks=pytest.mark.violates("regions.RUNNING_REGIONS_ARE_AVAILABLE"),
        ),
        ("eu", 6, LabVerdict.FAIL),
    ],
)
def test_only_requests_to_a_lost_region_may_fail(side, at_s, verdict):
    failed = asked(SET, "a", at_s, side=side, outcome=RequestOutcome.INFO)
    assert check_no_request_fails(trial("lost", failed, marks=marks(asked=5.0))).verdict is verdict


def test_region_outage_without_lost_writes_has_no_oldest_one():
    lost = trial("lost", marks=marks(asked=5.0), figures={LAG: 2.1})
    text = describe_findings(TwoRegions().conclude(recording(trial("cut"), lost)))
    assert "0 writes had not been replicated. The region" in text


def test_cost_chart_distinguishes_no_cases_from_none_checked():
    cost = replace(measure_fault_cost(split_brain("cut-redis")), stale=0, reads=0)
    assert "none checked" in draw_costs([cost]).data.rows[0]
