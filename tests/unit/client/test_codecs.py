"""A bucket with a codec writes and reads the application's objects."""

import json
import pickle
from collections import OrderedDict
from contextlib import suppress
from datetime import date
from http import HTTPStatus

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo import JSON, TEXT, Client, Codec, Value
from dynamo.client.codecs import decode_with, encode_with
from dynamo.client.errors import Undecodable
from dynamo.errors import BadRequest
from tests.unit.client.scripted import STORED, node, says, shows


@pytest.mark.parametrize(
    ("codec", "data"),
    [(JSON, {"é": [1.5, None, "\udcff"]}), (JSON, "1"), (JSON, 2**80), (TEXT, ""), (TEXT, "🍎")],
)
def test_codec_round_trips(codec, data):
    assert decode_with(encode_with(data, codec), codec) == data


@pytest.mark.parametrize(
    ("codec", "data"),
    [
        (Codec(json.dumps, json.loads), [1, "é"]),
        (Codec(pickle.dumps, pickle.loads), {1, 2}),
        (Codec(date.isoformat, date.fromisoformat), date(2020, 1, 2)),
        (Codec(str.lower, lambda text: text.upper()), "TEA"),
        (Codec(bytes.lower, lambda body: body.upper()), b"TEA"),
        (Codec(lambda n: Value(body=bytes([n])), lambda value: value.body[0]), 7),
    ],
    ids=["json", "pickle", "date", "str", "bytes", "value"],
)
def test_custom_codec_can_work_on_text_bytes_or_values(codec, data):
    assert decode_with(encode_with(data, codec), codec) == data


@pytest.mark.parametrize("codec", [Codec(list, tuple), Codec(str, str)], ids=["list", "ambiguous"])
def test_unusable_codec_is_rejected_before_anything_is_stored(codec):
    with pytest.raises(BadRequest, match="Value"):
        encode_with("a", codec)


def test_decoding_error_of_a_body_codec_reports_the_real_cause():
    with pytest.raises(Undecodable, match=r"'k'.*: Expecting value") as failed:
        decode_with(Value(body=b"?"), Codec(json.dumps, json.loads), "k")
    assert isinstance(failed.value.__cause__, json.JSONDecodeError)


def test_value_attributes_are_normalized():
    indexes = {"n_int": 1, "tag_bin": ["a", "b"]}
    given = Value(body="é", meta={"id": "7"}, indexes=indexes, links=[("b", "k", "t")])
    assert encode_with(given, JSON) == Value(
        body="é".encode(),
        meta=(("id", "7"),),
        indexes=(("n_int", "1"), ("tag_bin", "a"), ("tag_bin", "b")),
        links=((b"b", b"k", b"t"),),
    )


@pytest.mark.parametrize(
    "attributes",
    [
        {"body": {"a": "b"}},
        {"body": "\udcff"},
        {"meta": ("id", "no")},
        {"meta": {"id": 7}},
        {"meta": 7},
        {"indexes": {"n_int": None}},
        {"links": ("abc",)},
        {"content_type": None},
        {"content_encoding": 1},
        {"expires_at_ms": 1},
        {"deleted": True},
        {"meta": {"a": "1", "A": "2"}},
    ],
    ids=ascii,
)
def test_malformed_value_from_caller_or_codec_is_rejected(attributes):
    value = Value(**{"body": b""} | attributes)
    for data, codec in ((value, JSON), (1, Codec(lambda _: value, id))):
        with pytest.raises(BadRequest, match=next(iter(attributes))):
            encode_with(data, codec)


def test_content_type_argument_applies_to_a_value():
    assert encode_with(Value(body=b""), JSON, "text/html").content_type == "text/html"


@pytest.mark.parametrize("codec", [TEXT, Codec(str.lower, lambda text: text.lower())])
def test_text_is_not_stored_under_a_charset_that_would_change_it(codec):
    assert decode_with(encode_with("é", codec, "text/html"), codec) == "é"
    with pytest.raises(BadRequest, match="charset"):
        encode_with("é", codec, "text/html; charset=latin-1")


