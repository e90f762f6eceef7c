"""Stores the objects of a node: merges what replicas send, and mints the dots of new writes.

A commit takes some milliseconds, and the next write of the same key must build on the state that is
being committed. So the newest state of each key is kept in memory until it is durable. Clients and
peers are shown durable states (`object_reader.py`). The exception is a state that is waiting for a
stalled disk: reads may include it, because stand-ins may already have acknowledged the write.

For example, write A of a key is queued, and write B arrives before A is durable. B builds on A's
state in memory, while a read still returns the state before A.

Each change runs from reading the newest state to queueing the commit without giving way to other
tasks. This is the key's lock: the event loop runs nothing in between, and no other process has the
directory open. The changes of a *batch* of keys are one commit; a single change is a batch of one.

If a commit fails, later writes that were built on its state may still be stored, with that state in
them. That is right: the failed write was reported as in doubt, not as undone. Other replicas may
hold it, and to remove its dots here would delete its value there.
"""

import asyncio
import random
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec

from dynamo.core.chunks.heads import content_bytes
from dynamo.core.encoding.codec import (
    clock_of,
    decode_siblings,
    encode_siblings,
    highest_counter,
    plain_kind_of,
    supersedes,
)
from dynamo.core.ids import ACTOR_BYTES, Actor, check_encoded_key
from dynamo.core.objects.dead_keys import death_ms
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.core.versioning.actors import DotGenerator, RetiredActor
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import DynamoError, NoDiskSpace, StorageError, if_unused
from dynamo.storage.chunks.store import ChunkStore
from dynamo.storage.commits import report_callback_failure
from dynamo.storage.dead_spans import DeadSpans
from dynamo.storage.derived_tables import UNREAD, DerivedTable, ObjectChange
from dynamo.storage.dropped_buckets import DroppedBuckets
from dynamo.storage.engine import DeleteRow, Engine, OnCommit, Operation, PutRow, RemovalBatch
from dynamo.storage.free_space import FreeSpaceTracker
from dynamo.storage.object_reader import ObjectReader
from dynamo.storage.recently_collected import RecentlyCollectedTombstones
from dynamo.storage.records import PARTITION_BYTES, next_storage_key, partition_prefix, seal
from dynamo.storage.tables import Table
from dynamo.storage.tree_index import TreeIndex, state_digest
from dynamo.storage.unverified_keys import UnverifiedKeys

_TABLE = Table.OBJECTS

_FREE_BYTES_MIN = 16 * 2**20

_RANGE_KEYS_MIN = 24
"""For fewer keys, single lookups are faster than a range check."""

_BATCH_BYTES_MAX = 4 * 2**20
"""The most bytes of states that a batch holds in memory while it is built."""

MakeState = Callable[[Siblings, Actor, int], Siblings]
"""Computes a write's new state from the old state, the actor, and its count of minted dots.

The caller decides what is written and what it supersedes, see `Siblings.write`.
"""


class _Commit(msgspec.Struct, eq=False):
    """A batch of changes on its way to the disk.

    Attributes:
        table_callbacks: those of the derived tables, which run first.
        followers: the callbacks that wait for it, beginning with that of its writer.
        is_used: one of its states was read before it was durable. So that state may be stored or
            sent as part of a later one, even if this commit fails.
        may_be_definite: see `ObjectStore._commit`.
    """

    changes: list[ObjectChange]
    table_callbacks: list[OnCommit] = []
    followers: list[OnCommit] = []
    is_used: bool = False
    may_be_definite: bool = False


_Pending = tuple[bytes, _Commit, bytes]
"""A key's newest state (b"" if it is being removed), its commit, and the key."""

_Merge = tuple[bytes, Siblings, Siblings]
"""An encoded key, the state that was held, and the merged state."""

_Awaited = dict[_Commit, None]
"""The commits to wait for, as an ordered set."""


