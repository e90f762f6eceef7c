"""Stores the objects of a node: merges what replicas send, and mints the dots of new writes.

A commit takes some milliseconds, and the next write of the same key must build on the state that is
being committed. So the newest state of each key is kept in memory until it is durable. Clients and
peers are shown durable states only (`object_reader.py`).

Each change runs from reading the newest state to queueing the commit without giving way to other
tasks. This is the key's lock: the event loop runs nothing in between, and no other process has the
directory open.

If a commit fails, later writes that were built on its state may still be stored, with that state in
them. That is right: the failed write was reported as in doubt, not as undone. Other replicas may
hold it, and to remove its dots here would delete its value there.
"""

import asyncio
import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

import msgspec

from dynamo.core.actors import Minter
from dynamo.core.codec import (
    clock_of,
    decode_siblings,
    encode_siblings,
    supersedes,
)
from dynamo.core.conflicts import is_live
from dynamo.core.expiry import death_ms
from dynamo.core.ids import ACTOR_BYTES, Actor, decode_key
from dynamo.core.siblings import Siblings
from dynamo.errors import StorageError
from dynamo.storage.collected import RecentlyCollected
from dynamo.storage.engine import Delete, Engine, OnCommit, Operation, Put, Table
from dynamo.storage.object_reader import ObjectReader
from dynamo.storage.records import seal

_TABLE = Table.OBJECTS

Update = Callable[[Siblings, Actor, int], Siblings]
"""The state after a write: of the state before, the actor to mint as, and its floor.

The caller decides what is written and what it supersedes, see `Siblings.write`.
"""


class Companion(Protocol):
    """A table that follows the objects: its changes are stored in the batch of the object's."""

    def along(self, key: bytes, before: bytes | None, after: bytes | None) -> Sequence[Operation]:
        """What to store with a change. The batch may be refused, so nothing else may follow yet.

        Args:
            key: encoded.
            before: the encoded state until now; None if there is none.
            after: the encoded state from now on; None if there is none.
        """
        ...

    def changed(self, key: bytes, before: bytes | None, after: bytes | None) -> None:
        """The change that `along` was last asked about is on its way to the disk."""
        ...

    def remembers(self, key: bytes) -> bool:
        """Whether there must be an object of this key. Asked when none is found."""
        ...

    def in_doubt(self, place: bytes) -> None:
        """A commit failed or a record is lost: what this table says of the place may be wrong."""
        ...


class _Pending(msgspec.Struct):
    """The newest state of one place, while it is not durable.

    Attributes:
        state: encoded; None if the object is being removed.
        followers: told when this state is durable.
    """

    state: bytes | None
    followers: list[OnCommit]


