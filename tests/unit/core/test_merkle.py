"""Hash trees stay correct under changes, and a descent finds the keys that differ."""

from collections.abc import Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.merkle import (
    POSITION_BITS,
    ROOT,
    CombinedHashTree,
    HashTree,
    TreeDescent,
    digest_of,
    key_position_in_tree,
    leaf_count_of,
)

LEAVES = 8
TREES = 3

Held = Mapping[tuple[int, int], int]
"""By tree and position, the digest of a key; at most one key at each position."""

positions = st.integers(0, 2**POSITION_BITS - 1)
digests = st.integers(1, 2**64 - 1)
places = st.tuples(st.integers(0, TREES - 1), positions)
holdings = st.dictionaries(places, st.integers(1, 3), max_size=30).map(
    # Random like those of real keys, so that no two sets of digests have the same XOR.
    lambda versions: {
        place: digest_of(repr(place).encode(), bytes([version]))
        for place, version in versions.items()
    }
)


def shared(held: Held) -> CombinedHashTree:
    trees: list[HashTree | None] = [HashTree(LEAVES) for _ in range(TREES)]
    for (index, position), digest in held.items():
        tree = trees[index]
        assert tree is not None
        tree.toggle_digest(position, digest)
    return CombinedHashTree([tree if tree and tree.root else None for tree in trees], LEAVES)


def below(tree: CombinedHashTree, node: int, held: Held) -> set[tuple[int, int]]:
    """The keys below a node."""
    return {
        (index, position)
        for index, position in held
        for span in tree.spans(node)
        if span.tree == index and span.first <= position <= span.last
    }


def found(ours: Held, theirs: Held, *, breadth_max: int = 1000, turn: int = 0) -> set[int]:
    """The nodes that a descent finds."""
    one, other = shared(ours), shared(theirs)
    descent = TreeDescent(one.nodes, breadth_max=breadth_max, turn=turn)
    while asked := descent.asked:
        descent.compare_digests(*([tree.digest(node) for node in asked] for tree in (one, other)))
    assert len(set(descent.differing)) == len(descent.differing)
    return set(descent.differing)


@given(st.lists(st.tuples(positions, digests, digests), max_size=20))
def test_incrementally_updated_tree_equals_rebuilt_tree(
    changes: list[tuple[int, int, int]],
) -> None:
    kept, anew = HashTree(LEAVES), HashTree(LEAVES)
    for position, old, new in changes:
        kept.toggle_digest(position, old)
        kept.toggle_digest(position, old ^ new)
        anew.toggle_digest(position, new)
    assert kept.root == anew.root
    assert all(kept.digest(leaf, 1) == anew.digest(leaf, 1) for leaf in range(LEAVES))


@given(holdings)
def test_node_digest_is_xor_of_keys_below_it(held: dict[tuple[int, int], int]) -> None:
    tree = shared(held)
    for node in range(ROOT, tree.nodes):
        expected = 0
        for key in below(tree, node, held):
            expected ^= held[key]
        assert tree.digest(node) == expected


@given(holdings)
def test_the_children_of_a_node_split_its_span(held: dict[tuple[int, int], int]) -> None:
    tree = shared(held)
    for node in range(ROOT, tree.nodes // 2):
        left, right = below(tree, 2 * node, held), below(tree, 2 * node + 1, held)
        assert not left & right
        assert left | right == below(tree, node, held)


@given(holdings, holdings, holdings)
def test_tree_comparison_finds_exactly_the_differing_keys(
    both: dict[tuple[int, int], int],
    ours: dict[tuple[int, int], int],
    theirs: dict[tuple[int, int], int],
) -> None:
    ours, theirs = {**both, **ours}, {**both, **theirs}
    differing = {key for key in {*ours, *theirs} if ours.get(key) != theirs.get(key)}
    tree = shared(ours)
    nodes = found(ours, theirs)
    covered = {key for node in nodes for key in below(tree, node, {**ours, **theirs})}
    assert differing <= covered
    # Every node that it finds covers at least one differing key.
    assert all(below(tree, node, {**ours, **theirs}) & differing for node in nodes)


@given(holdings)
def test_comparison_of_equal_trees_stops_at_root(held: dict[tuple[int, int], int]) -> None:
    assert found(held, held) == set()


@given(holdings.filter(bool))
def test_tree_comparison_stops_at_empty_subtree(held: dict[tuple[int, int], int]) -> None:
    assert found(held, {}) == {ROOT}


@given(holdings, holdings)
def test_breadth_limited_comparison_finds_all_differences_over_several_rounds(
    ours: dict[tuple[int, int], int], theirs: dict[tuple[int, int], int]
) -> None:
    nodes: set[int] = set()
    for turn in range(64):
        nodes |= found(ours, theirs, breadth_max=1, turn=turn)
    tree = shared(ours)
    everything = {**ours, **theirs}
    differing = {key for key in everything if ours.get(key) != theirs.get(key)}
    assert differing <= {key for node in nodes for key in below(tree, node, everything)}


def test_digest_depends_on_key_and_clock() -> None:
    assert digest_of(b"k", b"clock") != digest_of(b"k", b"other")
    assert digest_of(b"k", b"clock") != digest_of(b"kc", b"lock")
    assert digest_of(b"k", b"clock") == digest_of(b"k", b"clock") > 0


def test_positions_are_spread_over_the_leaves() -> None:
    leaves = leaf_count_of(256)
    counts = [0] * leaves
    for number in range(100 * leaves):
        counts[key_position_in_tree(b"key-%d" % number) * leaves >> POSITION_BITS] += 1
    assert 50 < min(counts) <= max(counts) < 160


@pytest.mark.parametrize("partitions", [1, 8, 256, 65536])
def test_total_leaf_count_is_independent_of_partition_count(partitions: int) -> None:
    assert leaf_count_of(partitions) * partitions == 2**18
