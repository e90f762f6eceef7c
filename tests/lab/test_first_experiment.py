"""The `cap` experiment shows the trade-off in one screen, and notices a store that evades it."""

import json
import sys
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from chaos.checkers.findings import RunJudgement
from chaos.checkers.recordings.modes import SLOPPY_LWW
from chaos.checkers.recordings.recording import Outcome, load_recording
from chaos.cli import main
from chaos.experiments.catalogue.cap import MINORITY_FAILS, CapTradeOff
from chaos.experiments.measurements.impact import measure_impact
from dynamo.core.buckets.property_registry import PropertyRegistry
from tests.planted.bugs import counts_stand_ins_in_strict_mode
from tests.unit.chaos.report.terminal_output import printed

SCREEN_COLUMNS = 100
SCREEN_LINES = 24
NOTICE_LINES = 2
"""The lines after the result that name the proxy, and what a plain installation leaves out."""


@pytest.fixture(autouse=True)
def _short_run_without_charts(monkeypatch):
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    monkeypatch.setattr("chaos.experiments.catalogue.cap._PARTITION_S", 3)


def simulate(directory: Path, *, status: int) -> Path:
    """Run the experiment, and return the path of its `summary.json`."""
    arguments = ["run", "cap", "--simulated", "--seed=1", f"--out={directory}"]
    done = CliRunner().invoke(main, arguments, catch_exceptions=False)
    assert done.exit_code == status, done.output
    [path] = directory.glob("*/summary.json")
    return path


def test_result_fits_one_screen_and_agrees_with_json(tmp_path):
    path = simulate(tmp_path, status=0)
    judgement = msgspec.json.decode(path.read_bytes(), type=RunJudgement)
    lines = printed(load_recording(path.parent), judgement, terminal=True, width=SCREEN_COLUMNS)
    assert len(lines) + NOTICE_LINES <= SCREEN_LINES, "\n".join(lines)
    screen = " ".join(" ".join(lines).replace("│", "").replace("*", "").split())
    [table] = judgement.summary.tables
    assert len(table.displayed_rows) == 8
    assert not any("2/2" in row[0] for row in table.displayed_rows)
    assert {row.mode for row in judgement.findings.impact if row.lost.affected} == {SLOPPY_LWW.name}
    assert "the default bucket lost none" in screen
    [trial] = load_recording(path.parent).trials
    assert trial.head.modes[0].bucket_type == "default"
    assert all(" ".join(row) in screen for row in table.displayed_rows)
    assert judgement.summary.conclusion in screen
    assert "requests failed on the minority side." in screen
    # Programs may select rows by position, so those of release 0.10.0 come first.
    modes = [row.mode for row in judgement.findings.impact[::2]]
    assert modes == ["sloppy 2/2", "strict 2/2", "linearizable", "sloppy 2/2 lww"]
    assert judgement.findings.availability[0].mode == "sloppy 2/2"
    for row in judgement.findings.impact:
        if row.mode == "linearizable":
            continue  # consistent buckets have no availability entries
        served = sum(
            entry.headline_count.affected
            for entry in judgement.findings.availability
            if (entry.mode, entry.side) == (row.mode, row.side)
        )
        assert served == row.during.failed.checked - row.during.failed.affected


def test_json_table_keeps_the_rows_of_release_0_10_0(tmp_path):
    [table] = json.loads(simulate(tmp_path, status=0).read_text())["summary"]["tables"]
    assert [row[:2] for row in table["rows"]] == [
        [mode, side]
        for mode in ("sloppy 2/2", "strict 2/2", "consistent (linearizable)")
        for side in ("majority", "minority")
    ]
    assert [row[1:] for row in table["rows"]] == [row[1:] for row in table["displayed_rows"][:6]]


def test_load_has_no_loss_stale_read_or_rejection_without_the_partition(tmp_path, monkeypatch):
    [plan] = CapTradeOff().plan_trials(["drop"], 1)
    monkeypatch.setattr(
        CapTradeOff, "plan_trials", lambda *_: (replace(plan, faults=(), calm_s=6),)
    )
    [trial] = load_recording(simulate(tmp_path, status=3).parent).trials
    assert {request.outcome for request in trial.operations} == {Outcome.OK}
    rows = list(measure_impact(trial))
    assert [(row.lost.affected, row.during.stale.affected) for row in rows] == [(0, 0)] * 4
    assert all(row.lost.checked > 40 for row in rows)


def test_strict_writes_on_the_minority_side_fail_the_run_and_change_its_conclusion(tmp_path):
    with counts_stand_ins_in_strict_mode():
        result = json.loads(simulate(tmp_path, status=1).read_text())
    verdicts = {rule["rule"]: rule["verdict"] for rule in result["findings"]["rules"]}
    assert verdicts[MINORITY_FAILS.name] == "fail"
    assert "must fail on the minority side, but" in result["summary"]["conclusion"]


def test_default_bucket_that_loses_writes_fails_the_run(tmp_path, monkeypatch):
    monkeypatch.setattr(PropertyRegistry, "enable_causal_default", lambda _: None)
    result = json.loads(simulate(tmp_path, status=1).read_text())
    verdicts = {rule["rule"]: rule["verdict"] for rule in result["findings"]["rules"]}
    assert verdicts["no acknowledged write is lost"] == "fail"
    assert "the default bucket lost none" not in result["summary"]["conclusion"]


def test_rows_labelled_sloppy_add_up_to_the_conclusion_and_json_keeps_its_wording(tmp_path):
    path = simulate(tmp_path, status=0)
    stored = msgspec.json.decode(path.read_bytes(), type=RunJudgement)
    assert stored.title == "E49: A partition, for keys with one minority replica (simulated)"
    assert stored.summary.tables[0].displayed_rows[-1][0] == "sloppy, last write wins"
    recording = load_recording(path.parent)
    shown = CapTradeOff().prepare_for_display(stored, recording)
    assert shown.summary.tables[0].displayed_rows[0][0] == "sloppy (default bucket)"
    sloppy = [row for row in shown.summary.tables[0].displayed_rows if "sloppy" in row[0]]
    requests = sum(int(row[2].partition("/")[2]) for row in sloppy)
    assert f"served all {requests} requests" in shown.summary.conclusion
    lines = printed(recording, shown, terminal=True, width=SCREEN_COLUMNS)
    assert "PASS What a partition costs" in lines[0]
    assert len(lines) + NOTICE_LINES <= SCREEN_LINES, "\n".join(lines)
