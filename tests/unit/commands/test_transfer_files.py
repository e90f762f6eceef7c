"""File formats that `dynamo import` reads and `dynamo export` writes."""

import csv
import gzip
import io
import json
import tracemalloc
from contextlib import suppress
from datetime import UTC, datetime

import click
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dynamo import Found, Value
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.features.dumps.commands.transfer import json_lines, rows, tables
from dynamo.features.dumps.commands.transfer.files import read_entries
from dynamo.features.dumps.commands.transfer.instants import format_timestamp, parse_timestamp_s
from dynamo.features.dumps.commands.transfer.json_lines import encode_json_line
from dynamo.features.dumps.commands.transfer.lines import BadLine, read_numbered_lines
from dynamo.features.dumps.commands.transfer.records import (
    KeyValueFields,
    Record,
    records_of_siblings,
)
from dynamo.features.dumps.commands.transfer.redis_values import as_record_value, as_redis_value
from dynamo.features.dumps.commands.transfer.tables import encode_row, escape_formula, header_row

CSV = 'key,value\nä,"1,5"\n007,"two\nlines"\n'
JSONL = '{"key":"ä","value":"1,5"}\n{"key":"007","value":"two\\nlines"}\n'
NOW = datetime(2030, 1, 1, tzinfo=UTC).timestamp()


def entries(data, layout=None, encoding=None, columns=None, note=lambda _: None):
    file = io.BufferedReader(io.BytesIO(data.encode() if isinstance(data, str) else data))
    how = {"encoding": encoding, "layout": layout, "columns": columns}
    return list(read_entries(file, note, form=None, **how))


def pairs(data, **how):
    return [(e.key.decode(), e.siblings[0].value.body.decode()) for e in entries(data, **how)]


@pytest.mark.parametrize("text", [CSV, JSONL])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_parser_accepts_any_encoding_and_line_ending(text, encoding, end):
    data = f"\n{text}\n \n".replace("\n", end).encode(encoding)
    assert pairs(data) == [("ä", "1,5"), ("007", f"two{end}lines" if text is CSV else "two\nlines")]


@pytest.mark.parametrize(
    "text",
    [
        'sep=;\nkey;value\nä;1,5\n007;"two\nlines"',
        'Stock, by key;;\n;;\n;Key;VALUE\n;ä;1,5\n;;\n;007;"two\nlines";\n',
        'value\tkey\tContent Type\n1,5\t ä \n"two\nlines"\t007\t\n',
        'key, value\nä , "1,5"\nkey, value\n007, "two\nlines"\n\x1a',
    ],
)
def test_parser_accepts_separator_header_and_empty_cell_variants(text):
    assert pairs(text) == pairs(CSV)


_CELLS = st.text(" a\"',;\t\r\n\ufeff", max_size=6)


@given(
    table=st.lists(st.tuples(_CELLS, _CELLS), min_size=1, max_size=3),
    name=st.sampled_from(["a", "last, first", "Price\n(EUR)", 'a "b"; c']),
    separator=st.sampled_from(",;\t|"),
    quoting=st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]),
)
def test_valid_csv_is_stored_verbatim(table, name, separator, quoting):
    text = io.StringIO(newline="")
    table = [[f"x{first}", "k", last] for first, last in table]
    csv.writer(text, delimiter=separator, quoting=quoting).writerows([[name, "id", "z"], *table])
    stored = [
        json.loads(value)
        for _, value in pairs(text.getvalue(), layout=KeyValueFields(("id",), None))
    ]
    assert stored == [dict(zip((name, "id", "z"), row, strict=True)) for row in table]


def test_padding_is_dropped_only_outside_of_quotes():
    assert pairs('key , value\na , " b " \nc ,  d \n') == [("a", " b "), ("c", "d")]
    assert pairs("key ,value,ttl_s\na, b ,\n") == [("a", " b ")]


