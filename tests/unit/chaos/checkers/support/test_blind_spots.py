"""A wait has three outcomes, and a failed observation never counts as "no"."""

import pytest
from msgspec.structs import replace

from chaos.checkers.findings import Unknown
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import RecoveryOutcome
from chaos.checkers.rules import convergence
from chaos.checkers.support.blind_spots import interpret_wait
from chaos.experiments.measurements.additions import check_no_addition_lost
from chaos.report.recovery import converged_at_s, measure_recovery
from tests.unit.chaos.checkers.histories import HistoryBuilder, sample
from tests.unit.chaos.experiments.recoveries import make_recovery

ALL_RESPOND = sample(5.0)
N1_IS_SILENT = replace(ALL_RESPOND, nodes={}, states={"n1": "serving", "n2": "stopped"})


@pytest.mark.parametrize(
    ("last_sample", "head", "expected"),
    [
        (ALL_RESPOND, {}, None),
        (N1_IS_SILENT, {}, Unknown("n1 did not respond to the lab")),
        (sample(1.0), {}, Unknown("no node was sampled in that time")),
        (
            ALL_RESPOND,
            {"load_average": 21.0, "cores": 2},
            Unknown("the machine was too busy (load average 21 on 2 cores)"),
        ),
    ],
)
def test_deadline_is_missed_only_if_the_lab_could_observe_it(last_sample, head, expected):
    trial = HistoryBuilder(samples=[last_sample], head=head).trial()
    assert interpret_wait(trial, None, 2.0, 4.0) == expected
    assert interpret_wait(trial, 1.5, 2.0, 4.0) == 1.5


def test_convergence_is_inconclusive_if_a_node_did_not_respond():
    history = HistoryBuilder(samples=[N1_IS_SILENT], head={"converged_after_s": None, "marks": ()})
    history.ends(history.write("x"))
    outcome = convergence.check(history.trial())
    assert (outcome.verdict, outcome.breaches) == (LabVerdict.INVALID, ())


def test_additions_are_not_lost_if_the_final_state_was_not_read():
    history = HistoryBuilder()
    history.write("x")
    assert check_no_addition_lost(replace(history.trial(), final=())).verdict is LabVerdict.INVALID


def test_duration_of_a_slow_observation_is_not_a_time_to_converge():
    mode = HistoryBuilder().mode
    recovery = replace(make_recovery(mode, RecoveryOutcome.CONVERGED, seconds=29.1), behind_s=5.0)
    trial = HistoryBuilder(head={"recoveries": (recovery,)}).trial()
    assert measure_recovery(trial) == Unknown("the lab needed 29.1 s to read the replicas")
    assert converged_at_s(trial) is None