class ObjectStore(ObjectReader):
    """The objects that this node holds as an owner of their partitions. Keys are encoded.

    Attributes:
        dot_generator: mints the dots of its writes.
        chunks: the chunks of the large collections.
        space: tracks the free disk space, and delays writes while it is low.
        unverified: the keys whose lost records were replaced, perhaps by older states.
        dead_spans: the runs of deleted and expired objects that queries have found.
        on_written: each is called with the keys of each batch of writes that is coordinated here.
        on_stored: each is called with the encoded key and state of each change, once it is durable.
        on_concurrent: called with the key, the held and the merged state of each merge that has
            changed a copy, and left values of several actors in it.
        is_flushed: whether a flush of its bucket has made an encoded key obsolete
            (`core/objects/generations.py`), so that a merge need not store it.
        check_write: called with the encoded key and state of each object that is about to be
            stored. If it raises, nothing of its batch is stored.
        shortened: the prefixes of the keys whose records may be stored in a compact form
            (`short_forms.py`).
        extra_operations: operations that are added to every commit that changes objects.
    """

    def __init__(
        self,
        engine: Engine,
        partition_of: Callable[[bytes], int],
        rng: random.Random,
        derived_tables: Sequence[DerivedTable] = (),
        owner: str = "",
        index: TreeIndex | None = None,
    ) -> None:
        """Serve the objects of an engine, as a new actor.

        Args:
            engine: the storage engine.
            partition_of: the partition of an encoded key.
            rng: generates actor ids. It must never give two processes the same numbers.
            derived_tables: the tables that are updated together with the objects.
            owner: "cluster/node", which is hashed into the actors so that reports can find their
                node.
            index: the index of the hash trees. Pass it if its newest entries may still be in its
                journal.
        """
        super().__init__(engine, partition_of, self._mark_suspect, index)
        self.dot_generator = DotGenerator(lambda: rng.randbytes(ACTOR_BYTES), owner)
        self.space = FreeSpaceTracker(engine)
        self.chunks = ChunkStore(engine, self.storage_key, self.space)
        self.unverified = UnverifiedKeys(engine, self.is_lost)
        self.dead_spans = DeadSpans(engine, _TABLE)
        self._derived_tables = [self.chunks, *derived_tables, self.large]
        self.on_written: list[Callable[[Collection[bytes]], None]] = []
        self.on_stored: list[Callable[[bytes, bytes], None]] = []
        self.on_concurrent: Callable[[bytes, Siblings, Siblings], None] = lambda *_: None
        self.is_flushed: Callable[[bytes], bool] = lambda _key: False
        self.check_write: Callable[[bytes, bytes], None] | None = None
        self.shortened: tuple[bytes, ...] = ()
        self.extra_operations: tuple[Operation, ...] = ()
        self._pending: dict[bytes, _Pending] = {}
        self._collected = RecentlyCollectedTombstones()
        self._dropped = DroppedBuckets(self.dot_generator.renew_actor)

    def _mark_suspect(self, storage_key: bytes) -> None:
        """Tell the derived tables that a key's state was lost, or that its commit failed.

        Also take a new actor (vector clock id), since that state may have held dots of the old one.
        """
        self.dot_generator.renew_actor()
        for derived_table in self._derived_tables:
            derived_table.mark_suspect(storage_key)

    def retire_actor(self) -> RetiredActor | None:
        """Stop using the actor. Returns it only if the disk is known to hold all of its writes."""
        retired = self.dot_generator.retire_actor()
        return None if self._pending or self._dropped.count else retired

    def add_derived_table(self, derived_table: DerivedTable) -> None:
        """Register a derived table for all later changes."""
        self._derived_tables.append(derived_table)

    @property
    def queued_bytes(self) -> int:
        """The size of the writes that are waiting for the disk."""
        return self._engine.queued_bytes

    @property
    def has_free_space(self) -> bool:
        """Whether the disk is far from full, so that a batch is unlikely to fail as a whole."""
        return self._engine.size.room_bytes > self._engine.queued_bytes + _FREE_BYTES_MIN

    def newest_state(self, key: bytes) -> bytes | None:
        """The state that the next write builds on, durable or not.

        Raises:
            StorageError: the disk cannot be read.
        """
        return self._newest(self.storage_key(key)) or None

    def keys_with_stalled_writes(self, keys: Iterable[bytes], delay_s: float) -> Collection[bytes]:
        """Those of `keys` that have uncommitted writes, if flushes take `delay_s` or longer."""
        if not self._pending or self._engine.commit_delay_s < delay_s:
            return ()
        return {key for key in keys if self.storage_key(key) in self._pending}

    def stalled_states(
        self, partitions: Iterable[int], prefix: bytes, delay_s: float
    ) -> dict[bytes, bytes]:
        """The uncommitted states of keys with a prefix, if flushes take `delay_s` or longer.

        A `delay_s` of 0 disables this. The states must not be stored or sent, because a failure of
        their commit may still be reported as having had no effect.
        """
        if not self._pending or not 0 < delay_s <= self._engine.commit_delay_s:
            return {}
        wanted = set(map(partition_prefix, partitions))
        return {
            key: state
            for storage_key, (state, _, key) in self._pending.items()
            if storage_key[:PARTITION_BYTES] in wanted and state and key.startswith(prefix)
        }

    def has_pending_change(self, key: bytes) -> bool:
        """Whether a change of a key is waiting for the disk."""
        return self.storage_key(key) in self._pending

    def newest_summaries_at(self, storage_keys: Sequence[bytes]) -> Iterable[bytes]:
        """The `summary` of each `newest_state`, with b"" for nothing; valid until the next await.

        If any object is large, they are read one at a time, while the result is iterated.
        """
        large = self.large.keys_at(storage_keys) if self.large.exist else {}
        is_usual = not large and self._pending.keys().isdisjoint(storage_keys)
        if is_usual and (states := self._states_at(storage_keys)):
            return states

        def newest_summary(storage_key: bytes) -> bytes:
            if storage_key in large and storage_key not in self._pending:
                return self.summary(large[storage_key]) or b""
            return self._newest(storage_key)

        return map(newest_summary, storage_keys)

    def _newest(self, storage_key: bytes) -> bytes:
        if (pending := self._pending.get(storage_key)) is None:
            return self._committed(storage_key) or b""
        pending[1].is_used = True
        return pending[0]

    def get_and_repair_summary(self, key: bytes) -> bytes | None:
        """Like `get`, and also repairs the key's entry in the table of large objects."""
        state = self.get(key)
        if self.storage_key(key) not in self._pending:
            self.large.repair(key, state or b"")
        return state

    def call_when_durable(self, key: bytes, on_done: OnCommit) -> None:
        """Call `on_done` once the key's newest state is durable, or its commit has failed.

        The call never happens before this method returns.
        """
        self._commit([ObjectChange(self.storage_key(key), key, b"", b"")], on_done, {})

    # -- changes ---------------------------------------------------------------------------------

    def _change_of(self, key: bytes, batch: dict[bytes, ObjectChange]) -> ObjectChange:
        """A key's change in a batch. If there is none, add one that keeps the newest state."""
        change = batch.get(key)
        if change is None:
            storage_key = self.storage_key(key)
            read = self._newest if storage_key in self._pending else self._committed
            held = read(storage_key) or b""
            change = batch[key] = ObjectChange(storage_key, key, held, held)
        return change

    def require_chunks_cached(self, states: Iterable[tuple[bytes, bytes]]) -> None:
        """In a restartable read, raise `PageMiss` if merging these states would wait for chunks.

        A caller that merges keys one by one needs this, as it cannot restart after its first
        commit. Nothing is changed, and errors are left for the merge to report.
        """
        if not (self._engine.steps.may_restart and self.chunks.exist):
            return
        for key, incoming in states:
            with suppress(DynamoError):
                change = self._change_of(key, {})
                change.after = incoming
                self.chunks.add_derived_operations([change], [])

    def merge(self, key: bytes, incoming: bytes, on_done: OnCommit) -> None:
        """`merge_batch` for one key."""
        self.merge_batch(((key, incoming),), on_done)

    def merge_batch(self, states: Iterable[tuple[bytes, bytes]], on_done: OnCommit) -> None:
        """Merge keys' states from another replica; `on_done` is called once all are durable.

        A tombstone that was just collected here is not stored again.

        Raises:
            CodecError: a state or key does not decode; that key and the later ones are not stored.
            ChunksMissing: a large collection has chunks that are not here; no key may be stored.
            NoDiskSpace: the disk is full, and a new key is deleted or expires; likewise.
            Overloaded: the disk write queue is full; likewise.
            StorageError: the disk cannot be read; likewise.
        """
        states = list(states)
        if len(states) >= _RANGE_KEYS_MIN and (new := self._changes_if_range_empty(states)):
            self._commit(new, on_done, {})
            return
        batch: dict[bytes, ObjectChange] = {}
        awaited: _Awaited = {}
        concurrent: list[_Merge] = []
        held_bytes = 0
        for key, incoming in states:
            if held_bytes > _BATCH_BYTES_MAX:
                self._queue(batch.values(), awaited)
                batch = {}
                held_bytes = 0
            change = self._change_of(key, batch)
            held = change.after
            is_newer = held and supersedes(incoming, held)
            change.after = incoming if is_newer else self._merged(key, held, incoming, concurrent)
            held_bytes += len(held)
        self._commit(batch.values(), on_done, awaited, may_be_definite=len(states) == 1)
        for merge in concurrent:  # only after queueing: a refused batch will be retried
            self.on_concurrent(*merge)

    def _changes_if_range_empty(
        self, states: Sequence[tuple[bytes, bytes]]
    ) -> list[ObjectChange] | None:
        """The changes for keys whose whole range is empty here, as in a partition copy; else None.

        One seek replaces a lookup for each key.
        """
        if self.partition_of(states[0][0]) != self.partition_of(states[-1][0]):
            return None
        by_storage_key = {self.storage_key(row[0]): row for row in states}
        if (
            len(by_storage_key) < len(states)
            or not self._pending.keys().isdisjoint(by_storage_key.keys())
            or self._engine.keys(
                _TABLE, min(by_storage_key), next_storage_key(max(by_storage_key)), 1
            )
        ):
            return None
        return [
            ObjectChange(storage_key, key, b"", self._first(key, state))
            for storage_key, (key, state) in by_storage_key.items()
        ]

    def _first(self, key: bytes, incoming: bytes) -> bytes:
        """The state to store for a key that this node does not have; b"" to store nothing."""
        # Decoded although it is stored as it came: a state or key that does not decode now never
        # will, and would break reads and listings.
        if self.dot_generator.actor in (theirs := decode_siblings(incoming)).entries:
            self._check_own_dots(theirs, EMPTY)
        check_encoded_key(key)
        if self._is_collected(key, incoming) or self.is_flushed(key):
            return b""
        if (
            self.space.is_full(len(incoming))
            and death_ms(incoming) is not None
            and not self.space.is_reserve_allowed(self.storage_key(key))
        ):
            # Refuse a tombstone or expiring value before the commit. A failed commit would restart
            # the grace period after which the key is collected.
            refusal = NoDiskSpace("no room on the disk")
            refusal.definite = True
            raise refusal
        return incoming

    def _check_own_dots(self, theirs: Siblings, ours: Siblings) -> None:
        counter, live = theirs.entries.get(actor := self.dot_generator.actor, (0, ()))
        if live and counter > ours.version_vector().get(actor, 0):
            # Only a restore can send a dot (write id) of this node's actor that the local copy
            # lacks. The actor's next dots may then be in use too, so stop issuing them.
            self.dot_generator.renew_actor()

    def _merged(self, key: bytes, held: bytes, incoming: bytes, concurrent: list[_Merge]) -> bytes:
        """The encoded merge of the held and the incoming state.

        If it changes the held state and has values of several actors, it is added to `concurrent`.
        """
        if not held:
            return self._first(key, incoming)
        if clock_of(held) == clock_of(incoming):
            return held
        theirs = decode_siblings(incoming)
        ours = decode_siblings(held)
        self._check_own_dots(theirs, ours)
        merged = theirs if theirs.merge(ours) is theirs else ours.merge(theirs)
        if merged is ours:
            return held
        if len([live for _, live in merged.entries.values() if live]) > 1:
            concurrent.append((key, ours, merged))
        return incoming if merged is theirs else encode_siblings(merged)

    def write_batch(
        self, writes: Iterable[tuple[bytes, MakeState]], on_done: OnCommit
    ) -> list[bytes]:
        """Coordinate writes of keys: mint their dots, and store the new states.

        Returns:
            The encoded states to send to the other replicas. `on_done` is called once all are
            durable here. If the states are large, only the first writes are made and returned. A
            very large state gets a batch of its own.

        Raises:
            Overloaded: the disk write queue is full; nothing was stored.
            StorageError: the disk cannot be read; nothing was stored. Nothing is stored either if a
                `MakeState` raises.
        """
        batch: dict[bytes, ObjectChange] = {}
        states: list[bytes] = []
        size_bytes = 0
        for key, make_state in writes:
            change = self._change_of(key, batch)
            held = change.after
            if not held and change.storage_key not in self._pending and self._index.has_entry(key):
                self._lose(change.storage_key)  # gone without a trace, as if its key was damaged
            if self._dropped.count:
                self._dropped.before_write(change.storage_key, key)
            state = decode_siblings(held)
            # The dot is made only here, since the checks above may have renewed the actor.
            actor, minted_count = self.dot_generator.next_dot()
            after = encode_siblings(make_state(state, actor, minted_count))
            size_bytes += len(held) + len(after)
            if states and size_bytes > _BATCH_BYTES_MAX:
                break
            if after != held:
                change.after = after
            states.append(after)
            if size_bytes > _BATCH_BYTES_MAX:
                break
        # If the batch writes a key twice, the second state contains the first. So the first write
        # may survive even a failed commit, whose error must not claim that it had no effect.
        self._commit(batch.values(), on_done, {}, may_be_definite=len(states) <= len(batch))
        for listener in self.on_written:
            listener(batch.keys())
        return states

    def drop_unread_objects(self, digests: Mapping[bytes, int], on_done: OnCommit) -> int:
        """Remove objects that other nodes hold, in one commit and without reading them.

        Args:
            digests: the digest of each key's durable state, read in this event loop iteration.
            on_done: called once they are durably gone.

        Returns:
            How many are removed. Those with a change on its way to the disk stay.

        Raises:
            Overloaded: the disk write queue is full; nothing was removed.
            StorageError: the disk cannot be read.
        """
        changes = []
        for key, digest in digests.items():
            if (storage_key := self.storage_key(key)) not in self._pending:
                self._dropped.add(storage_key, key)
                changes.append(ObjectChange(storage_key, key, UNREAD, b"", digest))
        self._commit(changes, on_done, {})
        return len(changes)

    def drop_lost_records(self, start: bytes, stop: bytes, on_done: OnCommit) -> None:
        """Drop the corrupt or missing records of a range that nobody will repair."""
        end = bisect_left(self._lost, stop) if stop else None
        within = self._lost[bisect_left(self._lost, start) : end]
        lost = [storage_key for storage_key in within if storage_key not in self._pending]
        # Their digests and any truncated keys are unknown, so these changes update the index of the
        # hash trees wrongly. `_mark_suspect` schedules its repair.
        changes = [
            ObjectChange(storage_key, storage_key[PARTITION_BYTES:], UNREAD, b"", 1)
            for storage_key in lost
        ]
        for storage_key in lost:
            self._mark_suspect(storage_key)
        self._commit(changes, on_done, {})

    def collect_dead_objects(
        self, keys: Collection[bytes], is_agreed: Callable[[bytes, bytes], bool], on_done: OnCommit
    ) -> list[bytes]:
        """Remove deleted or expired objects that all replicas collect. Returns the keys that stay.

        Args:
            keys: the keys, without duplicates.
            is_agreed: whether a key's newest `summary` is of the state that is to be collected.
            on_done: called once the other keys are durably gone, also those that were missing.

        Raises:
            Overloaded: the disk write queue is full; some may be removed anyway.
            StorageError: the disk cannot be read; likewise.
        """
        batch: list[ObjectChange] = []
        awaited: _Awaited = {}
        kept = []
        held_bytes = 0
        storage_keys = self.storage_keys_of(keys)
        # Deleting needs free space too, and on a full disk only a small batch may fit.
        bytes_max = _BATCH_BYTES_MAX if self.has_free_space else 0
        self.fetcher.require_summaries_cached(list(keys))
        for table in (Table.TOMBSTONES, Table.EXPIRIES):  # there may be several commits
            self.steps.require_cached(table, storage_keys)
        states = self.newest_summaries_at(storage_keys)
        for key, storage_key, state in zip(keys, storage_keys, states, strict=True):
            if state and not is_agreed(key, state):
                kept.append(key)
                continue
            digest = state_digest(key, state)
            is_durable = storage_key not in self._pending
            batch.append(ObjectChange(storage_key, key, state, b"", digest, is_durable))
            held_bytes += len(state)
            if held_bytes > bytes_max:
                self._queue_collected(batch, awaited)
                batch = []
                held_bytes = 0
        self._queue_collected(batch, awaited)
        self._commit((), on_done, awaited)
        return kept

    def _queue_collected(self, batch: Sequence[ObjectChange], awaited: _Awaited) -> None:
        self._before_removal([clock_of(change.before) for change in batch])
        digests = [change.before_digest for change in batch if change.before]
        self._collected.add(digests, asyncio.get_running_loop().time())
        self._queue(batch, awaited)

    def _before_removal(self, clocks: Iterable[bytes]) -> None:
        actor = self.dot_generator.actor
        if not self.dot_generator.could_have_issued({actor: highest_counter(clocks, actor)}):
            # The key's next write starts from an empty state. Replicas that know higher dots of
            # this actor would discard that write as already seen.
            self.dot_generator.renew_actor()

    def mark_lost(self, key: bytes, on_done: OnCommit) -> None:
        """Overwrite a key's record with a corrupt one, so that it is repaired like any lost record.

        This is for a large collection whose chunks cannot be repaired. Raises `Overloaded`.
        """

        def stored(error: StorageError | None) -> None:
            with suppress(StorageError):
                self.get(key)  # the read registers the loss
            on_done(error)

        self._engine.commit([PutRow(_TABLE, self.storage_key(key), b"lost")], stored)

    def _is_collected(self, key: bytes, state: bytes) -> bool:
        if self._collected.is_empty or death_ms(state) is None:
            return False
        return self._collected.was_collected(key, state, asyncio.get_running_loop().time())

    # -- commits ---------------------------------------------------------------------------------

    def _commit(
        self,
        batch: Iterable[ObjectChange],
        on_done: OnCommit,
        awaited: _Awaited,
        *,
        may_be_definite: bool = False,
    ) -> None:
        """Queue a batch, and call `on_done` when it and the `awaited` commits have ended.

        With `may_be_definite`, the caller guarantees that none of its states is stored unless this
        batch is. A full disk can then be reported as a failure that certainly had no effect.
        """
        own = self._queue(batch, awaited)
        if not awaited:
            asyncio.get_running_loop().call_soon(on_done, None)
        elif len(awaited) > 1:
            on_done = _after_all(len(awaited), on_done)
        elif own is not None:
            own.may_be_definite = may_be_definite
        for commit in awaited:
            commit.followers.append(on_done)

    def _queue(self, batch: Iterable[ObjectChange], awaited: _Awaited) -> _Commit | None:
        """Queue the changes as one commit, and return it; None if nothing changes.

        Adds that commit to `awaited`, and also the pending commit of each key that does not change.
        """
        pending = self._pending
        changes: list[ObjectChange] = []
        operations = [*self.extra_operations]
        are_all_plain = True
        for change in batch:
            storage_key = change.storage_key
            after = change.after
            if after is change.before:
                if storage_key in pending:
                    awaited[pending[storage_key][1]] = None
                continue
            changes.append(change)
            if after:
                if self.check_write is not None:
                    self.check_write(change.key, after)
                record = seal(storage_key, change.key, after, change.key.startswith(self.shortened))
                operations.append(PutRow(_TABLE, storage_key, record))
                if len(after) < LARGE_STATE_BYTES_MIN and (kind := plain_kind_of(after)):
                    change.is_plain = not change.before or plain_kind_of(change.before) == kind
            else:
                operations.append(DeleteRow(_TABLE, storage_key))
            are_all_plain &= change.is_plain
        if not changes:
            return None
        is_full = self.space.is_near and not self.has_free_space
        if is_full and all(map(self._counts_as_removal, changes)):
            operations = RemovalBatch(operations)
        on_queued = [
            table.add_derived_operations(changes, operations)
            for table in self._derived_tables
            if table.follows_plain_changes or not are_all_plain
        ]
        if self._lost:
            on_queued.append(self.unverified.add_derived_operations(changes, operations))
        commit = _Commit(changes)
        self._engine.commit(operations, partial(self._ended, commit))
        for queued in on_queued:
            if queued and (ended := queued()):
                commit.table_callbacks.append(ended)
        for change in changes:
            pending[change.storage_key] = change.after, commit, change.key
            change.before = b""  # frees the old state's memory
        awaited[commit] = None
        return commit

    def _counts_as_removal(self, change: ObjectChange) -> bool:
        """Whether a change counts as a removal, which may use the disk reserve.

        It does if the key's content shrinks or is empty afterwards, or if its coordinator has
        announced a removal. Rewriting content of the same size frees nothing.
        """
        if not change.after or self.space.is_reserve_allowed(change.storage_key):
            return True
        before, after = map(decode_siblings, (change.before, change.after))
        left_bytes = content_bytes(after)
        return left_bytes == 0 or left_bytes < content_bytes(before)

    def _ended(self, commit: _Commit, error: StorageError | None) -> None:
        pending = self._pending
        for table_callback in commit.table_callbacks:
            try:
                table_callback(error)
            except Exception as failure:
                report_callback_failure(failure)
        for change in commit.changes:
            storage_key = change.storage_key
            if pending[storage_key][1] is commit:
                del pending[storage_key]
            if self.dead_spans.edges and change.after:
                self.dead_spans.exclude(storage_key)
            if error is not None:
                self._mark_suspect(storage_key)
            elif self._lost and self._is_lost(storage_key):
                self._lost.remove(storage_key)
                if change.after:
                    self.repaired += 1
                self.chunks.chunks_at(storage_key).sweep_later()
        if self.on_stored and error is None:
            for change in commit.changes:
                for listener in tuple(self.on_stored) if change.after else ():
                    try:
                        listener(change.key, change.after)
                    except Exception as failure:
                        report_callback_failure(failure)
        outcome = error
        if error is not None and commit.may_be_definite and not commit.is_used:
            outcome = if_unused(error)
        for follower in commit.followers:
            try:
                follower(outcome)
            except Exception as failure:
                report_callback_failure(failure)
            outcome = error  # only the writer's own outcome can be definite
        # A callback may refer back to the commit. As a reference cycle, it would keep the requests
        # alive until a garbage collection, which would then pause the node to free them all.
        commit.followers.clear()


def _after_all(commits: int, on_done: OnCommit) -> OnCommit:
    """A callback that calls `on_done` after `commits` calls, with the first error among them."""
    errors: list[StorageError | None] = []

    def ended(error: StorageError | None) -> None:
        errors.append(error)
        if len(errors) == commits:
            on_done(next(filter(None, errors), None))

    return ended
