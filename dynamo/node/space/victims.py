"""Chooses the keys to evict when disk space is short, without reading their stored objects.

    expired    the largest first. A key is skipped if absent nodes or regions may have extended its
               TTL, unless its bucket has eviction
    evicted    live keys of buckets with eviction: the nearest expiries, or keys at random

One scan chooses an eighth of the keys that may be evicted, so the work per key does not depend on
the size of the store. Buckets of both eviction policies lose the same fraction of their keys.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Iterable
from typing import Final, NamedTuple

from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.buckets.property_settings import REDIS_TYPE, SLOTS_PREFIXES
from dynamo.core.datatypes.updates import SETTLED_MS
from dynamo.core.ids import bucket_and_type_prefixes, decode_key
from dynamo.core.objects.dead_keys import death_ms
from dynamo.errors import CodecError, Corrupted
from dynamo.node.calls import await_commit
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.space.replica_survey import (
    eviction_policy_of,
    nodes_have_all_ttl_extensions,
)
from dynamo.node.stores.stores import Stores
from dynamo.storage.records import CUT_BYTES, partition_prefix, prefix_range_end
from dynamo.storage.tables import Table

SMALL_BYTES: Final = 192
"""A state up to this size is hardly larger than its tombstone."""

CHOSEN_ONE_IN: Final = 8
CHOSEN_MAX: Final = 50_000

_PAGE: Final = 256

_RUN_KEYS: Final = 32
"""Random eviction draws runs of this many adjacent keys, unless their values are large.

