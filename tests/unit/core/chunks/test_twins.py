"""A chunked key behaves like an inline key, and the model detects planted bugs."""

import itertools
from random import Random

import pytest

from dynamo.core.chunks.edits import edit_trie
from dynamo.core.chunks.workspace import ChunksInMemory, ChunkWorkspace
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, Touch
from tests.planted import collection_bugs as bugs
from tests.search import sized
from tests.unit.core.chunks import twins
from tests.unit.core.datatypes import model


def test_chunked_key_matches_inline_key():
    for seed in range(sized(25, thorough=3000)):
        twins.run(Random(seed))


@pytest.mark.sample_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "rule"),
    [
        (bugs.skips_beside_a_tombstone, "members differ"),
        (bugs.diffs_only_two_siblings, "members differ"),
        (bugs.keeps_old_score, "ranks differ"),
        (bugs.undo_shares_members, "differ"),
        (bugs.resumes_another_join, "differ"),
        (bugs.large_keys_record_no_resets, "members differ"),
        (bugs.claims_are_not_indexed, "members differ"),
        (bugs.an_outline_is_empty, "counts as dead"),
    ],
)
def test_model_detects_planted_bug(bug, rule):
    def search():
        for seed in range(300):
            twins.run(Random(seed))

    with bug(), pytest.raises(model.Broken, match=rule):
        search()


def test_removal_merges_leaves():
    def is_the_same():
        workspace, keys = ChunkWorkspace(ChunksInMemory(), 20), [b"%d" % at for at in range(9)]
        whole, rest = (
            edit_trie(workspace, None, dict.fromkeys(some, b"")) for some in (keys, keys[:2])
        )
        return edit_trie(workspace, whole, dict.fromkeys(keys[2:])) == rest

    assert is_the_same()
    with bugs.never_merges_leaves():
        assert not is_the_same()


def test_shared_member_keeps_expiry_of_each_sibling():
    """Only the rule of encoding 2 asks which siblings hold a member."""
    actors = itertools.count(1)
    one, other = model.Replica(actors, 0, 2), model.Replica(actors, 0, 2)
    one.run(Add(Kind.SET, (b"shared",)), 0, touch=[Touch(100)])
    other.take(one.state)
    one.run(Touch(900), 1)
    other.run(Add(Kind.SET, (b"own",)), 1)
    both = one.state.merge(other.state)
    assert model.read(both, 500).value == [b"shared"]
    with bugs.shared_members_have_no_holders():
        assert model.read(both, 500) is None
