"""The names of inserted elements, and searches that pause."""

from itertools import count
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.chunks.workspace import ChunksInMemory, ChunkWorkspace, WorkSliceExceeded
from dynamo.core.datatypes.content import ContentNode, Kind, Text
from dynamo.core.datatypes.lists import position_between
from dynamo.core.datatypes.members import chunked
from dynamo.core.datatypes.members.chunked import as_chunked
from dynamo.core.datatypes.members.queries import EqualTo
from dynamo.core.datatypes.members.searching import find_equal_elements
from dynamo.errors import BadRequest

NEIGHBOURS = ((255).to_bytes(8), (256).to_bytes(8))


def inserted(indexes):
    names = [*NEIGHBOURS]
    for index in indexes:
        at = index % (len(names) - 1) + 1
        names.insert(at, position_between(names[at - 1], names[at]))
    return names


def element(text):
    return ContentNode((Text(b"a" * 8, 1, 0, text),))


@given(st.lists(st.integers(-3, 40)))
def test_element_names_sort_in_list_order(places):
    assert (names := inserted(places)) == sorted(set(names))


@pytest.mark.parametrize("index", [0, -1])
def test_repeated_insertion_keeps_element_names_short(index):
    assert max(map(len, inserted([index] * 5000))) == 11


def test_repeated_gap_halving_is_eventually_rejected():
    assert (names := inserted(at // 2 for at in range(3000))) == sorted(set(names))
    with pytest.raises(BadRequest):
        inserted(at // 2 for at in count())


def test_paused_element_lookup_sees_concurrent_changes():
    workspace, query = ChunkWorkspace(ChunksInMemory(), 64), EqualTo(Kind.LIST, b"1900")
    children = {at.to_bytes(8): element(b"%d" % at) for at in range(2000)}
    root = ContentNode((), as_chunked(children, Kind.LIST, workspace))
    workspace.begin_attempt()
    with pytest.raises(WorkSliceExceeded) as paused:
        find_equal_elements(root, query)
    assert len([*paused.value.slices]) > 3
    del root.children[(0).to_bytes(8)]
    root.children[(7).to_bytes(8)] = element(b"1900")
    workspace.begin_attempt()
    assert [one.rank for one in find_equal_elements(root, query)] == [6, 1899]


@given(st.integers(1, 30), st.lists(st.tuples(st.sampled_from("++--f"), st.booleans())))
def test_large_list_ends_are_found_without_creating_chunks(length, changes):
    names = [(1000 + at).to_bytes(8) for at in range(length)]
    workspace = ChunkWorkspace(ChunksInMemory(), 20)
    members = as_chunked({name: element(b"x") for name in names}, Kind.LIST, workspace)
    with patch.object(chunked, "edit_trie_in_steps", wraps=chunked.edit_trie_in_steps) as edits:
        for change, at_end in changes[:100]:
            end = names[-at_end]
            assert members.first_or_last_element_name(at_end=at_end) == end
            assert not edits.called
            if change == "f":
                members.flush()
                edits.reset_mock()
            elif change == "-" and len(names) > 1:
                del members[end], names[-at_end]
            else:
                members[new := (int.from_bytes(end) + 2 * at_end - 1).to_bytes(8)] = element(b"y")
                names = sorted([*names, new])
    assert [*members] == names
