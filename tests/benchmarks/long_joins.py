"""Measures the longest slice of work on a large sorted set. It has no nodes and no network.

python -m tests.benchmarks.long_joins [--members 1000000] [--apart 10000]
"""

import argparse
import gc
from functools import lru_cache
from itertools import pairwise
from time import thread_time
from types import SimpleNamespace

from dynamo.core.chunks.chunk import chunk_id_of, decode_chunk
from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.chunks.workspace import ChunkWorkspace, WorkSliceExceeded
from dynamo.core.datatypes.content import Content, ContentNode, Kind
from dynamo.core.datatypes.members.chunked import ChunkedMembers
from dynamo.core.datatypes.operations import AddScores, Delete, Ranks, Trim, Update
from dynamo.core.datatypes.updates import UpdateContext, state_after_update
from dynamo.core.datatypes.versions import DatatypeVersion, encode_version
from dynamo.core.encoding.codec import encode_value
from dynamo.core.ids import Dot
from dynamo.core.versioning.siblings import EMPTY
from dynamo.features.dumps.commands.transfer.collection_spool import spool_collection
from dynamo.serve import GARBAGE_OBJECTS_MIN
from dynamo.storage.chunks.key_chunks import SLICE_CHUNKS
from tests.benchmarks.figures import tell

FIRST, ONE, OTHER = b"importer", b"one side", b"far side"


def scores(numbers):
    return {b"player:%d" % number: float(number * 7919 % 100_003) for number in numbers}


def raising(numbers):
    return AddScores(tuple(scores(numbers).items()), increments=True)


class MeasuredKey:
    def __init__(self, members):
        spool = spool_collection(scores(range(at, at + 1000)) for at in range(0, members, 1000))
        root = ContentNode((), ChunkedMembers(Kind.ZSET, spool.build_tries(Dot(FIRST, 1), 0)))
        head = encode_version(DatatypeVersion({FIRST: 1}, [Content(Kind.ZSET, root)], 3), 0)
        self.state, self.chunks = EMPTY.write(FIRST, encode_value(head), {}, 0), {}

        @lru_cache(2000)
        def load(chunk_id):
            data = self.chunks.get(chunk_id)
            return spool.load(chunk_id) if data is None else decode_chunk(data)

        self.source = SimpleNamespace(load=load)

    def _spill(self, workspace, times_s):
        for at, data in enumerate(workspace.take_new_chunks(workspace.roots_of_saved_progress())):
            self.chunks[chunk_id_of(data)] = data
            if at % SLICE_CHUNKS == 0:
                times_s.append(thread_time())

    def after(self, state, actor, operation, name=""):
        """Apply an operation as a node of a database that merges does."""
        workspace, times_s, updated = ChunkWorkspace(self.source), [thread_time()], None
        while updated is None:
            workspace.begin_attempt()
            try:
                moment = UpdateContext(1, 1, 0, 4, workspace=workspace)
                updated = state_after_update(state, actor, 0, Update((operation,)), moment, 2**20)
            except WorkSliceExceeded as unfinished:
                times_s.append(thread_time())
                for _ in unfinished.slices:
                    times_s.append(thread_time())
                    if workspace.made and not workspace.is_editing:
                        self._spill(workspace, times_s)
                self._spill(workspace, times_s)
            times_s.append(thread_time())
        self.chunks |= workspace.new_chunks_under(root_chunk_ids_in_siblings(updated.state))
        if name:
            longest_ms = 1000 * max(later - sooner for sooner, later in pairwise(times_s))
            tell(f"{name:<34}{times_s[-1] - times_s[0]:8.3f} s, longest slice {longest_ms:6.1f} ms")
        return updated.state


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--members", type=int, default=1_000_000)
    parser.add_argument("--apart", type=int, default=10_000)
    options = parser.parse_args()
    key = MeasuredKey(options.members)
    gc.freeze()
    gc.set_threshold(GARBAGE_OBJECTS_MIN, 10, 10)  # as in a node
    written = key.after(key.state, ONE, raising([1]), "ZINCRBY")
    for count in 24, 100, 10_000:
        adding = AddScores(tuple((name, 1 + score) for name, score in scores(range(count)).items()))
        key.after(key.state, ONE, adding, f"ZADD of {count} members")
    key.after(EMPTY, ONE, adding, "the same to a new key")
    key.after(key.state, ONE, Trim(Ranks(0, options.apart - 1)), f"removing {options.apart} ranks")
    deleted, far = key.after(key.state, OTHER, Delete(), "DEL"), key.state
    key.after(written.merge(deleted), ONE, raising([2]), "join with a concurrent DEL")
    near = key.after(key.state, OTHER, raising([3]))
    key.after(written.merge(near), ONE, raising([2]), "join, 1 write apart")
    for at in range(0, options.apart, 1000):
        far = key.after(far, OTHER, raising(range(at, at + 500)))
        written = key.after(written, ONE, raising(range(at + 500, at + 1000)))
    key.after(written.merge(far), ONE, raising([2]), f"join, {options.apart} members apart")


if __name__ == "__main__":
    main()