Small values share disk pages, and a page is freed only once it is nearly empty.
"""


class Victim(NamedTuple):
    """A key whose values may be replaced by a tombstone.

    Attributes:
        key: encoded.
        until_ms: the key is spared if it turns out to expire later; infinite if it is never spared.
        size_bytes: the size of its state; 0 if unknown.
    """

    key: bytes
    until_ms: float
    size_bytes: int


class _LowestRanked:
    """Keeps the lowest-ranked of the victims that it is offered, in bounded memory."""

    def __init__(self) -> None:
        self.offered = 0
        self._kept: list[tuple[float, Victim]] = []

    def offer(self, rank: float, victim: Victim) -> None:
        self.offered += 1
        self._kept.append((rank, victim))
        if len(self._kept) == 2 * CHOSEN_MAX:
            self._kept = sorted(self._kept)[:CHOSEN_MAX]

    def lowest(self, one_in: int) -> list[tuple[float, Victim]]:
        """The lowest 1/`one_in` of the victims, each with its quantile from 0 to 1."""
        lowest = sorted(self._kept)[: min(self.offered // one_in + 1, CHOSEN_MAX)]
        return [(at / self.offered, victim) for at, (_, victim) in enumerate(lowest)]


class VictimSelector:
    """Chooses the keys (*victims*) whose values are dropped to free space, in copies and hints."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, time: ClusterTime, stores: Stores
    ) -> None:
        self._view = view
        self._stores = stores
        self._steps = stores.engine.steps
        self._passed_ms = time.majority_lower_bound_ms
        self._rng = ctx.rng

    def expiries_final_until_ms(self) -> int:
        """The time up to which expiries are final: no TTL extension can still be acknowledged."""
        return self._passed_ms() - SETTLED_MS

    def key_expiry_final_until_ms(self, key: bytes, by_ms: int) -> int:
        """The time up to which one key's expiry is final; `by_ms` is that time for keys in general.

        It can be earlier in a shared bucket without eviction, as other regions may extend the TTL.
        """
        evicts = eviction_policy_of(self._view, key) is not EvictionPolicy.NONE
        return by_ms if evicts else self._view.regions.expiries_final_until_ms(key, by_ms)

    def replicated_bytes(self, victims: Iterable[Victim]) -> int:
        """The size of these keys on all of their primaries together."""
        return sum(victim.size_bytes * len(self._view.primaries(victim.key)) for victim in victims)

    def _is_replaceable(self, key: bytes, at_ms: float, by_ms: int) -> bool:
        """Whether an expired key may be removable, so that it is worth asking its replicas.

        Expired keys that cannot be removed now would otherwise fill the list of keys to evict.
        """
        view = self._view
        return eviction_policy_of(view, key) is not EvictionPolicy.NONE or (
            at_ms <= self.key_expiry_final_until_ms(key, by_ms)
            and nodes_have_all_ttl_extensions(view, key, view.reachable)
        )

    async def choose(self, *, only_hints: bool, evicts_small: bool) -> list[Victim]:
        """The next keys to evict, in order: expired ones first, then by their bucket's policy.

        Args:
            only_hints: the space for hints is short, and not the disk. No live key is chosen then.
            evicts_small: also choose small keys, whose space is freed only when their tombstones
                are collected.

        Raises:
            StorageError: the disk cannot be read.
        """
        expired = _LowestRanked()
        nearest = _LowestRanked()
        drawn = _LowestRanked()
        by_ms = self.expiries_final_until_ms()
        regions = self._view.regions
        evicted_bytes_min = math.inf if only_hints else 0 if evicts_small else SMALL_BYTES + 1
        async for key, at_ms, size_bytes in self._listed(only_hints=only_hints):
            if at_ms <= by_ms:
                if size_bytes > SMALL_BYTES and self._is_replaceable(key, at_ms, by_ms):
                    is_settled = at_ms <= regions.expiries_final_until_ms(key, by_ms)
                    rank = -size_bytes if is_settled else 1 / size_bytes
                    expired.offer(rank, Victim(key, by_ms, size_bytes))
            elif size_bytes >= evicted_bytes_min:
                policy = eviction_policy_of(self._view, key)
                if policy is EvictionPolicy.VOLATILE_TTL and at_ms < math.inf:
                    nearest.offer(at_ms, Victim(key, at_ms, size_bytes))
                elif policy is EvictionPolicy.ALLKEYS_RANDOM and not await self._steps.run(
                    self._has_copy, key
                ):
                    drawn.offer(self._rng.random(), Victim(key, math.inf, size_bytes))
        if not only_hints:
            async for keys in self._random_eviction_runs():
                run_rank = self._rng.random()
                for key in keys:
                    size_bytes = await self._steps.run(self._stores.objects.large.size_bytes, key)
                    rank = self._rng.random() if size_bytes else run_rank
                    drawn.offer(rank, Victim(key, math.inf, size_bytes))
        evicted = sorted(nearest.lowest(CHOSEN_ONE_IN) + drawn.lowest(CHOSEN_ONE_IN))
        return self._own_first(expired.lowest(1)) + self._own_first(evicted)

    async def is_any_evicted(self, victims: Iterable[Victim]) -> bool:
        """Whether only a tombstone is left of one of these keys, so it will not be chosen again.

        Raises:
            Overloaded, StorageError: the queued writes cannot be awaited, or the disk failed.
        """
        await await_commit(self._stores.trees.call_when_durable)
        for victim in victims:
            if await self._steps.run(self._is_gone, victim.key):
                return True
        return False

    def _is_gone(self, key: bytes) -> bool:
        stores = self._stores
        return (
            stores.deleted.has(storage_key := stores.objects.storage_key(key))
            and not stores.deleted.expiring.has(storage_key)
            and not stores.hints.has_hint(key)
        )

    def _own_first(self, ranked: list[tuple[float, Victim]]) -> list[Victim]:
        """Return the keys to evict, starting with those whose first reachable primary is this node.

        Replicas often run out of space together, and this makes each begin with different keys.
        """
        view = self._view

        def is_of_another(victim: Victim) -> bool:
            present = (node for node in view.primaries(victim.key) if node in view.reachable)
            return next(present, view.me) != view.me

        return sorted({victim.key: victim for _, victim in ranked}.values(), key=is_of_another)

    def _has_copy(self, key: bytes) -> bool:
        return self._stores.trees.index.has_entry(key)

    async def _listed(self, *, only_hints: bool) -> AsyncIterator[tuple[bytes, float, int]]:
        """Yield key, expiry time and size of each hint with a value, and each copy with a TTL."""
        hints = self._stores.hints
        expiring = self._stores.deleted.expiring
        run = self._steps.run
        rows = hints.oldest_rows()
        while row := await run(next, rows, None):
            state = (
                await hints.fetch_summary(row.target, row.key)
                if row.size_bytes > SMALL_BYTES
                else None
            )
            if state is not None and (at_ms := death_ms(state)) != 0:
                yield row.key, at_ms or math.inf, row.size_bytes - len(row.key)
            if state is not None or not row.sequence % _PAGE:
                await asyncio.sleep(0)
        if only_hints:
            return
        for partition in await self._steps.read_items(expiring.partitions_with_entries()):
            after = b""
            more = True
            while more:
                entries, after = await run(expiring.page, partition, after, _PAGE)
                more = after != b""
                for entry in entries:
                    yield entry
                await asyncio.sleep(0)

    async def _random_eviction_runs(self) -> AsyncIterator[list[bytes]]:
        """Runs of adjacent keys of buckets with `ALLKEYS_RANDOM` that are not deleted."""
        registry = self._view.properties
        in_use = (*registry.properties_in_use().values(), registry.properties_of((REDIS_TYPE, b"")))
        if not any(
            properties and properties.eviction is EvictionPolicy.ALLKEYS_RANDOM
            for properties in in_use
        ):
            return
        for partition in range(self._view.ring.partitions):
            after = b""
            while page := await self._steps.run(self._eviction_page, partition, after):
                keys, after = page
                for start in range(0, len(keys), _RUN_KEYS):
                    yield keys[start : start + _RUN_KEYS]
                await asyncio.sleep(0)

    def _eviction_page(self, partition: int, after: bytes) -> tuple[list[bytes], bytes] | None:
        """A partition's next keys in buckets with random eviction, and the position to go on from.

        Returns None at the end of the partition.
        """
        storage_keys = self._stores.objects.storage_keys(partition, after, _PAGE)
        self._steps.require_cached(Table.TOMBSTONES, storage_keys)
        keys = []
        for storage_key in storage_keys:
            after = storage_key
            if (key := self._key_at(storage_key)) is None:
                continue
            is_random = eviction_policy_of(self._view, key) is EvictionPolicy.ALLKEYS_RANDOM
            if not is_random or key.startswith(SLOTS_PREFIXES):
                bucket = partition_prefix(partition) + bucket_and_type_prefixes(key)[0]
                if len(bucket) < CUT_BYTES:
                    after = prefix_range_end(bucket) or storage_key
            elif not self._stores.deleted.has(storage_key):
                keys.append(key)
        return (keys, after) if storage_keys else None

    def _key_at(self, storage_key: bytes) -> bytes | None:
        """The encoded key at a storage key; None if the record is gone or damaged."""
        try:
            key = self._stores.objects.key_at_storage_key(storage_key)
            return key if key and decode_key(key) else None
        except (CodecError, Corrupted):
            return None