@pytest.mark.parametrize(
    ("text", "key", "value"),
    [
        (",id,name\n0,7,Ann\n", "id", "name"),  # pandas
        (",name\n7,Ann\n", "column_1", "name"),
        ('"","id","name"\n"1",7,"Ann"\n', "id", "name"),  # R
        (" id | name \n----+------\n  7 | Ann\n(1 row)\n\n", "id", "name"),  # psql
        ("| id | name |\n|---:|:-----|\n| 7 | Ann |\n", "id", "name"),
        ('{"_id":{"$oid":"7"},"name":"Ann"}', "_id", "name"),  # mongoexport
        ('{"Item":{"pk":{"N":"7"},"name":{"S":"Ann"}}}', "Item.pk", "Item.name.S"),  # DynamoDB
        ('{"a.b":7,"a":{"b":8,"c":"Ann"}}', "a.b", "a.c"),
    ],
)
def test_third_party_formats_are_parsed(text, key, value):
    for data in (text, gzip.compress(text.encode())):
        assert pairs(data, layout=KeyValueFields((key,), value)) == [("7", "Ann")]


@pytest.mark.parametrize(
    "text",
    [
        '{"pk":{"S":"ann"},"sk":{"S":"10:30"},"v":"x"}',
        '{"sk":"10:30","v":"x","pk":"ann"}',
        "SK;v;PK\n10:30 ;x; ann\n",
    ],
)
def test_key_fields_are_joined_in_the_order_of_the_options(text):
    assert pairs(text, layout=KeyValueFields(("pk", "sk"), "v")) == [("ann:10:30", "x")]
    assert pairs(text, layout=KeyValueFields(("sk", "pk"), "v", "/")) == [("10:30/ann", "x")]


@pytest.mark.parametrize(
    ("first", "second", "separator", "message"),
    [
        ("a:b", "c", ":", "'pk'.*--key-separator"),
        ("a:", "c", "::", "'pk'.*--key-separator"),
        ("", "c", ":", "'pk' is empty"),
        ("a", "", ":", "'sk' is empty"),
    ],
)
def test_ambiguous_or_incomplete_key_is_rejected(first, second, separator, message):
    for text in json.dumps({"pk": first, "sk": second}), f"pk,sk\n{first},{second}\n":
        with pytest.raises(BadLine, match=message):
            entries(text, KeyValueFields(("pk", "sk"), None, separator))


def test_unnamed_columns_are_kept_except_for_row_index():
    assert pairs(",id\n0,7\n", layout=KeyValueFields(("id",), None)) == [
        ("7", '{"column_1":"0","id":"7"}')
    ]
    assert pairs(",key,value\n0,a,b\n") == pairs("a\tb\n", columns=["key", "value"]) == [("a", "b")]


@pytest.mark.parametrize(
    ("text", "layout", "message"),
    [
        ('{"Item":{"pk":{"S":"7"}}}', None, "--key Item.pk"),
        ('{"Item":{"pk":{"S":"7"}}}', KeyValueFields(("pk",), None), "--key Item.pk"),
        ('{"_id":{"$oid":"7"},"a":1}', None, "--key _id"),
        ("7,Ann\n", KeyValueFields(("id",), None), "--columns"),
        ("id,weight\n,kg\n", KeyValueFields(("id",), None), "column 'id'"),
    ],
)
def test_parse_error_suggests_remedy(text, layout, message):
    with pytest.raises(BadLine, match=message):
        entries(text, layout)


@pytest.mark.parametrize("rest", ["--,--\na,b\n", "key,value\na,b\n", "a,b"])
def test_skipped_row_and_suspicious_ending_are_reported(rest):
    notes = []
    assert pairs(f"key,value\n{rest}", note=notes.append) == [("a", "b")]
    assert ["line 2" in note for note in notes] == [True]


@pytest.mark.parametrize(
    "at", ["2030-01-01T00:00:00Z", "2030-01-01 00:00:00+00", "2030-01-01 05:30+05:30", int(NOW)]
)
def test_expires_at_accepts_several_formats(at):
    for text in (
        f"key,value,expires_at\na,b,{at}\n",
        json.dumps({"key": 1, "value": 1, "expires_at": at}),
    ):
        assert entries(text)[0].siblings[0].expires_at_s == NOW


@given(st.integers(0, NEVER_MS))
@example(NEVER_MS)
def test_timestamp_round_trips(at_ms):
    assert parse_timestamp_s(format_timestamp(at_ms / 1000)) == pytest.approx(
        at_ms / 1000, abs=0.002, rel=0
    )


