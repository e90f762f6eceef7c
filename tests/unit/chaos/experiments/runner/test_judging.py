"""How findings combine into the verdict of a run, and when a run is invalid."""

from collections.abc import Sequence

import msgspec
import pytest

from chaos.checkers.findings import (
    Availability,
    Findings,
    Measurement,
    RunJudgement,
    Unknown,
    make_observation,
)
from chaos.checkers.outcomes import LabVerdict, Rule, RuleOutcome, verdict_of_run
from chaos.checkers.recordings.recording import LATE, OVERFULL, Recording, RequestOutcome, Trial
from chaos.checkers.rules import health, lost_writes
from chaos.checkers.support.arrivals import LATE_S_MAX
from chaos.experiments.catalogue import cart
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements import tombstones
from chaos.experiments.runner.judging import (
    MEASUREMENTS_MATCH_PREDICTIONS,
    PLANNED_LOAD_WAS_SENT,
    TRIAL_COMPLETED,
    TRIAL_HAD_FAULTS_AND_WRITES,
    check_load_was_sent,
    find_anomalies,
    judge_run,
    reason_to_repeat_trial,
)
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.plan import TrialPlan
from chaos.report.words import make_headline
from tests.unit.chaos.checkers.histories import (
    LWW,
    HistoryBuilder,
    fault,
    is_unknown_for,
    probe,
    sample,
)
from tests.unit.chaos.experiments.findings import observed
from tests.unit.chaos.experiments.recordings import named, recording

PASS, FAIL, INVALID = LabVerdict.PASS, LabVerdict.FAIL, LabVerdict.INVALID


class Concluding(Experiment):
    """An experiment that returns the findings passed to its constructor."""

    id = "E99"
    name = "concluding"
    title = "A title"
    hypothesis = "A hypothesis."
    faults = "None."
    must_hold = "All."
    predicted = "Nothing."
    calm_trials = frozenset({"t", "second", "third"})

    def __init__(self, findings: Findings) -> None:
        self.findings = findings

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return ()

    async def run_trial(self, stage: TrialContext) -> None:
        raise NotImplementedError

    def conclude(self, recording: Recording) -> Findings:
        return self.findings


def healthy(**head: object) -> Trial:
    """A trial of which no rule has anything bad to say."""
    history = HistoryBuilder(head={"probes": (probe("leak test"),), **head})
    history.ends(history.write("x"))
    return history.trial()


def losing(**head: object) -> Trial:
    """A trial that lost what it had acknowledged."""
    history = HistoryBuilder(head={"probes": (probe("leak test"),), **head})
    history.write("x")
    history.ends()
    return history.trial()


def judged(
    trial: Trial,
    *,
    figures: Sequence[Measurement] = (),
    rows: Sequence[Availability] = (),
    rules: Sequence[RuleOutcome] = (),
) -> RunJudgement:
    findings = Findings(
        observations=(make_observation("It was seen."),),
        measurements=tuple(figures),
        availability=tuple(rows),
        rules=tuple(rules),
    )
    return judge_run(Concluding(findings), recording(trial))


def of_rule(judgement: RunJudgement, rule: Rule) -> RuleOutcome:
    [outcome] = [outcome for outcome in judgement.findings.rules if outcome.rule == rule.name]
    return outcome


def own(verdict: LabVerdict, *, trial="", is_safety=False) -> RuleOutcome:
    return RuleOutcome(rule="of its own", verdict=verdict, trial=trial, is_safety=is_safety)


BROKEN_LAB = (probe("leak test", passed=False),)


def test_run_passes_when_all_rules_pass() -> None:
    judgement = judged(healthy(), rules=[own(PASS)])
    assert [rule for rule in judgement.findings.rules if rule.verdict is not PASS] == []
    assert judgement.verdict is PASS


def test_standard_rule_failure_fails_run() -> None:
    judgement = judged(losing(), rules=[own(PASS)])
    assert judgement.verdict is FAIL
    assert of_rule(judgement, lost_writes.RULE).verdict is FAIL


def test_experiment_rule_failure_fails_run() -> None:
    assert judged(healthy(), rules=[own(FAIL)]).verdict is FAIL


@pytest.mark.parametrize("spoiled", [{"probes": BROKEN_LAB}, {"figures": {LATE: LATE_S_MAX + 0.1}}])
def test_unreliable_trial_is_invalid_but_still_fails_on_lost_writes(spoiled):
    assert judged(healthy(**spoiled), rules=[own(FAIL)]).verdict is INVALID
    assert judged(losing(**spoiled), rules=[own(PASS)]).verdict is FAIL


