import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

import dynamo
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.queries.rows import decode_row_term, encode_term_prefix, key_name_in_row
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.storage.secondary_index import SecondaryIndex
from dynamo.storage.tables import Table
from tests.unit.storage.samples import A, B, Opened, key, state

pytestmark = pytest.mark.core

NAMES = st.binary(min_size=1, max_size=3) | st.sampled_from([b"\0", b"\0\0", b"\1"])
TEXTS = st.lists(st.sampled_from([b"\0", b"\1", b"a", b"\xff"]), max_size=3).map(b"".join)


@given(
    st.lists(st.tuples(TEXTS, NAMES), max_size=8)
    | st.lists(st.tuples(st.integers(-260, 260) | st.integers(), NAMES), max_size=8)
)
def test_rows_sort_by_term_and_key_and_round_trip(pairs):
    field = b"f_int" if pairs and isinstance(pairs[0][0], int) else b"f_bin"
    texts = [(b"%d" % term if field == b"f_int" else term, name) for term, name in sorted(pairs)]
    rows = sorted(encode_term_prefix(field, term) + name for term, name in texts)
    assert [(decode_row_term(field, row), key_name_in_row(field, row)) for row in rows] == texts


def test_object_writes_always_include_derived_operations():
    """A second way to the table would store states without their index entries."""
    package = Path(dynamo.__file__).parent
    changing = re.compile(r"\b(PutRow|DeleteRow)\(\s*(Table\.OBJECTS|_TABLE)")
    users = [path for path in package.rglob("*.py") if "Table.OBJECTS" in path.read_text()]
    [store] = [path for path in users if changing.search(path.read_text())]
    methods = store.read_text().split("\n    def ")
    alone = [
        one for one in methods if "_engine.commit(" in one and ".add_derived_operations(" not in one
    ]
    # That one stores no state. It damages a record, which the derived tables then hear of.
    assert [one.partition("(")[0] for one in alone] == ["mark_lost"]


async def test_entries_of_corrupt_object_are_removed_when_a_plain_value_replaces_it():
    opened = Opened()
    opened.store.add_derived_table(SecondaryIndex(opened.engine))
    indexed = encode_value(Value(body=b"x", indexes=(("a_bin", "x"),)))
    await opened.merge(key(b"k"), encode_siblings(EMPTY.write(A, indexed, {}, 0)))
    assert opened.disk.count(Table.TERMS) > 0
    opened.corrupt(key(b"k"))
    await opened.merge(key(b"k"), state(B, b"plain"))
    assert opened.disk.count(Table.TERMS) == 0
