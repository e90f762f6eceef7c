"""Log lines as text and as JSON."""

import json
import logging
import os
import sys
from collections.abc import Iterator

import pytest

from dynamo.core.ids import NodeId
from dynamo.process.logs import JsonFormatter, TextFormatter, log_to_stderr

ME = NodeId("n1")


def record(message: str = "hint delivered", **fields: object) -> logging.LogRecord:
    made = logging.getLogger("dynamo.node.links").makeRecord(
        "dynamo.node.links", logging.INFO, __file__, 1, message, (), None, extra=fields
    )
    made.created, made.msecs = 1769860800.25, 250.0
    return made


def test_text_formatter_output() -> None:
    line = TextFormatter(ME).format(record(target="n2", age_s=1.5))
    assert line == (
        "2026-01-31T12:00:00.250Z INFO n1 dynamo.node.links: hint delivered target=n2 age_s=1.5"
    )


@pytest.mark.parametrize("value", ["two words", "", "a\nb", 'say "x"'])
def test_a_field_with_spaces_is_quoted(value: str) -> None:
    line = TextFormatter(ME).format(record(reason=value))
    assert line.endswith(f" reason={json.dumps(value)}")


@pytest.mark.parametrize("formatter", [TextFormatter(ME), JsonFormatter(ME)], ids=["text", "json"])
def test_a_message_with_a_line_break_stays_on_one_line(formatter: logging.Formatter) -> None:
    text = "a\nb\rc\x85d\u2028e\u2029f"
    assert len(formatter.format(record(text, reason=text)).splitlines()) == 1


def test_json_formatter_output() -> None:
    assert json.loads(JsonFormatter(ME).format(record(target="n2", key=b"\xff"))) == {
        "time": "2026-01-31T12:00:00.250Z",
        "level": "info",
        "node": "n1",
        "logger": "dynamo.node.links",
        "message": "hint delivered",
        "target": "n2",
        "key": "b'\\xff'",
    }


def with_traceback() -> logging.LogRecord:
    made = record("task failed")
    try:
        raise ValueError("what went wrong")
    except ValueError:
        made.exc_info = sys.exc_info()
    return made


def test_text_formatter_appends_traceback() -> None:
    first, *others = TextFormatter(ME).format(with_traceback()).splitlines()
    assert first.endswith("task failed")
    assert others[-1] == "ValueError: what went wrong"


def test_json_formatter_includes_traceback_field() -> None:
    line = JsonFormatter(ME).format(with_traceback())
    assert "\n" not in line
    assert json.loads(line)["exception"].endswith("ValueError: what went wrong")


@pytest.fixture
def root_logger() -> Iterator[logging.Logger]:
    root = logging.getLogger()
    handlers, level = root.handlers, root.level
    yield root
    root.handlers, root.level = handlers, level


@pytest.mark.usefixtures("root_logger")
def test_messages_below_level_are_dropped(capsys: pytest.CaptureFixture[str]) -> None:
    log_to_stderr(ME, "warning", "json")
    logging.getLogger("dynamo.x").info("quiet")
    logging.getLogger("dynamo.x").warning("loud")
    lines = capsys.readouterr().err.splitlines()
    assert [json.loads(line)["message"] for line in lines] == ["loud"]


@pytest.mark.usefixtures("root_logger")
@pytest.mark.parametrize("form", ["text", "json"])
@pytest.mark.parametrize(("level", "prefix"), [(10, "<7>"), (20, "<6>"), (30, "<4>"), (40, "<3>")])
def test_every_line_in_the_journal_has_its_priority(capsys, monkeypatch, form, level, prefix):
    stream = os.fstat(2)
    monkeypatch.setenv("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino}")
    log_to_stderr(ME, "debug", form)
    logging.getLogger("dynamo.x").log(level, "failed", exc_info=with_traceback().exc_info)
    assert {line[:3] for line in capsys.readouterr().err.splitlines()} == {prefix}


@pytest.mark.usefixtures("root_logger")
def test_redirected_output_has_no_priorities(capsys, monkeypatch):
    stream = os.fstat(2)
    monkeypatch.setenv("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino + 1}")
    log_to_stderr(ME, "info", "json")
    logging.getLogger("dynamo.x").warning("loud")
    assert json.loads(capsys.readouterr().err)["message"] == "loud"
