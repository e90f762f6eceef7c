"""The `cap` experiment shows the trade-off in one screen, and notices a store that evades it."""

import asyncio
import json
import re
import sys
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from chaos.checkers.findings import RunJudgement
from chaos.checkers.recordings.recording import RequestOutcome, load_recording
from chaos.cli import main
from chaos.experiments.catalogue.cap import MINORITY_FAILS, CapTradeOff
from chaos.experiments.measurements.impact import measure_impact
from chaos.experiments.runner import real_run, simulated_run
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.recovery import RecoveryObserver
from dynamo.client.buckets import BucketClient
from dynamo.core.buckets.properties import Properties
from dynamo.errors import DeadlineExceeded
from tests.planted.bugs import counts_stand_ins_in_strict_mode
from tests.unit.chaos.report.terminal_output import printed

SCREEN_COLUMNS = 100
SCREEN_LINES = 24 + 7
"""The five effects fit in 24 lines, and the latency table adds seven."""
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
    assert len(table.rows) == 8
    assert not any("2/2" in row[0] for row in table.rows)
    assert {row.mode for row in judgement.findings.impact if row.lost.affected} == {
        "sloppy, last write wins"
    }
    assert "the default bucket lost none" in screen
    [trial] = load_recording(path.parent).trials
    assert trial.head.modes[0].bucket_type == "default"
    assert all(" ".join(row) in screen for row in table.rows)
    assert judgement.summary.conclusion in screen
    assert "The ring predicts 30% (6/20 keys) and 70% (14/20 keys)." in screen
    for row in judgement.findings.impact:
        served = sum(
            entry.headline_count.affected
            for entry in judgement.findings.availability
            if (entry.mode, entry.side) == (row.mode, row.side)
        )
        assert served == row.during.failed.checked - row.during.failed.affected


def test_report_has_one_name_for_each_mode(tmp_path):
    path = simulate(tmp_path, status=0)
    for text in (path.read_text(), path.with_name("report.html").read_text()):
        assert "sloppy (default bucket)" in text
        assert re.findall(r"(?<!such as )(?:sloppy|strict) (?:3/)?2/2", text) == []


def test_slow_preload_and_slow_replica_reads_still_give_a_result(tmp_path, monkeypatch):
    """Each key's first write takes effect but times out, and no replica is read in time."""
    put_returning = BucketClient.put_returning

    async def time_out_if_blind(bucket, key, value, *, context, **options):
        found = await put_returning(bucket, key, value, context=context, **options)
        if context is None:
            raise DeadlineExceeded
        return found

    async def read_nothing(*_):
        await asyncio.sleep(2)
        return {}

    monkeypatch.setattr(BucketClient, "put_returning", time_out_if_blind)
    monkeypatch.setattr(RecoveryObserver, "_read", read_nothing)
    monkeypatch.setattr(TrialContext, "wait_until_recovered", lambda stage: stage.recovery.wait(6))
    path = simulate(tmp_path, status=0)
    judgement = msgspec.json.decode(path.read_bytes(), type=RunJudgement)
    assert {row[-1] for row in judgement.summary.tables[0].rows} == {"not known"}
    screen = "\n".join(printed(load_recording(path.parent), judgement, terminal=False, width=200))
    for text in (screen, path.with_name("report.html").read_text()):
        assert "The time to converge is not known, because the lab could not read" in text
        assert "did not converge" not in text


def test_reduced_load_for_a_busy_machine_still_shows_the_trade_off(tmp_path, monkeypatch):
    monkeypatch.setattr("chaos.experiments.catalogue.cap._PARTITION_S", 9)
    monkeypatch.setattr(real_run, "read_machine_load", lambda: (23.0, 2))
    monkeypatch.setattr(simulated_run, "perform_trial", real_run._perform_on_this_machine)
    result = json.loads(simulate(tmp_path, status=0).read_text())
    assert "load average 23 on 2 cores" in result["caveat"]
    assert "only 25% of its usual load" in result["caveat"]
    assert re.search(r"served all (8|9)\d requests, but", result["summary"]["conclusion"])
    assert "on the minority side" in result["summary"]["conclusion"]


def test_load_has_no_loss_stale_read_or_rejection_without_the_partition(tmp_path, monkeypatch):
    [plan] = CapTradeOff().plan_trials(["drop"], 1)
    monkeypatch.setattr(
        CapTradeOff, "plan_trials", lambda *_: (replace(plan, faults=(), calm_s=6),)
    )
    [trial] = load_recording(simulate(tmp_path, status=3).parent).trials
    assert {request.outcome for request in trial.operations} == {RequestOutcome.OK}
    rows = list(measure_impact(trial))
    assert [(row.lost.affected, row.during.stale.affected) for row in rows] == [(0, 0)] * 4
    assert all(row.lost.checked > 40 for row in rows)


def test_strict_writes_on_the_minority_side_fail_the_run_and_change_its_conclusion(tmp_path):
    with counts_stand_ins_in_strict_mode():
        result = json.loads(simulate(tmp_path, status=1).read_text())
    verdicts = {rule["rule"]: rule["verdict"] for rule in result["findings"]["rules"]}
    assert verdicts[MINORITY_FAILS.name] == "fail"
    assert "succeeded without them" in result["summary"]["conclusion"]


def test_default_bucket_that_loses_writes_fails_the_run(tmp_path, monkeypatch):
    with_policy = Properties.from_checked

    def without_default_policy(*arguments, **flags):
        return with_policy(*arguments, **flags | {"allow_mult_is_set": True})

    monkeypatch.setattr(Properties, "from_checked", without_default_policy)
    result = json.loads(simulate(tmp_path, status=1).read_text())
    verdicts = {rule["rule"]: rule["verdict"] for rule in result["findings"]["rules"]}
    assert verdicts["no acknowledged write is lost"] == "fail"
    assert "the default bucket lost none" not in result["summary"]["conclusion"]


def test_rows_labelled_sloppy_add_up_to_the_conclusion(tmp_path):
    judgement = msgspec.json.decode(simulate(tmp_path, status=0).read_bytes(), type=RunJudgement)
    assert judgement.title == "What a partition costs each quorum setting (simulated)"
    sloppy = [row for row in judgement.summary.tables[0].rows if "sloppy" in row[0]]
    requests = sum(int(row[2].partition("/")[2]) for row in sloppy)
    assert f"served all {requests} requests" in judgement.summary.conclusion
