"""Dataclasses, msgspec structs and pydantic models as codecs."""

import json
import pickle
from dataclasses import dataclass, field

import msgspec
import pydantic
import pytest

from dynamo import BadRequest, Client, Undecodable, UsageWarning, Value
from dynamo.client.codecs import codec_for, decode_with, encode_with
from dynamo.client.inheritance import Inheritance
from tests.unit.client.scripted import STORED, node, says, shows


@dataclass(frozen=True)
class Line:
    price: int


@dataclass
class DataclassOrder:
    item: str
    lines: list[Line] = field(default_factory=list)
    extras: dict[str, Line] = field(default_factory=dict)


class StructOrder(msgspec.Struct):
    item: str
    lines: list[Line] = msgspec.field(default_factory=list)
    extras: dict[str, Line] = msgspec.field(default_factory=dict)


class PydanticOrder(pydantic.BaseModel):
    item: str
    lines: list[Line] = []
    extras: dict[str, Line] = {}


for_each_library = pytest.mark.parametrize("model", [DataclassOrder, StructOrder, PydanticOrder])


def updated(model, change, *documents):
    """The document that `update` writes, if `change` modifies the first sibling in place."""
    codec, siblings = codec_for(model), [Value(body=json.dumps(one).encode()) for one in documents]
    instance = decode_with(siblings[0], codec)
    inheritance = Inheritance(siblings, instance, codec)
    change(instance)
    return json.loads(inheritance.encode(instance).body)


@for_each_library
def test_instances_are_stored_as_json(model):
    codec, order = pickle.loads(pickle.dumps(codec_for(model))), model(item="é", lines=[Line(1)])
    value = encode_with(order, codec)
    assert value.content_type == "application/json"
    assert json.loads(value.body) == {"item": "é", "lines": [{"price": 1}], "extras": {}}
    assert decode_with(value, codec) == order


@for_each_library
@pytest.mark.parametrize(
    ("body", "wrong_field"),
    [
        (b"{}", "item"),
        (b'{"item": "a", "lines": [{"price": "x"}]}', "lines[0].price"),
        (b'{"item": "a", "lines": [{}]}', "lines[0].price"),
        (b"[]", None),
        (b"{", None),
    ],
)
async def test_mismatching_value_names_its_key_and_field(model, body, wrong_field):
    async with node(shows(body)) as one, Client(one.url) as client:
        found = await client.bucket("b", codec=model).get("k1")
    with pytest.raises(Undecodable, match="'k1'") as failed:
        _ = found.value
    assert (failed.value.key, failed.value.field) == ("k1", wrong_field)
    assert (wrong_field or "") in str(failed.value)


async def test_bulk_read_names_the_mismatching_key():
    result = {"key": "k1", "status": 200, "values": [{"value": "{}"}]}
    page = says(200, json.dumps({"failed": 0, "results": [result]}).encode())
    async with node(page) as one, Client(one.url) as client:
        [found] = await client.bucket("b", codec=StructOrder).get_many(["k1"])
    with pytest.raises(Undecodable, match=r"'k1'.*'item'"):
        _ = found.value


@for_each_library
@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_unreadable_instance_or_other_type_is_not_written(model):
    order = model(item="a")
    order.item = 7
    for wrong in (order, {"item": "a"}):
        with pytest.raises(BadRequest):
            encode_with(wrong, codec_for(model))


def test_unsupported_class_is_rejected():
    @dataclass
    class Unresolved:
        part: "Missing"  # noqa: F821

    for model in (dict, Unresolved):
        with pytest.raises(BadRequest, match=model.__name__):
            codec_for(model)


def test_lossy_pydantic_field_causes_a_warning():
    class Login(pydantic.BaseModel):
        token: pydantic.SecretStr

    with pytest.warns(UsageWarning, match="'token'"):
        encode_with(Login(token="abc"), codec_for(Login))


@for_each_library
async def test_update_preserves_undeclared_fields_exactly(model):
    stored = shows(b'{"item": "a", "rate": 0.10000000000000000001}')
    async with node(stored, STORED) as one, Client(one.url) as client:
        await client.bucket("b", codec=model).update("k", lambda _: model(item="b"))
    assert one.bodies[1] == b'{"item":"b","lines":[],"extras":{},"rate":0.10000000000000000001}'


@for_each_library
def test_nested_undeclared_fields_follow_their_objects(model):
    def change(order):
        order.lines[:] = [Line(3), Line(2), Line(1)]
        order.extras = {"kept": Line(9)}

    first, second = {"price": 1, "tax": 5}, {"price": 2, "tax": 6}
    stored = {"item": "a", "lines": [first, second], "extras": {"kept": first, "gone": second}}
    assert updated(model, change, stored) == {
        "item": "a",
        "lines": [{"price": 3}, second, first],
        "extras": {"kept": {"price": 9, "tax": 5}},
    }
    assert updated(model, lambda order: order.lines.pop(0), stored)["lines"] == [second]


def test_update_fails_if_it_modifies_a_list_item_with_undeclared_fields():
    def change(order):
        order.lines[0] = Line(2)

    with pytest.raises(BadRequest, match=r"lines\[0\].tax"):
        updated(StructOrder, change, {"item": "a", "lines": [{"price": 1, "tax": 5}]})


def test_undeclared_fields_of_siblings_are_merged_unless_they_conflict():
    siblings = {"item": "a", "x": 1}, {"item": "a", "y": 2}
    assert updated(StructOrder, id, *siblings).items() >= {"x": 1, "y": 2}.items()
    with pytest.raises(BadRequest, match="'x'"):
        updated(StructOrder, id, *siblings, {"item": "a", "x": 3})


def test_update_fails_if_an_old_alias_would_undo_it():
    class Renamed(pydantic.BaseModel):
        new: int = pydantic.Field(validation_alias=pydantic.AliasChoices("old", "new"))

    with pytest.raises(BadRequest, match="'old'"):
        updated(Renamed, lambda instance: setattr(instance, "new", 2), {"old": 1})


def test_update_fails_if_the_class_reorders_items_with_undeclared_fields():
    @dataclass
    class Sorted:
        lines: list[Line]

        def __post_init__(self):
            self.lines.sort(key=lambda line: line.price)

    with pytest.raises(BadRequest, match="reorders"):
        updated(Sorted, id, {"lines": [{"price": 2, "tax": 5}, {"price": 1}]})


@pytest.mark.parametrize("number", [float("inf"), float("nan")])
def test_non_finite_float_is_not_stored_as_null(number):
    @dataclass
    class Reading:
        limit: float | None

    codec = codec_for(Reading)
    assert encode_with(Reading(None), codec).body == b'{"limit":null}'
    with pytest.raises(BadRequest, match="NaN"):
        encode_with(Reading(number), codec)


def test_stored_computed_field_is_recomputed():
    class Basket(pydantic.BaseModel):
        count: int

        @pydantic.computed_field
        def total(self) -> int:
            return self.count * 10

    stored = {"count": 1, "total": 10, "note": "gift"}
    written = updated(Basket, lambda basket: setattr(basket, "count", 2), stored)
    assert written == {"count": 2, "total": 20, "note": "gift"}
