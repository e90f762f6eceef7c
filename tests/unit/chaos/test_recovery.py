"""The time to converge follows the cluster's behaviour, and not the duration of the load."""

import re
from dataclasses import replace
from itertools import permutations

import pytest

from chaos.checkers.findings import Unknown
from chaos.checkers.recordings.modes import SLOPPY, Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import RecoveryOutcome
from chaos.experiments.catalogue.halves import SIDES
from chaos.experiments.trial.plan import TrialPlan, load_per_mode
from chaos.experiments.trial.recovery import RecoveryObserver
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.faults.switches import MECHANISMS, ScheduledSwitches
from chaos.report.recovery import describe_recovery, measure_recovery
from chaos.simulation.links import BandwidthLimit
from chaos.workloads.counters import DataTypeUpdates
from chaos.workloads.deletes import Deletes
from chaos.workloads.registers import Registers
from chaos.workloads.write_once import WriteOnce
from tests.unit.chaos.simulated_trials import simulated

pytestmark = pytest.mark.slow

SPLIT = "split n1,n2 n3,n4,n5"
LWW = ConsistencyMode(r=2, w=2, sloppy=True, conflicts=Conflicts.LWW)
COUNTER = ConsistencyMode(r=2, w=2, sloppy=True, conflicts=Conflicts.COUNTER)
LOAD = load_per_mode([SLOPPY], Registers, 20, keys=24, read_fraction=0.2)


@pytest.fixture(autouse=True)
def rare_samples(monkeypatch):
    """The nodes' metrics are not needed here, and are expensive to read."""
    monkeypatch.setattr("chaos.experiments.trial.sampling.INTERVAL_S", 10.0)


def fault(text, lasts_s=4.0, at_s=0.0):
    return ScheduledFault(Fault.parse(text), lasts_s, at_s=at_s)


def run(directory, *faults, **changes):
    plan = TrialPlan(name="trial", title="", sides=SIDES, load=LOAD, faults=faults, calm_s=0.5)
    trial, _ = simulated(replace(plan, **changes), directory)
    return trial


ONLY_ANTI_ENTROPY = {
    "switches": [ScheduledSwitches(0, {"hinted_handoff": False, "read_repair": False})],
    "node": {"anti_entropy_interval_s": 4.0},
}


@pytest.mark.parametrize(
    ("text", "changes", "least_s"),
    [(SPLIT, {}, 0.05), ("kill n1", ONLY_ANTI_ENTROPY, 2.0)],
    ids=["faster than the load", "slower than the load"],
)
def test_recovery_time_does_not_depend_on_duration_of_load(tmp_path, text, changes, least_s):
    short, long = (
        measure_recovery(run(tmp_path / str(after_s), fault(text), after_s=after_s, **changes))
        for after_s in (2, 20)
    )
    assert short.has_converged
    assert long.has_converged
    assert long.seconds >= least_s
    assert abs(short.seconds - long.seconds) <= 0.5


def test_recovery_time_grows_when_links_are_throttled_or_delayed(tmp_path, monkeypatch):
    load = load_per_mode([SLOPPY], WriteOnce, 10, keys=40, filler_bytes=10_000)
    free = measure_recovery(run(tmp_path / "free", fault(SPLIT), load=load))
    delay = fault("delay n1,n2 n3,n4,n5 --ms 200", lasts_s=6, at_s=3)
    delayed = measure_recovery(run(tmp_path / "delayed", fault(SPLIT), delay, load=load))

    start = RecoveryObserver.start

    def throttle_and_start(observer, healed_s):
        """The fault `throttle` needs real nodes, so this limits the simulated links directly."""
        world = observer._deployment._world
        for source, target in permutations(world.names, 2):
            world.network.link(source, target).bottleneck = BandwidthLimit(world.loop, 40_000)
        start(observer, healed_s)

    monkeypatch.setattr(RecoveryObserver, "start", throttle_and_start)
    throttled = measure_recovery(run(tmp_path / "throttled", fault(SPLIT), load=load))
    for slowed in (delayed, throttled):
        assert slowed.has_converged
        assert slowed.seconds > free.seconds + 0.5


def test_report_says_that_replicas_did_not_converge_without_repair(tmp_path):
    """The lab enables repair after the load, which must not count as a recovery."""
    off = [ScheduledSwitches(0, dict.fromkeys(MECHANISMS, False))]
    load = load_per_mode([SLOPPY], Registers, 20, keys=200)
    trial = run(tmp_path, fault(SPLIT), switches=off, load=load, convergence_s_max=4.0)
    assert re.fullmatch(r"not in (3\.9|4\.0) s", str(measure_recovery(trial)))
    assert "did not converge within" in describe_recovery(trial)


def test_primary_that_stops_responding_is_not_counted_as_behind(tmp_path, monkeypatch):
    read = RecoveryObserver._read

    async def read_only_at_first(observer, place, nodes):
        is_survey = isinstance(nodes, set)
        return await read(observer, place, nodes) if is_survey else {}

    monkeypatch.setattr(RecoveryObserver, "_read", read_only_at_first)
    monkeypatch.setattr("chaos.experiments.trial.recovery._POLLS_PER_SURVEY", 1000)
    trial = run(tmp_path, fault(SPLIT), convergence_s_max=4.0)
    assert isinstance(measure_recovery(trial), Unknown)


def test_each_bucket_has_its_own_recovery_time(tmp_path):
    load = [
        *load_per_mode([LWW], Deletes, 20, keys=16),
        *load_per_mode([COUNTER], DataTypeUpdates, 20, keys=16),
        *load_per_mode([SLOPPY], Registers, 20, keys=16, read_fraction=1.0),
    ]
    trial = run(tmp_path, fault(SPLIT), load=load, modes=())
    assert measure_recovery(trial, SLOPPY.name).seconds < 0.05, "it missed no write"
    for mode in (LWW, COUNTER):
        assert 0.05 < measure_recovery(trial, mode.name).seconds < 3


def test_recovery_starts_when_no_fault_prevents_it_and_ends_with_the_next(tmp_path):
    faults = fault(SPLIT, 3), fault("pause n5", 3, at_s=1), fault(SPLIT, 2, at_s=4.02)
    trial = run(tmp_path, *faults)
    _, pause, last = trial.head.faults
    assert [(one.healed_s, one.outcome) for one in trial.head.recoveries] == [
        (pytest.approx(pause.ended.until_s), RecoveryOutcome.INTERRUPTED),
        (pytest.approx(last.ended.until_s), RecoveryOutcome.CONVERGED),
    ]
    assert "the slowest of 2 recoveries" in describe_recovery(trial)


def test_measurement_changes_no_request(tmp_path, monkeypatch):
    observed = run(tmp_path / "observed", fault(SPLIT), after_s=3.0)
    monkeypatch.setattr(RecoveryObserver, "start", lambda *_: None)
    unobserved = run(tmp_path / "unobserved", fault(SPLIT), after_s=3.0)
    assert observed.operations == unobserved.operations


def test_trial_without_fault_has_no_recovery(tmp_path):
    trial = run(tmp_path)
    assert measure_recovery(trial) is None
    assert describe_recovery(trial) == ""
