"""One key on three replicas, twice: in its value, and in tiny chunks. Both must always agree.

`tests/unit/core/datatypes/model.py` judges the rules themselves. Here any replica takes any update,
states arrive late, clocks differ, and long work pauses after every few members.
"""

import itertools
from contextlib import ExitStack
from unittest.mock import patch

from dynamo.core.chunks import workspace as workspace_module
from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.chunks.workspace import ChunksInMemory, ChunkWorkspace, WorkSliceExceeded
from dynamo.core.datatypes import bulk, editor, join, updates
from dynamo.core.datatypes import operations as op
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.members import rewrite
from dynamo.core.datatypes.members.queries import InRange
from dynamo.core.datatypes.members.selector import select_members
from dynamo.core.encoding.codec import encode_siblings
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.versioning.siblings import EMPTY
from tests.unit.core.datatypes.model import Broken

NAMES = [b"m%d" % at for at in range(12)]
UNDONE = op.Script(b"", (), (), ())


def finished(workspace, attempt):
    """The result of `attempt`, which is repeated as a node repeats it."""
    for _ in range(200):
        workspace.begin_attempt()
        try:
            return attempt()
        except WorkSliceExceeded as unfinished:
            list(unfinished.slices)
            workspace.has_paused = False  # or this twin alone would store its join
    raise Broken("long work never ends")


def undone_script(_script, draft, _work):
    undo = draft.take_snapshot()
    if draft.content is not None:
        draft.apply(op.Remove(draft.content.kind, tuple(NAMES[:5])))
    undo()
    return op.Result()


def draw(rng, kind, now_ms, expires):
    names, number = tuple(rng.sample(NAMES, rng.choice((1, 1, 3, 9)))), rng.randrange(-3, 9)
    scores = tuple((name, float(rng.randrange(-3, 9))) for name in names)
    texts = dict.fromkeys(names, b"%d" % number)
    own = {
        Kind.SET: [op.Add(kind, names)] * 2,
        Kind.HASH: [
            op.Assign(kind, texts),
            op.Assign(kind, texts, only_if_missing=rng.random() < 0.5),
            op.AddInteger(kind, number, names[:1]),
        ],
        Kind.MAP: [
            op.Add(kind, names, names[:1]),
            op.AddInteger(kind, number, (names[0], b"n")),
            rng.choice((op.KeepEmpty(kind), op.Remove(kind, names, names[:1]))),
        ],
        Kind.ZSET: [
            op.AddScores(scores),
            op.AddScores(scores, increments=True),
            rng.choice(
                (op.Trim(op.Scores(0, number)), op.Trim(op.Ranks(1, number)), op.Pop(kind, 3))
            ),
        ],
    }[kind]
    touches = [op.Touch(now_ms + 30), op.Touch(now_ms + 200)] * expires
    return rng.choice([*own * 3, *[op.Remove(kind, names)] * 2, op.Delete(), UNDONE, *touches])


def entries_of(node):
    return set(node.entries), {name: entries_of(child) for name, child in node.children.items()}


class Twins:
    def __init__(self, rng):
        self.rng, self.now_ms, self.floors = rng, 1000, itertools.count()
        self.chunks = ChunksInMemory()
        self.states, self.flying = [(EMPTY, EMPTY)] * 3, []
        self.workspaces = [ChunkWorkspace(self.chunks, rng.choice((20, 20, 60))) for _ in range(3)]
        self.skews_ms = [rng.choice((0, 0, 30, 1500)) for _ in range(3)]
        self.kinds = rng.sample([Kind.SET, Kind.HASH, Kind.MAP, Kind.ZSET], rng.choice((1, 1, 2)))
        self.encoding, self.expires = rng.choice((3, 4)), rng.random() < 0.5
        self.deletes_win = self.encoding == 4 and rng.random() < 0.3
        self.confirms = []

    def step(self):
        rng, at = self.rng, self.rng.randrange(3)
        self.now_ms += rng.choice((1, 1, 1, 25))
        if rng.random() < 0.35:
            sent = rng.choice(self.states + self.flying[-4:])
            self.states[at] = tuple(a.merge(b) for a, b in zip(self.states[at], sent, strict=True))
        elif self.confirms and rng.random() < 0.5:
            self.update(at, op.Update((self.confirms.pop(),)))
        else:
            kind, now_ms = rng.choice(self.kinds), self.now_ms + self.skews_ms[at]
            some = tuple(
                draw(rng, kind, now_ms, self.expires) for _ in range(rng.choice((1, 1, 2)))
            )
            context = rng.choice(self.states)[0].version_vector() if rng.random() < 0.15 else None
            self.update(at, op.Update(some, context))
        self.compare(at)

    def update(self, at, update):
        now_ms, floor, workspace = (
            self.now_ms + self.skews_ms[at],
            next(self.floors),
            self.workspaces[at],
        )
        settled_ms = self.rng.choice((0, 0, now_ms))
        moment = updates.UpdateContext(now_ms, now_ms, settled_ms, self.encoding, self.deletes_win)

        def after(state, workspace):
            actor, its = b"replica%d" % at, moment._replace(workspace=workspace)
            return updates.state_after_update(
                state, actor, floor, update, its, 2**20, undone_script
            )

        plain = after(self.states[at][0], None)
        chunked = finished(workspace, lambda: after(self.states[at][1], workspace))
        self.chunks.update(workspace.new_chunks_under(root_chunk_ids_in_siblings(chunked.state)))
        if [one.number for one in plain.results] != [one.number for one in chunked.results]:
            raise Broken("the results differ")
        self.states[at] = plain.state, chunked.state
        self.flying.append(self.states[at])
        self.confirms += filter(None, [plain.confirm])

    def compare(self, at):
        workspace, now_ms = self.workspaces[at], self.now_ms
        plain, chunked = map(join.decoded_siblings_of, self.states[at])
        expected = join.content_of(plain, now_ms)
        found = finished(workspace, lambda: join.content_of(chunked, now_ms, workspace))
        ours, theirs = (
            one and (one.kind, one.expires_at_ms, entries_of(one.root)) for one in (expected, found)
        )
        if ours != theirs:
            raise Broken("the members differ")
        if expected is None:
            return
        if is_dead(encode_siblings(self.states[at][1]), now_ms):
            raise Broken("without its chunks, a key that is alive counts as dead")
        if found.kind is Kind.ZSET:
            members = select_members(found.root, found.kind, InRange(None)).members
            if [(one.score, name) for name, one in members] != expected.root.members_by_score:
                raise Broken("the ranks differ")


def run(rng):
    with ExitStack() as patches:
        patches.enter_context(
            patch.object(workspace_module, "SLICE_STEPS", rng.choice((100, 4000)))
        )
        for module in rewrite, editor:
            patches.enter_context(patch.object(module, "BATCH_MEMBERS", 2))
        patches.enter_context(patch.object(rewrite, "_BATCHES_PER_FLUSH", 2))
        for name in "AT_ONCE_MAX", "PLAIN_AT_ONCE_MAX":
            patches.enter_context(patch.object(bulk, name, rng.choice((1, 1, 24))))
        world = Twins(rng)
        for _ in range(40):
            world.step()
