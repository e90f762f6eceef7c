"""The log of faults: what lasts, from when to when the cluster was broken."""

from chaos.checkers.recordings.recording import TimeBounds, TrialEvent
from chaos.experiments.trial.fault_log import FaultLog


def edge(at_s: float) -> TimeBounds:
    return TimeBounds(from_s=at_s, until_s=at_s + 0.1)


def told(log: FaultLog) -> list[tuple[str, float]]:
    return [(mark.name, mark.at_s) for mark in log.marks]


def test_a_fault_is_kept_with_both_its_edges() -> None:
    log = FaultLog()
    number = log.begin("kill", "n1 killed", ["n1"], edge(1))
    assert log.faults[number].ended is None
    log.end(number, edge(3))
    fault = log.faults[number]
    assert (fault.kind, fault.description, fault.targets) == ("kill", "n1 killed", ("n1",))
    assert (fault.began, fault.ended) == (edge(1), edge(3))


def test_the_cluster_is_broken_from_the_first_of_overlapping_faults_to_the_last() -> None:
    log = FaultLog()
    first = log.begin("kill", "", ["n1"], edge(1))
    second = log.begin("pause", "", ["n2"], edge(2))
    log.end(first, edge(3))
    third = log.begin("kill", "", ["n1"], edge(4))
    log.end(second, edge(5))
    assert told(log) == [("broken", 1.1)]
    log.end(third, edge(6))
    assert told(log) == [("broken", 1.1), ("healed", 6.1)]


def test_faults_that_do_not_overlap_are_marked_each() -> None:
    log = FaultLog()
    for at_s in (1, 3):
        log.end(log.begin("cut", "", ["n1->n2"], edge(at_s)), edge(at_s + 1))
    assert told(log) == [("broken", 1.1), ("healed", 2.1), ("broken", 3.1), ("healed", 4.1)]


def test_faults_stay_in_the_order_in_which_they_came_about() -> None:
    log = FaultLog()
    outer = log.begin("cut", "outer", ["n1->n2"], edge(1))
    log.end(log.begin("kill", "inner", ["n3"], edge(2)), edge(3))
    log.end(outer, edge(4))
    assert [fault.description for fault in log.faults] == ["outer", "inner"]
    assert [fault.ended for fault in log.faults] == [edge(4), edge(3)]


def test_other_moments_stand_among_its_own() -> None:
    log = FaultLog()
    log.record_event("warm", 0.5)
    log.end(log.begin("wipe", "", ["n1"], edge(1)), edge(1))
    log.record_event("quiet", 2)
    assert log.marks == [
        TrialEvent(name="warm", at_s=0.5),
        TrialEvent(name="broken", at_s=1.1),
        TrialEvent(name="healed", at_s=1.1),
        TrialEvent(name="quiet", at_s=2),
    ]
