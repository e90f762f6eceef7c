"""Selection of the standard rules that apply to a trial."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict, worst_verdict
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
from tests.unit.chaos.checkers.histories import (
    FAIL,
    LWW,
    SIBLINGS,
    HistoryBuilder,
    fault,
    sample,
    stamped,
)


def test_rules_are_selected_by_conflict_mode() -> None:
    history = HistoryBuilder()
    history.ends(history.write("x"))
    names = [outcome.rule for outcome in check_standard_rules(history.trial())]
    assert lost_writes.RULE.name in names
    assert last_write_wins.RULE.name not in names
    history.mode = LWW
    history.ends(stamped(history.write("y", key="l"), 1), key="l")
    names = [outcome.rule for outcome in check_standard_rules(history.trial())]
    assert lost_writes.RULE.name in names
    assert last_write_wins.RULE.name in names
    assert len(names) == len(set(names))


@pytest.mark.parametrize(
    ("kind", "rule"),
    [(Conflicts.SET, datatypes.RULE.name), (Conflicts.REDIS, redis_clients.RULE.name)],
)
@pytest.mark.parametrize("shown", [("stored",), ("refused",)])
def test_mixed_trial_applies_each_rule_to_matching_keys(kind, rule, shown):
    other = ConsistencyMode(r=2, w=2, sloppy=False, conflicts=kind)
    history = HistoryBuilder(head={"modes": (SIBLINGS, other)})
    history.ends(history.write("x"))
    history.mode = other
    history.add(Action.PUT, written="stored")
    history.add(Action.PUT, written="refused", outcome=FAIL)
    history.read(*shown)
    plain, *writes, read = history.operations
    history.operations = [plain, *(replace(one, bucket="other") for one in writes)]
    trial = replace(history.trial(), last_reads=(replace(read, bucket="other"),))
    verdicts = {outcome.rule: outcome.verdict for outcome in check_standard_rules(trial)}
    assert verdicts[integrity.RULE.name] is verdicts[lost_writes.RULE.name] is LabVerdict.PASS
    assert verdicts[rule] is verdicts[definite_failures.RULE.name]
    assert verdicts[rule] is (LabVerdict.PASS if shown == ("stored",) else LabVerdict.FAIL)


@pytest.mark.parametrize(
    ("writer", "lost_s", "verdict"),
    [
        pytest.param("c1", 9.0, LabVerdict.FAIL, marks=pytest.mark.violates("sessions.RULE")),
        ("c2", 9.0, LabVerdict.PASS),
        ("c1", 0.5, LabVerdict.SKIPPED),
    ],
)
def test_session_token_rule_applies_to_own_writes_until_disk_loss(writer, lost_s, verdict):
    mode = ConsistencyMode(r=1, w=1, sloppy=True, token=True)
    history = HistoryBuilder(
        mode=mode, head={"modes": (mode,), "faults": (fault("wipe", lost_s, 9.0, "n1"),)}
    )
    history.write("x", by=writer)
    history.read(by="c1")
    assert _of(history, sessions.RULE.name) is verdict


def test_valid_trial_passes_all_rules_with_trial_name() -> None:
    history = HistoryBuilder()
    history.ends(history.write("x"))
    outcomes = check_standard_rules(history.trial())
    assert worst_verdict(outcome.verdict for outcome in outcomes) is LabVerdict.PASS
    assert all(outcome.trial == "t" and outcome.subject for outcome in outcomes)


def test_missing_hints_are_allowed_only_after_disk_loss() -> None:
    history = HistoryBuilder(head={"hints": {"stored": 3, **dict.fromkeys(_OTHERS, 0)}})
    history.ends(history.write("x"))
    assert _of(history, hints.RULE.name) is LabVerdict.FAIL
    history.head["faults"] = (fault("wipe", 1.0, 2.0, "n1"),)
    history.samples = [sample(1.0), ClusterSample(at_s=3.0, nodes={}, watched=9, divergent=1)]
    assert _of(history, hints.RULE.name) is LabVerdict.PASS


_OTHERS = ("delivered", "superseded", "expired", "held")


def _of(history: HistoryBuilder, rule: str) -> LabVerdict:
    return next(
        outcome.verdict for outcome in check_standard_rules(history.trial()) if outcome.rule == rule
    )


@pytest.mark.parametrize(
    ("kind", "figure"), [("full", "commits_failed_total"), ("wipe", "placement_epoch")]
)
@pytest.mark.parametrize(("later", "verdict"), [(1, LabVerdict.INVALID), (2, LabVerdict.PASS)])
def test_disk_fault_must_show_in_metrics(kind, figure, later, verdict):
    history = HistoryBuilder(head={"faults": (fault(kind, 1.5, 2.0, "n1"),)})
    history.samples = [sample(1.0, **{figure: 1}), sample(2.0, **{figure: later})]
    assert fault_effects.check(history.trial()).verdict is verdict
