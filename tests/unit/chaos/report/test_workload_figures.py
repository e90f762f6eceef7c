"""A figure appears only for the workloads that it is defined for."""

import pytest
from msgspec.structs import replace

from chaos.checkers.recordings.modes import SLOPPY, SLOPPY_LWW, STRICT, Conflicts
from chaos.checkers.recordings.recording import TrialEvent
from chaos.checkers.recordings.transfers import INDEPENDENT_TRANSFERS, TRANSFERS
from chaos.checkers.rules.reads import tabulate_stale_reads
from chaos.experiments.catalogue.soak import measure_round
from chaos.experiments.measurements.availability import measure_availability
from chaos.experiments.measurements.partitions import measure_stale_reads
from chaos.experiments.runner.judging import find_anomalies
from chaos.report.charts.timeline import draw_timeline
from tests.unit.chaos.checkers.histories import HistoryBuilder, fault
from tests.unit.chaos.experiments.recordings import recording

HEAD = {
    "faults": (fault("cut", 1.0, 9.0),),
    "marks": (TrialEvent(name="settled", at_s=2),),
    "sides": {"A": ("n1", "n2")},
}


def trial_whose_read_misses_a_write(mode, workload):
    history = HistoryBuilder(mode=mode, head=HEAD | {"modes": (mode,)})
    history.write("missed", at=(3, 3.1))
    history.read("a=1", "b=-1", at=(4, 4.1))
    history.operations = [replace(op, workload=workload, side="A") for op in history.operations]
    return history.trial()


@pytest.mark.parametrize(
    ("mode", "workload", "applies"),
    [
        (SLOPPY, "registers", True),
        (SLOPPY_LWW, INDEPENDENT_TRANSFERS, False),
        (replace(SLOPPY, conflicts=Conflicts.SET), "updates", False),
    ],
)
def test_stale_reads_and_siblings_are_shown_only_for_plain_objects(mode, workload, applies):
    trial = trial_whose_read_misses_a_write(mode, workload)
    chart = draw_timeline(trial, find_anomalies(recording(trial))[trial.name])
    titles = " ".join(axes.get_title() for axes in chart.figure.axes)
    assert ("Stale reads" in titles) == applies
    assert ("siblings" in titles) == applies
    assert bool(tabulate_stale_reads([trial])) == applies
    [row] = measure_stale_reads([trial]).tables[0].records
    assert bool(row[f"side A ({trial.name})"]) == applies
    names = [figure.name for figure in measure_round([trial]).measurements]
    assert ("stale_reads_percent" in names) == applies


def test_availability_of_a_single_key_is_not_predicted_for_transfers():
    mode = replace(STRICT, conflicts=Conflicts.REDIS)
    assert measure_availability([trial_whose_read_misses_a_write(mode, "sessions")])
    assert not measure_availability([trial_whose_read_misses_a_write(mode, TRANSFERS)])
