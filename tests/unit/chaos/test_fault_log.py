"""The fault log, and its `broken` and `healed` marks."""

from chaos.checkers.recordings.recording import TimeBounds, TrialEvent
from chaos.experiments.trial.fault_log import FaultLog


def edge(at_s: float) -> TimeBounds:
    return TimeBounds(from_s=at_s, until_s=at_s + 0.1)


def events(log: FaultLog) -> list[tuple[str, float]]:
    return [(mark.name, mark.at_s) for mark in log.marks]


def test_fault_records_start_and_end_bounds() -> None:
    log = FaultLog()
    number = log.begin("kill", "n1 killed", ["n1"], edge(1))
    assert log.faults[number].ended is None
    log.end(number, edge(3))
    fault = log.faults[number]
    assert (fault.kind, fault.description, fault.targets) == ("kill", "n1 killed", ("n1",))
    assert (fault.began, fault.ended) == (edge(1), edge(3))


def test_overlapping_faults_share_broken_and_healed_marks() -> None:
    log = FaultLog()
    first = log.begin("kill", "", ["n1"], edge(1))
    second = log.begin("pause", "", ["n2"], edge(2))
    log.end(first, edge(3))
    third = log.begin("kill", "", ["n1"], edge(4))
    log.end(second, edge(5))
    assert events(log) == [("broken", 1.1)]
    log.end(third, edge(6))
    assert events(log) == [("broken", 1.1), ("healed", 6.1)]


def test_sequential_faults_get_separate_marks() -> None:
    log = FaultLog()
    for at_s in (1, 3):
        log.end(log.begin("cut", "", ["n1->n2"], edge(at_s)), edge(at_s + 1))
    assert events(log) == [("broken", 1.1), ("healed", 2.1), ("broken", 3.1), ("healed", 4.1)]


def test_faults_are_listed_in_start_order() -> None:
    log = FaultLog()
    outer = log.begin("cut", "outer", ["n1->n2"], edge(1))
    log.end(log.begin("kill", "inner", ["n3"], edge(2)), edge(3))
    log.end(outer, edge(4))
    assert [fault.description for fault in log.faults] == ["outer", "inner"]
    assert [fault.ended for fault in log.faults] == [edge(4), edge(3)]


def test_custom_events_are_interleaved_with_fault_marks() -> None:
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
