"""The lab on the simulation: the same plans, rules and reports as with real nodes."""

import json
import os
import subprocess
import sys
from dataclasses import replace

import pytest
from click.testing import CliRunner

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.rules import lost_writes, primaries
from chaos.checkers.rules.fault_effects import LOSS_PROBE_STALLS
from chaos.cli import main
from chaos.experiments.catalogue.halves import SIDES, plan_half_split
from chaos.experiments.catalogue.index import SETS, find_experiments
from chaos.experiments.measurements.availability import check_predicted_availability
from chaos.experiments.trial.plan import TrialPlan, clients_for_sides, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.workloads.racing_adds import RacingAdds
from chaos.workloads.registers import Registers
from tests.planted.bugs import BUGS
from tests.unit.chaos.simulated_trials import simulated

PRIMARY_QUORUM = ConsistencyMode(r=2, w=2, sloppy=True, pr=2, pw=2)
STRICT = ConsistencyMode(r=2, w=2, sloppy=False)


def split(*modes):
    load = [replace(flow, seed="alike") for flow in load_per_mode(modes, Registers, 25, keys=8)]
    return plan_half_split("drop", load, 2.0, calm_s=0.2, after_s=0.2)


@pytest.mark.slow
def test_modes_get_same_requests_and_match_predictions(tmp_path):
    modes = STRICT, ConsistencyMode(r=2, w=2, sloppy=False, conflicts=Conflicts.LWW), PRIMARY_QUORUM
    trial, broken = simulated(split(*modes), tmp_path, check_predicted_availability)
    assert not broken
    homes = {(one.bucket, one.key): one.primaries for one in trial.head.placements}
    first, *others = (
        [
            (round(op.intended_s, 6), op.node, op.action, homes[op.bucket_and_key])
            for op in trial.operations
            if op.mode == mode.name and not op.note
        ]
        for mode in modes
    )
    assert len(first) > 50
    assert others == [first, first]


@pytest.mark.slow
def test_counting_stand_ins_as_primaries_is_detected(tmp_path):
    with BUGS["counts_stand_ins_as_primaries"]():
        _, broken = simulated(split(PRIMARY_QUORUM), tmp_path)
    assert primaries.RULE.name in broken


@pytest.mark.slow
def test_every_fault_kind_has_observable_effect(tmp_path):
    clients = clients_for_sides(SIDES)
    words = "clock n1 +30", "lose-replies n2", "delay n3", "pause n4", "kill n5", "cut n1 n2"
    words += "fill-disk n1", "power-cut n2", "ring n1,n2,n3,n4,n5", "reset-links n4", "wipe n3"
    words += "slow-disk n1,n2", "lose-packets n3 n4"
    plan = TrialPlan(
        name="all",
        title="all",
        clients=clients,
        load=load_per_mode([STRICT], Registers, 15, keys=60),
        faults=[
            ScheduledFault(Fault.parse(text), at_s=3.5 * number, lasts_s=2)
            for number, text in enumerate(words)
        ],
        node={"heartbeat_interval_s": 0.5, "gossip_interval_s": 0.5},
    )
    trial, broken = simulated(plan, tmp_path)
    assert not broken
    assert trial.head.figures[LOSS_PROBE_STALLS] >= 5
    kinds = {fault.kind for fault in trial.head.faults}
    of_links = {"reset", "latency", "loss", "cut"}
    assert kinds == {*of_links, "clock", "pause", "kill", "wipe", "full", "slow-disk"}


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        (["run", "hinted-handoff"], "script"),
        (["run", "timed-kills"], "real disk"),
        (["run", "replaced-node"], "members"),
        (["matrix", "--secure"], "--secure"),
        (["run", "quick", "--secure"], "--secure"),
    ],
)
def test_unsupported_simulation_is_rejected_before_start(arguments, cause, tmp_path):
    result = CliRunner().invoke(main, [*arguments, "--simulated", "--out", str(tmp_path)])
    assert result.exit_code == 2
    assert cause in result.output
    assert not list(tmp_path.iterdir())


_COVERED = pytest.mark.costly(
    "unit/chaos/test_cli.py", "test_report_rebuilds_index_of_complete_set"
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "missing",
    [pytest.param([], marks=_COVERED), ["matplotlib"]],
    ids=["with extra", "without extra"],
)
def test_simulated_set_skips_experiments_that_need_real_nodes(missing, tmp_path, monkeypatch):
    monkeypatch.setitem(SETS, "quick", SETS["quick"]._replace(ids=("E10", "E13")))
    monkeypatch.setattr("chaos.clusters.local.packages.missing_packages", lambda: missing)
    ran = CliRunner().invoke(main, ["run", "quick", "--simulated", "--seed=1", f"--out={tmp_path}"])
    [directory] = tmp_path.iterdir()
    for result in (ran, CliRunner().invoke(main, ["report", str(directory)])):
        assert result.exit_code == 0, result.output
        assert "PASS E13" in result.output
        assert "SKIPPED hinted-handoff cannot be simulated" in result.output
    assert "Skipped: hinted-handoff" in (directory / "index.html").read_text()


def map_without_the_extra(out, hash_seed):
    """What the command prints, and its run's directory."""
    program = (
        "import runpy, sys;"
        "sys.modules.update(numpy=None, redis=None, matplotlib=None);"
        "runpy.run_module('chaos', run_name='__main__')"
    )
    arguments = f"matrix --simulated --light --fault split --seed 1 --out {out}".split()
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    output = subprocess.check_output([sys.executable, "-c", program, *arguments], env=environment)
    [directory] = out.iterdir()
    return output.decode(), directory


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_cap_map_falls_back_to_table_without_chaos_extra(tmp_path):
    output, directory = map_without_the_extra(tmp_path, "1")
    assert "CAP map: network partition 2 | 3 (simulated)" in output
    assert "[chaos]" in output
    summary = json.loads((directory / "summary.json").read_text())
    assert summary["simulated"]
    dots = [dot for dot in summary["findings"]["cap"] if dot["requests"]]
    assert len({(dot["requests"], dot["keys"]) for dot in dots}) == 1
    assert all(dot["unavailable"] or dot["stale"] for dot in dots)


@pytest.mark.thorough
@pytest.mark.timeout(600)
def test_recording_is_reproducible_across_processes(tmp_path):
    first, second = (
        {path.name: path.read_bytes() for path in directory.glob("split/*.json*")}
        for hash_seed in "12"
        for _, directory in [map_without_the_extra(tmp_path / hash_seed, hash_seed)]
    )
    assert first
    assert [name for name in first if first[name] != second[name]] == []


@pytest.mark.slow
@pytest.mark.parametrize("name", ["cart", "siblings-or-clocks"])
def test_experiment_detects_detached_write_that_replaces_its_siblings(name, tmp_path):
    [experiment] = find_experiments(name)
    [plan] = experiment.plan_trials(["drop"], 1)
    racing = [flow for flow in plan.load if flow.workload is RacingAdds]  # the rest is expensive
    with BUGS["detached_write_replaces_its_siblings"]():
        _, broken = simulated(replace(plan, load=racing, calm_s=0.2, after_s=0.2), tmp_path)
    assert broken[lost_writes.RULE.name].verdict is LabVerdict.FAIL
