"""The slots in which this node commits its transactions.

A slot is a key that holds one transaction record at a time, and is reused to avoid tombstones.
A transaction uses a slot with the same replicas as one of its most replicated keys. So the slot is
as durable as each key, and has a majority whenever all keys do.
"""

import math
import zlib
from collections.abc import Iterator, Sequence
from itertools import count, islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from dynamo.core.buckets.property_settings import slots_bucket
from dynamo.core.cluster.levels import LOCKED_WRITES_LEVEL
from dynamo.core.datatypes.locks import unpack_slot
from dynamo.core.datatypes.operations import Lock, SlotState, SwapSlot
from dynamo.core.ids import Key, NodeId, encode_key
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.transactions.requests import StepRunner

UNFINISHED_S: Final = 30.0
"""How long a slot is left to the sweeper if its record may not be applied yet."""

_CANDIDATES: Final = 8  # how many keys and names are searched for a slot that this node coordinates


class RecordSlot(NamedTuple):
    """A slot that one transaction has to itself, with its last known version.

    Attributes:
        replica_count: as in `Lock`.
    """

    key: Key
    version: int
    replica_count: int
    replicas: frozenset[NodeId]

    def named_in(self, lock: Lock) -> Lock:
        """The lock of an attempt that is to commit in this slot."""
        return replace(
            lock, slot=self.key.key, version=self.version, replica_count=self.replica_count
        )


class SlotPool:
    """Hands out the slots that are named after this node."""

    def __init__(self, ctx: NodeContext, view: ClusterView, steps: StepRunner) -> None:
        self._ctx = ctx
        self._view = view
        self._steps = steps
        self._prefix = b"%08x/%b" % (zlib.crc32(ctx.cluster.name.encode()), ctx.me.encode())
        self._free: dict[tuple[int, frozenset[NodeId]], list[RecordSlot]] = {}
        self._taken_until_s: dict[Key, float] = {}
        self._keys: dict[int, list[tuple[Key, int]]] = {}  # by replica count, with their partitions
        view.on_placement.append(self._forget_free_slots)

    async def swap(self, key: Key, step: SwapSlot, until_s: float) -> tuple[SlotState, bool]:
        """Run a step on any node's slot. Returns its state, and whether it holds a record."""
        _, [result], _ = await self._steps.update(key, [step], until_s)
        return unpack_slot(result.packed), result.number > 0

    async def take(self, keys: Sequence[Key], until_s: float) -> RecordSlot:
        """A slot whose last record has been applied. The caller must `put_back` or `abandon` it."""
        replica_count, replicas = self._choose_replicas(keys)
        if free := self._free.get((replica_count, replicas)):
            return free.pop()
        while True:
            key = self._unused_key(replica_count, replicas)
            self._taken_until_s[key] = math.inf
            try:
                state, has_record = await self.swap(key, SwapSlot(wanted=()), until_s)
            finally:
                del self._taken_until_s[key]
            slot = RecordSlot(key, state.version, replica_count, replicas)
            if not has_record:
                self._taken_until_s[key] = math.inf
                return slot
            self.abandon(slot)

    def put_back(self, slot: RecordSlot) -> None:
        """Make a slot available again. Every key of its record must have been applied."""
        self._free.setdefault((slot.replica_count, slot.replicas), []).append(slot)

    def abandon(self, slot: RecordSlot) -> None:
        """Rule 6: give up a slot whose record may not be applied. It is read before any reuse."""
        self._taken_until_s[slot.key] = self._ctx.clock_s() + UNFINISHED_S

    def _forget_free_slots(self) -> None:
        for slots in self._free.values():
            for slot in slots:
                self._taken_until_s.pop(slot.key, None)
        self._free.clear()

    def _primaries(self, partition: int, replica_count: int) -> tuple[NodeId, ...]:
        n = self._steps.quorums(slots_bucket(replica_count))[1].n
        return self._view.ring.preference_list(partition, n).primaries

    def _choose_replicas(self, keys: Sequence[Key]) -> tuple[int, frozenset[NodeId]]:
        """The replicas of one of the most replicated keys; preferably they include this node."""
        view = self._view
        counts = {bucket: self._steps.quorums(bucket)[1].n for bucket in {key[:2] for key in keys}}
        highest = max(counts.values())
        replica_count = highest if view.level >= LOCKED_WRITES_LEVEL else 0
        most_replicated = (key for key in keys if counts[key[:2]] == highest)
        candidates = [
            frozenset(self._primaries(view.ring.partition_of(encoded), replica_count))
            for encoded in map(view.generations.encode_key, islice(most_replicated, _CANDIDATES))
        ]
        return replica_count, min(
            candidates, key=lambda nodes: (view.me not in nodes, len(nodes - view.reachable))
        )

    def _unused_key(self, replica_count: int, replicas: frozenset[NodeId]) -> Key:
        """A slot with these replicas; preferably one whose updates need not be forwarded."""
        me = self._ctx.me
        now_s = self._ctx.clock_s()
        primaries = [self._primaries(at, replica_count) for at in range(self._view.ring.partitions)]
        fitting = {at for at, nodes in enumerate(primaries) if replicas == set(nodes)}
        fitting = fitting or set(range(len(primaries)))  # the placement has just changed
        unused = (
            (key, partition)
            for key, partition in self._all_keys(replica_count)
            if partition in fitting and self._taken_until_s.get(key, 0.0) <= now_s
        )
        candidates = islice(unused, _CANDIDATES if me in replicas else 1)
        return min(candidates, key=lambda candidate: primaries[candidate[1]][0] != me)[0]

    def _all_keys(self, replica_count: int) -> Iterator[tuple[Key, int]]:
        known = self._keys.setdefault(replica_count, [])
        for number in count():
            if number == len(known):
                key = Key(*slots_bucket(replica_count), b"%b/%d" % (self._prefix, number))
                known.append((key, self._view.ring.partition_of(encode_key(key))))
            yield known[number]