class ObjectStore(ObjectReader):
    """The objects that this node holds as an owner of their partitions. Keys are encoded."""

    def __init__(
        self,
        engine: Engine,
        partition_of: Callable[[bytes], int],
        rng: random.Random,
        companions: Sequence[Companion] = (),
    ) -> None:
        """Serve the objects of an engine, as a new actor.

        Args:
            engine: where they are.
            partition_of: the partition of an encoded key.
            rng: draws actors. Two processes must never get the same numbers from theirs.
            companions: the tables that follow the objects.
        """
        super().__init__(engine, partition_of, self._in_doubt)
        self._minter = Minter(lambda: rng.randbytes(ACTOR_BYTES))
        self._companions = companions
        self._pending: dict[bytes, _Pending] = {}
        self._collected = RecentlyCollected()

    def _in_doubt(self, place: bytes) -> None:
        """A state is gone or an older one is back, so dots that were minted may be unknown here."""
        self._minter.renew()
        for companion in self._companions:
            companion.in_doubt(place)

    def newest(self, key: bytes) -> bytes | None:
        """The state that the next write builds on, durable or not.

        Raises:
            StorageError: the disk cannot be read.
        """
        return self._newest(self._place(key))

    def _newest(self, place: bytes) -> bytes | None:
        pending = self._pending.get(place)
        return self._committed(place) if pending is None else pending.state

    def after_newest(self, key: bytes, on_done: OnCommit) -> None:
        """Call `on_done`, never at once, when the commit of the newest state has ended."""
        self._follow(self._place(key), on_done)

    def _follow(self, place: bytes, on_done: OnCommit) -> None:
        pending = self._pending.get(place)
        if pending is not None:
            pending.followers.append(on_done)
        else:
            asyncio.get_running_loop().call_soon(on_done, None)

    # -- changes ---------------------------------------------------------------------------------

    def merge(self, key: bytes, incoming: bytes, on_done: OnCommit) -> None:
        """Merge a state from another replica; `on_done` is called once the result is durable.

        A tombstone that was just collected here is not stored again.

        Raises:
            CodecError: `incoming` or `key` does not decode; nothing was stored.
            Overloaded: too much waits for the disk; nothing was stored.
            StorageError: the disk cannot be read.
        """
        place = self._place(key)
        held = self._newest(place) or b""
        if held and supersedes(incoming, held):
            self._store(place, key, held, incoming, on_done)
            return
        if clock_of(held) == clock_of(incoming) or (not held and self._is_collected(key, incoming)):
            self._follow(place, on_done)
            return
        # Decoded even if it is stored as it came: a state or key that does not decode now never
        # will, and would break reads and listings.
        theirs = decode_siblings(incoming)
        if not held:
            decode_key(key)
        ours = decode_siblings(held)
        if theirs.merge(ours) is theirs:
            self._store(place, key, held, incoming, on_done)
            return
        merged = ours.merge(theirs)
        if merged is ours:
            self._follow(place, on_done)
        else:
            self._store(place, key, held, encode_siblings(merged), on_done)

    def write(self, key: bytes, update: Update, on_done: OnCommit) -> bytes:
        """Coordinate a write: mint its dot, and store the new state.

        Returns:
            The encoded state to send to the other replicas. `on_done` is called once it is
            durable here.

        Raises:
            Overloaded: too much waits for the disk; nothing was stored.
            StorageError: the disk cannot be read.
        """
        place = self._place(key)
        held = self._newest(place) or b""
        if not held and place not in self._pending and self._is_missed(key):
            self._lose(place)
        state = decode_siblings(held)
        # Minted only now: a loss found above has changed the actor.
        after = encode_siblings(update(state, *self._minter.mint()))
        if after == held:
            self._follow(place, on_done)
        else:
            self._store(place, key, held, after, on_done)
        return after

    def _is_missed(self, key: bytes) -> bool:
        """Whether a record is gone without a trace, as when the disk damaged its key."""
        return any(companion.remembers(key) for companion in self._companions)

    def forget(
        self, key: bytes, expected: bytes, on_done: OnCommit, *, is_dead: bool = False
    ) -> bool:
        """Remove an object if its newest state is still `expected`; returns whether it is.

        Only what all other replicas hold may be forgotten. `on_done` is called once the object is
        durably gone, or soon if it has changed and stays. `is_dead`: all replicas agree that its
        values have expired or are tombstones.

        Raises:
            Overloaded: too much waits for the disk; nothing was removed.
            StorageError: the disk cannot be read.
        """
        if bytes(self._minter.actor) in clock_of(expected):  # much cheaper than to decode it
            state = decode_siblings(expected)
            if (not is_dead and is_live(state)) or not self._minter.has_minted(state.seen()):
                # The next write of the key begins from nothing. By the same actor, its clock would
                # say that a value which lives on elsewhere was seen and replaced; and replicas that
                # know higher dots of the actor would take the write for one that they have seen.
                self._minter.renew()
        place = self._place(key)
        is_expected = self._newest(place) == expected
        if is_expected:
            self._store(place, key, expected, None, on_done)
        else:
            self._follow(place, on_done)
        return is_expected

    def collect(self, key: bytes, tombstone: bytes, on_done: OnCommit) -> None:
        """Like `forget`, for a dead state that all replicas are about to forget."""
        if self.forget(key, tombstone, on_done, is_dead=True):
            self._collected.add(key, tombstone, asyncio.get_running_loop().time())

    def _is_collected(self, key: bytes, state: bytes) -> bool:
        return death_ms(state) is not None and self._collected.has(
            key, state, asyncio.get_running_loop().time()
        )

    # -- commits ---------------------------------------------------------------------------------

    def _store(
        self, place: bytes, key: bytes, held: bytes, after: bytes | None, on_done: OnCommit
    ) -> None:
        """Queue the change from `held` (b"": nothing) to `after` (None: nothing)."""
        pending = _Pending(after, [on_done])
        before = held or None
        batch: list[Operation] = [
            Delete(_TABLE, place) if after is None else Put(_TABLE, place, seal(place, key, after))
        ]
        for companion in self._companions:
            batch += companion.along(key, before, after)
        self._engine.commit(batch, partial(self._ended, place, pending))
        for companion in self._companions:
            companion.changed(key, before, after)
        self._pending[place] = pending

    def _ended(self, place: bytes, pending: _Pending, error: StorageError | None) -> None:
        if self._pending[place] is pending:
            del self._pending[place]
        if error is not None:
            self._in_doubt(place)
        elif self._lost and self._is_lost(place):
            self._lost.remove(place)
            self.mended += pending.state is not None
        for follower in pending.followers:
            try:
                follower(error)
            except Exception as failure:  # the others must still be told
                asyncio.get_running_loop().call_exception_handler(
                    {"message": "a follower of a commit raised", "exception": failure}
                )
