"""Running, reporting and replaying a user's experiment file."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.checkers.recordings.recording import load_recording
from chaos.cli import main

ROOT = Path(__file__).parents[2]

SWITCHES = """
report = []
after_s = 3
load = { rate_hz = 15, keys = 60 }
settings = { hinted_handoff = false }
faults = [{ fault = "split n1,n2", lasts_s = 2 }]
switches = [{ read_repair = false, anti_entropy = false }, { at_s = 9, anti_entropy = true }]
quorums = [{ r = 2, w = 2 }]
"""

STALE_IN_A_SPLIT = """
load = { rate_hz = 15, keys = 2 }
faults = [{ fault = "split n1,n2", lasts_s = 2 }]
quorums = [
  { r = 2, w = 2, expect = { stale_max = 0, refused_max = 0 } },
  { r = 2, w = 2, sloppy = false, expect = { stale_max = 0, refused_min = 5 } },
]
"""


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def typed(line, status):
    done = CliRunner().invoke(main, line.split())
    assert done.exit_code == status, done.output
    return " ".join(done.output.split())


def test_run_with_unmet_expectation_fails_and_can_be_replayed(monkeypatch):
    Path("quick.toml").write_text(STALE_IN_A_SPLIT)
    output = typed("run quick.toml --simulated --seed 1", status=1)
    assert re.findall("✘ (with .*?%)", output) == ["with sloppy 3/2/2, at most 0%"]
    assert "Violated: “with sloppy 3/2/2, at most 0% of reads are stale”." in output
    assert re.search(r"Counterexample .* read #\d+ .* missed write #\d+", output)
    assert re.search(r"no-faults: .* sloppy 3/2/2 all 0/\d+ - 0/\d+ - 0/\d+", output)
    Path("quick.toml").unlink()
    [first] = Path("chaos-runs").iterdir()
    first = first.rename("kept")
    # Pictures take seconds.
    monkeypatch.setattr("chaos.clusters.local.packages.missing_packages", lambda: ["matplotlib"])
    assert re.search(r"stale \(0/\d+ without faults\)", typed("report kept --details", status=1))
    typed("replay kept", status=1)
    [second] = Path("chaos-runs").iterdir()
    assert load_recording(second).trials[0].operations == load_recording(first).trials[0].operations


@pytest.mark.thorough
def test_template_result_fits_one_screen_in_ascii_locale():
    typed("new mine.toml", status=0)
    done = subprocess.run(
        [sys.executable, "-m", "dynamo", "chaos", "run", "mine.toml", "--simulated", "--seed", "1"],
        env=os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0", "COLUMNS": "80"},
        capture_output=True,
        encoding="ascii",
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    lines = done.stdout.splitlines()
    assert len(lines) <= 40
    assert max(map(len, lines)) <= 80
    heading = (
        r"failed requests +stale reads +lost +conflicts +time to\n"
        r" +side +during +after +during +after +writes +reads +max +converge"
    )
    assert re.search(heading, done.stdout)
    assert "Sides: A = n1, n2; B = n3, n4, n5." in " ".join(done.stdout.split())
    assert "?" not in done.stdout


@pytest.mark.thorough
@pytest.mark.chaos
def test_template_and_manual_example_pass_on_real_nodes():
    typed("new mine.toml", status=0)
    typed("run mine.toml", status=0)
    page = (ROOT / "docs/learn/your-experiments.md").read_text()
    Path("mine.toml").write_text(re.search("```toml\n(.*?)```", page, re.S)[1])
    typed("run mine.toml", status=0)


@pytest.mark.parametrize(
    "option", ["--simulated", pytest.param("", marks=[pytest.mark.thorough, pytest.mark.chaos])]
)
def test_switches_keep_replicas_stale_until_a_mechanism_is_enabled(option, monkeypatch):
    monkeypatch.setattr("chaos.clusters.local.packages.missing_packages", lambda: ["matplotlib"])
    Path("switches.toml").write_text(SWITCHES)
    typed(f"run switches.toml --seed 1 {option}", status=0)
    [trial] = load_recording(next(Path("chaos-runs").iterdir())).trials
    at_s = {mark.name: mark.at_s for mark in trial.head.marks}

    def total(counter, until):
        last = [one for one in trial.samples if one.at_s < at_s[until] - 0.5][-1]
        return sum(node[counter] for node in last.nodes.values())

    compared = "exchange_keys_compared_total"
    assert total(compared, "healed") == total(compared, "anti-entropy is enabled")
    assert total(compared, "healed") < total(compared, "quiet")
    assert total("hints_delivered_total", "quiet") == 0 < trial.head.hints["delivered"]


def test_mistake_in_file_is_reported_before_the_lab_is_loaded():
    Path("mine.toml").write_text("nodse = 3")
    command = [sys.executable, "-X", "importtime", "-m", "chaos", "run", "mine.toml"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "Error: mine.toml: unknown key 'nodse'; did you mean 'nodes'?" in done.stderr
    assert not re.search(r"\| +(aiohttp|rich|chaos\.cli|dynamo\.node)$", done.stderr, re.M)
