"""The SLA experiment's check, plan and chart."""

import inspect
from dataclasses import fields, replace

import msgspec
import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import SLOPPY
from chaos.checkers.recordings.recording import LATE, Action, Recording, RunMetadata, StoredSibling
from chaos.checkers.rules.latency_guarantee import Exclusion, LatencyGuarantee
from chaos.experiments.catalogue.sla import (
    GRACE_S,
    HEDGED,
    MEETS_SLA,
    MEETS_SLA_AFTER_GRACE,
    READS_ARE_CURRENT,
    UNHEDGED,
    WITHOUT_SIBLINGS,
    Sla,
    measure_sla,
)
from chaos.experiments.runner.judging import judge_run
from chaos.experiments.trial.deployments.dynamo_nodes import NODE
from chaos.experiments.trial.deployments.simulated import SimulatedNodes
from chaos.report.charts.sla import draw_sla
from chaos.report.sentences import describe_findings
from chaos.simulation.loop import simulate
from dynamo.client.client import Client
from dynamo.core.quorums.grace import longest_wait_s
from dynamo.settings.schema import NodeConfig
from tests.unit.chaos.checkers.histories import fault
from tests.unit.chaos.experiments.findings import measured, rule
from tests.unit.chaos.experiments.recordings import Cut
from tests.unit.chaos.report.terminal_output import printed

RULES = {SLOPPY.name: MEETS_SLA, WITHOUT_SIBLINGS.name: MEETS_SLA_AFTER_GRACE}


def make_trial(action, sent_s, name=HEDGED, **outcome):
    """The given requests and 999 fast reads. A partition begins at 10 s and is detected at 12 s."""
    cut = Cut(mode=SLOPPY)
    cut.asks("A", action, sent_s, **outcome)
    cut.asks("A", Action.GET, [15] * 999)
    return cut.trial(name)


def verdict_of(trial):
    """The latency verdict of the trial's only bucket."""
    return rule(measure_sla([trial]), RULES[trial.operations[0].mode], HEDGED).verdict


@pytest.mark.parametrize(("slow", "fast"), [tuple(RULES), tuple(reversed(RULES))])
def test_each_bucket_has_its_own_verdict(slow, fast):
    trial = make_trial(Action.GET, [5], took_s=1.4)
    operations = tuple(
        msgspec.structs.replace(one, mode=slow if one.latency_s > 0.3 else fast)
        for one in trial.operations
    )
    head = msgspec.structs.replace(trial.head, modes=(SLOPPY, WITHOUT_SIBLINGS))
    findings = measure_sla([msgspec.structs.replace(trial, head=head, operations=operations)])
    assert rule(findings, RULES[slow], HEDGED).verdict is LabVerdict.FAIL
    assert rule(findings, RULES[fast], HEDGED).verdict is LabVerdict.PASS


def test_no_rule_passes_without_requests():
    findings = measure_sla([Cut(mode=SLOPPY).trial(HEDGED)])
    assert [one.verdict for one in findings.rules] == [LabVerdict.INVALID] * 3


def test_default_trial_measures_the_whole_grace_period_with_default_timing():
    *_, plan = Sla().plan_trials(["drop"], 1)
    defaults = {one.name: one.default for one in fields(NodeConfig)}
    changed = {name for name, value in {**NODE, **plan.node}.items() if value != defaults[name]}
    assert changed == {"log_format"}
    assert plan.client_timeout_s == inspect.signature(Client).parameters["timeout_s"].default
    assert longest_wait_s(GRACE_S, plan.client_timeout_s, defaults["hedge_delay_s"]) == GRACE_S


@pytest.mark.parametrize("outcome", [{"answered": False}, {"took_s": 0.31}])
@pytest.mark.parametrize("sent_s", [5, 10.1, 21])
def test_sla_allows_one_slow_or_failed_request_per_thousand(sent_s, outcome):
    assert verdict_of(make_trial(Action.PUT, [sent_s], **outcome)) is LabVerdict.PASS
    assert verdict_of(make_trial(Action.PUT, [sent_s] * 2, **outcome)) is LabVerdict.FAIL


REMOTE = ("n3", "n4", "n5")
STALL = fault("latency", 10, 20, "n1>n3", "n1>n4", "n1>n5")
PARTITION = fault("cut", 10, 20, "n1->n3", "n1->n4", "n1->n5")
ISOLATION = fault("cut", 10, 20, "n1->n2", *PARTITION.targets)
PAUSE = fault("pause", 10, 20, "n5")


