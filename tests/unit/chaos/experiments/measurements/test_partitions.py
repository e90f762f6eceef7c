"""Measurements shared by the experiments with irregular network partitions."""

import pytest

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action
from chaos.experiments.measurements.partitions import (
    measure_detection_time,
    measure_stale_reads,
    status_changes_per_minute,
    tabulate_availability_by_node,
)
from tests.unit.chaos.checkers.histories import NODES, HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.findings import looked, measured, rows
from tests.unit.chaos.experiments.recordings import Cut

STRICT = ConsistencyMode(r=2, w=2, sloppy=False)


def test_table_shows_measured_and_predicted_availability_per_node() -> None:
    made = Cut(mode=STRICT, sides={"A": ("n1",), "B": NODES[1:]}, primaries=("n1", "n2", "n3"))
    made.asks("A", Action.PUT, [13.0, 14.0], answered=False)
    made.asks("B", Action.PUT, [13.0, 14.0])
    made.asks("B", Action.PUT, [11.0], answered=False)  # nobody knew of the cut then
    table = tabulate_availability_by_node(made.trial(), "write")
    assert [*table.records[0]] == ["asked", "reaches", "strict 3/2/2"]
    assert rows(table)[0] == ("n1", "n1", (0, 0))
    assert rows(table)[1] == ("n2", "n2 n3 n4 n5", (100, 100))
    assert rows(table)[2] == ("n3", "n2 n3 n4 n5", (None, None))


def test_stale_reads_are_counted_per_side() -> None:
    history = HistoryBuilder()
    old = history.write("old", at=(1.0, 1.1))
    history.write("new", after=history.read(old, at=(1.2, 1.3)), at=(12.5, 12.6))
    history.read(old, at=(13.0, 13.1))
    history.head = {
        "sides": {"roaming": NODES},
        "modes": (STRICT,),
        "faults": (fault("cut", 10.0, 20.0, "n1->n3"),),
        "marks": marks(settled=12.0),
    }
    assert rows(measure_stale_reads([history.trial()]).tables[0]) == [("strict 3/2/2", (100, 1))]


@pytest.mark.parametrize(("changed", "a_minute"), [(0.0, 0.0), (5.0, 10.0)])
def test_status_changes_are_counted_after_cut_is_detected(changed: float, a_minute: float) -> None:
    history = HistoryBuilder()
    history.head = {
        "faults": (fault("cut", 10.0, 42.5, "n1->n3"),),
        "marks": marks(settled=12.0),
    }
    history.samples = [
        looked(at_s, **{node: {"opinions_changed_total": count} for node in NODES})
        for at_s, count in (
            (9.0, 4.0),
            (12.1, 6.0),
            (12.4, 7.0),
            (42.4, 7.0 + changed),
            (43.0, 99.0),
        )
    ]
    assert status_changes_per_minute(history.trial()) == pytest.approx(a_minute)


def test_measurements_are_none_for_undetected_cut() -> None:
    history = HistoryBuilder()
    history.head = {"faults": (fault("cut", 10.0, 20.0, "n1->n3"),)}
    assert status_changes_per_minute(history.trial()) is None
    assert [*measured(measure_detection_time([history.trial()])).values()] == [None]


def test_detection_time_excludes_the_labs_own_wait() -> None:
    history = HistoryBuilder()
    history.head = {
        "faults": (fault("cut", 10.0, 20.0, "n1->n3"),),
        "marks": marks(detected=11.5, settled=12.0),
    }
    [took_s] = measured(measure_detection_time([history.trial()])).values()
    assert took_s == pytest.approx(1.5, abs=0.05)
