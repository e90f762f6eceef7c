"""A short run of the paper's evaluation. No assertion depends on the machine's speed."""

import json
import shutil
import subprocess
import sys

import pytest

from chaos.experiments.paper.run import SECTIONS

pytestmark = pytest.mark.trial


def run_lab(*arguments):
    command = [sys.executable, "-m", "chaos", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=400, check=False)


def read_charts(directory):
    return {path.name: path.read_bytes() for path in directory.glob("charts/*.png")}


@pytest.mark.costly(
    "unit/chaos/experiments/paper/test_completeness.py", "test_data_decides_every_finding_and_check"
)
def test_short_run_measures_every_section_and_can_be_redrawn_from_json(tmp_path):
    done = run_lab("run", "paper", "--short", "--seed", 1, "--out", tmp_path)
    assert done.returncode == (3 if "CHECK FAILED" in done.stdout else 0), done.stdout + done.stderr
    [directory] = tmp_path.iterdir()
    results = json.loads((directory / "paper.json").read_text())["results"]
    assert list(results) == list(SECTIONS)
    assert not list(directory.glob("*/*/n?/data"))

    [settings] = directory.glob("6.1/buffered/n1/*.toml")
    assert 'durability = "os"' in settings.read_text()
    assert results["6.2"]["acknowledged"] > 0
    assert results["6.3"]["violated"] == results["6.3"]["unverified"] == []
    assert list(results["6.3"]["reads"]["healthy"]["1"]) == ["1"]
    assert "2" in results["6.3"]["reads"]["healthy"]["8"]
    forwarded = results["6.4"]["forwarded"]
    assert forwarded["directly to a replica"] < forwarded["through any node"]
    assert "rebuild complete" in (directory / "6.5/nodes/n3/log").read_text()

    (copy := tmp_path / "copy").mkdir()
    shutil.copy(directory / "paper.json", copy)
    assert run_lab("report", copy).returncode == done.returncode
    assert len(read_charts(copy)) == len(SECTIONS)
    assert read_charts(copy) == read_charts(directory)
    assert "too few samples" in (copy / "report.html").read_text()
