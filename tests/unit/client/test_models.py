"""Dataclasses, msgspec structs and pydantic models as codecs."""

import cProfile
import enum
import itertools
import json
import pickle
import warnings
from collections import deque
from dataclasses import dataclass, field
from datetime import UTC, time, tzinfo
from typing import Annotated, Any, Generic, TypeVar
from uuid import UUID

import msgspec
import pydantic
import pytest

from dynamo import BadRequest, Client, Found, Undecodable, UsageWarning, Value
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


def updated(model, change, *documents, resolve=lambda siblings: siblings[0]):
    """The document that `update` writes, if `change` modifies the first sibling in place."""
    siblings = tuple(Value(body=json.dumps(one).encode()) for one in documents)
    found = Found(siblings=siblings, context=None, codec=codec_for(model), resolve=resolve)
    inheritance = Inheritance(found)
    change(inheritance.current)
    return json.loads(inheritance.encode(inheritance.current).body)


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
async def test_validation_error_names_key_and_field(model, body, wrong_field):
    async with node(shows(body)) as one, Client(one.url) as client:
        found = await client.bucket("b", codec=model).get("k1")
    with pytest.raises(Undecodable, match="'k1'") as failed:
        _ = found.value
    assert (failed.value.key, failed.value.field) == ("k1", wrong_field)
    assert (wrong_field or "") in str(failed.value)


async def test_bulk_read_validation_error_names_key():
    result = {"key": "k1", "status": 200, "values": [{"value": "{}"}]}
    page = says(200, json.dumps({"failed": 0, "results": [result]}).encode())
    async with node(page) as one, Client(one.url) as client:
        [found] = await client.bucket("b", codec=StructOrder).get_many(["k1"])
    with pytest.raises(Undecodable, match=r"'k1'.*'item'"):
        _ = found.value


@for_each_library
@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_write_rejects_invalid_instance_or_wrong_type(model):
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


@pytest.mark.parametrize("secret", [pydantic.SecretStr, pydantic.SecretBytes])
def test_lossy_pydantic_field_is_rejected(secret):
    class Login(pydantic.BaseModel):
        token: secret

    with pytest.raises(BadRequest, match="'token'"):
        encode_with(Login(token="abc"), codec_for(Login))


@for_each_library
async def test_update_preserves_undeclared_fields_exactly(model):
    stored = shows(b'{"item": "a", "rate": 0.10000000000000000001}')
    async with node(stored, STORED) as one, Client(one.url) as client:
        await client.bucket("b", codec=model).update("k", lambda _: model(item="b"))
    assert one.bodies[1] == b'{"item":"b","lines":[],"extras":{},"rate":0.10000000000000000001}'


@for_each_library
def test_undeclared_fields_stay_with_nested_objects_when_reordered(model):
    def change(order):
        order.lines[:] = [Line(3), Line(2), Line(1)]
        order.extras = {"kept": Line(1), "new": Line(9)}

    first, second = {"price": 1, "tax": 5}, {"price": 2, "tax": 6}
    stored = {"item": "a", "lines": [first, second], "extras": {"kept": first, "gone": second}}
    assert updated(model, change, stored) == {
        "item": "a",
        "lines": [{"price": 3}, second, first],
        "extras": {"kept": first, "new": {"price": 9}},
    }
    assert updated(model, lambda order: order.lines.pop(0), stored)["lines"] == [second]


def test_update_fails_if_it_modifies_a_list_item_with_undeclared_fields():
    def change(order):
        order.lines[0] = Line(2)

    with pytest.raises(BadRequest, match=r"lines\[0\].tax"):
        updated(StructOrder, change, {"item": "a", "lines": [{"price": 1, "tax": 5}]})
    with_twins = {"item": "a", "lines": [{"price": 1, "tax": 5}] * 2}
    with pytest.raises(BadRequest, match="modified"):
        updated(StructOrder, change, with_twins, with_twins)