def trial_with_fault(recorded, primaries, action, sent_s, took_s):
    """One request through n1, and a fast read long before the fault."""
    cut = Cut(mode=SLOPPY, primaries=primaries)
    cut.asks("A", action, [sent_s], took_s=took_s)
    cut.asks("A", Action.GET, [1])
    trial = cut.trial(HEDGED)
    head = msgspec.structs.replace(trial.head, faults=(recorded,))
    return msgspec.structs.replace(trial, head=head)


@pytest.mark.parametrize(
    ("recorded", "primaries", "action", "sent_s", "expected"),
    [
        (STALL, REMOTE, Action.GET, 11, Exclusion.SLOW_PRIMARIES),
        (STALL, REMOTE, Action.GET, 9.5, None),
        (STALL, REMOTE, Action.GET, 20.1, None),
        (STALL, REMOTE, Action.PUT, 11, None),
        (STALL, ("n2", "n3", "n4"), Action.GET, 11, None),
        (PARTITION, REMOTE, Action.GET, 11, None),
        (PARTITION, REMOTE, Action.GET, 9.99, None),
        (PARTITION, REMOTE, Action.PUT, 9.99, Exclusion.INTERRUPTED_WRITE),
        (PARTITION, ("n1", "n3", "n4"), Action.PUT, 9.99, None),
        (PAUSE, REMOTE, Action.PUT, 10.004, Exclusion.INTERRUPTED_WRITE),
        (PAUSE, REMOTE, Action.PUT, 10.006, None),
        (PAUSE, REMOTE, Action.PUT, 9.5, None),
        (PAUSE, ("n2", "n3", "n4"), Action.PUT, 9.99, None),
        (ISOLATION, REMOTE, Action.GET, 11, Exclusion.NO_HEALTHY_QUORUM),
        (fault("pause", 10, 20, "n1"), REMOTE, Action.GET, 11, Exclusion.NO_HEALTHY_QUORUM),
    ],
)
def test_exclusions_follow_from_faults_and_placement(recorded, primaries, action, sent_s, expected):
    fast = trial_with_fault(recorded, primaries, action, sent_s, took_s=0.02)
    slow = trial_with_fault(recorded, primaries, action, sent_s, took_s=1)
    for trial in (fast, slow):
        assert LatencyGuarantee(trial).find_exclusion(trial.operations[0]) is expected
    assert verdict_of(slow) is (LabVerdict.PASS if expected else LabVerdict.FAIL)


def test_excluded_request_is_measured_and_listed_with_its_reason():
    findings = measure_sla([trial_with_fault(STALL, REMOTE, Action.GET, 11, took_s=0.4)])
    outcome = rule(findings, MEETS_SLA, HEDGED)
    assert (outcome.checked, outcome.numbers["excluded_reads"]) == (1, 1)
    assert f"1 excluded because {Exclusion.SLOW_PRIMARIES} (1 late" in outcome.remark
    assert [row["reason"] for row in findings.tables[-1].records] == [Exclusion.SLOW_PRIMARIES]
    assert measured(findings)["late"] == 1


def test_each_miss_is_described_with_its_primaries_and_fault():
    findings = measure_sla([make_trial(Action.GET, [10.25] * 5, took_s=0.4)])
    text = " ".join(miss.description for miss in rule(findings, MEETS_SLA, HEDGED).breaches)
    assert text.count("took 400 ms, with primaries n1 n2 n3, sent 250 ms after the start") == 5


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, LabVerdict.PASS),
        pytest.param(
            {"mode": SLOPPY}, LabVerdict.FAIL, marks=pytest.mark.violates("sla.MEETS_SLA")
        ),
        ({"side": "A"}, LabVerdict.FAIL),
        ({"at_s": [5] * 2}, LabVerdict.FAIL),
        ({"at_s": [9.5] * 2}, LabVerdict.FAIL),
        ({"at_s": [21] * 2}, LabVerdict.FAIL),
        pytest.param(
            {"took_s": 1.31},
            LabVerdict.FAIL,
            marks=pytest.mark.violates("sla.MEETS_SLA_AFTER_GRACE"),
        ),
        ({"answered": False}, LabVerdict.FAIL),
    ],
)
def test_only_cut_off_requests_that_could_lose_data_get_the_grace_period(change, expected):
    options = {"side": "B", "at_s": [10.1] * 2, "took_s": 1.29, **change}
    cut = Cut(mode=options.pop("mode", WITHOUT_SIBLINGS))
    cut.asks(action=Action.GET, **options)
    assert verdict_of(cut.trial(HEDGED)) is expected


