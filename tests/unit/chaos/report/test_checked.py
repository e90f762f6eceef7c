"""Output and exit status of `python -m chaos check`."""

import gzip
import json
import re
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from chaos.checkers.history.judging import HistoryRule
from chaos.checkers.recordings.recording import save_trial
from chaos.cli import main
from tests.unit.chaos.checkers.histories import HistoryBuilder

OPERATIONS = [
    {"client": "a", "op": "write", "key": "k", "value": "old", "start": 0, "end": 1},
    {"client": "a", "op": "write", "key": "k", "value": "new", "start": 2, "end": 3},
    {"client": "b", "op": "read", "key": "k", "value": "old", "start": 4, "end": 5},
    {"client": "b", "op": "read", "key": "k", "value": "new", "start": 6, "end": 7},
]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """A read that is stale, and no loss."""
    path = tmp_path / "shop.jsonl"
    path.write_text("\n".join(json.dumps(one | {"result": "ok"}) for one in OPERATIONS))
    return path


def check(*arguments: object, given: bytes = b"") -> Result:
    result = CliRunner().invoke(main, ["check", *map(str, arguments)], input=given)
    assert "Traceback" not in result.output
    return result


@pytest.mark.parametrize(
    ("level", "status", "verdict"),
    [
        ("eventual", 0, "✔ PASS"),
        ("sessions", 3, "? UNDECIDED"),
        ("regular", 1, "✘ FAIL"),
        ("linearizable", 1, "✘ FAIL"),
    ],
)
def test_expect_option_determines_verdict(
    file: Path, level: str, status: int, verdict: str
) -> None:
    result = check(file, "--expect", level)
    assert result.exit_code == status
    assert result.output.startswith(f"{verdict} {file}: 4 operations by 2 clients on 1 key\n")
    assert max(map(len, result.output.splitlines()[1:])) <= 80


def test_output_lists_every_rule(file: Path) -> None:
    shown = re.findall(r"^([✔✘?]) (.*)$", check(file).output, re.M)[1:]
    assert shown == [
        ("✔", HistoryRule.NO_PHANTOM_VALUES),
        ("✔", HistoryRule.NO_LOST_WRITES),
        ("?", HistoryRule.READ_YOUR_WRITES),
        ("✔", HistoryRule.MONOTONIC_READS),
        ("✘", HistoryRule.NO_STALE_READS),
        ("✘", HistoryRule.LINEARIZABLE),
    ]


def test_check_reads_from_stdin(file: Path) -> None:
    assert check("-", given=gzip.compress(file.read_bytes())).exit_code == 0


def test_unreadable_file_exits_with_status_2(file: Path, tmp_path: Path) -> None:
    with file.open("a") as more:
        more.write('\n{"client": "c"}')
    result = check(file)
    assert result.exit_code == 2
    assert f"{file}: line 5: expected " in result.output
    assert check(tmp_path).exit_code == 2
    assert check(tmp_path / "nowhere").exit_code == 2


def test_output_escapes_terminal_control_characters() -> None:
    written = OPERATIONS[0] | {"result": "ok", "key": "\x1b[2J\ud800", "value": "\x1b]0;x\x07"}
    result = check("-", given=json.dumps(written | {"op": "read"}).encode())
    assert result.exit_code == 1
    assert "\x1b" not in result.output


def test_lab_history_is_referred_to_the_report_command(tmp_path: Path) -> None:
    history = HistoryBuilder()
    history.write("x")
    save_trial(tmp_path / "my run", history.trial())
    [path] = tmp_path.rglob("history.jsonl")
    result = check(path)
    assert result.exit_code == 2
    assert f"dynamo chaos report '{path.parent}'" in result.output
    assert "dynamo chaos report RUN_DIRECTORY" in check("-", given=path.read_bytes()).output
