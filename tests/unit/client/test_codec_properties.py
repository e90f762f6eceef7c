"""Seeded property tests of each codec.

A value is read back equal or refused, a value that satisfies its declared type is not refused, and
an update leaves the stored text of the numbers that it did not change.
"""

import copy
import dataclasses
import json
import math
from collections import OrderedDict, defaultdict, deque, namedtuple
from collections.abc import Collection, Mapping, MutableSequence, Sequence, Set
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from http import HTTPStatus
from random import Random
from types import MappingProxyType
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from dynamo import JSON, TEXT, BadRequest, Found, Value
from dynamo.client.codecs import NO_CODEC, codec_for, decode_with, encode_with
from dynamo.client.inheritance import Inheritance

LIBRARIES = ["dataclass", "struct", "pydantic"]
SEEDS = range(150)

Point = namedtuple("Point", "x y")
Colour = Enum("Colour", ["RED"])


class Name(str):
    __slots__ = ()


class Price(float):
    pass


def define(library, **types):
    if library == "pydantic":
        return pydantic.create_model("Model", **{name: (kind, ...) for name, kind in types.items()})
    make = msgspec.defstruct if library == "struct" else dataclasses.make_dataclass
    return make("Model", list(types.items()))


def contents(part):
    """What must survive: items, instants and classes, but not the kind of a sequence."""
    if isinstance(part, datetime) and part.tzinfo:
        return part.timestamp()
    if isinstance(part, Mapping):
        return {contents(key): contents(item) for key, item in part.items()}
    if isinstance(part, Set):
        return frozenset(map(contents, part))
    if isinstance(part, list | tuple | deque | range):
        return tuple(map(contents, part))
    if type(part).__name__ == "Model":
        return "Model", contents(part.field)
    return part


# -- read back equal, or refused -----------------------------------------------------------------

PLAIN = [None, True, 0, -7, 2**80, 0.1, -0.0, 1e300, "", "é🍎", '"7":', "\x00\\"]
HAZARDS = [
    *(math.nan, math.inf, b"x", "\udcff", "\ud83c\udf4e", Decimal("1.10"), UUID(int=1), {1}),
    *(date(2020, 1, 2), Colour.RED, HTTPStatus.OK, Name("a"), Price(2.5), {1: 2}, {None: 1}),
    *(Point(1, 2), OrderedDict(a=1), object(), 1j, range(2), deque([1])),
]


def any_value(random, leaves, depth=3):
    kind = random.choice([None, None, list, tuple, dict]) if depth else None
    if kind is None:
        return random.choice(leaves)
    items = [any_value(random, leaves, depth - 1) for _ in range(random.randrange(3))]
    return dict(zip(["a", "7"], items, strict=False)) if kind is dict else kind(items)


@pytest.mark.parametrize("name", ["bytes", "text", "json", *LIBRARIES])
def test_value_is_read_back_equal_or_refused(name):
    model = define(name, field=Any) if name in LIBRARIES else None
    codec = codec_for(model or {"bytes": NO_CODEC, "text": TEXT, "json": JSON}[name])
    refusals = []
    for seed in range(4 * len(SEEDS)):
        data = any_value(Random(seed), PLAIN + HAZARDS)
        written = model(field=data) if model else data
        try:
            read = decode_with(encode_with(written, codec), codec)
        except BadRequest:
            refusals.append(seed)
        else:
            assert contents(read.body if name == "bytes" else read) == contents(written), seed
    assert 0 < len(refusals) < 4 * len(SEEDS)


# -- not refused ---------------------------------------------------------------------------------


def test_json_codec_accepts_every_json_value():
    for seed in SEEDS:
        data = any_value(Random(seed), [*PLAIN, "\udcff", HTTPStatus.OK, Name("a"), Price(2.5)])
        assert contents(decode_with(encode_with(data, JSON), JSON)) == contents(data), seed