def test_undeclared_fields_of_siblings_are_merged_unless_they_conflict():
    siblings = {"item": "a", "x": 1}, {"item": "a", "y": 2}
    assert updated(StructOrder, id, *siblings).items() >= {"x": 1, "y": 2}.items()
    with pytest.raises(BadRequest, match="'x'"):
        updated(StructOrder, id, *siblings, {"item": "a", "x": 3})


def test_update_changes_every_stored_spelling_of_a_field():
    class Renamed(pydantic.BaseModel):
        new: int = pydantic.Field(validation_alias=pydantic.AliasChoices("old", "new"))

    for stored in {"old": 1}, {"old": 1, "new": 1}, {"old": 1, "new": 2}:
        assert updated(Renamed, lambda one: setattr(one, "new", 2), stored) == {"old": 2, "new": 2}


def test_undeclared_fields_follow_items_that_the_class_reorders():
    @dataclass
    class Sorted:
        lines: list[Line]

        def __post_init__(self):
            self.lines.sort(key=lambda line: line.price)

    lines = [{"price": 2, "tax": 5}, {"price": 1}]
    with pytest.warns(UsageWarning, match="rewrite=True"):
        assert updated(Sorted, id, {"lines": lines}) == {"lines": lines}
    assert updated(Sorted, lambda one: one.lines.pop(0), {"lines": lines}) == {"lines": lines[:1]}
    with pytest.warns(UsageWarning, match="lines"):
        written = updated(Sorted, lambda one: one.lines.append(Line(0)), {"lines": lines})
    assert written == {"lines": [{"price": 0}, *reversed(lines)]}


@pytest.mark.parametrize("number", [float("inf"), float("nan")])
@pytest.mark.parametrize("compare", [True, False])
def test_non_finite_float_is_not_stored_as_null(number, compare):
    @dataclass
    class Reading:
        limit: float | None = field(compare=compare)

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


@for_each_library
def test_bytes_are_rejected_with_suggestion_to_use_value_class(model):
    with pytest.raises(BadRequest, match=r"Value\(body="):
        encode_with(b'{"item": "a"}', codec_for(model))


@for_each_library
def test_update_fails_if_it_replaces_a_nested_object_with_undeclared_fields(model):
    stored = {"item": "a", "extras": {"gift": {"price": 1, "tax": 5}}}
    with pytest.raises(BadRequest, match=r"extras\.gift\.tax"):
        updated(model, lambda order: order.extras.update(gift=Line(9)), stored)


@dataclass
class DataclassCustomer:
    name: str


class StructCustomer(msgspec.Struct, rename={"name": "fullName"}):
    name: str


class StructInvoice(msgspec.Struct, rename="camel"):
    billed_to: StructCustomer


class PydanticInvoice(pydantic.BaseModel):
    billed_to: DataclassCustomer = pydantic.Field(alias="billedTo")


@dataclass
class DataclassInvoice:
    billed_to: DataclassCustomer


@pytest.mark.parametrize(
    ("model", "outer", "inner"),
    [
        (DataclassInvoice, "billed_to", "name"),
        (StructInvoice, "billedTo", "fullName"),
        (PydanticInvoice, "billedTo", "name"),
    ],
)
def test_nested_object_modified_in_place_keeps_undeclared_fields(model, outer, inner):
    stored = {outer: {inner: "Ann", "vip": True}}
    written = updated(model, lambda invoice: setattr(invoice.billed_to, "name", "Anne"), stored)
    assert written == {outer: {inner: "Anne", "vip": True}}


@pytest.mark.parametrize("base", [msgspec.Struct, pydantic.BaseModel])
def test_duplicates_in_a_stored_set_are_not_undeclared_fields(base):
    class Post(base):
        tags: set[str]
        lines: frozenset[Line]

    line = {"price": 1, "tax": 5}
    stored = {"tags": ["a", "a"], "lines": [line, line]}
    with pytest.warns(UsageWarning, match="rewrite=True"):
        assert updated(Post, id, stored) == stored

    def add(post):
        post.lines |= {Line(2)}

    assert line in updated(Post, add, stored)["lines"]
    with pytest.raises(BadRequest, match="lines"):
        updated(Post, add, {"tags": [], "lines": [{"price": 1}, line]})


