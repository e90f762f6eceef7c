"""The lab measures a user's own settings, and can check such a run again."""

import json
import re
import shutil
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.checkers.recordings.recording import load_recording
from chaos.cli import main
from chaos.experiments.file_reader import built_in_files
from chaos.experiments.runner.batch import replay_arguments

pytestmark = pytest.mark.trial

SAMPLE = Path(__file__).parents[2] / "config/cluster.toml"


@pytest.fixture(autouse=True)
def _short_runs(monkeypatch):
    monkeypatch.setattr("chaos.experiments.catalogue.cap._PARTITION_S", 3)
    monkeypatch.setattr("chaos.experiments.catalogue.matrix._FAULT_S", 6)


def simulate(directory: Path, *words: str) -> tuple[Path, str]:
    """Run a command that must pass, and return the run's directory and the printed result."""
    arguments = [*words, "--simulated", "--seed=1", f"--out={directory / 'runs'}"]
    done = CliRunner().invoke(main, arguments, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    [run] = (directory / "runs").iterdir()
    return run, done.stdout


def test_sample_config_shows_which_types_stay_writable(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    config = Path(shutil.copy(SAMPLE, tmp_path))
    run, output = simulate(tmp_path, "run", "cap", "--config", str(config))
    result = output.partition("\nreport ")[0]
    assert max(map(len, result.splitlines())) <= 80
    words = " ".join(result.split())
    assert "Writable on both sides: default, fast-writes, carts and sessions." in words
    assert "Writes failed on the minority side: fast-reads (" in words

    config.unlink()
    summary = json.loads((run / "summary.json").read_text())
    assert CliRunner().invoke(main, ["report", str(run)]).exit_code == 0
    assert json.loads((run / "summary.json").read_text()) == summary
    assert Path(replay_arguments(run)[3]).read_text() == SAMPLE.read_text()


def test_conclusion_names_settings_that_fail_for_some_keys(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    config = tmp_path / "cluster.toml"
    config.write_text(
        "[cluster.bucket_types]\n"
        "one-primary = { pw = 1 }\n"
        "no-stand-ins = { w = 1, dw = 1, sloppy_quorum = false }\n"
        "everywhere = { n_val = 5, w = 2, dw = 2, sloppy_quorum = false }\n"
    )
    _, output = simulate(tmp_path, "run", "cap", "--config", str(config))
    words = " ".join(output.split())
    assert "Writable on both sides: default and everywhere." in words
    assert re.search(r"failed on the minority side: one-primary \S+ and no-stand-ins", words)
    assert "Stale reads during the partition: default" in words


@pytest.mark.sample_cases(1)
@pytest.mark.parametrize(
    ("command", "field"),
    [("run cap", "impact_map"), ("matrix --fault split --light", "cap_whole_fault")],
)
def test_quorums_are_the_rows_of_the_map(tmp_path, command, field):
    run, _ = simulate(tmp_path, *command.split(), "--quorum=3/1/1", "--quorum=5/3/3")
    loose, majority = json.loads((run / "summary.json").read_text())["findings"][field]
    assert (loose["mode"], majority["mode"]) == ("sloppy 3/1/1 causal", "sloppy 5/3/3 causal")
    assert loose["unavailable"] < majority["unavailable"]
    assert loose["stale"] > majority["stale"] == 0
    assert loose["lost"] == majority["lost"] == 0
    assert loose["conflicts"] > 0
    assert loose["siblings_max"] > 1
    assert loose["convergence"]["outcome"] == "converged"
    assert (run / "charts/cap-map.png").exists()


@pytest.mark.costly("lab/test_own_settings.py", "test_experiment_file_report_draws_the_map")
def test_built_in_file_gives_the_results_of_cap(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    text = built_in_files()["cap"].read_text()
    assert "lasts_s = 9" in text
    file = tmp_path / "mine.toml"
    file.write_text("report = []\n" + text.replace("lasts_s = 9", "lasts_s = 3"))
    runs = [
        simulate(tmp_path / kind, "run", name)[0] for kind, name in (("a", "cap"), ("b", str(file)))
    ]
    built_in, copy = (json.loads((run / "summary.json").read_text())["findings"] for run in runs)
    for row in (*built_in["impact"], *copy["impact"]):
        del row["mode"]  # `cap` has its own names for the modes
    assert copy["impact"] == built_in["impact"]
    assert any(row["during"]["lost"]["affected"] for row in copy["impact"])
    assert all(row["convergence"]["outcome"] == "converged" for row in copy["impact"])
    assert "time to converge" in (runs[1] / "report.html").read_text()


def test_experiment_file_report_draws_the_map(tmp_path):
    file = tmp_path / "mine.toml"
    file.write_text(
        'report = []\nfaults = [{ fault = "split n1,n2", lasts_s = 2 }]\n'
        'quorums = [{ r = "one", w = "all", sloppy_quorum = false }]'
    )
    run, _ = simulate(tmp_path, "run", str(file))
    found = json.loads((run / "summary.json").read_text())["findings"]
    assert [point["mode"] for point in found["impact_map"]] == ["strict 3/1/3"]
    assert (run / "charts/cap-map.png").exists()


def test_experiment_file_measures_the_default_policy(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    file = tmp_path / "mine.toml"
    file.write_text(
        'report = []\nfaults = [{ fault = "split n1,n2", lasts_s = 2 }]\n'
        '[[quorums]]\nconflicts = "causal"\nexpect = { lost_max = 0 }\n'
        'load = [{ workload = "registers", rate_hz = 5 }, { workload = "deletes", rate_hz = 5 }]'
    )
    run, _ = simulate(tmp_path, "run", str(file))
    [trial] = load_recording(run).trials
    assert [mode.bucket_type for mode in trial.head.modes] == ["default"]


def test_matrix_loses_no_addition_in_the_default_bucket(tmp_path, monkeypatch):
    """Each set begins as a missing key, so its first additions depend on that key's context."""
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    config = tmp_path / "cluster.toml"
    config.write_text("[cluster.bucket_defaults]\nr = 1")
    run, _ = simulate(tmp_path, "matrix", "--fault=split", "--light", f"--config={config}")
    [point] = json.loads((run / "summary.json").read_text())["findings"]["cap_whole_fault"]
    assert (point["mode"], point["lost"]) == ("default 3/1/2", 0)
    assert point["additions"] > 0
