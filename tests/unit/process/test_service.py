"""The exit statuses with which a node tells systemd whether to restart it."""

import os
import re
from pathlib import Path

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.errors import AddressUnavailable, ConfigError, NodeRemoved, StartupError
from dynamo.process.service import (
    FAILURES_MAX,
    FAILURES_WINDOW_S,
    NO_RESTART_STATUS,
    reporting_to_systemd,
)
from dynamo.settings.variables import FAILURES_FILE_VARIABLE, variable_warnings

UNIT = Path(__file__).parents[3] / "config/dynamo.service"
UNTIL_LIMIT = [1] * (FAILURES_MAX - 1) + [NO_RESTART_STATUS]


@pytest.fixture
def environment(tmp_path):
    return {FAILURES_FILE_VARIABLE: str(tmp_path / "failures")}


def status_after(error, environment, at_s=0.0, **options):
    reporting = reporting_to_systemd(environment, clock_s=lambda: at_s, **options)
    with pytest.raises(SystemExit) as exited, reporting:
        raise error
    return exited.value.code


def test_unit_restarts_node_until_it_asks_to_stay_stopped():
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", UNIT.read_text()))
    assert (unit["Restart"], unit["StartLimitIntervalSec"]) == ("on-failure", "0")
    assert str(NO_RESTART_STATUS) in unit["RestartPreventExitStatus"].split()
    assert unit["Environment"].startswith(
        f"{FAILURES_FILE_VARIABLE}=%t/{unit['RuntimeDirectory']}/"
    )
    assert unit["RuntimeDirectoryPreserve"] == "restart"


def test_missing_address_is_always_retried_and_uses_no_attempts(environment):
    assert {status_after(AddressUnavailable(), environment) for _ in range(50)} == {1}
    assert [status_after(StartupError(), environment) for _ in UNTIL_LIMIT] == UNTIL_LIMIT


def test_removed_node_stays_stopped_at_once(environment, capsys):
    assert status_after(NodeRemoved("n1 has left"), environment) == NO_RESTART_STATUS
    assert capsys.readouterr().err.startswith("Error: n1 has left\n")


@pytest.mark.parametrize("error", [ConfigError(), StartupError(), KeyError()])
def test_repeated_error_ends_restarts_until_next_manual_start(environment, error):
    assert [status_after(error, environment) for _ in 2 * UNTIL_LIMIT] == 2 * UNTIL_LIMIT


def test_rare_errors_never_end_restarts(environment):
    times_s = [number * FAILURES_WINDOW_S / 5 for number in range(3 * FAILURES_MAX)]
    assert {status_after(StartupError(), environment, at_s) for at_s in times_s} == {1}


def test_damaged_file_counts_as_empty(environment):
    Path(environment[FAILURES_FILE_VARIABLE]).write_bytes(b"\xff nonsense")
    assert [status_after(StartupError(), environment) for _ in UNTIL_LIMIT] == UNTIL_LIMIT


def test_unusable_file_is_reported_after_the_error(tmp_path, capsys):
    assert status_after(StartupError("cause"), {FAILURES_FILE_VARIABLE: str(tmp_path)}) == 1
    first, second = capsys.readouterr().err.splitlines()
    assert first == "Error: cause"
    assert FAILURES_FILE_VARIABLE in second


def test_error_propagates_without_the_variable():
    with pytest.raises(NodeRemoved), reporting_to_systemd({}):
        raise NodeRemoved


def test_child_of_supervisor_does_not_count_errors(environment):
    with pytest.raises(StartupError), reporting_to_systemd(environment, is_main_process=False):
        raise StartupError


def test_error_has_its_priority_in_the_journal(capsys):
    stream = os.fstat(2)
    journal = {"JOURNAL_STREAM": f"{stream.st_dev}:{stream.st_ino}"}
    assert status_after(NodeRemoved("one\ntwo"), journal) == 1
    assert capsys.readouterr().err == "<3>Error: one\n<3>two\n"


def test_variable_is_not_reported_as_unknown(environment):
    assert list(variable_warnings(environment)) == []


@pytest.mark.parametrize(
    ("function", "options"),
    [("dynamo.serve.serve", []), ("dynamo.local.supervisor.supervise", ["--processes=2"])],
)
def test_serve_changes_its_status_only_on_request(environment, monkeypatch, function, options):
    def fail(*_, **__):
        raise NodeRemoved("n1 has left")

    monkeypatch.setattr(function, fail)
    command = ["serve", "--config=node.toml", *options]
    assert CliRunner().invoke(main, command, env={FAILURES_FILE_VARIABLE: None}).exit_code == 1
    assert CliRunner().invoke(main, command, env=environment).exit_code == NO_RESTART_STATUS


@pytest.mark.parametrize(
    "words",
    ["serve --config x --processes 0", "serve --config x --process 2", "serve", "--x serve"],
)
def test_usage_error_has_its_priority_in_the_journal(words):
    journal = os.fstat(2)
    environment = {"JOURNAL_STREAM": f"{journal.st_dev}:{journal.st_ino}"}
    result = CliRunner().invoke(main, words.split(), env=environment)
    assert (result.exit_code, result.stderr[:10]) == (2, "<3>Error: ")