def test_array_like_struct_keeps_undeclared_trailing_items():
    class Point(msgspec.Struct, array_like=True):
        x: int

    assert updated(Point, lambda point: setattr(point, "x", 2), [1, 1]) == [2, 1]


@pytest.mark.parametrize("siblings", [1, 2])
def test_generated_default_does_not_make_a_list_item_look_modified(siblings):
    @dataclass
    class Item:
        serial: int = field(default_factory=itertools.count().__next__)

    @dataclass
    class Box:
        items: list[Item]

    [item] = updated(Box, id, *[{"items": [{"tax": 5}]}] * siblings)["items"]
    assert item.keys() == {"serial", "tax"}


@pytest.mark.parametrize(("name", "stored"), [("token", "old"), ("token", ""), ("apiKey", "old")])
def test_stored_excluded_field_is_kept_but_cannot_be_changed(name, stored):
    class Account(pydantic.BaseModel):
        token: str = pydantic.Field(
            "", exclude=True, validation_alias=pydantic.AliasChoices("token", "apiKey")
        )

    assert updated(Account, id, {name: stored}) == {name: stored}
    with pytest.raises(BadRequest, match=f"'{name}'.*exclude"):
        updated(Account, lambda account: setattr(account, "token", "new"), {name: stored})


@for_each_library
def test_container_of_models_is_a_codec(model):
    codec = pickle.loads(pickle.dumps(codec_for(list[model])))
    assert decode_with(encode_with([model(item="a")], codec), codec) == [model(item="a")]
    stored = [{"item": "a", "x": 1}]
    [written] = updated(list[model], lambda orders: setattr(orders[0], "item", "b"), stored)
    assert written.items() >= {"item": "b", "x": 1}.items()


Content = TypeVar("Content")


@dataclass
class Page(Generic[Content]):
    first: Content


@for_each_library
def test_generic_dataclass_is_a_codec(model):
    codec, page = codec_for(Page[model]), Page(model(item="a"))
    assert decode_with(encode_with(page, codec), codec) == page


@pytest.mark.filterwarnings("ignore:.*Pydantic V1")
def test_pydantic_v1_model_is_rejected_by_name():
    from pydantic import v1

    with pytest.raises(BadRequest, match="v1"):
        codec_for(v1.create_model("Old"))


async def test_drop_undeclared_removes_undeclared_fields():
    stored = shows(b'{"item": "a", "x": 1, "lines": [{"price": 1, "tax": 5}]}')
    async with node(stored, stored, STORED) as one, Client(one.url) as client:
        orders, order = client.bucket("b", codec=StructOrder), StructOrder("a", [Line(2)])
        with pytest.raises(BadRequest, match="drop_undeclared=True"):
            await orders.update("k", lambda _: order)
        await orders.update("k", lambda _: order, drop_undeclared=True)
    assert one.bodies[2] == msgspec.json.encode(order)


async def test_rewrite_stores_exactly_the_returned_instance():
    async with node(shows(b'{"price": "1", "tax": 5}'), STORED) as one, Client(one.url) as client:
        lines = client.bucket("b", codec=pydantic.create_model("Line", price=(int, ...)))
        await lines.update("k", lambda line: line, rewrite=True)
    assert one.bodies[1] == b'{"price":1}'


