"""Which rules a trial is held to, by what it contains."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import Verdict, worst_verdict
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Action, ClusterSample
from chaos.checkers.rules import (
    datatypes,
    definite_failures,
    fault_effects,
    hints,
    integrity,
    last_write_wins,
    lost_writes,
    redis_clients,
    sessions,
)
from chaos.checkers.rules.standard import check_standard_rules
from tests.unit.chaos.checkers.histories import FAIL, LWW, SIBLINGS, Told, fault, sample, stamped


def test_objects_with_siblings_and_such_where_the_last_write_wins_have_rules_of_their_own() -> None:
    told = Told()
    told.ends(told.write("x"))
    names = [outcome.rule for outcome in check_standard_rules(told.trial())]
    assert lost_writes.RULE.name in names
    assert last_write_wins.RULE.name not in names
    told.mode = LWW
    told.ends(stamped(told.write("y", key="l"), 1), key="l")
    names = [outcome.rule for outcome in check_standard_rules(told.trial())]
    assert lost_writes.RULE.name in names
    assert last_write_wins.RULE.name in names
    assert len(names) == len(set(names))


@pytest.mark.parametrize(
    ("kind", "rule"),
    [(Conflicts.SET, datatypes.RULE.name), (Conflicts.REDIS, redis_clients.RULE.name)],
)
@pytest.mark.parametrize("shown", [("stored",), ("refused",)])
def test_in_a_mixed_trial_each_rule_judges_its_own_keys(kind, rule, shown):
    other = ConsistencyMode(r=2, w=2, sloppy=False, conflicts=kind)
    told = Told(head={"modes": (SIBLINGS, other)})
    told.ends(told.write("x"))
    told.mode = other
    told.add(Action.PUT, written="stored")
    told.add(Action.PUT, written="refused", outcome=FAIL)
    told.read(*shown)
    plain, *writes, read = told.operations
    told.operations = [plain, *(replace(one, bucket="other") for one in writes)]
    trial = replace(told.trial(), last_reads=(replace(read, bucket="other"),))
    verdicts = {outcome.rule: outcome.verdict for outcome in check_standard_rules(trial)}
    assert verdicts[integrity.RULE.name] is verdicts[lost_writes.RULE.name] is Verdict.PASS
    assert verdicts[rule] is verdicts[definite_failures.RULE.name]
    assert verdicts[rule] is (Verdict.PASS if shown == ("stored",) else Verdict.FAIL)


@pytest.mark.parametrize(
    ("writer", "lost_s", "verdict"),
    [("c1", 9.0, Verdict.FAIL), ("c2", 9.0, Verdict.PASS), ("c1", 0.5, Verdict.PASS)],
)
def test_a_token_holds_for_its_own_client_until_a_disk_is_lost(writer, lost_s, verdict):
    mode = ConsistencyMode(r=1, w=1, sloppy=True, token=True)
    told = Told(mode=mode, head={"modes": (mode,), "faults": (fault("wipe", lost_s, 9.0, "n1"),)})
    told.write("x", by=writer)
    told.read(by="c1")
    assert _of(told, sessions.RULE.name) is verdict


def test_a_good_trial_passes_every_rule_and_says_its_name() -> None:
    told = Told()
    told.ends(told.write("x"))
    outcomes = check_standard_rules(told.trial())
    assert worst_verdict(outcome.verdict for outcome in outcomes) is Verdict.PASS
    assert all(outcome.trial == "t" and outcome.subject for outcome in outcomes)


def test_hints_that_went_with_a_disk_are_no_breach_and_hints_that_vanished_are() -> None:
    told = Told(head={"hints": {"stored": 3, **dict.fromkeys(_OTHERS, 0)}})
    told.ends(told.write("x"))
    assert _of(told, hints.RULE.name) is Verdict.FAIL
    told.head["faults"] = (fault("wipe", 1.0, 2.0, "n1"),)
    told.samples = [sample(1.0), ClusterSample(at_s=3.0, nodes={}, watched=9, divergent=1)]
    assert _of(told, hints.RULE.name) is Verdict.PASS


_OTHERS = ("delivered", "superseded", "expired", "held")


def _of(told: Told, rule: str) -> Verdict:
    return next(
        outcome.verdict for outcome in check_standard_rules(told.trial()) if outcome.rule == rule
    )


@pytest.mark.parametrize(
    ("kind", "figure"), [("full", "commits_failed_total"), ("wipe", "placement_epoch")]
)
@pytest.mark.parametrize(("later", "verdict"), [(1, Verdict.INVALID), (2, Verdict.PASS)])
def test_a_fault_of_a_disk_must_show_in_the_figures(kind, figure, later, verdict):
    told = Told(head={"faults": (fault(kind, 1.5, 2.0, "n1"),)})
    told.samples = [sample(1.0, **{figure: 1}), sample(2.0, **{figure: later})]
    assert fault_effects.check(told.trial()).verdict is verdict
