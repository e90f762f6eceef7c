"""`Found` and `Context`: conflicts must be resolved or inspected explicitly."""

from collections.abc import Sequence
from dataclasses import replace
from typing import cast

import pytest

from dynamo.client.codecs import JSON
from dynamo.client.errors import Conflict
from dynamo.client.values import Context, Found
from dynamo.core.values import Value
from dynamo.errors import BadRequest

MILK = Value(body=b"milk")
EGGS = Value(body=b"eggs")
TOMBSTONE = Value(body=b"", deleted=True)
CONTEXT = Context(b"\x00\xffclock")


def union(values: Sequence[Value]) -> Value:
    return Value(body=b"+".join(sorted(value.body for value in values)))


def test_value_returns_single_sibling() -> None:
    assert Found(siblings=(MILK,), context=CONTEXT).value == MILK


def test_a_missing_key_has_no_value() -> None:
    found = Found(siblings=(), context=None)
    assert found.value is None
    assert found.values == ()


def test_siblings_without_resolver_raise_conflict() -> None:
    found = Found(siblings=(MILK, EGGS), context=CONTEXT)
    with pytest.raises(Conflict) as caught:
        _ = found.value
    assert caught.value.siblings == (MILK, EGGS)
    assert caught.value.definite
    assert found.values == (MILK, EGGS)


def test_resolver_merges_siblings() -> None:
    found = Found(siblings=(MILK, EGGS), context=CONTEXT, resolve=union)
    assert found.value == Value(body=b"eggs+milk")


def test_resolver_is_not_called_for_single_value() -> None:
    def never(values: Sequence[Value]) -> Value:
        raise AssertionError(values)

    assert Found(siblings=(MILK,), context=CONTEXT, resolve=never).value == MILK
    assert Found(siblings=(), context=None, resolve=never).value is None
    assert Found(siblings=(MILK, TOMBSTONE), context=None, resolve=never).value == MILK
    assert Found(siblings=(TOMBSTONE, TOMBSTONE), context=None, resolve=never).value is None


def test_value_with_tombstone_sibling_raises_conflict() -> None:
    found = Found(siblings=(MILK, TOMBSTONE), context=CONTEXT)
    with pytest.raises(Conflict):
        _ = found.value
    assert found.values == (MILK,)


def test_resolver_does_not_receive_tombstones() -> None:
    found = Found(siblings=(MILK, TOMBSTONE, EGGS), context=CONTEXT, resolve=union)
    assert found.value == Value(body=b"eggs+milk")


def test_context_round_trips_as_text() -> None:
    assert str(CONTEXT) == "AP9jbG9jaw=="
    assert Context.parse(str(CONTEXT)) == CONTEXT


@pytest.mark.parametrize("text", ["not!base64", "AP9jbG9jaw", "é"])
def test_invalid_base64_context_is_rejected(text: str) -> None:
    with pytest.raises(BadRequest):
        Context.parse(text)


def test_resolver_returning_wrong_type_raises() -> None:
    found = Found(siblings=(MILK, EGGS), context=CONTEXT, resolve=lambda values: cast("Value", b""))
    with pytest.raises(BadRequest):
        _ = found.value


@pytest.mark.parametrize(
    ("siblings", "exists"),
    [((), False), ((TOMBSTONE,) * 2, False), ((Value(body=b""),), True), ((MILK, TOMBSTONE), True)],
)
def test_a_result_is_true_only_if_the_key_has_a_value(siblings, exists):
    assert bool(Found(siblings=siblings, context=CONTEXT)) is exists


def test_identical_siblings_do_not_conflict_but_all_reach_a_resolver() -> None:
    found = Found(siblings=(MILK, replace(MILK, modified_at_ms=5)), context=CONTEXT)
    assert found.value == MILK
    assert replace(found, resolve=union).value == Value(body=b"milk+milk")


@pytest.mark.parametrize(
    "difference",
    [
        {"content_type": "text/plain"},
        {"content_encoding": "gzip"},
        {"meta": (("a", "b"),)},
        {"indexes": (("a_bin", "b"),)},
        {"links": ((b"b", b"k", b"t"),)},
        {"deleted": True},
    ],
)
def test_siblings_with_equal_bodies_conflict_if_anything_else_differs(difference) -> None:
    empty = Value(body=b"")
    with pytest.raises(Conflict):
        _ = Found(siblings=(empty, empty, replace(empty, **difference)), context=CONTEXT).value


def test_result_is_decoded_and_merged_once():
    def merge_into_first(carts):
        carts[0].extend(carts[1])
        return carts[0]

    milk, tea = Value(body=b'["milk"]'), Value(body=b'["tea"]')
    single = Found(siblings=(milk,), context=None, codec=JSON)
    merged = Found(siblings=(milk, tea), context=None, codec=JSON, resolve=merge_into_first)
    for found in (single, merged):
        found.value.append("jam")
    assert (single.value, single.values) == (["milk", "jam"], (["milk", "jam"],))
    assert (merged.value, merged.values) == (["milk", "tea", "jam"], (["milk"], ["tea"]))
    assert single.as_stored().value == milk