def test_update_does_not_mix_the_formats_of_a_migrating_class():
    @dataclass
    class Price:
        unit: str
        amount: int

        def __post_init__(self):
            if self.unit == "dollars":
                self.unit, self.amount = "cents", self.amount * 100

    stored = {"unit": "dollars", "amount": 5, "x": 1}
    with pytest.warns(UsageWarning, match="rewrite=True"):
        assert updated(Price, id, stored) == stored
    with pytest.raises(BadRequest, match=r"'unit'.*rewrite=True"):
        updated(Price, lambda price: setattr(price, "amount", 501), stored)


def test_update_stores_the_validated_form():
    @dataclass
    class History:
        pages: list[int]

        def __post_init__(self):
            self.pages = self.pages[-2:]

    with pytest.warns(UsageWarning, match="'pages'"):
        written = updated(History, lambda one: one.pages.append(4), {"pages": [2, 3], "x": 1})
    assert written == {"pages": [3, 4], "x": 1}
    with pytest.raises(UsageWarning, match="'pages'"):  # warnings are errors in this suite
        updated(History, lambda one: one.pages.append(4), {"pages": [2, 3], "x": 1})
    with pytest.raises(BadRequest, match=r"'pages'.*discards"):
        updated(History, lambda one: one.pages.reverse(), {"pages": [1, 2, 3]})


@for_each_library
def test_update_fails_if_it_moves_an_object_with_undeclared_fields(model):
    def move(order):
        order.extras["gift"] = order.lines.pop()

    with pytest.raises(BadRequest, match=r"lines\[0\].tax.*moved"):
        updated(model, move, {"item": "a", "lines": [{"price": 1, "tax": 5}]})
    written = updated(model, move, {"item": "a", "lines": [{"price": 1}], "x": 1})
    assert written == {"item": "a", "lines": [], "extras": {"gift": {"price": 1}}, "x": 1}


def test_field_that_every_read_sets_anew_is_stored():
    @dataclass
    class Stamped:
        read_at: int

        def __post_init__(self):
            self.read_at = next(clock)

    clock = itertools.count()
    with pytest.warns(UsageWarning, match="'read_at'"):
        encode_with(Stamped(0), codec_for(Stamped))


def test_update_never_stores_a_masked_secret():
    class Login(pydantic.BaseModel):
        token: pydantic.SecretStr = pydantic.SecretStr("default")

    assert updated(Login, id, {}) == {}
    assert updated(Login, id, {"token": "a"}, {"token": "b"}) == {"token": "a"}
    with pytest.raises(BadRequest, match="'token'"):
        updated(Login, lambda one: setattr(one, "token", pydantic.SecretStr("b")), {"token": "a"})


def test_union_member_that_is_read_as_another_class_is_rejected():
    charge, refund = (pydantic.create_model(name, cents=(int, 0)) for name in ("Charge", "Refund"))
    entry = pydantic.create_model("Entry", payment=(charge | refund, ...))
    with pytest.raises(BadRequest, match=r"'payment'.*Charge instead of Refund"):
        encode_with(entry(payment=refund()), codec_for(entry))


@pytest.mark.parametrize(
    ("kind", "content"),
    [
        (deque[Any], [{1, 2}]),
        (Annotated[str, pydantic.PlainSerializer(lambda text: text.lower())], "Ann"),
        (Annotated[list[int], pydantic.PlainSerializer(lambda items: items[:1])], [1, 2]),
        (Annotated[dict[str, int], pydantic.PlainSerializer(lambda _: {})], {"a": 0}),
        (Annotated[list[str], pydantic.PlainSerializer(sorted)], ["b", "a"]),
        (Annotated[float, pydantic.PlainSerializer(lambda number: round(number, 1))], 0.123),
        (Annotated[str | None, pydantic.PlainSerializer(lambda text: text or "")], None),
        (Annotated[int, pydantic.AfterValidator(lambda number: number * 100)], 1),
    ],
)
def test_field_that_would_be_read_back_differently_is_rejected(kind, content):
    model = pydantic.create_model("Model", part=(kind, ...))
    with pytest.raises(BadRequest, match="'part"):
        encode_with(model(part=content), codec_for(model))


