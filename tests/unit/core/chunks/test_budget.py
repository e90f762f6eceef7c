"""Memory and work limits for updates of large collections."""

import sys

import pytest

from dynamo.core.chunks import budget
from dynamo.core.chunks import workspace as workspace_module
from dynamo.core.chunks.edits import edit_trie
from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.chunks.workspace import ChunksInMemory, ChunkWorkspace
from dynamo.core.datatypes import join, updates
from dynamo.core.datatypes import operations as op
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.members import selector
from dynamo.core.datatypes.members.queries import AtRandom, EqualTo, InRange
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest
from tests.unit.core.chunks.twins import finished

TEXT = b"x" * 10_000
NAMES = tuple(b"%d" % at for at in range(100))
LIST = op.PushElements((TEXT,) * 100)
HASH = op.Assign(Kind.HASH, dict.fromkeys(NAMES, TEXT))
SET = op.Add(Kind.SET, tuple(name + TEXT for name in NAMES))
ZSET = op.AddScores(tuple((name + TEXT, 0.0) for name in NAMES))
ENTRANTS = op.Add(Kind.SET, tuple(b"customer-%d" % at for at in range(300)))


class Key(ChunksInMemory):
    """A collection that counts the large members which the last attempt of an update has loaded."""

    def __init__(self, filling):
        self.state = EMPTY
        self.apply(filling)

    def load(self, chunk_id):
        self.loaded |= {chunk_id} if len(self[chunk_id]) > len(TEXT) else set()
        return super().load(chunk_id)

    def apply(self, *operations, actor=b"replica0", may_pause=True):
        def attempt():
            self.loaded, update = set(), op.Update(operations)
            moment = updates.UpdateContext(1, 1, 0, 3, is_ordered=True, workspace=workspace)
            return updates.state_after_update(self.state, actor, 0, update, moment, 40_000)

        workspace = self.workspace = ChunkWorkspace(self)
        workspace.pauses_commands = may_pause
        self.state, results, *_ = finished(workspace, attempt)
        self |= workspace.new_chunks_under(root_chunk_ids_in_siblings(self.state))
        return results

    @property
    def root(self):
        return join.content_of(join.decoded_siblings_of(self.state), 1, ChunkWorkspace(self)).root


@pytest.fixture(autouse=True)
def ten_members(monkeypatch):
    monkeypatch.setattr(budget, "BYTES_MAX", 105_000)


@pytest.mark.parametrize(
    ("filling", "operations"),
    [
        (LIST, [op.Pop(Kind.LIST, 5000)]),
        (LIST, [op.KeepElements(op.Ranks(1, -1))] * 50),
        (LIST, [op.ReadKey(InRange(None))]),
        (HASH, [op.Remove(Kind.HASH, NAMES[:20])]),
        (SET, [op.Pop(Kind.SET, 50)]),
        (ZSET, [op.Trim(op.Ranks(0, 15))]),
    ],
)
def test_members_beyond_budget_are_not_loaded(filling, operations):
    key = Key(filling)
    with pytest.raises(BadRequest, match="fewer"):
        key.apply(*operations)
    assert len(key.loaded) == 10


def test_operations_in_one_update_share_budget(monkeypatch):
    key, draw = Key(ENTRANTS), op.ReadKey(AtRandom(None, 100, repeats=True, seed=1))
    monkeypatch.setattr(budget, "STEPS_MAX", 5000)
    key.apply(draw)
    with pytest.raises(BadRequest, match="work limit"):
        key.apply(*[draw] * 5)


@pytest.mark.parametrize("may_pause", [True, False])
def test_large_removal_is_exempt_from_budget(monkeypatch, may_pause):
    hashed, listed = Key(HASH), Key(LIST)
    monkeypatch.setattr(budget, "STEPS_MAX", 1000)
    hashed.apply(op.Remove(Kind.HASH, NAMES[:90]), may_pause=may_pause)
    listed.apply(op.KeepElements(op.Ranks(0, 9)), may_pause=may_pause)
    assert len(hashed.root.children) == len(listed.root.children) == 10


def test_join_is_exempt_from_budget():
    key = Key(HASH)
    before = key.state
    key.apply(op.Delete(), actor=b"replica1")
    deleted, key.state = key.state, before
    key.apply(op.Assign(Kind.HASH, {b"late": b""}))
    key.state = key.state.merge(deleted)
    key.apply(op.Assign(Kind.HASH, {b"next": b""}))
    assert set(key.root.children) == {b"late", b"next"}


@pytest.mark.parametrize("at_end", [True, False])
def test_many_single_pushes_fit_in_budget(monkeypatch, at_end):
    key, texts = Key(op.PushElements((TEXT,))), NAMES * 5
    monkeypatch.setattr(budget, "STEPS_MAX", 10_000)
    pushes = [op.PushElements((text,), at_end) for text in texts]
    results = key.apply(*pushes, op.PushElements((b"other",), not at_end))
    assert [one.number for one in results] == [*range(2, 503)]
    found = [one.text for _, one in key.root.children.members_from(0)]
    assert found[:: 1 if at_end else -1] == [b"other", TEXT, *texts]


def test_repeated_search_does_not_reload_large_matches():
    key, query = Key(LIST), EqualTo(None, TEXT, is_reversed=True)
    [result] = key.apply(op.ReadKey(query))
    assert (result.selected_members(query).ranks, key.loaded) == ((*range(100),)[::-1], set())


def test_adding_small_member_does_not_copy_large_neighbour():
    key = Key(SET)
    key.apply(op.Add(Kind.SET, NAMES))
    assert max(len(data) for data, _ in key.workspace.made.values()) < len(TEXT)


def test_read_makes_progress_even_if_each_member_exhausts_work_slice(monkeypatch):
    reading = selector.MemberSelector(Key(LIST).root, Kind.LIST, InRange(None, count=3))
    monkeypatch.setattr(workspace_module, "SLICE_STEPS", 1)
    assert [reading.advance(pauses=True) for _ in range(3)] == [False, False, True]


def test_edit_cost_is_independent_of_common_prefix_length():
    def trace(*_):
        lines.append(None)
        return trace

    lines, earlier = [], sys.gettrace()
    sys.settrace(trace)
    try:
        edit_trie(ChunkWorkspace(ChunksInMemory()), None, {TEXT + b"1": b"", TEXT + b"2": b""})
    finally:
        sys.settrace(earlier)
    assert len(lines) < len(TEXT)


@pytest.mark.parametrize("count", [10, 100])
def test_set_pop_returns_random_non_adjacent_members(count):
    draws = set()
    for actor in b"replica1", b"replica2", b"replica3":
        order = [*(key := Key(ENTRANTS)).root.children]
        [result] = key.apply(op.Pop(Kind.SET, count), actor=actor)
        ranks = sorted(map(order.index, popped := result.found.root.children))
        assert len(ranks) == count < ranks[-1] - ranks[0]
        assert sorted([*popped, *key.root.children]) == sorted(order)
        draws.add(tuple(ranks))
    assert len(draws) == 3