class Caseless(str):
    """A string that equals only other instances of its class."""

    __slots__ = ()
    __hash__ = None

    def __eq__(self, other):
        return isinstance(other, Caseless) and self.lower() == other.lower()


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        ({7: "a", "7": "b"}, "key 7"),
        ({"a": [{None: 1}]}, r"key None at 'a\[0\]'"),
        ({True: 1}, "key True"),
        ({"a": 1, False: 1}, "key False"),
        ({-1.5e-7: 1}, "key -1.5e-07"),
        ({1e16: 1}, r"key 1e\+16"),
        ([Caseless("A")], "read back equal"),
        ({"a": ({2: 1},)}, r"key 2 at 'a\[0\]'"),
        ("\ud83c\udf4e", "read back equal"),
    ],
    ids=ascii,
)
def test_json_codec_names_what_would_be_read_back_differently(data, cause):
    with pytest.raises(BadRequest, match=cause):
        encode_with(data, JSON)


_KEYS = st.none() | st.booleans() | st.integers() | st.floats() | st.text(st.characters())


@given(
    st.recursive(
        _KEYS,
        lambda inner: st.lists(inner) | st.dictionaries(_KEYS, inner),
        max_leaves=5,
    )
)
def test_json_codec_stores_what_it_was_given_or_raises(data):
    with suppress(BadRequest):
        value = encode_with(data, JSON)
        assert json.loads(value.body) == data


@pytest.mark.parametrize(
    "data", [{"7": 1, "null": 2}, ['"7":'], "🍎", OrderedDict(a=HTTPStatus.OK)]
)
def test_json_codec_stores_what_only_looks_as_if_it_could_change(data):
    assert json.loads(encode_with(data, JSON).body) == data


def test_json_codec_stores_a_tuple_as_a_list():
    assert json.loads(encode_with({"a": (1, [(2,)])}, JSON).body) == {"a": [1, [[2]]]}


def test_codec_name_string_is_rejected():
    with pytest.raises(BadRequest):
        Client(["http://127.0.0.1:1"]).bucket("b", codec="json")


def test_text_codec_uses_charset():
    assert decode_with(Value(body=b"\xe9", content_type="text/plain; charset=latin-1"), TEXT) == "é"


@pytest.mark.parametrize(
    ("codec", "wrong"), [(JSON, {1}), (JSON, float("nan")), (TEXT, 3), (TEXT, "\udcff")]
)
def test_unencodable_object_is_rejected(codec, wrong):
    with pytest.raises(BadRequest):
        encode_with(wrong, codec)


@pytest.mark.parametrize(
    ("codec", "value"),
    [
        (JSON, Value(body=b"{")),
        (JSON, Value(body=b"[" * 100_000)),
        (TEXT, Value(body=b"\xff")),
        (TEXT, Value(body=b"a", content_type="text/plain; charset=none")),
    ],
    ids=["cut", "deep", "bytes", "charset"],
)
def test_undecodable_error_includes_value(codec, value):
    with pytest.raises(Undecodable) as failed:
        decode_with(value, codec)
    assert failed.value.value == value


async def test_resolver_and_update_receive_decoded_objects():
    part = b"\r\n--x\r\nContent-Type: application/json\r\n\r\n"
    both = shows(part + b"3" + part + b"5\r\n--x--\r\n", 300, "multipart/mixed; boundary=x")
    async with node(both, says(200, b'{"props":{"allow_mult":true}}'), STORED) as one:
        async with Client([one.url]) as client:
            scores = client.bucket("b", codec=JSON, resolve=max)
            assert await scores.update("k", lambda best: {"best": best}) == {"best": 5}
        assert one.bodies[-1] == b'{"best":5}'
        assert one.requests[-1].content_type == "application/json"


def test_json_codec_keeps_the_order_of_an_ordered_dict():
    recent = OrderedDict(a=1, b=2)
    recent.move_to_end("a")
    assert encode_with([recent], JSON).body == b'[{"b":2,"a":1}]'