def near_a_clock_change(random):
    zone, change = random.choice(
        [
            ("Europe/Oslo", datetime(2026, 10, 25, 1, tzinfo=UTC)),
            ("America/New_York", datetime(2026, 3, 8, 7, tzinfo=UTC)),
            ("Australia/Lord_Howe", datetime(2026, 4, 4, 15, tzinfo=UTC)),
        ]
    )
    moment = change + timedelta(minutes=random.randrange(-70, 70))
    return random.choice([moment.astimezone(ZoneInfo(zone)), moment.replace(tzinfo=ZoneInfo(zone))])


SCALARS = {
    int: lambda random: random.choice([0, -1, 2**62, HTTPStatus.OK]),
    float: lambda random: random.choice([0.1, 3, Price(2.5)]),
    str: lambda random: random.choice(["", "é", Name("a")]),
    Decimal: lambda random: Decimal(random.choice(["1.10", "12345678901234567.89"])),
    datetime: near_a_clock_change,
}
SEQUENCES = {
    list: [list],
    Sequence: [list, tuple, deque],
    MutableSequence: [list, deque],
    Collection: [list, tuple],
}
MAPPINGS = {
    dict: [dict, OrderedDict, lambda items: defaultdict(list, items)],
    Mapping: [dict, OrderedDict, MappingProxyType],
}


def typed_values(random, library, depth=3):
    """Return a random type, and a function that makes values of it."""
    scalar, make_scalar = random.choice(list(SCALARS.items()))
    shape = random.choice(["sequence", "mapping", "set", "optional", "model"]) if depth else None
    if shape is None:
        return scalar, lambda: make_scalar(random)
    if shape == "set":
        declared, kind = random.choice([(set, set), (frozenset, frozenset), (Set, frozenset)])
        return declared[scalar], lambda: kind([make_scalar(random)])
    inner, make = typed_values(random, library, random.randrange(depth))
    if shape == "sequence":
        # pydantic has no schema for `Collection`.
        declared = random.choice(list(SEQUENCES)[: 3 if library == "pydantic" else 4])
        kind = random.choice(SEQUENCES[declared])
        return declared[inner], lambda: kind(make() for _ in range(random.randrange(3)))
    if shape == "mapping":
        declared = random.choice(list(MAPPINGS))
        kind = random.choice(MAPPINGS[declared])
        key = random.choice([str, datetime])
        return declared[key, inner], lambda: kind({SCALARS[key](random): make()})
    if shape == "optional":
        return inner | None, lambda: random.choice([None, make()])
    model = define(library, field=inner)
    return model, lambda: model(field=make())


@pytest.mark.parametrize("library", LIBRARIES)
def test_value_that_satisfies_its_declared_type_is_stored(library):
    for seed in SEEDS:
        declared, make = typed_values(Random(seed), library)
        model = define(library, field=declared)
        codec = codec_for(model)
        written = model(field=make())
        value = encode_with(written, codec)
        assert contents(decode_with(value, codec)) == contents(written), seed
        # Spaces make the update merge the new value into the stored JSON.
        stored = Value(body=b" " + value.body)
        update = Inheritance(Found(siblings=(stored,), context=None, codec=codec))
        assert contents(decode_with(update.encode(written), codec)) == contents(written), seed


@pytest.mark.parametrize("items", [{1}, {1: 2}.keys(), range(2), Point(1, 2), deque([1])], ids=str)
def test_declared_type_decides_whether_a_list_can_replace_a_collection(items):
    declared = define("dataclass", field=dict[str, Collection[int]] | None)
    assert json.loads(encode_with(declared({"a": items}), codec_for(declared)).body) == {
        "field": {"a": list(items)}
    }
    untyped = define("dataclass", field=dict[str, Any])
    with pytest.raises(BadRequest, match="list instead of"):
        encode_with(untyped({"a": items}), codec_for(untyped))


