"""Numbered databases, as Redis has them: database n is the bucket n of the bucket type `redis`."""

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from typing import Final

from dynamo.api.keys import AT_ONCE_MAX
from dynamo.api.memory.answers import AnswerMemoryReservation
from dynamo.api.readiness import require_redis_databases
from dynamo.core.buckets import property_settings
from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.buckets.properties import Properties
from dynamo.core.datatypes.operations import READ_KEY, Outcome
from dynamo.core.datatypes.updates import watch_version
from dynamo.core.ids import Bucket, Key, encode_bucket
from dynamo.core.reports.keyspace import KeyCount
from dynamo.errors import DynamoError
from dynamo.features.redis.api.operations import OperationRunner, Step, combined_error_of
from dynamo.node.node import Node
from dynamo.node.reports import keyspace
from dynamo.node.reports.single_flight import SingleFlight

DATABASES: Final = property_settings.DATABASES

_NAME_BYTES: Final = 48  # memory overhead of each name in a list


class DatabaseService:
    """Requests on whole databases (scan, count, flush).

    Listings take time in proportion to the number of keys, up to `request_timeout_s`.

    Attributes:
        counts: the key count of each database, as of the last `refresh_key_counts`; None or missing
            if not known.
    """

    def __init__(
        self,
        node: Node,
        operations: OperationRunner,
        new_memory: Callable[[], AnswerMemoryReservation],
    ) -> None:
        self._node = node
        self._operations = operations
        self._new_memory = new_memory
        self._timeout_s = node.config.request_timeout_s
        self._clock_s = asyncio.get_running_loop().time
        self._counts = SingleFlight(
            node.reports.redis_key_counts, keyspace.FRESH_S, node.reports.cluster_state_cache_key
        )
        self.counts: dict[Bucket, KeyCount | None] = {}

    def has_independent_keys(self, database: Bucket) -> bool:
        """Whether the database waives the order and atomicity of writes to different keys."""
        return database in self._node.modes.independent

    def has_linearizable_reads(self, database: Bucket) -> bool:
        """Whether the database's reads must be linearizable."""
        return database in self._node.modes.linearizable

    def watch_lifetime_s(self, key: Key, version: int) -> float:
        """How long a key that still has the same WATCH version is known to be unchanged.

        Only the version of a key without any state can recur, once the key has been created and
        deleted and its tombstone has been collected. That takes at least six times
        `stragglers_s_max`, half of which is left for the EXEC and for differences between clocks.
        """
        generation = self._node.view.generations.current_generation(encode_bucket(Bucket(*key[:2])))
        if version != watch_version({}, generation.number, is_missing=True):
            return math.inf
        return 3 * self._node.cluster.stragglers_s_max

    async def scan(
        self,
        database: Bucket,
        cursor: int,
        count: int | None,
        select: Callable[[list[bytes]], Awaitable[list[bytes]]],
        memory: AnswerMemoryReservation,
        prefix: bytes = b"",
    ) -> tuple[int, list[bytes]]:
        """Scan whole partitions from `cursor` on. Returns (next cursor, names that `select` kept).

        A cursor is the number of a partition, so any node can continue from it; after the last
        partition it is 0. The scan ends when it has looked at `count` keys; None means all. Only
        keys that begin with `prefix` count, so a scan with a prefix covers more partitions.
        """
        self._node.traffic.record_listing(database)
        partitions = self._node.view.ring.partitions
        deadline_s = self._clock_s() + self._timeout_s
        found: list[bytes] = []
        looked_at = 0
        step = partitions if count is None else 1
        while cursor < partitions and (count is None or looked_at < count):
            some = range(cursor, min(cursor + step, partitions))
            async with aclosing(self._key_pages(database, deadline_s, some, prefix)) as pages:
                async for page in pages:
                    looked_at += len(page)
                    names = await select(page)
                    memory.add(sum(map(len, names)) + _NAME_BYTES * len(names))
                    found += names
            cursor = some.stop
            step = (8 if prefix else 2) * step
        return (cursor if cursor < partitions else 0), found

    async def filter_by_kind(
        self, database: Bucket, names: Sequence[bytes], kind: str
    ) -> list[bytes]:
        """The names whose keys hold a value of this kind. Each key is read."""
        deadline_s = self._clock_s() + self._timeout_s
        memory = self._new_memory()
        found = []
        for start in range(0, len(names), AT_ONCE_MAX):
            some = names[start : start + AT_ONCE_MAX]
            steps = [(Key(*database, name), [READ_KEY]) for name in some]
            try:
                seen = await self.run_key_operations(steps, deadline_s, memory)
            finally:
                memory.release()
            kinds = [result.found and result.found.kind for result in seen]
            found += [name for name, its in zip(some, kinds, strict=True) if its == kind]
        return found

    async def count_keys(self, database: Bucket) -> int:
        """The number of keys. The timeout applies to each page, not to the whole count."""
        properties = self._usable_properties(database)
        self._node.traffic.record_listing(database)
        return await self._node.key_counter.count(database, properties, self._timeout_s)

    async def refresh_key_counts(self) -> None:
        """Bring `counts`, the key count of each database, up to date.

        Unlike `count_keys`, this costs the same at any number of keys.
        """
        counts = {}
        with suppress(DynamoError):
            require_redis_databases(self._node)
            counts = await self._counts.get()
        self.counts = counts

    def eviction_policy(self, database: Bucket) -> EvictionPolicy:
        """The eviction policy of a database; `NONE` while the database cannot be used."""
        properties = self._node.properties.properties_of(database)
        return properties.eviction if properties else EvictionPolicy.NONE

    def expired_and_evicted_counts(self) -> tuple[int, int]:
        """This node's counts of collected expired keys and of evicted keys, over all buckets."""
        counters = self._node.stats.counters
        return counters.expired_keys_collected, counters.evicted_keys

    async def flush(self, databases: Sequence[Bucket]) -> None:
        """Remove all keys; see `Flusher.flush`."""
        await self._node.flusher.flush(databases)

    def _usable_properties(self, database: Bucket) -> Properties:
        properties = self._node.properties.properties_of(database)
        assert properties is not None, "require_redis_databases has checked it"
        self._node.view.regions.check_bucket_is_served(encode_bucket(database))
        return properties

    def _key_pages(
        self,
        database: Bucket,
        deadline_s: float,
        partitions: range | None = None,
        prefix: bytes = b"",
    ) -> AsyncGenerator[list[bytes], None]:
        properties = self._usable_properties(database)
        return self._node.key_lister.list_keys(
            database,
            properties.read_quorum(),
            properties.conflicts,
            timeout_s=deadline_s - self._clock_s(),
            partitions=partitions,
            prefix=prefix or None,
        )

    async def run_key_operations(
        self,
        steps: Sequence[Step],
        deadline_s: float,
        memory: AnswerMemoryReservation | None = None,
    ) -> list[Outcome]:
        """Run single-key reads and updates. Returns the outcome of each one's first operation.

        Raises if any of them fails.
        """
        done = await self._operations.run(steps, deadline_s - self._clock_s(), memory)
        if (failure := combined_error_of(steps, done)) is not None:
            raise failure
        return [outcome[0] for outcome in done if not isinstance(outcome, DynamoError)]
