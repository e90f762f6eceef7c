"""Values that span several lines of an export."""

import pytest
from msgspec.structs import replace

from dynamo.errors import BadRequest
from dynamo.features.dumps.commands.transfer import fragments
from dynamo.features.dumps.commands.transfer.lines import BadLine
from dynamo.features.dumps.commands.transfer.records import Record

LONG = Record("k", value_base64=bytes(range(250)), content_type="a/b", siblings=2, parts=3)


@pytest.fixture(autouse=True)
def short_lines(monkeypatch):
    monkeypatch.setattr(fragments, "VALUE_CHARS_MAX", 200)
    monkeypatch.setattr(fragments, "FRAGMENT_BYTES", 100)


def split(*records):
    return list(fragments.split_long_values(records))


def join(records):
    return list(fragments.join_fragments(enumerate(records, 1)))


def test_only_long_values_are_split_and_joined():
    short = Record("k", value="a" * 200)
    assert join(split(LONG, LONG, short)) == [(1, LONG), (4, LONG), (7, short)]


@pytest.mark.parametrize("missing", range(3))
@pytest.mark.parametrize("following", [[], [replace(LONG, key="other")]])
def test_missing_fragment_is_rejected(missing, following):
    records = split(LONG, *following)
    del records[missing]
    with pytest.raises(BadLine, match="line 1: expected 3"):
        join(records)


def test_export_and_import_have_the_same_size_limit(monkeypatch):
    monkeypatch.setattr(fragments, "JOINED_BYTES_MAX", 250)
    records = split(LONG)
    assert join(records) == [(1, LONG)]
    monkeypatch.setattr(fragments, "JOINED_BYTES_MAX", 249)
    with pytest.raises(BadRequest, match="249"):
        split(LONG)
    with pytest.raises(BadLine, match="249"):
        join(records)
