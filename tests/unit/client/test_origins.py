"""A put of a value that was read keeps the stored JSON that the application has not changed."""

import copy
import gc
import json
import pickle
import random
import weakref
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

import msgspec
import pydantic
import pytest

from dynamo import JSON, BadRequest, Context, Found, Value
from dynamo.client.codecs import codec_for
from dynamo.client.origins import encode_for_put
from tests.search import SEARCH, sized
from tests.support.number_texts import random_number_text


@dataclass
class Line:
    count: int


@dataclass
class Order:
    state: str
    lines: list[Line] = field(default_factory=list)


class StructOrder(msgspec.Struct):
    state: str
    lines: list[Line]


class PydanticOrder(pydantic.BaseModel):
    state: str
    lines: list[Line]


BODY = b'{"state":"new","lines":[{"count":1,"price":1.10},{"count":2,"price":2.20}],"note":"x"}'


def read(model, *bodies, resolve=None):
    siblings = tuple(Value(body=body, content_type="application/json") for body in bodies)
    return Found(siblings=siblings, context=Context(b"c"), codec=codec_for(model), resolve=resolve)


def put(model, value, context=None, *, rewrite=False):
    return encode_for_put(value, codec_for(model), context, {"rewrite": rewrite}).body


@pytest.mark.parametrize("model", [Order, StructOrder, PydanticOrder])
def test_instance_keeps_undeclared_fields_without_its_context(model):
    orders = [read(model, BODY).value for _ in range(100)]
    for order in orders:
        order.state = "paid"
        del order.lines[0]
        order.lines[0].count = 3
        assert (
            put(model, order) == b'{"state":"paid","lines":[{"count":3,"price":2.20}],"note":"x"}'
        )


def test_copy_keeps_undeclared_fields_with_its_context():
    found = read(Order, BODY)
    paid = replace(found.value, state="paid")
    assert put(Order, paid, found.context) == BODY.replace(b"new", b"paid")
    assert b"note" not in put(Order, paid)


def test_put_that_would_lose_a_field_needs_rewrite():
    found = read(Order, BODY)
    found.value.lines[0] = Line(5)
    with pytest.raises(BadRequest, match=r"price.*rewrite=True"):
        put(Order, found.value, found.context)
    rewritten = put(Order, found.value, found.context, rewrite=True)
    assert rewritten == b'{"state":"new","lines":[{"count":5},{"count":2}]}'


@pytest.mark.parametrize("has_resolver", [False, True])
def test_merged_siblings_keep_the_undeclared_fields_of_each(has_resolver):
    def merge(orders):
        return Order("+".join(order.state for order in orders))

    bodies = b'{"state":"a","lines":[],"x":1.0}', b'{"state":"b","lines":[],"y":2}'
    found = read(Order, *bodies, resolve=merge if has_resolver else None)
    merged = found.value if has_resolver else merge(found.values)
    stored = json.loads(put(Order, merged, found.context))
    assert stored == {"state": "a+b", "lines": [], "x": 1.0, "y": 2}


def test_context_of_a_value_that_was_never_decoded_adds_nothing():
    assert put(Order, Order("paid"), read(Order, BODY).context) == b'{"state":"paid","lines":[]}'


def test_other_codec_ignores_the_origin():
    found = read(Order, BODY)
    assert found.value
    assert put(JSON, {"state": 1}, found.context) == b'{"state":1}'


def test_result_can_be_pickled_and_copied():
    found = read(Order, BODY)
    assert found.value
    for clone in (pickle.loads(pickle.dumps(found)), copy.deepcopy(found)):
        assert (clone, clone.value) == (found, found.value)


@pytest.mark.parametrize("sibling_count", [1, 2])
def test_objects_are_released(sibling_count):
    @dataclass
    class Tree(Order):
        def __post_init__(self):
            for line in self.lines:
                line.order = self

    class Marker:
        pass

    markers = []
    for _ in range(2000):
        order = read(Tree, *[BODY] * sibling_count).values[0]
        order.marker = Marker()
        markers.append(weakref.ref(order.marker))
        if len(markers) % 2 and len(markers) < 40:
            put(Tree, order)
    gc.collect()
    assert not any(marker() for marker in markers[:40])


def test_read_does_not_consume_an_iterable_field():
    class Feed(pydantic.BaseModel):
        items: Iterable[int]

    assert list(read(Feed, b'{"items":[1,2]}').value.items) == [1, 2]


def test_random_number_keeps_its_text():
    rng = random.Random(SEARCH.seed)
    for _ in range(sized(3000, thorough=300_000)):
        number = random_number_text(rng)
        found = read(JSON, f'[{number},"old"]'.encode())
        found.value[1] = "new"
        assert put(JSON, found.value).decode() == f'[{number},"new"]'