def test_invalid_trial_does_not_hide_failure_of_another():
    invalid, fails = own(INVALID, trial="a"), own(FAIL, trial="b")
    assert verdict_of_run([invalid, fails]) is FAIL
    assert verdict_of_run([invalid, own(FAIL, trial="a")]) is INVALID
    assert verdict_of_run([invalid, own(FAIL)]) is INVALID  # nobody knows of which trial it is


def test_single_failed_trial_fails_run() -> None:
    run = recording(healthy(), named(losing(), "second"), named(healthy(), "third"))
    judgement = judge_run(Concluding(Findings()), run)
    assert judgement.verdict is FAIL
    failed = [rule.trial for rule in judgement.findings.rules if rule.verdict is FAIL]
    assert set(failed) == {"second"}
    assert judgement.trials == ("t", "second", "third")


def test_judgement_includes_experiment_and_run_metadata() -> None:
    judgement = judged(healthy())
    assert judgement.title == "E99: A title"
    assert (judgement.hypothesis, judgement.must_hold) == ("A hypothesis.", "All.")
    assert (judgement.seed, judgement.command) == (7, "python -m chaos run made-up --seed 7")


# What holds of nothing


@pytest.mark.violates("judging.TRIAL_HAD_FAULTS_AND_WRITES")
def test_run_without_trials_is_invalid() -> None:
    judgement = judge_run(Concluding(Findings()), recording())
    assert judgement.verdict is INVALID
    assert of_rule(judgement, TRIAL_HAD_FAULTS_AND_WRITES).verdict is INVALID


def test_trial_without_faults_is_invalid_unless_declared_fault_free() -> None:
    trial = named(healthy(), "storm")
    judgement = judged(trial, rules=[own(PASS)])
    assert judgement.verdict is INVALID
    tried = of_rule(judgement, TRIAL_HAD_FAULTS_AND_WRITES)
    assert (tried.verdict, tried.numbers) == (INVALID, {"acknowledged_writes": 1, "faults": 0})
    assert judged(healthy(), rules=[own(PASS)]).verdict is PASS


def test_trial_without_acknowledged_writes_is_invalid() -> None:
    history = HistoryBuilder(head={"probes": (probe("leak test"),)})
    history.ends(history.write("x", outcome=RequestOutcome.INFO))
    judgement = judged(history.trial(), rules=[own(PASS)])
    assert judgement.verdict is INVALID
    tried = of_rule(judgement, TRIAL_HAD_FAULTS_AND_WRITES)
    assert (tried.verdict, tried.numbers["acknowledged_writes"]) == (INVALID, 0)


def test_experiment_findings_are_omitted_without_faults() -> None:
    judgement = judged(named(healthy(), "storm"), figures=[figure(100.0)], rules=[own(PASS)])
    assert judgement.findings.measurements == ()
    assert "of its own" not in {rule.rule for rule in judgement.findings.rules}


# Predictions


def figure(
    measured: float | None, predicted: float | None = 100.0, within: float | None = 3.0
) -> Measurement:
    return Measurement(
        name="answered_percent",
        measured=measured,
        predicted=predicted,
        tolerance=within,
        trial="drop",
    )


def row(measured: float, predicted: float | None = 40.0) -> Availability:
    return Availability(
        trial="drop",
        mode="strict 3/2/2",
        side="A",
        action="read",
        measured=measured,
        predicted=predicted,
        requests=200,
    )


def test_prediction_rule_is_omitted_without_predictions() -> None:
    figures = [figure(1.0, predicted=None), figure(1.0, within=None)]
    judgement = judged(healthy(), figures=figures, rows=[row(1.0, predicted=None)])
    assert MEASUREMENTS_MATCH_PREDICTIONS.name not in {
        rule.rule for rule in judgement.findings.rules
    }
    assert judgement.verdict is PASS


def test_matching_predictions_are_counted() -> None:
    judgement = judged(healthy(), figures=[figure(97.0)], rows=[row(43.0), row(37.0)])
    outcome = of_rule(judgement, MEASUREMENTS_MATCH_PREDICTIONS)
    assert outcome.verdict is PASS
    assert outcome.checked == 3


@pytest.mark.parametrize(
    ("figures", "rows"),
    [
        ([figure(96.9)], [row(40.0)]),
        ([figure(100.0)], [row(43.1)]),
    ],
)
@pytest.mark.violates("judging.MEASUREMENTS_MATCH_PREDICTIONS")
def test_missed_prediction_fails_run(figures: list[Measurement], rows: list[Availability]) -> None:
    judgement = judged(healthy(), figures=figures, rows=rows)
    outcome = of_rule(judgement, MEASUREMENTS_MATCH_PREDICTIONS)
    assert (len(outcome.breaches), outcome.checked) == (1, 2)
    assert judgement.verdict is FAIL


