"""A lab that cannot fail proves nothing: broken stores end in FAIL, a broken lab in INVALID.

Each planted bug (`tests/planted`) is run in the experiment that is meant to find it. One is
tried each time; `--thorough` tries them all, which takes half an hour.
"""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.experiments.catalogue.soak import CREW
from chaos.experiments.catalogue.soak_plan import FEATURES, draw_rounds
from chaos.faults.links import CutKind
from tests.planted.expected_verdicts import (
    FOUND_BY,
    FOUND_BY_SOAK,
    SOAK_S,
    SOAK_SEED,
)

ROOT = Path(__file__).parents[2]

RUN_S_MAX = 300.0
"""Ends a run that hangs. The longest one takes half of this on a busy machine."""

PASS, FAIL, INVALID = 0, 1, 3


ALWAYS = ("never_flushes",)

pytestmark = [
    pytest.mark.chaos,
    pytest.mark.exclusive,
    pytest.mark.timeout(RUN_S_MAX + 30, func_only=True),
    pytest.mark.trial,
]


def run(
    toxiproxy_bin: Path, out: Path, *arguments: str, verb: str = "run", seed: int = 1
) -> tuple[int, dict[str, str]]:
    """The exit status of a run of the lab, and the rules that did not hold with their verdicts."""
    done = subprocess.run(
        [sys.executable, "-m", "chaos", verb, *arguments, "--seed", str(seed), "--out", str(out)],
        cwd=ROOT,
        env=os.environ | {"TOXIPROXY_BIN": str(toxiproxy_bin)},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=RUN_S_MAX,
        check=False,
    )
    sys.stdout.write(done.stdout + done.stderr)  # shown if the test fails
    summary = next(out.glob("*/summary.json"), None)
    assert summary is not None, f"the run ended without a verdict: {done.stderr}"
    rules = json.loads(summary.read_text())["findings"]["rules"]
    broken = {rule["rule"]: rule["verdict"] for rule in rules if rule["verdict"] != "pass"}
    return done.returncode, broken


@pytest.mark.parametrize(
    "bug",
    [bug if bug in ALWAYS else pytest.param(bug, marks=pytest.mark.thorough) for bug in FOUND_BY],
)
def test_planted_bug_fails_its_experiment(bug: str, toxiproxy_bin: Path, tmp_path: Path) -> None:
    experiment, rule = FOUND_BY[bug]
    command = shlex.join([sys.executable, "-m", "tests.planted", bug])
    options = ("--cut", "drop", "--node-command", command)
    status, broken = run(toxiproxy_bin, tmp_path, experiment, *options)
    assert status == FAIL, broken
    assert broken.get(rule) == "fail", broken


def test_soak_seed_generates_scenario_needed_to_expose_planted_bugs():
    [drawn] = draw_rounds(SOAK_SEED, SOAK_S, [one.name for one in CREW], [CutKind.REFUSE])
    needed = {FEATURES[name][0].mode for name in ("expiry", "loose locks", "rival TTLs")}
    assert needed <= {flow.mode for flow in drawn.load}
    assert str(drawn.faults[0].fault) == "cut n3,n4 n1,n2,n5 --how refuse"


@pytest.mark.thorough
@pytest.mark.parametrize("bug", FOUND_BY_SOAK)
def test_planted_bug_fails_soak(bug, toxiproxy_bin, tmp_path):
    command = shlex.join([sys.executable, "-m", "tests.planted", bug])
    options = ("--duration-s", str(SOAK_S), "--cut", "refuse", "--node-command", command)
    status, broken = run(toxiproxy_bin, tmp_path, *options, verb="soak", seed=SOAK_SEED)
    assert (status, broken.get(FOUND_BY_SOAK[bug])) == (FAIL, "fail"), broken


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(2, 6))]
)
@pytest.mark.costly(
    "simulation/swarm/conditions/test_consistent_worlds.py",
    "test_requests_are_linearizable_under_faults",
)
def test_correct_store_passes_linearizability_experiment(seed, toxiproxy_bin, tmp_path):
    assert run(toxiproxy_bin, tmp_path, "linearizable", seed=seed) == (PASS, {})


def test_bypassed_link_makes_run_invalid(toxiproxy_bin: Path, tmp_path: Path) -> None:
    status, broken = run(
        toxiproxy_bin, tmp_path, "isolate-one", "--cut", "drop", "--bypass", "n1>n2"
    )
    assert status == INVALID, broken
    assert broken.get("fault injection passed its self-test") == "invalid", broken


@pytest.mark.costly(
    "unit/test_simulated_lab_run.py", "test_correct_store_passes_simulated_network_partition"
)
def test_correct_store_passes_half_split_experiment(toxiproxy_bin, tmp_path):
    assert run(toxiproxy_bin, tmp_path, "half-split", "--cut", "drop") == (PASS, {})


@pytest.mark.costly(
    "lab/test_first_experiment.py", "test_result_fits_one_screen_and_agrees_with_json"
)
def test_correct_store_passes_first_experiment(toxiproxy_bin, tmp_path):
    assert run(toxiproxy_bin, tmp_path, "cap") == (PASS, {})


@pytest.mark.parametrize(
    "experiment", ["replaced-node", pytest.param("growth-in-split", marks=pytest.mark.thorough)]
)
@pytest.mark.costly(
    "simulation/rebalancing/test_growth.py", "test_replacement_takes_over_dead_nodes_replica_slots"
)
def test_correct_store_passes_rebalancing_experiments(experiment, toxiproxy_bin, tmp_path):
    assert run(toxiproxy_bin, tmp_path, experiment, "--cut", "refuse") == (PASS, {})


@pytest.mark.thorough
@pytest.mark.parametrize(
    "experiment",
    [
        "timed-kills",
        "bad-disks",
        "stalled-move",
        "many-keys",
        "lost-zone",
        "regions",
        "contention",
        "token-bucket",
        "transactions",
        "bank",
        "far-replica",
        "sick-node",
        "sla",
    ],
)
def test_correct_store_passes_rare_bug_experiments(experiment, toxiproxy_bin, tmp_path):
    assert run(toxiproxy_bin, tmp_path, experiment, "--cut", "drop") == (PASS, {})
