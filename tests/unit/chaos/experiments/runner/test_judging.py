"""From findings to a verdict: what stands whatever the machine did, and what does not."""

from collections.abc import Sequence

import msgspec
import pytest

from chaos.checkers.findings import (
    Availability,
    Findings,
    Measurement,
    RunJudgement,
    make_observation,
)
from chaos.checkers.outcomes import Rule, RuleOutcome, Verdict, verdict_of_run
from chaos.checkers.recordings.recording import LATE, Outcome, Recording, Trial
from chaos.checkers.rules import health, lost_writes
from chaos.checkers.support.arrivals import LATE_S_MAX, OVERFULL
from chaos.experiments.experiment import Experiment
from chaos.experiments.runner.judging import (
    AS_PREDICTED,
    SENT,
    TO_THE_END,
    TRIED,
    check_load_was_sent,
    find_anomalies,
    judge_run,
    reason_to_repeat_trial,
)
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.plan import TrialPlan
from tests.unit.chaos.checkers.histories import LWW, Told, is_unknown_for, probe, sample
from tests.unit.chaos.experiments.findings import observed
from tests.unit.chaos.experiments.recordings import named, recording

PASS, FAIL, INVALID = Verdict.PASS, Verdict.FAIL, Verdict.INVALID


class Concluding(Experiment):
    """Concludes what it is told to."""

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
    told = Told(head={"probes": (probe("leak test"),), **head})
    told.ends(told.write("x"))
    return told.trial()


def losing(**head: object) -> Trial:
    """A trial that lost what it had acknowledged."""
    told = Told(head={"probes": (probe("leak test"),), **head})
    told.write("x")
    told.ends()
    return told.trial()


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


def own(verdict: Verdict, *, trial="", is_safety=False) -> RuleOutcome:
    return RuleOutcome(rule="of its own", verdict=verdict, trial=trial, is_safety=is_safety)


BROKEN_LAB = (probe("leak test", passed=False),)


def test_what_holds_passes() -> None:
    judgement = judged(healthy(), rules=[own(PASS)])
    assert [rule for rule in judgement.findings.rules if rule.verdict is not PASS] == []
    assert judgement.verdict is PASS


def test_a_rule_of_every_run_that_fails_fails_the_run() -> None:
    judgement = judged(losing(), rules=[own(PASS)])
    assert judgement.verdict is FAIL
    assert of_rule(judgement, lost_writes.RULE).verdict is FAIL


def test_a_rule_of_the_experiments_own_that_fails_fails_the_run() -> None:
    assert judged(healthy(), rules=[own(FAIL)]).verdict is FAIL


@pytest.mark.parametrize("spoiled", [{"probes": BROKEN_LAB}, {"figures": {LATE: LATE_S_MAX + 0.1}}])
def test_a_broken_lab_or_a_busy_machine_spoils_measurements_and_hides_no_loss(spoiled):
    assert judged(healthy(**spoiled), rules=[own(FAIL)]).verdict is INVALID
    assert judged(losing(**spoiled), rules=[own(PASS)]).verdict is FAIL


def test_a_trial_that_proves_nothing_hides_no_failure_of_another():
    invalid, fails = own(INVALID, trial="a"), own(FAIL, trial="b")
    assert verdict_of_run([invalid, fails]) is FAIL
    assert verdict_of_run([invalid, own(FAIL, trial="a")]) is INVALID
    assert verdict_of_run([invalid, own(FAIL)]) is INVALID  # nobody knows of which trial it is


def test_one_trial_that_fails_is_enough() -> None:
    run = recording(healthy(), named(losing(), "second"), named(healthy(), "third"))
    judgement = judge_run(Concluding(Findings()), run)
    assert judgement.verdict is FAIL
    failed = [rule.trial for rule in judgement.findings.rules if rule.verdict is FAIL]
    assert set(failed) == {"second"}
    assert judgement.trials == ("t", "second", "third")


def test_the_words_of_the_experiment_and_of_the_run_are_handed_on() -> None:
    judgement = judged(healthy())
    assert judgement.title == "E99: A title"
    assert (judgement.hypothesis, judgement.must_hold) == ("A hypothesis.", "All.")
    assert (judgement.seed, judgement.command) == (7, "python -m chaos run made-up --seed 7")


# What holds of nothing


def test_a_run_without_trials_passes_nothing() -> None:
    judgement = judge_run(Concluding(Findings()), recording())
    assert judgement.verdict is INVALID
    assert of_rule(judgement, TRIED).verdict is INVALID


def test_a_trial_in_which_nothing_was_broken_passes_nothing_unless_it_is_to_be_calm() -> None:
    trial = named(healthy(), "storm")
    judgement = judged(trial, rules=[own(PASS)])
    assert judgement.verdict is INVALID
    tried = of_rule(judgement, TRIED)
    assert (tried.verdict, tried.numbers) == (INVALID, {"acknowledged_writes": 1, "faults": 0})
    assert judged(healthy(), rules=[own(PASS)]).verdict is PASS


def test_a_trial_in_which_no_write_was_acknowledged_passes_nothing() -> None:
    told = Told(head={"probes": (probe("leak test"),)})
    told.ends(told.write("x", outcome=Outcome.INFO))
    judgement = judged(told.trial(), rules=[own(PASS)])
    assert judgement.verdict is INVALID
    tried = of_rule(judgement, TRIED)
    assert (tried.verdict, tried.numbers["acknowledged_writes"]) == (INVALID, 0)


def test_an_experiment_concludes_nothing_where_nothing_was_broken() -> None:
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
        mode="strict 2/2",
        side="A",
        action="read",
        measured=measured,
        predicted=predicted,
        requests=200,
    )