def test_dict_key_keeps_its_stored_spelling():
    stored = {"AAAAAAAA-0000-0000-0000-000000000000": {"price": 1, "tax": 5}}
    assert updated(dict[UUID, Line], id, stored) == stored
    assert updated(dict[UUID, Line], dict.clear, stored) == {}


def test_validated_form_is_not_stored_if_it_would_lose_undeclared_fields():
    @dataclass
    class Customer:
        name: str

        def __post_init__(self):
            self.name = self.name.lower()

    def rename(customers):
        customers[0].name, customers[1].name = "C", "D"

    with pytest.warns(UsageWarning, match="name"):
        written = updated(list[Customer], rename, [{"name": "a", "x": 1}, {"name": "b", "x": 2}])
    assert written == [{"name": "C", "x": 1}, {"name": "D", "x": 2}]


def test_converted_dict_key_is_not_duplicated():
    stored = {UUID(int=1).hex: 1, str(UUID(int=2)): 2}
    written = updated(dict[UUID, int], lambda counts: counts.update({UUID(int=1): 3}), stored)
    assert written == stored | {UUID(int=1).hex: 3}


def test_error_about_converted_dict_keys_does_not_blame_the_type():
    with pytest.raises(BadRequest, match="different contents"):
        encode_with(Page({1: 2}), codec_for(Page[Any]))


def test_update_removes_only_the_old_name_that_a_validator_reads():
    class User(pydantic.BaseModel):
        name: str

        @pydantic.model_validator(mode="before")
        @classmethod
        def migrate(cls, data):
            return {"name": data["login"]} if "login" in data else data

    others = {f"x{number}": number for number in range(200)}
    with pytest.warns(UsageWarning, match="'login'"):
        written = updated(User, lambda user: setattr(user, "name", "b"), {"login": "a"} | others)
    assert written == {"name": "b"} | others


def test_class_that_forbids_extra_fields_can_update_an_alias():
    class Address(pydantic.BaseModel, populate_by_name=True, extra="forbid"):
        zip_code: str = pydantic.Field(alias="zipCode")

    with warnings.catch_warnings(action="ignore", category=UsageWarning):
        written = updated(Address, lambda one: setattr(one, "zip_code", "b"), {"zip_code": "a"})
    assert set(written.values()) == {"b"}


def test_default_that_a_serializer_would_change_is_not_stored():
    class Card(pydantic.BaseModel):
        pin: Annotated[str, pydantic.PlainSerializer(lambda _: "hidden")] = "0000"

    assert updated(Card, id, {}) == {}


class Status(enum.Enum):
    UNKNOWN = "unknown"

    @classmethod
    def _missing_(cls, _value):
        return cls.UNKNOWN


def test_untouched_field_keeps_the_json_of_the_sibling_that_supplied_it():
    model, first, second = dict[str, Status], {"tea": "refunded"}, {"jam": "disputed"}
    for union in lambda both: both[0] | both[1], lambda both: both[0].update(both[1]) or both[0]:
        assert updated(model, id, first, second, resolve=union) == first | second
    assert updated(model, id, {"tea": "unknown"}, first) == {"tea": "unknown"}


def test_update_fails_if_either_sibling_could_have_supplied_a_field():
    with pytest.raises(BadRequest, match="cannot preserve"):
        updated(list[Status], id, ["refunded"], ["disputed"], resolve=lambda xs: xs[0] + xs[1])


def test_merge_work_is_linear_in_the_number_of_distinct_keys():
    def calls(size):
        stored = [{f"id{number}": 1} for number in range(size)]
        with cProfile.Profile() as profile:
            updated(list[dict[str, float]], list.pop, stored)
        return sum(entry.callcount for entry in profile.getstats())

    assert calls(400) < 5 * calls(100)


class NamedZone(tzinfo):
    """Like a `ZoneInfo`, it has no offset without a date."""

    def utcoffset(self, _moment):
        return None


