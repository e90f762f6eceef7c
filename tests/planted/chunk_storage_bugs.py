"""Planted bugs in storing and freeing chunks (see `bugs.py`)."""

from dynamo.core.chunks import heads
from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.versioning.siblings import Siblings
from dynamo.node.chunks import answers
from dynamo.storage.chunks import store
from dynamo.storage.chunks.cache import ChunkCache
from dynamo.storage.chunks.key_chunks import ChunkPin, KeyChunks
from dynamo.storage.chunks.walks import TrieSet, TrieWalk
from tests.planted.replacing import replaced


def stores_head_first():
    """A head is stored with the chunks that are at hand."""

    def added(it, before, after):
        return dict(TrieWalk(after).next_chunks_not_in(it._trusted(before), it))

    return replaced(KeyChunks, "_added", lambda _: added)


def trusts_a_stored_chunk():
    """A root that is on the disk counts with all below it."""

    def wrong(right):
        return lambda it, before, after: right(
            it, [*before, *filter(it.stored_chunk, after)], after
        )

    return replaced(KeyChunks, "_added", wrong)


def complete_too_early():
    """A pin is complete when its last chunks are queued."""
    return replaced(
        ChunkPin, "is_complete", lambda _: property(lambda pin: pin.walk.has_visited_all)
    )


def frees_by_newest_sibling():
    """Only one sibling keeps its chunks."""

    def roots_of(encoded):
        live = [entry for entry in decode_siblings(encoded).entries.items() if entry[1][1]]
        return root_chunk_ids_in_siblings(Siblings(dict(live[-1:])))

    return replaced(
        store,
        "root_chunk_ids_in_encoded",
        lambda right: lambda state: right(state) and roots_of(state),
    )


def frees_expired_incarnations():
    """Only the last incarnation of each sibling keeps its chunks."""

    def last_only(right):
        return lambda body: (right(body)[0][-1:], b"")

    def wrong(right):
        def roots_of(encoded):
            with replaced(heads, "decode_head_body", last_only):
                return right(encoded)

        return roots_of

    return replaced(store, "root_chunk_ids_in_encoded", wrong)


def _without_pins(right):
    def wrong(it, *arguments):
        pins, it.pins = it.pins, {}
        try:
            return right(it, *arguments)
        finally:
            it.pins = pins

    return wrong


def frees_during_a_fetch():
    """A write frees what the head before it had, whatever is pinned."""

    def wrong(right):
        def batch_for_head(it, before, after):
            batch = right(it, before, after)
            batch.deletes = [
                one for one, _ in TrieWalk(before).next_chunks_not_in(TrieSet(it.load, after), it)
            ]
            return batch

        return batch_for_head

    return replaced(KeyChunks, "plan_batch_for_roots", wrong)


def sweeps_during_a_fetch():
    """A sweep spares heads only."""
    return replaced(KeyChunks, "tries_to_keep", _without_pins)


def sweeps_by_durable_head():
    """A sweep does not spare the heads that are on their way to the disk."""

    def needed(it):
        pinned = [root for roots in it.pins for root in roots]
        return TrieSet(it.load, it._table.durable_roots(it.storage_key), pinned)

    return replaced(KeyChunks, "tries_to_keep", lambda _: needed)


def builds_on_newest_head():
    """A batch relies on the one before, which may fail."""

    def wrong(right):
        def queued(it, batch):
            right(it, batch)
            it._unconfirmed = {}

        return queued

    return replaced(KeyChunks, "on_batch_queued", wrong)


def builds_on_durable_head():
    """A batch relies on the disk, from which the one before may delete."""

    def wrong(right):
        return lambda it, newest: right(it, [*newest, *it._table.durable_roots(it.storage_key)])

    return replaced(KeyChunks, "_trusted", wrong)


def forgets_an_ended_pin():
    """What only a pin had stays."""
    return replaced(KeyChunks, "_retire", lambda _: lambda it, ids: None)


def sends_only_what_is_asked():
    """No chunks go ahead of a head, so each write takes a round trip for each level."""
    return replaced(ChunkCache, "take_unsent_chunks", lambda _: lambda *_: [])


def source_pins_nothing():
    """The source of a copy frees what is still to be sent."""
    return replaced(answers, "pin_chunks", lambda _: lambda *_: None)
