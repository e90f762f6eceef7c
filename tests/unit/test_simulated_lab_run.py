"""The store passes a network partition experiment on a simulated cluster."""

import json
import sys

from click.testing import CliRunner

from chaos.cli import main


def test_correct_store_passes_simulated_network_partition(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "matplotlib", None)  # the charts would take half of the time
    monkeypatch.setattr("platform.platform", lambda: "Linux")  # it would run `uname`
    words = ["run", "half-split", "--simulated", "--cut=drop", "--seed=1", f"--out={tmp_path}"]
    done = CliRunner().invoke(main, words, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    (summary,) = tmp_path.glob("*/summary.json")
    rules = json.loads(summary.read_text())["findings"]["rules"]
    assert {rule["verdict"] for rule in rules} == {"pass"}
