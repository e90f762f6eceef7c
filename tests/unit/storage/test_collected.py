"""The bounded, short-lived record of recently collected tombstones."""

import pytest

from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.storage.recently_collected import KEPT_MAX, KEPT_S, RecentlyCollectedTombstones
from dynamo.storage.tree_index import state_digest

pytestmark = pytest.mark.core

DELETED, DELETED_ELSEWHERE = (
    encode_siblings(EMPTY.write(actor, encode_value(Value(body=b"", deleted=True)), {}, 0))
    for actor in (b"actor--a", b"actor--b")
)


def test_lookup_matches_exact_key_and_tombstone_until_expiry():
    collected = RecentlyCollectedTombstones()
    collected.add([state_digest(b"k", DELETED)], 100)
    assert collected.was_collected(b"k", DELETED, 99 + KEPT_S)
    assert not collected.was_collected(b"k", DELETED, 100 + KEPT_S)
    assert not collected.was_collected(b"k", DELETED_ELSEWHERE, 100)
    assert not collected.was_collected(b"other", DELETED, 100)


def test_the_oldest_tombstone_is_evicted():
    collected = RecentlyCollectedTombstones()
    keys = [b"%d" % number for number in range(KEPT_MAX + 1)]
    collected.add([state_digest(key, DELETED) for key in keys], 0)
    assert [key for key in keys if not collected.was_collected(key, DELETED, 0)] == keys[:1]