def test_prediction_without_a_measurement_is_inconclusive() -> None:
    judgement = judged(healthy(), figures=[figure(None)])
    assert judgement.verdict is INVALID
    assert "could not be measured" in make_headline(judgement)


# Busy machines

BUSY = {"load_average": 23.0, "cores": 2}


def test_missed_prediction_on_a_busy_machine_is_inconclusive_and_has_a_remedy() -> None:
    judgement = judged(healthy(**BUSY), figures=[figure(50.0)])
    assert judgement.verdict is INVALID
    headline = make_headline(judgement)
    assert headline.startswith("Inconclusive: the machine was too busy (load average 23 on 2")
    assert "stop other programs" in headline


def test_busy_machine_does_not_excuse_a_lost_write() -> None:
    assert judged(losing(**BUSY)).verdict is FAIL


@pytest.mark.parametrize(
    "rule",
    [
        cart.NO_ITEM_IS_LOST,
        cart.ONLY_CONFLICTS_RESTORE_ITEMS,
        tombstones.DELETED_VALUES_STAY_DELETED,
    ],
    ids=lambda rule: rule.name,
)
def test_busy_machine_does_not_excuse_lost_or_resurrected_data(rule: Rule) -> None:
    trial = healthy(**BUSY)
    assert judged(trial, rules=[rule.judge(trial, 1, holds=False)]).verdict is FAIL


def test_slow_restart_on_a_busy_machine_is_inconclusive() -> None:
    trial = not_back(0.0)
    trial = msgspec.structs.replace(trial, head=msgspec.structs.replace(trial.head, **BUSY))
    assert judged(trial).verdict is INVALID


def test_safety_violation_among_the_conclusions_is_never_discarded() -> None:
    experiment = Concluding(Findings())
    experiment.expect = (conclude_each_trial(lambda t: [own(FAIL, trial=t.name, is_safety=True)]),)
    assert not reason_to_repeat_trial(experiment, healthy(figures={LATE: LATE_S_MAX + 1}))
    aborted = named(healthy(lab_error="failed to preload key k1"), "second")
    assert judge_run(experiment, recording(healthy(), aborted)).verdict is FAIL
    assert judge_run(experiment, recording(aborted)).verdict is INVALID


def test_headline_of_an_aborted_trial_names_the_failed_step() -> None:
    trial = msgspec.structs.replace(healthy(lab_error="failed to preload key k1"), final=())
    headline = make_headline(judged(trial))
    assert headline.startswith("Inconclusive: failed to preload key k1.")
    assert "“" not in headline, "the unverified invariants are only counted"


# Arrivals


@pytest.mark.violates("judging.PLANNED_LOAD_WAS_SENT")
def test_unsent_requests_make_run_invalid() -> None:
    history = HistoryBuilder()
    history.write("x")
    history.read(outcome=RequestOutcome.FAIL)
    history.operations[-1] = msgspec.structs.replace(history.operations[-1], error=OVERFULL)
    outcome = check_load_was_sent(history.trial())
    assert (outcome.rule, outcome.verdict) == (PLANNED_LOAD_WAS_SENT.name, INVALID)
    assert is_unknown_for(outcome, OVERFULL)


def test_lagging_load_generator_makes_run_invalid() -> None:
    assert check_load_was_sent(healthy(figures={LATE: LATE_S_MAX})).verdict is PASS
    late = check_load_was_sent(healthy(figures={LATE: LATE_S_MAX + 0.1}))
    assert late.verdict is INVALID
    assert late.numbers == {"longest_delay_s": LATE_S_MAX + 0.1}


# Hints that are meant to grow old


@pytest.mark.parametrize(("settings", "verdict"), [({}, FAIL), ({"hinted_handoff": False}, PASS)])
def test_expired_hints_pass_only_with_handoff_disabled(
    settings: dict[str, object], verdict: LabVerdict
) -> None:
    hints = {"stored": 7, "delivered": 0, "superseded": 0, "expired": 7, "held": 0}
    assert judged(healthy(settings=settings, hints=hints)).verdict is verdict


# Notes for pictures


def test_anomalies_include_stale_reads_and_lost_writes() -> None:
    history = HistoryBuilder()
    old = history.write("old", by="c1")
    new = history.write("new", by="c1", after=history.read(old, by="c1"))
    stale = history.read(old, by="c2")
    history.read(new, by="c3")
    history.ends(old)
    noted = find_anomalies(recording(history.trial()))["t"]
    assert (noted.stale, noted.lost) == (frozenset({stale.index}), frozenset({new.index}))


