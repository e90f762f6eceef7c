"""Dataclasses can have fields of the standard library's paths and collections."""

from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, make_dataclass
from datetime import date, time
from pathlib import Path, PurePosixPath
from zoneinfo import ZoneInfo

import pytest

from dynamo import BadRequest, Found, Undecodable, Value
from dynamo.client.codecs import codec_for, decode_with, encode_with
from dynamo.client.inheritance import Inheritance


@dataclass
class Visit:
    day: date


def model_of(declared):
    model = make_dataclass("Holder", [("field", declared)])
    return model, codec_for(model)


def reordered():
    recent = OrderedDict({1: "a", 2: "b"})
    recent.move_to_end(1)
    return recent


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (Path, Path("/tmp/é")),
        (list[PurePosixPath], [PurePosixPath("a/b")]),
        (deque, deque([1, "a"])),
        (deque[Visit] | None, deque([Visit(date(2020, 1, 2))])),
        (OrderedDict[int, str], reordered()),
        (deque[OrderedDict[int, str]], deque([reordered()])),
        (defaultdict[str, list[Path]], defaultdict(list, a=[Path("b")])),
        (defaultdict[int, int], defaultdict(int, {1: 2})),
        (Counter[str], Counter("aab")),
    ],
    ids=str,
)
def test_field_is_read_back_unchanged(declared, value):
    model, codec = model_of(declared)
    assert repr(decode_with(encode_with(model(value), codec), codec).field) == repr(value)


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (deque[int], deque([1], maxlen=3)),
        (defaultdict[str, int], defaultdict(lambda: 5)),
        (deque[time], deque([time(1, tzinfo=ZoneInfo("Europe/Oslo"))])),
        (deque[int], deque(["a"])),
        (str, Path("a")),
    ],
    ids=["maxlen", "factory", "zone", "item", "path as text"],
)
def test_field_that_would_change_is_refused(declared, value):
    model, codec = model_of(declared)
    with pytest.raises(BadRequest, match="field"):
        encode_with(model(value), codec)


@pytest.mark.parametrize("declared", [Path, deque[int], OrderedDict[str, int]], ids=str)
def test_stored_value_of_another_type_is_undecodable(declared):
    with pytest.raises(Undecodable):
        decode_with(Value(body=b'{"field":1}'), model_of(declared)[1])


def test_update_keeps_the_new_order_and_the_stored_digits():
    _, codec = model_of(OrderedDict[str, float])
    stored = Value(body=b'{"field":{"a":1.10,"b":2.0},"x":1}', content_type="application/json")
    update = Inheritance(Found(siblings=(stored,), context=None, codec=codec))
    update.current.field.move_to_end("a")
    assert update.encode(update.current).body == b'{"field":{"b":2.0,"a":1.10},"x":1}'


def test_class_can_restore_a_maxlen_itself():
    @dataclass
    class History:
        latest: deque[int]

        def __post_init__(self):
            self.latest = deque(self.latest, maxlen=2)

    codec = codec_for(History)
    assert decode_with(encode_with(History(deque([1, 2, 3])), codec), codec).latest.maxlen == 2
