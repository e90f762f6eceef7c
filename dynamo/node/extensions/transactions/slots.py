"""The slots in which this node commits its transactions.

A transaction uses a slot with the same replicas as one of its keys. So the slot has a majority
whenever the keys do, without any help from failure detection.
"""

import math
import zlib
from collections.abc import Iterator, Sequence
from itertools import count, islice
from typing import Final, NamedTuple

from dynamo.core.buckets.property_settings import SLOTS_BUCKET
from dynamo.core.datatypes.locks import unpack_slot
from dynamo.core.datatypes.operations import SlotState, SwapSlot
from dynamo.core.ids import Key, NodeId, encode_key
from dynamo.core.quorums.quorum import majority
from dynamo.node.context import NodeContext
from dynamo.node.extensions.transactions.requests import StepRunner
from dynamo.node.membership.cluster_view import ClusterView

UNFINISHED_S: Final = 30.0
"""How long a slot is left to the sweeper if its record may not be applied yet."""

_CANDIDATES: Final = 8  # how many keys and names are searched for a slot that this node coordinates


class Slot(NamedTuple):
    """A slot that one transaction has to itself, with its last known version."""

    name: bytes
    version: int
    replicas: frozenset[NodeId]


class SlotPool:
    """Hands out the slots that are named after this node."""

    def __init__(self, ctx: NodeContext, view: ClusterView, steps: StepRunner) -> None:
        self._ctx = ctx
        self._view = view
        self._steps = steps
        self._prefix = b"%08x/%b" % (zlib.crc32(ctx.cluster.name.encode()), ctx.me.encode())
        self._free: dict[frozenset[NodeId], list[Slot]] = {}
        self._taken_until_s: dict[bytes, float] = {}
        self._names: list[tuple[bytes, int]] = []  # each with its partition
        view.on_placement.append(self._forget_free_slots)

    async def swap(self, name: bytes, step: SwapSlot, until_s: float) -> tuple[SlotState, bool]:
        """Run a step on any node's slot. Returns its state, and whether it holds a record."""
        _, [result], _ = await self._steps.update(Key(*SLOTS_BUCKET, name), [step], until_s)
        return unpack_slot(result.packed), result.number > 0

    async def take(self, keys: Sequence[Key], until_s: float) -> Slot:
        """A slot whose last record has been applied. The caller must `put_back` or `abandon` it."""
        replicas = self._replicas_near(keys)
        if free := self._free.get(replicas):
            return free.pop()
        while True:
            name = self._unused_name(replicas)
            self._taken_until_s[name] = math.inf
            try:
                state, has_record = await self.swap(name, SwapSlot(wanted=()), until_s)
            finally:
                del self._taken_until_s[name]
            slot = Slot(name, state.version, replicas)
            if not has_record:
                self._taken_until_s[name] = math.inf
                return slot
            self.abandon(slot)

    def put_back(self, slot: Slot) -> None:
        """Make a slot available again. Every key of its record must have been applied."""
        self._free.setdefault(slot.replicas, []).append(slot)

    def abandon(self, slot: Slot) -> None:
        """Rule 6: give up a slot whose record may not be applied. It is read before any reuse."""
        self._taken_until_s[slot.name] = self._ctx.clock_s() + UNFINISHED_S

    def _forget_free_slots(self) -> None:
        for slots in self._free.values():
            for slot in slots:
                self._taken_until_s.pop(slot.name, None)
        self._free.clear()

    def _primaries(self, partition: int) -> tuple[NodeId, ...]:
        n = self._steps.quorums(SLOTS_BUCKET)[1].n
        return self._view.ring.preference_list(partition, n).primaries

    def _replicas_near(self, keys: Sequence[Key]) -> frozenset[NodeId]:
        """The replicas of one key, unless its bucket has more and needs the others."""
        ring = self._view.ring
        partitions = [ring.partition_of(encode_key(key)) for key in keys[:_CANDIDATES]]
        first = min(partitions, key=lambda at: self._ctx.me not in self._primaries(at))
        for offset in range(ring.partitions):
            replicas = frozenset(self._primaries((first + offset) % ring.partitions))
            if len(replicas & self._view.reachable) >= majority(len(replicas)):
                return replicas
        return frozenset(self._primaries(first))

    def _unused_name(self, replicas: frozenset[NodeId]) -> bytes:
        """A name with these replicas; preferably one whose updates need not be forwarded."""
        me = self._ctx.me
        now_s = self._ctx.clock_s()
        primaries = list(map(self._primaries, range(self._view.ring.partitions)))
        fitting = {at for at, nodes in enumerate(primaries) if replicas == set(nodes)}
        fitting = fitting or set(range(len(primaries)))  # the placement has just changed
        unused = (
            (name, partition)
            for name, partition in self._all_names()
            if partition in fitting and self._taken_until_s.get(name, 0.0) <= now_s
        )
        candidates = islice(unused, _CANDIDATES if me in replicas else 1)
        return min(candidates, key=lambda candidate: primaries[candidate[1]][0] != me)[0]

    def _all_names(self) -> Iterator[tuple[bytes, int]]:
        for number in count():
            if number == len(self._names):
                name = b"%b/%d" % (self._prefix, number)
                partition = self._view.ring.partition_of(encode_key(Key(*SLOTS_BUCKET, name)))
                self._names.append((name, partition))
            yield self._names[number]
