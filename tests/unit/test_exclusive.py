"""A test marked `exclusive` runs alone, even with `-n`."""

import subprocess
import sys
from pathlib import Path

import pytest

TESTS = """
import pathlib, time, pytest

@pytest.mark.parametrize("number", range(4))
@pytest.mark.parametrize("kind", ["a", pytest.param("X", marks=pytest.mark.exclusive), "b"])
def test_logs_its_span(kind, number):
    with pathlib.Path(__file__).with_name("spans").open("a", buffering=1) as spans:
        spans.write(f"begin {kind}\\n")
        time.sleep(0.1)
        spans.write(f"end {kind}\\n")
"""


@pytest.mark.slow
def test_exclusive_test_runs_alone(tmp_path, monkeypatch):
    (file := tmp_path / "test_spans.py").write_text(TESTS)
    (settings := tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = exclusive")
    command = [sys.executable, "-m", "pytest", file, "-c", settings, f"--basetemp={tmp_path}/run"]
    command += ["-n3", "--dist=worksteal", "-p", "tests.isolation.exclusive", "-p", "xdist.plugin"]
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    subprocess.run(command, cwd=Path(__file__).parents[2], check=True, timeout=200)
    running, events = [], (tmp_path / "spans").read_text().splitlines()
    for edge, kind in map(str.split, events):
        (running.append if edge == "begin" else running.remove)(kind)
        assert "X" not in running or running == ["X"], events
    assert len(events) == 24
