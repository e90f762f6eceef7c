"""Evicts a key: replaces its values by a tombstone on the reachable replicas.

A value is never dropped without a change of the clock, so equal clocks still mean equal states. The
tombstone is an ordinary delete with a dot of its own, which is merged, repaired and collected like
any other.

1. The other replicas report their clocks, and this node fetches the versions that it lacks
   (`replica_survey.py`). Eviction is decided on the merged state, so the key stays if a client has
   extended its TTL.
2. The tombstone covers exactly that merged state. Any value that the evicted values were hiding
   stays hidden (`core/objects/dead_keys.py`). A concurrent write survives the tombstone, unless the
   key is a data type in a bucket with eviction.
3. The tombstone is merged into the local copy and hints. These shrink, so even a full disk accepts
   it. Then the other primaries are sent it, without a quorum and without hints: repair brings it to
   the rest.

Fetched values are never stored or sent on, so they cannot reappear after their tombstone has been
collected.
"""

import asyncio
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.buckets.property_settings import SLOTS_PREFIXES
from dynamo.core.chunks.heads import bytes_with_chunks
from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.ids import Actor, NodeId
from dynamo.core.objects.conflicts import has_non_tombstone_value
from dynamo.core.objects.dead_keys import death_ms, is_dead, tombstone_for
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import DynamoError
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.space.replica_survey import EvictionReplicaReader, eviction_policy_of
from dynamo.node.space.victims import SMALL_BYTES, Victim, VictimSelector
from dynamo.node.stores.stores import Stores
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.replicas import ReplicaPut
from dynamo.storage.tables import Table

_T = TypeVar("_T")


class _Commits:
    """A group of commits that are started one by one and awaited together."""

    def __init__(self) -> None:
        self._ended: list[asyncio.Future[bool]] = []

    def begin(self, commit: Callable[[Callable[[DynamoError | None], None]], _T]) -> _T:
        ended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        result = commit(lambda error: None if ended.done() else ended.set_result(error is None))
        self._ended.append(ended)
        return result

    async def any_stored(self) -> bool:
        return any(await asyncio.gather(*self._ended))


class Evictor:
    """Replaces expired and evicted values by tombstones.

    Attributes:
        is_locked: whether a transaction has locked an encoded key, given its state.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        stores: Stores,
        send: Send,
        victims: VictimSelector,
        survey: EvictionReplicaReader,
    ) -> None:
        self.is_locked: Callable[[bytes, bytes], bool] = lambda _key, _state: False
        self._view = view
        self._stores = stores
        self._ctx = ctx
        self._time = time
        self._send = send
        self._victims = victims
        self._timeout_s = ctx.config.replica_timeout_s
        self._survey = survey

    async def replace_with_tombstones(
        self, victims: Sequence[Victim], *, evicts_small: bool
    ) -> bool:
        """Replace the chosen keys' values by tombstones, if their replicas show that they may go.

        Returns whether any tombstone was stored.
        """
        # Take the cut-off time for final expiries before the other replicas are asked. With a later
        # cut-off, their answers could miss a TTL extension that is still acknowledged.
        by_ms = self._victims.expiries_final_until_ms()
        commits = _Commits()
        final_ms = {
            victim: self._victims.key_expiry_final_until_ms(victim.key, by_ms) for victim in victims
        }
        clocks_by_key = await self._survey.ask_clocks([victim.key for victim in victims])
        for victim, answers in zip(victims, clocks_by_key, strict=True):
            if answers is None:
                continue
            with suppress(DynamoError):  # a disk or peer failed; the next pass retries the key
                merged = await self._survey.merge_copies(victim.key, answers)
                state = encode_siblings(merged)
                if self._may_evict(victim, state, final_ms[victim], evicts_small=evicts_small):
                    await self._stores.objects.steps.run(
                        self._store, victim.key, merged, state, commits
                    )
        return await commits.any_stored()

    def _may_evict(self, victim: Victim, state: bytes, by_ms: int, *, evicts_small: bool) -> bool:
        if victim.key.startswith(SLOTS_PREFIXES) or self.is_locked(victim.key, state):
            return False
        at_ms = death_ms(state)
        if at_ms is not None and at_ms <= max(by_ms, 0):
            return True
        return (
            (at_ms or math.inf) <= victim.until_ms
            and eviction_policy_of(self._view, victim.key) is not EvictionPolicy.NONE
            and (evicts_small or bytes_with_chunks(state) > SMALL_BYTES)
        )

    def _store(self, key: bytes, merged: Siblings, state: bytes, commits: _Commits) -> None:
        """Begin to store the tombstone for `merged`, unless the local copy has a newer write.

        `state` is the encoding of `merged`.
        """
        objects = self._stores.objects
        hints = self._stores.hints
        objects.steps.require_cached(Table.HINTS, list(hints.possible_hint_storage_keys([key])))
        own = decode_siblings(objects.newest_state(key) or b"")
        if not merged.clock().covers(own.clock()):
            return
        if has_non_tombstone_value(merged):
            counters = self._ctx.counters
            is_evicted = not is_dead(state, self._time.now_ms())
            state = self._write(
                key, merged, commits, has_copy=not own.is_empty, has_expired=not is_evicted
            )
            if is_evicted:
                counters.evicted_keys += 1
            else:
                counters.expired_keys_replaced += 1
            for node in self._survey.other_primaries(key):
                self._send(
                    node, ReplicaPut(key, state, ""), self._timeout_s, _ignore, Lane.BACKGROUND
                )
        elif has_non_tombstone_value(own):  # another node has written the tombstone
            commits.begin(partial(objects.merge, key, state))
        for target in sorted(hints.counts_by_target()):
            if has_non_tombstone_value(decode_siblings(hints.summary(target, key) or b"")):
                commits.begin(partial(hints.merge, target, key, state, self._ctx.wall_ms()))

    def _write(
        self, key: bytes, merged: Siblings, commits: _Commits, *, has_copy: bool, has_expired: bool
    ) -> bytes:
        """Write the tombstone as a new version that replaces `merged`.

        Returns the encoded state.
        """
        # In a bucket with eviction (a cache), the tombstone also wins against concurrent writes of
        # a data type. A cache may lose a write, but must not show a stale value.
        is_cache = eviction_policy_of(self._view, key) is not EvictionPolicy.NONE
        tombstone = tombstone_for(merged, wins=is_cache, has_expired=has_expired)

        def update(own: Siblings, actor: Actor, floor: int) -> Siblings:
            return own.write(actor, tombstone, merged.version_vector(), floor)

        if has_copy:
            return commits.begin(partial(self._stores.objects.write_batch, [(key, update)]))[0]
        # Without a local copy, use a new actor: the hint may lack earlier dots of this node's usual
        # actor (`core/versioning/actors.py`).
        return encode_siblings(
            update(EMPTY, self._stores.objects.dot_generator.draw_extra_actor(), 0)
        )


def _ignore(_node: NodeId, _reply: object) -> None:
    """Ignore the reply. Repair brings the tombstone to a primary that has missed it."""