@pytest.mark.parametrize(
    ("start", "piece", "end", "key"),
    [
        ("key,value\n", ",", "", None),
        ("", "ab,", "key,value", None),
        ('key,value,more\na,b,"{""links"":[', "[],", '[]]}"', None),
        ('key,value,more\na,,"{""value"":[', "[],", '[]]}"', None),
        ('{"key":"a","value":"b","indexes":[', '["",""],', '["",""]]}', None),
        ('{"key":"a","value":[', "[],", "[]]}", None),
        ('{"key":"a","value":', "[", "", None),
        ('{"id":1,"a":', '{"a":', "", "id"),
        ("{", '"{}":0,', '"id":1}', "id"),
        ("{", '"{}":0,', '"key":1}', None),
    ],
)
def test_parser_memory_is_proportional_to_line_size(start, piece, end, key, monkeypatch):
    for module in (json_lines, tables):
        monkeypatch.setattr(module, "SHORT_CHARS_MAX", 1000)
    monkeypatch.setattr(rows, "CELLS_MAX", 100)
    data = start + "".join(piece.replace("{}", str(number)) for number in range(30_000)) + end
    tracemalloc.start()
    try:
        with suppress(BadLine):
            entries(data, key and KeyValueFields((key,), None))
        assert tracemalloc.get_traced_memory()[1] < 8 * len(data) + 50_000
    finally:
        tracemalloc.stop()


@given(text=st.text('a=-@,;|\t\n" ', max_size=6), separator=st.sampled_from(",;\t"))
@example(text="a;=1+1;b", separator=",")
def test_export_escapes_formulas_for_any_separator(text, separator):
    value = Value(body=text.encode(), indexes=(("a_bin", text.replace("\n", "")),))
    [record] = records_of_siblings(f"k{text}".encode(), found(value), NOW)
    for taken in ",;\t|":
        for cells in csv.reader(
            io.StringIO(encode_row(record, separator).decode()), delimiter=taken
        ):
            assert not [cell for cell in cells if cell.startswith(("=", "-", "@"))]


_MEMBERS = st.binary(max_size=3) | st.sampled_from([b"\\xff", b"\\\\xff", b"\\\xff", b'",'])


@given(st.sets(_MEMBERS, min_size=1).map(sorted) | st.dictionaries(_MEMBERS, _MEMBERS, min_size=1))
def test_binary_hash_or_set_round_trips(held):
    assert as_redis_value(as_record_value(held)) == held


def test_size_limit_applies_to_all_siblings_of_key(monkeypatch):
    monkeypatch.setattr("dynamo.features.dumps.commands.transfer.records.ENTRY_BYTES_MAX", 250)
    two = f"a,{'x' * 80},2\n" * 2
    assert len(entries(f"key,value,siblings\n{two}{two}")) == 2
    with pytest.raises(BadLine, match="line 4"):
        entries(f"key,value,siblings\n{two}{two}".replace(",2", ",4"))


def test_key_named_total_is_not_skipped():
    assert pairs("key,value\ntotal,\nsum,5\n") == [("total", ""), ("sum", "5")]


def test_legacy_encoding_is_not_guessed():
    with pytest.raises(BadLine, match=r"line 2: .*--encoding"):
        entries(CSV.encode("cp1252"))
    assert pairs(CSV.encode("cp1252"), encoding="cp1252") == pairs(CSV)


@pytest.mark.parametrize("encoding", ["utf-16", "UTF16", "utf-32"])
@pytest.mark.parametrize("order", ["le", "be"])
def test_explicit_encoding_needs_no_bom(encoding, order):
    assert pairs(CSV.encode(f"utf-{encoding[-2:]}-{order}"), encoding=encoding) == pairs(CSV)


def test_explicit_byte_order_is_not_overridden_by_a_guess():
    text = "一,key,value\n"  # its first byte is zero in little-endian order
    file = io.BufferedReader(io.BytesIO(text.encode("utf-16-le")))
    assert list(read_numbered_lines(file, "utf-16-le")) == [(1, text)]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_bom_overrides_explicit_encoding(encoding):
    assert pairs(CSV.encode(encoding), encoding="cp1252") == pairs(CSV)


@pytest.mark.parametrize("text", [CSV, JSONL])
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_concatenated_files_may_each_have_a_bom(text, encoding):
    assert pairs(text.encode(encoding) * 2) == pairs(text) * 2


@pytest.mark.parametrize("encoding", ["idna", "punycode", "undefined"])
def test_non_text_codec_is_rejected(encoding):
    with pytest.raises(BadLine, match=encoding):
        entries(CSV, encoding=encoding)


