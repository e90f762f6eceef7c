"""A trie of chunks behaves as a sorted dictionary, and its shape follows from its items."""

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.chunks import trie
from dynamo.core.chunks.chunk import LeafChunk, child_chunk_ids, decode_chunk
from dynamo.core.chunks.edits import edit_trie
from dynamo.core.chunks.heads import CHUNKED, root_chunk_ids_in_encoded
from dynamo.core.chunks.workspace import ChunksInMemory, ChunkWorkspace
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from tests.unit.core.chunks.building import chunked_hash

KEYS = st.lists(st.sampled_from([0, 1, 16, 255]), max_size=3).map(bytes)
CHANGES = st.dictionaries(KEYS, st.sampled_from([None, None, b"", b"a", b"b" * 30]), max_size=12)


def contains_chunk(source, root, chunk_id, path):
    """Whether following `path` from `root` leads to the chunk."""
    while root != chunk_id:
        above = source.load(root)
        if isinstance(above, LeafChunk) or (child := above.child_for_path(path)) is None:
            return False
        root = child.id
    return True


@given(st.lists(CHANGES, max_size=5), KEYS)
def test_trie_matches_sorted_dict_and_has_canonical_shape(batches, probe):
    workspace, root, items = ChunkWorkspace(ChunksInMemory(), 20), None, {}
    for changes in batches:
        old_root, old = root, items
        root = edit_trie(workspace, root, changes)
        items = {key: value for key, value in (old | changes).items() if value is not None}
        assert root == edit_trie(workspace, None, items)
        assert list(trie.items_from(workspace, root, 2)) == sorted(items.items())[2:]
        assert trie.value_at(workspace, root, probe) == items.get(probe)
        assert trie.count_keys_below(workspace, root, probe) == sum(key < probe for key in items)
        differing = sorted({key for key, _ in old.items() ^ items.items()})
        assert list(trie.differing_keys(workspace, old_root, root)) == differing
    for chunk_id, (data, _) in workspace.made.items() if root else ():
        is_reached = contains_chunk(
            ChunksInMemory(workspace.new_chunks_under([root.id])),
            root.id,
            chunk_id,
            decode_chunk(data).path,
        )
        assert is_reached == (chunk_id in workspace.new_chunks_under([root.id]))


@given(st.sets(KEYS), st.sets(KEYS))
def test_removal_matches_trie_built_from_remaining_keys(held, removed):
    workspace = ChunkWorkspace(ChunksInMemory(), 20)
    root = edit_trie(workspace, None, dict.fromkeys(held, b"a"))
    root = edit_trie(workspace, root, dict.fromkeys(removed))
    assert root == edit_trie(workspace, None, dict.fromkeys(held - removed, b"a"))


def test_removing_huge_keys_uses_bounded_memory():
    workspace = ChunkWorkspace(ChunksInMemory())
    keys = [bytes([at]) * 2**20 for at in range(16)]
    root = edit_trie(workspace, None, dict.fromkeys(keys, b""))
    tracemalloc.start()
    try:
        assert edit_trie(workspace, root, dict.fromkeys(keys)) is None
        assert tracemalloc.get_traced_memory()[1] < 2**20
    finally:
        tracemalloc.stop()


@pytest.mark.slow
def test_nested_prefixes_do_not_overflow_stack():
    workspace, items = (
        ChunkWorkspace(ChunksInMemory(), 20),
        {b"a" * length: b"" for length in range(1100)},
    )
    assert dict(trie.items_from(workspace, edit_trie(workspace, None, items))) == items


def test_all_chunks_are_reachable_from_roots():
    state, chunks = chunked_hash({b"%d" % at: b"text" for at in range(100)})
    reached = root_chunk_ids_in_encoded(encode_siblings(state))
    for chunk_id in reached:
        reached += child_chunk_ids(chunks[chunk_id])
    assert len(chunks) > 16
    assert sorted(reached) == sorted(chunks)


def test_plain_object_with_chunked_content_type_has_no_roots():
    value = Value(body=b"x", content_type=CHUNKED, expires_at_ms=5)
    assert (
        root_chunk_ids_in_encoded(
            encode_siblings(EMPTY.write(b"a" * 8, encode_value(value), {}, 0))
        )
        == []
    )
