"""Equivalent JSON and ISO 8601 spellings give the same verdict; other spellings do not."""

import pytest

from chaos.checkers.history.instants import parse_instant
from chaos.checkers.history.judging import judge_history, verdict_for_level
from chaos.checkers.history.reading import read_history
from chaos.checkers.outcomes import LabVerdict
from chaos.errors import RecordingError

EQUAL = [
    ("12.0", "12"),
    ("1.2e1", "12"),
    ("1200E-2", "12.00"),
    ("0.5", "5e-1"),
    ("0.1", "0.10000000000000001"),
    ("-0.0", "0"),
    ("-0", "0e99999999999999999999"),
    ("1e23", "100000000000000000000000"),
    ("9007199254740993.0", "9007199254740993"),
    ("1e999999999999999999999", "1E+999999999999999999999"),
    ('{"a": [1.0, {"b": -0.0}], "c": 1e2}', '{"c": 100, "a": [1, {"b": 0}]}'),
    ("12.0", '"12.0"'),
    ("12.0", '"12"'),
    ("12", '"12.0"'),
    ('{"a": 1.0}', '"{\\"a\\": 1.0}"'),
]
DIFFERENT = [
    ("9007199254740993", "9007199254740992"),
    ("9007199254740993.0", "9007199254740992.0"),
    ("[9.007199254740993e15]", "[9007199254740992]"),
    ("12.5", "12"),
    ("1", "true"),
    ('"1.1"', '"1.10"'),
    ("7", '"007"'),
    ("7", '" 7"'),
    ("[7]", '"' + "[" * 100_000 + '"'),
]


def line(op, start, **fields):
    fields = {"client": '"a"', "key": '"k"', "value": '"x"', **fields}
    own = "".join(f', "{name}": {text}' for name, text in fields.items())
    return f'{{"op": "{op}", "start": {start}, "end": {start + 1}, "result": "ok"{own}}}\n'


def history(*lines):
    return read_history("".join(lines).encode())


def verdict(*lines):
    return verdict_for_level(judge_history(history(*lines)), "eventual")


@pytest.mark.parametrize("field", ["value", "key"])
@pytest.mark.parametrize(
    ("spellings", "expected"),
    [
        *((pair, LabVerdict.PASS) for pair in EQUAL),
        *((pair, LabVerdict.FAIL) for pair in DIFFERENT),
    ],
    ids=lambda value: str(value)[:50],
)
def test_read_matches_write_only_for_equivalent_spellings(field, spellings, expected):
    for one, other in (spellings, spellings[::-1]):
        lines = line("write", 1, **{field: one}), line("read", 5, **{field: other})
        assert verdict(*lines) is expected


@pytest.mark.parametrize(("one", "other"), EQUAL)
def test_equivalent_spellings_identify_same_client_and_id(one, other):
    write, read = history(line("write", 1, client=one), line("read", 5, client=other)).operations
    assert write.client == read.client
    with pytest.raises(RecordingError, match='"id"'):
        history(line("write", 1, id=one), line("read", 5, id=other))


@pytest.mark.parametrize(("one", "other"), EQUAL)
def test_equivalent_spellings_identify_same_sibling(one, other):
    first, second = line("write", 1, value=one, saw="[]"), line("write", 3, saw=f"[{other}]")
    assert verdict(first, line("read", 5, values=f"[{other}]")) is LabVerdict.PASS
    assert verdict(first, second, line("read", 9, values='["x"]')) is LabVerdict.PASS


def test_numeric_value_does_not_merge_distinct_string_keys():
    lines = line("write", 1, key='"1.1"', value="1.1"), line("write", 3, key='"1.10"')
    assert len({one.key for one in history(*lines).operations}) == 2


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("1970-01-01T00:00:00.1Z", "1970-01-01T01:00:00.1+01:00"),
        ("2038-01-19T03:00:00.0000003Z", "2038-01-19T04:00:00.0000003+01:00"),
        ("2026-11-20T17:00:00.25Z", "2026-11-20t11:30:00,250000000-0530"),
        ("2026-11-20T17:00:00Z", "2026-11-20 18:00:00+01"),
        ("2026-11-20T17:00:00Z", "2026-11-20T16:00:00\N{MINUS SIGN}01:00"),
        ("2026-11-20T17:00:00Z", "20261120T170000Z"),
        ("2026-11-20T17:00:00Z", "2026-11-20T17:00Z"),
        ("2026-11-21T00:00:00Z", "2026-11-20T24:00:00Z"),
        (1500, "1.5e3"),
    ],
)
def test_equivalent_timestamps_parse_to_same_instant(one, other):
    assert parse_instant(one) == parse_instant(other) is not None


@pytest.mark.parametrize("text", ["2026-11-20T24:00:01Z", "2026-11-20T25:00:00Z"])
def test_parse_instant_rejects_time_past_end_of_day(text):
    assert parse_instant(text) is None
