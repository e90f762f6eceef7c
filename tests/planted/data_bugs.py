"""Bugs that act only in a rare situation: a crash at one moment, a full disk, a stalled move."""

import math
from contextlib import contextmanager
from dataclasses import replace

from dynamo.core.encoding.codec import decode_siblings, decode_value, encode_siblings, encode_value
from dynamo.core.quorums import requirements
from dynamo.core.versioning.siblings import Siblings
from dynamo.node.calls import DONE
from dynamo.node.coverage.scans import ListingContext
from dynamo.node.replica.batches import BatchRequestHandler
from dynamo.node.requests.reads.read_batches import _BatchCall
from dynamo.node.streaming.orphans import OrphanCleaner
from dynamo.storage.disk.log import log_files, logged_store
from dynamo.storage.disk.log.checkpoint import Checkpoint
from dynamo.storage.disk.log.frames import BLOCK_BYTES
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.tree_index import state_digest
from tests.planted.replacing import replaced


@contextmanager
def joint_quorum_counts_the_union():
    """While a partition moves, any R or W nodes of both sets together are enough."""
    with replaced(requirements, "_counted", lambda _: lambda *_, **__: []):
        yield


def drops_old_copies_when_the_move_begins():
    """A copy is dropped once the placement gives it to others, and nobody is asked first."""

    def wrong(right):
        async def step(orphans):
            view, objects = orphans._view, orphans._objects
            for partition in filter(view.ring.is_moving, range(view.ring.partitions)):
                for _, key, _ in orphans._trees.index.page(partition, b"", 10_000)[0]:
                    n = len(view.primaries(key)) if key else 0
                    sets = view.ring.preference_list(partition, n).joint_sets if n else ()
                    if sets and view.me not in sets[1] and (state := objects.get(key)):
                        objects.drop_unread_objects(
                            {key: state_digest(key, state)}, lambda _error: None
                        )
            await right(orphans)

        return step

    return replaced(OrphanCleaner, "drop_due_orphans", wrong)


def replay_drops_the_last_frame():
    """After a crash the last frame of the log is taken for torn, though it is whole."""

    def wrong(right):
        def read_log(store, position):
            files = [*right(store, position)]
            newest = 1 if files[1].frames.batches else 0
            found = files[newest]
            if found.frames.batches:
                content = found.content[: found.frames.last] + bytes(2 * BLOCK_BYTES)
                frames = log_files.read_generation(
                    content, position.salt, position.generation + newest
                )
                files[newest] = found._replace(frames=frames)
            return tuple(files)

        return read_log

    return replaced(logged_store, "read_log", wrong)


def checkpoint_moves_the_position_first():
    """The position moves before LMDB has the data. A crash in a checkpoint loses the rest."""

    def wrong(right):
        def run(checkpoint, store, memtable, position):
            store.write({}, position)
            right(checkpoint, store, memtable, position)

        return run

    return replaced(Checkpoint, "_run", wrong)


def hedge_answers_with_what_it_has():
    """If the other replica is later than usual, the one object at hand is the answer."""

    def wrong(right):
        def hedge(call, read, questions):
            if read.lacks_object or not read.replies:
                return right(call, read, questions)
            call.batches.finish([read])
            return math.inf

        return hedge

    return replaced(_BatchCall, "hedge", wrong)


def batch_hides_failed_writes():
    """A replica confirms all writes of a batch, also those that it could not store."""

    def wrong(right):
        return lambda answers, request, respond: right(answers, request, lambda _: respond(DONE))

    return replaced(BatchRequestHandler, "put", wrong)


def lists_ask_one_replica():
    """A list of keys asks one replica of each partition, whatever R is."""
    return replaced(ListingContext, "required_replica_count", lambda _: 1)


def hints_lose_metadata():
    """A hint keeps the body and the version, but no content type and no metadata."""

    def bare(encoded):
        value = decode_value(encoded)
        stripped = replace(value, content_type="application/octet-stream", meta=())
        return encoded if value.deleted else encode_value(stripped)

    def wrong(right):
        def merge(hints, target, key, state, *more):
            entries = decode_siblings(state).entries
            stripped = {a: (count, tuple(map(bare, live))) for a, (count, live) in entries.items()}
            return right(hints, target, key, encode_siblings(Siblings(stripped)), *more)

        return merge

    return replaced(HintStore, "merge", wrong)


DATA_BUGS = (
    joint_quorum_counts_the_union,
    drops_old_copies_when_the_move_begins,
    replay_drops_the_last_frame,
    checkpoint_moves_the_position_first,
    hedge_answers_with_what_it_has,
    batch_hides_failed_writes,
    lists_ask_one_replica,
    hints_lose_metadata,
)