@pytest.mark.parametrize("base", [msgspec.Struct, pydantic.BaseModel])
def test_time_that_loses_its_zone_is_rejected(base):
    class Shop(base):
        opens: list[time]

    encode_with(Shop(opens=[time(9), time(9, tzinfo=UTC)]), codec_for(Shop))
    zoned = time(9, tzinfo=NamedZone())
    with pytest.raises(BadRequest, match=r"opens.*zone"):
        encode_with(Shop(opens=[zoned]), codec_for(Shop))
    with pytest.raises(BadRequest, match=r"opens.*zone"):
        updated(Shop, lambda shop: shop.opens.append(zoned), {"opens": [], "x": 1})


def test_subclass_in_a_set_is_stored_with_its_fields():
    @dataclass(frozen=True)
    class TaxedLine(Line):
        tax: int

    with pytest.warns(UsageWarning):
        value = encode_with({TaxedLine(1, 5)}, codec_for(set[Line]))
    assert json.loads(value.body) == [{"price": 1, "tax": 5}]


def test_rewrite_stores_the_defaults_of_dataclasses():
    @dataclass(frozen=True)
    class Item:
        count: int
        unit: str = "kg"

    stored = Value(body=b'[{"count":1}]')
    found = Found(siblings=(stored,), context=None, codec=codec_for(list[Item]))
    inheritance = Inheritance(found, rewrite=True)
    assert inheritance.encode(inheritance.current).body == b'[{"count":1,"unit":"kg"}]'


def test_colliding_dict_keys_are_rejected():
    with pytest.raises(BadRequest, match="lose"):
        updated(dict[Any, int], lambda counts: counts.update({1: 1}), {"1": 5})


def test_field_that_its_class_cannot_read_back_is_rejected():
    class User(pydantic.BaseModel):
        city: str = pydantic.Field("", validation_alias=pydantic.AliasPath("address", "city"))

    for stored in {}, {"address": {"city": "Oslo", "zip": 1}}:
        with pytest.raises(BadRequest, match="'city'"):
            updated(User, lambda user: setattr(user, "city", "Rome"), stored)


def test_secret_with_a_custom_mask_is_rejected():
    class Login(pydantic.BaseModel):
        token: Annotated[pydantic.SecretStr, pydantic.PlainSerializer(lambda _: "[hidden]")]

    with pytest.raises(BadRequest, match="'token'"):
        encode_with(Login(token="abc"), codec_for(Login))


@pytest.mark.parametrize(
    "stored", [{"profile": {"login": "a", "photo": "a.png"}}, {"login": "a", "nickname": "a"}]
)
def test_update_does_not_remove_other_data_with_an_old_name(stored):
    class User(pydantic.BaseModel):
        name: str

        @pydantic.model_validator(mode="before")
        @classmethod
        def migrate(cls, data):
            return {"name": data.get("profile", data).get("login") or data["name"]}

    with pytest.raises(BadRequest, match="cannot preserve"):
        updated(User, lambda user: setattr(user, "name", "b"), stored)


@pytest.mark.parametrize("error", [ValueError, RuntimeError])
def test_field_whose_comparison_raises_is_stored(error):
    class Array:
        def __init__(self, items):
            self.items = items

        def __eq__(self, _other):
            raise error("the truth value is ambiguous")

    class Embedding(pydantic.BaseModel, arbitrary_types_allowed=True):
        vector: Annotated[
            Array,
            pydantic.BeforeValidator(lambda items: Array(items)),
            pydantic.PlainSerializer(lambda array: list(array.items)),
        ]

    assert encode_with(Embedding(vector=[1, 2]), codec_for(Embedding)).body == b'{"vector":[1,2]}'
    stored = {"vector": [1], "other": 1}
    result = updated(Embedding, lambda model: setattr(model, "vector", Array([2, 3])), stored)
    assert result == {"vector": [2, 3], "other": 1}