def test_custom_records_are_stored_as_json_with_exact_numbers():
    assert pairs("ID;zip\n7;007\n", layout=KeyValueFields(("id",), None)) == [
        ("7", '{"ID":"7","zip":"007"}')
    ]
    assert pairs("id;zip\n7;007\n", layout=KeyValueFields(("id",), "zip")) == [("7", "007")]
    line = '{"id": 7, "n": 0.10000000000000000001}'
    assert pairs(line, layout=KeyValueFields(("id",), None)) == [("7", line.replace(" ", ""))]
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
        ("key;value;ttl_s\na;b;0.125\nc;d;3.600\n", 3),
        ("key,value,siblings\na,1,2\nb,1,\n", 2),
        (JSONL + '{"key":"a"}', 3),
        (JSONL + '{"key":"a","value":"b","ttl":1}', 3),
        (JSONL + '{"key":1.0,"value":"b"}', 3),
        (JSONL + '{"key":"a","value":"b', 3),
        (JSONL + '{"key":"a","value":"b","siblings":2}', 3),
        (JSONL + '{"key":"a","deleted":true}', 3),
        *((f"key,value,expires_at\na,b,{at}\n", 2) for at in (0, -1, 20300131, 47514.75)),
        ("key,value,expires_at\na,b,2030-01-31 18:00:00\n", 2),
        ("key,value,expires_at\na,b,2030-02-31T18:00:00Z\n", 2),
        ("key,value,ttl_s\na,b,5\nc,d", 3),
        ("key,,value\na,,b\nc,d,e\n", 3),
        ("key,value,\nrice,1,5\n", 2),
        (gzip.compress(CSV.encode(), mtime=0)[:-4], 5),
        ('[{"key":"a","value":"b"}]', 1),
        (b"PK\x03\x04", 1),
    ],
)
def test_ambiguous_input_is_rejected_with_line_number(text, line):
    with pytest.raises(BadLine, match=f"^line {line}: "):
        entries(text)


@pytest.mark.slow
@given(
    start=st.sampled_from(["", "key,value,more\n", '{"key":"a","value":', "\ufeff"]),
    rest=st.text('{}[]":,;\n\r\0\\ud8 1akeyvlu') | st.text(),
    layout=st.sampled_from([None, KeyValueFields(("key",), None)]),
)
def test_arbitrary_text_is_parsed_or_rejected(start, rest, layout):
    try:
        with suppress(BadLine):
            entries(start + rest, layout)
    except click.ClickException:  # the input is empty
        assert not (start + rest).replace("\ufeff", "").replace("\x1a", "").strip()


@pytest.mark.parametrize(
    "text",
    [
        "=1+1",
        "+1",
        "-x",
        "@a",
        " =1",
        "007",
        "1e5",
        "1-2",
        "1.10",
        "TRUE",
        "SEPT2",
        "123456789012",
    ],
)
def test_export_escapes_values_that_spreadsheets_convert(text):
    [record] = records_of_siblings(text.strip().encode(), found(Value(body=text.encode())), NOW)
    [cells] = csv.reader([encode_row(record, ",").decode()])
    assert cells[:2] == [f"'{text.strip()}", f"'{text}"]


@pytest.mark.parametrize("text", ["", "red", "42", "user1", "'tis", '{"a":-1}', "5 apples", "may"])
def test_escape_formula_keeps_ordinary_text(text):
    assert escape_formula(text) == text


def found(*values):
    return Found(siblings=values, context=None, ttls_s=(60.0,) * len(values))


_BYTES = st.binary() | (st.text() | st.text("'=1 \n\r\",;|\t\ufeff")).map(str.encode)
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
def test_exported_records_round_trip(key, values, tombstones, separator):
    values = [*values, *[Value(body=b"", deleted=True)] * tombstones]
    records = list(records_of_siblings(key, found(*values), NOW))
    if separator is None:
        data = b"".join(map(encode_json_line, records))
    else:
        data = header_row(separator) + b"".join(encode_row(one, separator) for one in records)
    [entry] = entries(data)
    assert (entry.key, [sibling.value for sibling in entry.siblings]) == (key, values)
    assert entry.siblings[0].expires_at_s == NOW + 60


def test_exported_line_has_no_unicode_line_break():
    text = "é\x85\u2028\u2029"
    [line] = encode_json_line(Record(key=text, value=text)).decode().splitlines()
    assert json.loads(line) == {"key": text, "value": text}
