"""Files for `dynamo import` as people save them, and those that `dynamo export` writes."""

import csv
import io
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dynamo import Found, Value
from dynamo.commands.transfer.cells import guarded
from dynamo.commands.transfer.files import read_entries
from dynamo.commands.transfer.json_lines import line_of
from dynamo.commands.transfer.lines import BadLine
from dynamo.commands.transfer.records import Layout, records_of
from dynamo.commands.transfer.tables import header_row, row_of

CSV = 'key,value\nä,"1,5"\n007,"two\nlines"\n'
JSONL = '{"key":"ä","value":"1,5"}\n{"key":"007","value":"two\\nlines"}\n'
NOW = datetime(2030, 1, 1, tzinfo=UTC)


def entries(data, layout=None, encoding=None):
    file = io.BufferedReader(io.BytesIO(data.encode() if isinstance(data, str) else data))
    return list(read_entries(file, lambda _: None, form=None, encoding=encoding, layout=layout))


def pairs(data, **how):
    return [(e.key.decode(), e.siblings[0].value.body.decode()) for e in entries(data, **how)]


@pytest.mark.parametrize("text", [CSV, JSONL])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_encodings_and_line_ends_make_no_difference(text, encoding, end):
    data = f"\n{text}\n \n".replace("\n", end).encode(encoding)
    assert pairs(data) == [("ä", "1,5"), ("007", "two\nlines")]


@pytest.mark.parametrize(
    "text",
    [
        'sep=;\nkey;value\nä;1,5\n007;"two\nlines"',
        'Stock, by key;;\n;;\n;Key;VALUE\n;ä;1,5\n;;\n;007;"two\nlines";\n',
        'value\tkey\tContent Type\n1,5\t ä \n"two\nlines"\t007\t\n',
        'key, value\nä , "1,5"\nkey, value\n007, "two\nlines"\n\x1a',
    ],
)
def test_separators_titles_and_empty_cells_make_no_difference(text):
    assert pairs(text) == pairs(CSV)


def test_a_key_may_be_called_total():
    assert pairs("key,value\ntotal,\nsum,5\n") == [("total", ""), ("sum", "5")]


def test_another_encoding_is_not_guessed():
    with pytest.raises(BadLine, match=r"line 2: .*--encoding"):
        entries(CSV.encode("cp1252"))
    assert pairs(CSV.encode("cp1252"), encoding="cp1252") == pairs(CSV)


@pytest.mark.parametrize("encoding", ["utf-16", "UTF16", "utf-32"])
@pytest.mark.parametrize("order", ["le", "be"])
def test_a_named_encoding_needs_no_byte_order_mark(encoding, order):
    assert pairs(CSV.encode(f"utf-{encoding[-2:]}-{order}"), encoding=encoding) == pairs(CSV)


@pytest.mark.parametrize("encoding", ["idna", "punycode", "undefined"])
def test_a_codec_that_is_not_for_files_is_refused(encoding):
    with pytest.raises(BadLine, match=encoding):
        entries(CSV, encoding=encoding)


def test_other_records_are_stored_as_json_and_no_number_is_changed():
    assert pairs("ID;zip\n7;007\n", layout=Layout("id", None)) == [("7", '{"ID":"7","zip":"007"}')]
    assert pairs("id;zip\n7;007\n", layout=Layout("id", "zip")) == [("7", "007")]
    line = '{"id": 7, "n": 0.10000000000000000001}'
    assert pairs(line, layout=Layout("id", None)) == [("7", line.replace(" ", ""))]
    [entry] = entries('{"key": 7, "value": null}')
    assert entry.siblings[0].value == Value(body=b"null", content_type="application/json")


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("a,b\n", 1),
        ("key,value,price\n", 1),
        ("key,value,Key\n", 1),
        (CSV + "a,1,5\n", 5),
        (CSV + "Total\n", 5),
        ("key,value,ttl_s\na,b,5\nTotal,,5\n\n", 3),
        (CSV + ",a\n", 5),
        (CSV + 'a,"open\nb,c\n', 5),
        ("key,value,expires_at\na,b,01/02/2030\n", 2),
        ("key,value,ttl_s\na,b,-1\n", 2),
        ("key,value,siblings\na,1,2\nb,1,\n", 2),
        (JSONL + '{"key":"a"}', 3),
        (JSONL + '{"key":"a","value":"b","ttl":1}', 3),
        (JSONL + '{"key":1.0,"value":"b"}', 3),
        (JSONL + '{"key":"a","value":"b', 3),
        (JSONL + '{"key":"a","value":"b","siblings":2}', 3),
        (JSONL + '{"key":"a","deleted":true}', 3),
        (JSONL + '{"key":"a","value":"5","content_type":"application/riak_counter"}', 3),
        ('[{"key":"a","value":"b"}]', 1),
        (b"PK\x03\x04", 1),
    ],
)
def test_what_cannot_be_read_for_sure_is_refused_with_its_line(text, line):
    with pytest.raises(BadLine, match=f"^line {line}: "):
        entries(text)


@given(
    start=st.sampled_from(["", "key,value,more\n", '{"key":"a","value":', "\ufeff"]),
    rest=st.text('{}[]":,;\n\r\0\\ud8 1akeyvlu') | st.text(),
    layout=st.sampled_from([None, Layout("key", None)]),
)
def test_any_text_is_read_or_refused(start, rest, layout):
    with suppress(BadLine):
        entries(start + rest, layout)


@pytest.mark.parametrize(
    "text",
    [
        "=1+1",
        "+1",
        "-x",
        "@a",
        "\t=1",
        "007",
        "1e5",
        "1-2",
        "1.10",
        "TRUE",
        "SEPT2",
        "123456789012",
    ],
)
def test_what_a_spreadsheet_would_convert_is_marked_as_text(text):
    [record] = records_of(text.strip().encode(), found(Value(body=text.encode())), NOW)
    [cells] = csv.reader([row_of(record, ",").decode()])
    assert cells[:2] == [f"'{text.strip()}", f"'{text}"]


@pytest.mark.parametrize("text", ["", "red", "42", "user1", "'tis", '{"a":-1}', "5 apples", "may"])
def test_other_text_is_written_as_it_is(text):
    assert guarded(text) == text


def found(*values):
    return Found(siblings=values, context=None, ttls_s=(60.0,) * len(values))


_BYTES = st.binary() | (st.text() | st.text("'=1 \n\r\",;\ufeff")).map(str.encode)
_VALUES = st.builds(
    Value,
    body=_BYTES,
    content_type=st.sampled_from(["text/plain; charset=utf-8", "-a/b"]),
    meta=st.sampled_from([(), (("by", "ren\udce9"),)]),
    links=st.sampled_from([(), ((b"b", b"\xff", b"t"),)]),
)


@given(
    key=_BYTES.filter(bool),
    values=st.lists(_VALUES, min_size=1, max_size=2),
    tombstones=st.integers(0, 1),
    separator=st.sampled_from([None, ",", ";", "\t"]),
)
@example(key=b"key", values=[Value(body=b"value")], tombstones=0, separator=",")
def test_what_is_exported_is_read_back_exactly(key, values, tombstones, separator):
    values = [*values, *[Value(body=b"", deleted=True)] * tombstones]
    records = list(records_of(key, found(*values), NOW))
    if separator is None:
        data = b"".join(map(line_of, records))
    else:
        data = header_row(separator) + b"".join(row_of(one, separator) for one in records)
    [entry] = entries(data)
    assert (entry.key, [sibling.value for sibling in entry.siblings]) == (key, values)
    assert entry.siblings[0].expires_at_s == NOW.timestamp() + 60
