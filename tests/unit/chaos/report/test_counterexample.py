"""A failed run names the violated rule and shows one counterexample in detail."""

from msgspec.structs import replace

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import Breach, LabVerdict, Rule, RuleOutcome, verdict_of_run
from chaos.checkers.recordings.recording import StoredSibling
from chaos.checkers.rules import convergence, integrity, lost_writes, quorum_intersection
from chaos.checkers.rules.standard import check_standard_rules
from chaos.report.counterexample import find_counterexamples
from chaos.report.gallery import Gallery
from chaos.report.page import render_page
from chaos.report.words import explain_verdict
from tests.unit.chaos.checkers.histories import HistoryBuilder, fault, marks
from tests.unit.chaos.report.synthetic import judgement_of, recording_of
from tests.unit.chaos.report.terminal_output import printed

RECORDING, _ = recording_of(rate=5)


def judged(history, *checks):
    trial = history.trial()
    rules = tuple(check(trial) for check in checks)
    judgement = judgement_of(RECORDING, verdict_of_run(rules))
    return replace(RECORDING, trials=(trial,)), replace(judgement, findings=Findings(rules=rules))


def stale_read():
    faults = (fault("cut", 0.5, 0.8, "n5"), fault("pause", 2.5, 9.0, "n2"))
    history = HistoryBuilder(head={"faults": faults, "marks": marks(ordered=2.8, moved=7.0)})
    write = history.write("x", key="k62", node="n1", at=(2.0, 2.1))
    read = history.read(key="k62", node="n4", at=(3.0, 3.1))
    history.operations[read.index] = replace(read, status=404)
    history.ends(write, key="k62")
    return history


def test_stale_read_includes_key_node_response_write_and_faults():
    [one] = find_counterexamples(*judged(stale_read(), quorum_intersection.check))
    assert "b/k62" in one.facts["key"]
    assert "n4" in one.facts["node"]
    assert one.facts["response"].startswith("404")
    assert "#0" in one.facts["earlier write"]
    assert "pause of n2" in one.facts["faults at this request"]
    assert "Rebalancing was in progress" in one.facts["faults at this request"]
    assert "cut of n5" not in one.facts["faults at this request"]
    assert "No fault" in one.facts["faults at the earlier write"]
    assert one.facts["final state"] == "n1 n2 n3: the value of write #0"
    assert [event.at_s for event in one.events if event.kind == "breach"] == [2.0, 3.0]


def test_lost_write_includes_subsequent_crash():
    history = HistoryBuilder(
        head={"faults": tuple(fault("kill", 2.107, 4.0, n) for n in ("n1", "n2", "n3"))}
    )
    history.write("x", at=(2.0, 2.1))
    [one] = find_counterexamples(*judged(history, lost_writes.check))
    assert "7 ms later: kill of n1; kill of n2; kill of n3" in "".join(one.facts.values())
    assert one.facts["final state"] == "n1 n2 n3: nothing"


def test_crash_during_request_is_not_reported_as_active():
    history = HistoryBuilder(head={"faults": (fault("kill", 2.05, 4.0, "n1"),)})
    history.write("x", at=(2.0, 2.1))
    history.write("y", key="other", at=(1.9, 2.0))
    [one] = find_counterexamples(*judged(history, lost_writes.check))
    assert one.facts["faults at this request"].startswith("No fault was active. During the request")
    assert "between 0 ms and 50 ms before the next fault" in one.facts["all violations"]


def test_active_fault_is_not_reported_as_ended():
    history = HistoryBuilder(
        head={"faults": (fault("kill", 1.0, 1.9, "n2"), fault("kill", 1.0, 2.1, "n1"))}
    )
    history.write("x", at=(2.0, 2.05))
    [one] = find_counterexamples(*judged(history, lost_writes.check))
    assert "Active: kill of n1." in one.facts["faults at this request"]
    assert "earlier: end of" not in one.facts["faults at this request"]


def test_violation_without_request_is_reported_at_detection_time():
    def found_in_the_move(trial):
        breach = Breach("a copy is gone", place=("b", "k62"), node="n3", at_s=5.0)
        return Rule("copies stay").judge(trial, breaches=[breach])

    [one] = find_counterexamples(*judged(stale_read(), found_in_the_move))
    assert "request" not in one.facts
    assert "#0" in one.facts["earlier write"]
    assert "Active: pause of n2" in one.facts["faults at the violation"]
    assert "Rebalancing was in progress" in one.facts["faults at the violation"]
    assert (5.0, "breach", "a copy is gone") in one.events


def test_damaged_value_is_listed_before_lost_write():
    history = HistoryBuilder(head={"faults": (fault("kill", 1.5, 2.5, "n2"),)})
    write = history.write("x", at=(2.0, 2.1))
    damaged = f"content type none, written as text/csv: {write.written}"
    history.read(damaged, at=(3.0, 3.1))
    history.ends(damaged)
    recording, judgement = judged(history)
    findings = Findings(rules=check_standard_rules(recording.trials[0]))
    first, *others = find_counterexamples(recording, replace(judgement, findings=findings))
    assert first.rule == integrity.RULE.name
    assert lost_writes.RULE.statement in {one.rule for one in others}
    assert "Active: kill of n2" in first.facts["faults at the earlier write"]


def test_divergence_names_node_and_differing_field():
    history = HistoryBuilder()
    write = history.write("x")
    history.ends(write)
    history.ends(StoredSibling(text=write.written, modified_at_ms=5), on=["n2"])
    [one] = find_counterexamples(*judged(history, convergence.check))
    assert one.facts["node"] == "n2"
    assert "metadata" in one.facts["final state"]


def test_page_and_terminal_show_failed_rule_and_counterexample():
    recording, judgement = judged(stale_read(), lost_writes.check, quorum_intersection.check)
    page = render_page(recording, judgement, Gallery(run_charts=(), by_trial={}))
    [line] = [line for line in page.splitlines() if 'class="verdict' in line]
    assert "strict quorums" in line
    assert lost_writes.RULE.name not in line
    assert "b/k62" in page
    lines = printed(recording, judgement)
    assert "strict quorums" in lines[1]
    assert any("b/k62" in line for line in lines)


def test_banner_omits_failure_caused_by_unreliable_trial():
    rules = (
        RuleOutcome(rule="sent", verdict=LabVerdict.INVALID, remark="", trial="t"),
        RuleOutcome(rule="quick", verdict=LabVerdict.FAIL, remark="", trial="t"),
        RuleOutcome(rule="kept", verdict=LabVerdict.FAIL, remark="", trial="t", is_safety=True),
    )
    assert explain_verdict(LabVerdict.FAIL, rules) == "Violated: “kept”."
    assert "“sent”" in explain_verdict(LabVerdict.INVALID, rules[:2])
