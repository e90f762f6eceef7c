"""Parsing of history files, and error messages for invalid ones."""

import gzip
import json

import pytest

from chaos.checkers.history import entries, reading
from chaos.checkers.history.reading import read_history
from chaos.checkers.recordings.recording import Operation, RequestOutcome
from chaos.errors import RecordingError

WRITE = {
    "client": "a",
    "op": "write",
    "key": "k",
    "value": "x",
    "start": 1,
    "end": 2,
    "result": "ok",
}
READ = WRITE | {"client": "b", "op": "read", "start": 3, "end": 4}


def lines(*objects: dict[str, object]) -> bytes:
    return "\n".join(map(json.dumps, objects)).encode()


def read(*objects: dict[str, object]) -> tuple[Operation, ...]:
    return read_history(lines(*objects)).operations


def refusal(content: bytes) -> str:
    with pytest.raises(RecordingError) as refused:
        read_history(content)
    return str(refused.value)


PLAIN = lines(WRITE, READ)


@pytest.mark.parametrize(
    ("content", "positions"),
    [
        (PLAIN, ("line 1", "line 2")),
        (PLAIN.replace(b"\n", b"\r\n") + b"\r\n", ("line 1", "line 2")),
        (PLAIN.replace(b"\n", b"\r"), ("line 1", "line 2")),
        (b"\n" + PLAIN.replace(b"\n", b"\n  \n\n"), ("line 2", "line 5")),
        (b"\xef\xbb\xbf" + PLAIN, ("line 1", "line 2")),
        (PLAIN.decode().encode("utf-16"), ("line 1", "line 2")),
        (gzip.compress(PLAIN, mtime=0), ("line 1", "line 2")),
        (json.dumps([WRITE, READ]).encode(), ("line 1", "line 1, object 2")),
        (json.dumps([WRITE, READ], indent=1).encode(), ("line 2", "line 11")),
        (b"", ()),
    ],
)
def test_read_history_accepts_supported_file_formats(
    content: bytes, positions: tuple[str, ...]
) -> None:
    history = read_history(content)
    assert history.positions == positions
    assert history.operations == read_history(PLAIN).operations[: len(positions)]


def test_unknown_fields_are_ignored() -> None:
    assert read(WRITE | {"node": "n1", "comment": [1, {}]}) == read(WRITE)


def test_read_history_accepts_uppercase_words_and_numeric_strings() -> None:
    shouted = {"op": "WRITE", "result": "OK", "start": "1", "end": "2.0"}
    assert read(WRITE | shouted) == read(WRITE)


def test_number_and_numeric_string_are_equal() -> None:
    write, shown = read(WRITE | {"value": 7, "key": 1}, READ | {"value": "7", "key": "1"})
    assert (write.written,) == shown.shown
    assert write.key == shown.key


def test_unknown_result_does_not_require_end_time() -> None:
    write = {name: value for name, value in WRITE.items() if name != "end"}
    assert read(write | {"result": "unknown"})[0].outcome is RequestOutcome.INFO


@pytest.mark.parametrize(
    ("start", "end", "lasts_s"),
    [
        (1.7e9, 1.7e9 + 0.5, 0.5),
        ("2026-11-20T17:00:00Z", "2026-11-20T17:00:00.250Z", 0.25),
        ("2026-11-20T17:00:00+01:00", "2026-11-20 16:00:01,5-0000", 1.5),
        ("2024-02-28T23:59:59", "2024-03-01T00:00:00", 86401),
    ],
)
def test_absolute_times_are_relative_to_first_operation(
    start: object, end: object, lasts_s: float
) -> None:
    (operation,) = read(WRITE | {"start": start, "end": end})
    assert operation.invoked_s == 0
    assert operation.returned_s == pytest.approx(lasts_s)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"op": "get"}, ['"op"', "read, write, delete", '"get"']),
        ({"result": "timeout"}, ['"result"', "ok, fail, unknown", '"timeout"']),
        ({"client": None}, ['"client"', "null"]),
        ({"value": None}, ['"value"', "null"]),
        ({"end": None}, ['"end"', "null"]),
        ({"end": 0.5}, ['"end"', "1.5 s earlier"]),
        ({"start": 1712345678123}, ['"start"', "seconds", "1712345678123"]),
        ({"start": float("nan")}, ['"start"', "NaN"]),
        ({"start": 10**400}, ['"start"', "1000"]),
        ({"start": True}, ['"start"', "true"]),
        ({"start": "soon"}, ['"start"', '"soon"']),
        ({"start": "2026-02-29T00:00:00Z"}, ['"start"', "2026-02-29"]),
        ({"start": "2026-11-20T17:00:00Z"}, ["a number", "line 1", "a date"]),
        ({"saw": "x"}, ['"saw"', "list", '"x"']),
        ({"op": "read", "values": [None]}, ['"values"', "[null]"]),
        ({"id": 7}, ['"id"', "'7'", "line 1"]),
        ({"start": 1.5}, ["'a'", "one operation at a time", "line 1"]),
    ],
)
def test_invalid_field_is_rejected_with_line_number(
    change: dict[str, object], words: list[str]
) -> None:
    message = refusal(lines(WRITE | {"id": "7"}, WRITE | {"start": 2, "end": 3} | change))
    assert message.startswith("line 2: expected ")
    assert [word for word in words if word not in message] == []


@pytest.mark.parametrize("name", [*WRITE])
def test_error_names_missing_field(name: str) -> None:
    message = refusal(lines({key: value for key, value in WRITE.items() if key != name}))
    assert message.startswith(f'line 1: expected "{name}"')


@pytest.mark.parametrize(
    "content",
    [
        b"client,op,key\na,read,k",
        b"{'client': 'a'}",
        b'{"client": "a", "op',
        b'{"client": "\xe9"}',
        b"[1, 2]",
        b'{"a":' * 100_000,
        b'{"start": ' + b"1" * 5000 + b"}",
        b"PK\x03\x04",
    ],
)
def test_non_object_line_is_rejected_with_line_number(content: bytes) -> None:
    assert refusal(PLAIN + b"\n" + content).startswith(
        ("line 3: expected ", "line 3: cannot parse ", "line 3: invalid UTF-8 ")
    )


def test_truncated_gzip_is_rejected() -> None:
    assert "gzip" in refusal(gzip.compress(PLAIN)[:-9])


def test_oversized_history_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reading, "OF_A_KEY_MAX", 1)
    assert refusal(PLAIN).startswith("line 2: expected at most 1 operations per key")
    monkeypatch.setattr(reading, "OPERATIONS_MAX", 1)
    assert refusal(PLAIN).startswith("line 2: expected at most 1 operations;")
    monkeypatch.setattr(entries, "BYTES_MAX", len(PLAIN) - 1)
    assert refusal(PLAIN) == refusal(gzip.compress(PLAIN))
    assert "MB" in refusal(PLAIN)