def test_anomalies_include_all_lost_writes() -> None:
    history = HistoryBuilder()
    lost = [history.write(f"x{number}", by=f"c{number}") for number in range(20)]
    history.ends()
    noted = find_anomalies(recording(history.trial()))["t"]
    assert noted.lost == frozenset(write.index for write in lost)


def test_anomalies_include_lww_losses() -> None:
    history = HistoryBuilder(mode=LWW)
    loser, winner = history.write("x", by="c1"), history.write("y", by="c2")
    history.ends(winner)
    assert find_anomalies(recording(history.trial()))["t"].lost == frozenset({loser.index})


def test_stale_reads_are_not_known_if_no_read_succeeded() -> None:
    history = HistoryBuilder()
    history.read(outcome=RequestOutcome.FAIL)
    assert isinstance(find_anomalies(recording(history.trial()))["t"].stale, Unknown)


def test_healthy_trial_has_no_anomalies() -> None:
    history = HistoryBuilder()
    history.read(write := history.write("x"))
    history.ends(write)
    noted = find_anomalies(recording(history.trial()))["t"]
    assert (noted.stale, noted.lost) == (frozenset(), frozenset())


@pytest.mark.violates("judging.TRIAL_COMPLETED")
def test_aborted_script_never_passes() -> None:
    whole, short = judged(healthy()), judged(healthy(cut_short="the nodes do not notice"))
    assert of_rule(whole, TRIAL_COMPLETED).verdict is PASS
    assert of_rule(short, TRIAL_COMPLETED).verdict is FAIL
    assert short.verdict is FAIL
    assert observed(short.findings, "trial", "reason") == [("t", "the nodes do not notice")]
    leaking = healthy(cut_short="it", probes=(probe("leak test", passed=False),))
    assert judged(leaking).verdict is INVALID


def not_back(late_s, state="starting", problems=()):
    """A trial that ended because n3 did not serve after a restart."""
    trial = healthy(cut_short="n3 did not come back", figures={LATE: late_s}, problems=problems)
    last = msgspec.structs.replace(sample(9.0), states={"n1": "serving", "n3": state})
    return msgspec.structs.replace(trial, samples=(*trial.samples, last))


@pytest.mark.parametrize(
    ("trial", "verdict"),
    [
        (not_back(LATE_S_MAX + 1), INVALID),
        (not_back(LATE_S_MAX), FAIL),
        (not_back(LATE_S_MAX + 1, problems=("n3: Traceback",)), FAIL),
        (not_back(LATE_S_MAX + 1, "died", problems=("n3 exited by itself",)), FAIL),
    ],
    ids=["starved", "not starved", "logged an error", "died"],
)
def test_unresponsive_node_fails_unless_machine_is_starved(trial, verdict):
    judgement = judged(trial)
    assert of_rule(judgement, health.RULE).verdict is verdict
    crashed = of_rule(judgement, health.RULE)
    assert "n3" in "".join([*crashed.unknown, *(one.description for one in crashed.breaches)])
    assert of_rule(judgement, TRIAL_COMPLETED).verdict is verdict
    assert judgement.verdict is verdict
    assert bool(reason_to_repeat_trial(Concluding(Findings()), trial)) == (verdict is INVALID)


def test_error_after_a_fault_is_repeated_only_if_the_machine_was_busy():
    experiment, error = Concluding(Findings()), "cannot remove n5"
    faults = (fault("kill", 1, 2, "n5"),)
    after_fault = healthy(lab_error=error, faults=faults)
    assert not reason_to_repeat_trial(experiment, after_fault)
    assert judged(after_fault).verdict is INVALID
    assert reason_to_repeat_trial(experiment, healthy(lab_error=error)) == error
    busy = healthy(lab_error=error, faults=faults, figures={LATE: LATE_S_MAX + 1})
    assert reason_to_repeat_trial(experiment, busy)


def test_unreliable_trial_is_repeated_unless_safety_rule_failed():
    experiment = Concluding(Findings())
    late = {LATE: LATE_S_MAX + 1}
    assert reason_to_repeat_trial(experiment, healthy(figures=late))
    assert not reason_to_repeat_trial(experiment, healthy())
    assert not reason_to_repeat_trial(experiment, losing(figures=late))
    experiment.safety = (lambda _: own(FAIL, is_safety=True),)
    assert not reason_to_repeat_trial(experiment, healthy(figures=late))


def test_report_names_only_applied_cut_kinds():
    assert "dropped" in judged(healthy(cut="drop")).faults
    assert "refused" not in judged(healthy(cut="drop")).faults