@pytest.mark.parametrize(
    ("read_s", "expected"),
    [
        pytest.param(5, LabVerdict.FAIL, marks=pytest.mark.violates("sla.READS_ARE_CURRENT")),
        (15, LabVerdict.PASS),
    ],
)
def test_stale_read_is_reported_and_fails_the_run_only_before_the_partition(read_s, expected):
    cut = Cut(mode=WITHOUT_SIBLINGS)
    for action, at_s, details in (
        (Action.PUT, 1, {"written": "a"}),
        (Action.GET, 2, {"shown": ("a",)}),
        (Action.PUT, 3, {"written": "b", "based_on": 1}),
        (Action.GET, read_s, {"shown": ()}),
        (Action.PUT, 16, {"written": "c", "based_on": 3}),
    ):
        cut.asks("A", action, [at_s])
        cut.operations.append(msgspec.structs.replace(cut.operations.pop(), **details))
    trial, values = cut.trial(HEDGED), (StoredSibling(text="c"),)
    final = tuple(msgspec.structs.replace(one, digest="c", values=values) for one in trial.final)
    findings = measure_sla([msgspec.structs.replace(trial, final=final)])
    assert rule(findings, READS_ARE_CURRENT, HEDGED).verdict is expected
    assert (measured(findings)["stale_reads"], measured(findings)["lost_updates"]) == (1, 1)
    assert "1 lost update, which discarded 2 acknowledged writes" in describe_findings(findings)


def test_sla_miss_is_invalid_on_a_busy_machine():
    trial = make_trial(Action.GET, [11, 11], took_s=0.4)
    head = msgspec.structs.replace(trial.head, figures={LATE: 0.2})
    assert verdict_of(msgspec.structs.replace(trial, head=head)) is LabVerdict.INVALID


def test_invalid_result_starts_with_its_cause_and_tabulates_the_first_misses():
    trial = make_trial(Action.GET, [11] * 7, took_s=0.4)
    head = msgspec.structs.replace(trial.head, figures={LATE: 0.2})
    run = RunMetadata(
        experiment="sla", seed=1, command="", started_at="", versions={}, trials=(HEDGED,)
    )
    recording = Recording(run=run, trials=(msgspec.structs.replace(trial, head=head),))
    judgement = msgspec.structs.replace(
        judge_run(Sla(), recording), findings=measure_sla(recording.trials)
    )
    lines = [" ".join(line.split()) for line in printed(recording, judgement)]
    assert lines[1].startswith("Inconclusive: the lab itself fell 200 ms behind")
    assert sum(line.endswith("11.00 s n1 n1 n2 n3 cut 400 ms late") for line in lines) == 5
    assert "and 2 more in the HTML report" in lines
    assert "took 400 ms" not in " ".join(lines)


@pytest.mark.parametrize(("cores", "rates_hz"), [(1, [20, 10]), (2, [40, 20]), (16, [60, 30])])
def test_load_is_reduced_on_small_machines(cores, rates_hz):
    for plan in Sla().plan_trials(["drop"], 1):
        assert [load.rate_hz for load in plan.fit_to_cores(cores).load] == rates_hz


def test_trials_use_default_timing_and_differ_only_in_hedging():
    off, no_grace, on = Sla().plan_trials(["drop"], 1)
    assert no_grace.node == {**on.node, "primary_grace_s": 0}
    assert on.load[0].make_workload().keys == off.load[0].make_workload().keys
    assert on.node == {one.name: one.default for one in fields(NodeConfig) if one.name in on.node}
    assert off == replace(on, name=UNHEDGED, title=off.title, node={**on.node, "hedge_delay_s": 0})


def test_chart_counts_errors_and_uses_the_same_scale_for_both_trials():
    trials = [
        make_trial(Action.PUT, [10.1, 10.2, 11], UNHEDGED, answered=False, took_s=1),
        make_trial(Action.PUT, [11]),
    ]
    chart = draw_sla(measure_sla(trials).latency_targets, trials)
    latency_off, errors_off, _, _, latency_on, errors_on, _, _ = chart.figure.axes
    assert [bar.get_height() for bar in errors_off.containers[0]] == [2, 1]
    assert latency_on.get_ylim() == latency_off.get_ylim()
    assert latency_on.get_ylim()[1] > 1000
    assert errors_on.get_ylim() == errors_off.get_ylim()


def test_simulation_adds_no_latency_spikes_to_the_planned_faults(tmp_path):
    def slowest_delivery_s(plan):
        async def measure(loop):
            link = SimulatedNodes(plan, tmp_path, loop.time, seed=2)._world.network.link("n1", "n2")
            return max(link.draw_latency_s() for _ in range(5000))

        return simulate(measure)

    plans = Sla().plan_trials(["drop"], seed=2)
    assert max(map(slowest_delivery_s, plans)) < 0.02
    assert slowest_delivery_s(replace(plans[0], latency_spikes=True)) > 0.1
