"""An update of a large collection whose key changes while the update is paused."""

import pytest

from dynamo.core.chunks.workspace import ChunksInMemory, ChunkWorkspace, WorkSliceExceeded
from dynamo.core.datatypes import join, updates
from dynamo.core.datatypes import operations as op
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.members.chunked import lowest_dot_in_tree
from dynamo.core.versioning.siblings import EMPTY
from tests.unit.core.chunks.twins import finished

ACTOR = b"replica0"


def adding(numbers):
    return op.Add(Kind.SET, tuple(b"m%d" % number for number in numbers))


def test_paused_update_ignores_members_of_expired_key():
    workspace = ChunkWorkspace(ChunksInMemory())

    def after(state, now_ms, *operations):
        moment = updates.UpdateContext(now_ms, now_ms, 0, 3, is_ordered=True, workspace=workspace)
        update = op.Update(operations)
        return updates.state_after_update(state, ACTOR, 0, update, moment, 2**20).state

    old = finished(workspace, lambda: after(EMPTY, 0, adding(range(500, 3000)), op.Touch(100)))
    with pytest.raises(WorkSliceExceeded) as paused:
        after(old, 99, adding(range(500)))
    list(paused.value.slices)
    new = finished(workspace, lambda: after(old, 101, adding(range(500))))
    root = join.content_of(join.decoded_siblings_of(new), 101, workspace).root
    assert (len(root.children), lowest_dot_in_tree(root)) == (500, (ACTOR, 2))
