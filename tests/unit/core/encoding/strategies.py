"""Sample actors and Hypothesis strategies for values."""

from hypothesis import strategies as st

from dynamo.core.ids import Actor
from dynamo.core.values import Value

A, B = Actor(b"actor--a"), Actor(b"actor--b")
# Any header bytes, decoded.
texts = st.binary(max_size=12).map(lambda raw: raw.decode("utf-8", "surrogateescape"))
names = st.binary(max_size=8)
pairs = st.lists(st.tuples(texts, texts), max_size=3).map(tuple)
values = st.builds(
    Value,
    body=st.binary(max_size=40),
    content_type=texts,
    content_encoding=texts,
    meta=pairs,
    expires_at_ms=st.none() | st.integers(0, 2**53),
    datatype_state=st.binary(max_size=8),
    links=st.lists(st.tuples(names, names, names), max_size=3).map(tuple),
    indexes=pairs,
    modified_at_ms=st.integers(0, 2**53),
    deleted=st.booleans(),
)
