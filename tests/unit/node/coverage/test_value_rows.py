"""The cache of a value's rows is bounded and does not affect results."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.queries.rows import encode_term_prefix
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Siblings
from dynamo.node.coverage import value_rows
from dynamo.node.coverage.value_rows import UNUSED_S_MAX, EncodedTermSet, IndexRowsCache

FIELD = b"t_bin"
STARTS = st.lists(st.sampled_from([b"\0", b"\1", b"\2", b"a"]), max_size=3).map(
    lambda parts: encode_term_prefix(FIELD, b"".join(parts))
)


def state(**expiry_ms_by_terms):
    """A sibling for each word, with its letters as terms."""
    values = [
        Value(body=b"v", indexes=tuple(("t_bin", one) for one in terms), expires_at_ms=at_ms)
        for terms, at_ms in expiry_ms_by_terms.items()
    ]
    return encode_siblings(Siblings({b"a" * 8: (len(values), tuple(map(encode_value, values)))}))


class Node:
    def __init__(self):
        self.now_ms = self.clock_s = 0
        self.cache = IndexRowsCache(lambda: self.now_ms, lambda: self.clock_s)

    def rows(self, encoded, key=b"k"):
        return self.cache.rows(key, encoded, FIELD, Conflicts.SIBLINGS)

    def shown(self, encoded):
        starts = self.rows(encoded).shown
        return starts and "".join(
            o for o in "abcdefgh" if encode_term_prefix(FIELD, o.encode()) in starts
        )


@given(st.sets(STARTS), STARTS, st.integers(1, 4))
def test_encoded_term_set_behaves_like_set(starts, sought, head_bytes):
    joined, head = EncodedTermSet(starts), sought[:head_bytes]
    assert (sought in joined) == (sought in starts)
    assert set(joined.terms_beginning_with(head)) == {one for one in starts if one.startswith(head)}


def test_rows_reflect_state_and_expiry():
    node, both = Node(), state(abcd=10, efgh=20)
    assert (node.shown(state(bcde=None)), node.shown(both)) == ("bcde", "abcdefgh")
    for node.now_ms, shown in ((9, "abcdefgh"), (10, "efgh"), (20, None), (19, "efgh")):
        assert node.shown(both) == shown


def test_full_cache_evicts_only_unused_entries(monkeypatch):
    def hits(keys):
        node.cache.drop_unused()
        first = [node.rows(held, key) for key in keys]
        return sum(node.rows(held, key) is rows for key, rows in zip(keys, first, strict=True))

    monkeypatch.setattr(value_rows, "CACHE_BYTES_MAX", 1500)
    node, held = Node(), state(abcd=None)
    assert (hits([b"a", b"b", b"c"]), hits([b"d"])) == (2, 0)
    node.clock_s += UNUSED_S_MAX + 1
    assert hits([b"d", b"e", b"f"]) == 2
