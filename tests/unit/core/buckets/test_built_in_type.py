"""The type `redis` is there from level 2 on, and gives way to one that a cluster has made."""

import pytest

from dynamo.core.buckets.property_book import PropertyBook
from dynamo.core.ids import Bucket, NodeId
from dynamo.errors import BadRequest

N1 = NodeId("n1")
DATABASE = Bucket(b"redis", b"0")


def test_it_is_strict_has_the_default_n_val_and_can_be_loosened():
    book = PropertyBook({}, {"n_val": 2, "r": 1})
    assert book.of(DATABASE) is None
    book.add_built_in()
    quorum = book.of(DATABASE).read_quorum()
    assert (quorum.n, quorum.r, quorum.sloppy) == (2, 2, False)
    book.apply(book.decode(book.changed(DATABASE, {"sloppy_quorum": True}, N1)))
    assert book.of(DATABASE).sloppy_quorum
    assert not book.of(Bucket(b"redis", b"1")).sloppy_quorum
    with pytest.raises(BadRequest, match="built-in"):
        book.creation(b"redis", {}, N1)


@pytest.mark.parametrize("shows", [False, True])
def test_it_is_listed_only_by_a_node_that_serves_redis_clients(shows):
    book = PropertyBook({}, {}, shows_built_in=shows)
    book.add_built_in()
    assert (b"redis" in book.types()) is (Bucket(b"redis", b"") in book.in_use()) is shows


def test_a_type_of_the_settings_stays_as_it_is():
    book = PropertyBook({"redis": {"n_val": 5}}, {})
    before = book.of(DATABASE), book.n_vals(), book.types()
    book.add_built_in()
    assert (book.of(DATABASE), book.n_vals(), book.types()) == before


@pytest.mark.parametrize("is_active", [False, True])
def test_a_created_type_stays_as_it_is_in_whichever_order_facts_come(is_active):
    old, early = PropertyBook({}, {}), PropertyBook({}, {})
    fact = old.creation(b"redis", {"n_val": 5}, N1)
    old.apply(old.decode(fact))
    if is_active:
        old.apply(old.decode(fact := old.activation(b"redis", N1)))
    before = old.of(DATABASE), old.n_vals(), old.types()
    old.add_built_in()
    early.add_built_in()
    early.apply(early.decode(fact))
    for book in (old, early):
        assert (book.of(DATABASE), book.n_vals(), book.types()) == before