def test_datetime_whose_instant_would_change_is_refused():
    model = define("dataclass", field=datetime)
    with pytest.raises(BadRequest, match="field"):  # the offset has seconds, which RFC 3339 lacks
        encode_with(model(datetime(1880, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))), codec_for(model))


# -- untouched numbers ---------------------------------------------------------------------------

NUMBERS = [
    *("12345678901234567.89", "1.000000000000000001", "1.0", "1.10", "0.1", "1E3", "1e+16"),
    *("1e-07", "0.00001", "0.0001", "1e-999", "-0.0", "-0", "7", "123456789012345678901234567890"),
]


class Digits(str):
    """The text of a JSON number."""

    __slots__ = ()


def number_texts(body):
    return json.loads(body, parse_float=Digits, parse_int=Digits)


def updated(codec, change, *bodies, resolve=None):
    siblings = tuple(Value(body=body.encode()) for body in bodies)
    update = Inheritance(Found(siblings=siblings, context=None, codec=codec, resolve=resolve))
    return number_texts(update.encode(change(update.current)).body)


@pytest.mark.parametrize("name", ["json", *LIBRARIES])
def test_update_keeps_the_text_of_untouched_numbers(name):
    codec = JSON
    if name != "json":
        types = {"one": float, "many": list[float], "named": dict[str, float], "free": Any}
        codec = codec_for(define(name, count=int, text=str, **types))
    for seed in SEEDS:
        random = Random(seed)
        texts = [random.choice(NUMBERS) for _ in range(7)]
        body = (
            '{{"count":1,"text":"\\"1.50","one":{},"many":[{},{},{}],"named":{{"a":{}}},'
            '"free":[{{"a":{}}}],"undeclared":{}}}'
        ).format(*texts)
        expected = number_texts(body)
        action = random.choice(["count", "append", "entry"])
        duplicate = random.choice([lambda same: same, copy.deepcopy])

        def change(current, action=action, duplicate=duplicate):
            current = duplicate(current)
            if action == "count" and name == "json":
                current["count"] = 2
            elif action == "count":
                current.count = 2
            elif action == "append":
                (current["many"] if name == "json" else current.many).append(2.5)
            else:
                (current["named"] if name == "json" else current.named)["b"] = 1.0
            return current

        expected |= {
            "count": {"count": "2"},
            "append": {"many": [*expected["many"], "2.5"]},
            "entry": {"named": expected["named"] | {"b": "1.0"}},
        }[action]
        assert updated(codec, change, body) == expected, seed


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda old: old[::-1], ["1e999", "1.0", "1.000000000000000001"]),
        (lambda old: old[1:], ["1.0", "1e999"]),
        (lambda old: [1.0, old[0]], ["1.0", "1.000000000000000001"]),
        (lambda old: {"moved": (old[0],)}, {"moved": ["1.000000000000000001"]}),
        (lambda old: json.loads(json.dumps(old)), ["1.000000000000000001", "1.0", "1e999"]),
        (lambda old: [old[0] + 1, True, 1], ["2.0", True, "1"]),
    ],
    ids=["reversed", "shifted", "inserted", "moved", "copied", "changed"],
)
def test_json_update_keeps_digits_with_their_own_number(change, expected):
    assert updated(JSON, change, "[1.000000000000000001, 1.0, 1e999]") == expected


def test_json_update_keeps_the_digits_of_merged_siblings():
    bodies = '{"a":1.10}', '{"b":2.20}'
    merged = updated(JSON, dict, *bodies, resolve=lambda both: both[0] | both[1])
    assert merged == {"a": "1.10", "b": "2.20"}


def test_json_update_with_kept_digits_still_refuses_a_loss():
    with pytest.raises(BadRequest, match="key 1"):
        updated(JSON, lambda old: old | {1: 2}, '{"a":1.10}')


@pytest.mark.filterwarnings("error")
def test_update_that_changes_nothing_does_not_warn_about_the_order_of_a_set():
    assert updated(codec_for(set[int]), lambda same: same, "[3,1,2]") == ["3", "1", "2"]