def test_where_nothing_was_predicted_there_is_no_such_rule() -> None:
    figures = [figure(1.0, predicted=None), figure(1.0, within=None)]
    judgement = judged(healthy(), figures=figures, rows=[row(1.0, predicted=None)])
    assert AS_PREDICTED.name not in {rule.rule for rule in judgement.findings.rules}
    assert judgement.verdict is PASS


def test_predictions_that_came_true_are_counted() -> None:
    judgement = judged(healthy(), figures=[figure(97.0)], rows=[row(43.0), row(37.0)])
    outcome = of_rule(judgement, AS_PREDICTED)
    assert outcome.verdict is PASS
    assert outcome.checked == 3


@pytest.mark.parametrize(
    ("figures", "rows"),
    [
        ([figure(96.9)], [row(40.0)]),
        ([figure(None)], [row(40.0)]),
        ([figure(100.0)], [row(43.1)]),
    ],
)
def test_a_prediction_that_did_not_come_true_fails_the_run(
    figures: list[Measurement], rows: list[Availability]
) -> None:
    judgement = judged(healthy(), figures=figures, rows=rows)
    outcome = of_rule(judgement, AS_PREDICTED)
    assert (len(outcome.breaches), outcome.checked) == (1, 2)
    assert judgement.verdict is FAIL


# Arrivals


def test_arrivals_that_were_never_sent_make_the_run_worthless() -> None:
    told = Told()
    told.write("x")
    told.read(outcome=Outcome.FAIL)
    told.operations[-1] = msgspec.structs.replace(told.operations[-1], error=OVERFULL)
    outcome = check_load_was_sent(told.trial())
    assert (outcome.rule, outcome.verdict) == (SENT.name, INVALID)
    assert is_unknown_for(outcome, OVERFULL)


def test_a_load_that_lags_behind_its_plan_is_not_the_one_that_was_meant() -> None:
    assert check_load_was_sent(healthy(figures={LATE: LATE_S_MAX})).verdict is PASS
    late = check_load_was_sent(healthy(figures={LATE: LATE_S_MAX + 0.1}))
    assert late.verdict is INVALID
    assert late.numbers == {"longest_delay_s": LATE_S_MAX + 0.1}


# Hints that are meant to grow old


@pytest.mark.parametrize(("settings", "verdict"), [({}, FAIL), ({"hinted_handoff": False}, PASS)])
def test_hints_may_expire_only_where_nobody_was_to_deliver_them(
    settings: dict[str, object], verdict: Verdict
) -> None:
    hints = {"stored": 7, "delivered": 0, "superseded": 0, "expired": 7, "held": 0}
    assert judged(healthy(settings=settings, hints=hints)).verdict is verdict


# Notes for pictures


def test_pictures_show_stale_reads_and_lost_writes() -> None:
    told = Told()
    old = told.write("old", by="c1")
    new = told.write("new", by="c1", after=told.read(old, by="c1"))
    stale = told.read(old, by="c2")
    told.read(new, by="c3")
    told.ends(old)
    noted = find_anomalies(recording(told.trial()))["t"]
    assert (noted.stale, noted.lost) == (frozenset({stale.index}), frozenset({new.index}))


def test_pictures_show_every_lost_write_and_not_only_the_few_that_are_evidence() -> None:
    told = Told()
    lost = [told.write(f"x{number}", by=f"c{number}") for number in range(20)]
    told.ends()
    noted = find_anomalies(recording(told.trial()))["t"]
    assert noted.lost == frozenset(write.index for write in lost)


def test_pictures_show_what_clocks_decided_against() -> None:
    told = Told(mode=LWW)
    loser, winner = told.write("x", by="c1"), told.write("y", by="c2")
    told.ends(winner)
    assert find_anomalies(recording(told.trial()))["t"].lost == frozenset({loser.index})


def test_where_all_is_well_pictures_show_nothing() -> None:
    noted = find_anomalies(recording(healthy()))["t"]
    assert (noted.stale, noted.lost) == (frozenset(), frozenset())


def test_of_a_script_that_was_cut_short_nothing_is_concluded_and_it_is_no_pass() -> None:
    whole, short = judged(healthy()), judged(healthy(cut_short="the nodes do not notice"))
    assert of_rule(whole, TO_THE_END).verdict is PASS
    assert of_rule(short, TO_THE_END).verdict is FAIL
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
def test_only_a_starved_machine_excuses_a_node_that_runs_but_does_not_serve(trial, verdict):
    judgement = judged(trial)
    assert of_rule(judgement, health.RULE).verdict is verdict
    crashed = of_rule(judgement, health.RULE)
    assert "n3" in "".join([*crashed.unknown, *(one.description for one in crashed.breaches)])
    assert of_rule(judgement, TO_THE_END).verdict is verdict
    assert judgement.verdict is verdict
    assert bool(reason_to_repeat_trial(Concluding(Findings()), trial)) == (verdict is INVALID)


def test_a_trial_that_the_machine_spoiled_is_repeated_unless_a_rule_was_broken():
    experiment = Concluding(Findings())
    late = {LATE: LATE_S_MAX + 1}
    assert reason_to_repeat_trial(experiment, healthy(figures=late))
    assert not reason_to_repeat_trial(experiment, healthy())
    assert not reason_to_repeat_trial(experiment, losing(figures=late))
    experiment.safety = (lambda _: own(FAIL, is_safety=True),)
    assert not reason_to_repeat_trial(experiment, healthy(figures=late))


def test_a_report_names_only_the_cuts_that_were_made():
    assert "dropped" in judged(healthy(cut="drop")).faults
    assert "refused" not in judged(healthy(cut="drop")).faults
