"""Asks other nodes whether deleted keys can be collected (`collector.py`)."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby, repeat, takewhile
from operator import attrgetter
from typing import Final, NamedTuple

from dynamo.core.ids import NodeId, bucket_and_type_prefixes
from dynamo.errors import DynamoError
from dynamo.node.calls import Send, call_all
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.tombstones.answers import TombstoneState
from dynamo.node.tombstones.rounds import ClockPoll
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.tombstones import (
    HeldPartitions,
    ReadHeldPartitions,
    TombstoneCheck,
    TombstoneCollect,
    TombstonesKept,
    TombstoneStates,
)

SETTLING: Final = "settling"
HELD: Final = "a restore of missing keys has run in the last 5 minutes"

_REASONS: Final = {
    int(TombstoneState.SETTLING): SETTLING,
    int(TombstoneState.MISSING): "{} does not have the key",
    int(TombstoneState.OTHER): "{} has a different version",
    int(TombstoneState.SURPLUS): "{} has a copy but is not a replica",
    int(TombstoneState.HINT): "{} has an undelivered hint",
    int(TombstoneState.ALIVE): "not yet expired on {}",
    int(TombstoneState.HELD): HELD,
}


class CollectableKey(NamedTuple):
    """A deleted key that the first primary of its partition is ready to collect.

    Attributes:
        key: the encoded key.
        partition: the key's partition.
        digest: the digest that identifies the key's state.
    """

    key: bytes
    partition: int
    digest: bytes


class _KeyGroup(NamedTuple):
    """Keys that have the same primaries, and the digests of their states."""

    partition: int
    primaries: Sequence[NodeId]
    keys: Sequence[bytes]
    digests: Sequence[bytes]


COLLECT_TRIES = 3
"""How many times an unresponsive node is asked to remove tombstones.

If it keeps them, repair spreads them again, and their grace period starts over.
"""


class LocalTombstoneInquiry:
    """Collects deleted keys of some partitions, if all nodes confirm that this is possible."""

    def __init__(
        self,
        view: ClusterView,
        send: Send,
        partitions: Sequence[int],
        settled: ClockPoll,
        *,
        call_timeout_s: float,
    ) -> None:
        """Prepare the inquiry; `collect` runs it.

        Args:
            view: the cluster.
            send: sends a request to any node, including this one.
            partitions: partitions that this node owns.
            settled: the clock poll that began the grace period, in which no value may be removed.
            call_timeout_s: the timeout for each reply.
        """
        self._view = view
        self._send = send
        self._partitions = list(partitions)
        self._settled_round = settled
        self._call_timeout_s = call_timeout_s
        self._holders: dict[int, list[NodeId]] | None = None

    def why_not_collectable(self, state: bytes) -> str:
        """Why a deleted or expired state cannot be collected, whatever the nodes hold.

        Always "" here. Only buckets shared with other regions have such reasons.
        """
        return ""

    async def collect(self, collectable: Sequence[CollectableKey]) -> dict[bytes, str]:
        """Collect the keys that all nodes confirm. Returns the others, each with its reason."""
        waits = await self.find_keys_that_must_wait(collectable)
        return waits | await self.purge_on_all_primaries(
            [dead_key for dead_key in collectable if dead_key.key not in waits]
        )

    async def find_keys_that_must_wait(
        self, collectable: Sequence[CollectableKey]
    ) -> dict[bytes, str]:
        """Ask the nodes about dead keys. Returns those that must stay for now, with the reasons."""
        if self._holders is None:
            self._holders = await self._find_holders()
        if self._view.members_hash != self._settled_round.members:
            return {dead_key.key: "membership changed during the check" for dead_key in collectable}
        return await self._ask(collectable, self._holders)

    def _groups(self, collectable: Sequence[CollectableKey]) -> Iterator[_KeyGroup]:
        """Group consecutive keys of the same bucket and partition, which share their primaries."""
        for partition, run in groupby(collectable, attrgetter("partition")):
            keys, _, digests = zip(*run, strict=True)
            while keys:
                bucket = bucket_and_type_prefixes(keys[0])[0]
                end = sum(takewhile(bool, map(bytes.startswith, keys, repeat(bucket))))
                yield _KeyGroup(partition, self._view.primaries(keys[0]), keys[:end], digests[:end])
                keys = keys[end:]
                digests = digests[end:]

    async def _find_holders(self) -> dict[int, list[NodeId]]:
        """The nodes that may hold data in each partition, including those that did not reply."""
        requests = {
            node: ReadHeldPartitions(self._partitions, *since)
            for node, since in self._settled_round.clocks.items()
        }
        holders = defaultdict[int, list[NodeId]](list)
        for node, reply in (await call_all(self._send, requests, self._call_timeout_s)).items():
            held = reply.partitions if isinstance(reply, HeldPartitions) else self._partitions
            for partition in held:
                holders[partition].append(node)
        return holders

    async def _ask(
        self, collectable: Sequence[CollectableKey], holders: dict[int, list[NodeId]]
    ) -> dict[bytes, str]:
        """Query all nodes that may hold data for these keys. Returns the keys that must wait."""
        waits: dict[bytes, str] = {}
        questions: dict[NodeId, TombstoneCheck] = {}
        clocks = self._settled_round.clocks
        for partition, primaries, keys, digests in self._groups(collectable):
            if not primaries:
                waits |= dict.fromkeys(keys, "bucket type is unknown to this node")
            if self._view.ring.is_moving(partition) or not clocks.keys() >= set(primaries):
                waits |= dict.fromkeys(keys, "partition is being transferred")
                continue
            for node in dict.fromkeys([*primaries, *holders[partition]]):
                question = questions.setdefault(node, TombstoneCheck([], [], *clocks[node]))
                question.keys += keys
                question.digests += digests if node in primaries else [b""] * len(keys)
        replies = await call_all(self._send, questions, self._call_timeout_s)
        for node, reply in replies.items():
            waits |= _obstacles(node, questions[node].keys, reply)
        return waits

    async def purge_on_all_primaries(self, settled: Sequence[CollectableKey]) -> dict[bytes, str]:
        """Purge these keys on the other primaries, then locally. Returns the keys that remain."""
        me = self._view.me
        requests: dict[NodeId, TombstoneCollect] = {}
        for _, primaries, keys, digests in self._groups(settled):
            for node in primaries:
                if node != me:
                    request = requests.setdefault(node, TombstoneCollect([], []))
                    request.keys += keys
                    request.digests += digests
        kept = await self._collect_at(requests)
        mine = [dead_key for dead_key in settled if dead_key.key not in kept]
        if mine:
            request = TombstoneCollect(
                [dead_key.key for dead_key in mine], [dead_key.digest for dead_key in mine]
            )
            kept |= await self._collect_at({me: request})
        return {
            dead_key.key: "not yet collected by all replicas"
            for dead_key in settled
            if dead_key.key in kept
        }

    async def _collect_at(self, requests: Mapping[NodeId, TombstoneCollect]) -> set[bytes]:
        """Tell nodes to remove dead keys. Returns the keys that some node may still hold.

        Nodes that do not reply in time are asked again. Otherwise anti-entropy would return the
        tombstone to the nodes that have collected it, and the grace period would start again.
        """
        kept: set[bytes] = set()
        for _ in range(COLLECT_TRIES):
            replies = await call_all(self._send, requests, self._call_timeout_s)
            silent = {}
            for node, reply in replies.items():
                if isinstance(reply, TombstonesKept):
                    kept.update(reply.keys)
                else:
                    silent[node] = requests[node]
            requests = silent
            if not requests:
                break
        return kept.union(*(request.keys for request in requests.values()))


def _obstacles(node: NodeId, keys: Sequence[bytes], reply: Reply | DynamoError) -> dict[bytes, str]:
    """The keys that must wait because of one node's reply, with the reasons."""
    if not isinstance(reply, TombstoneStates):
        return dict.fromkeys(keys, f"{node} did not reply")
    if len(reply.states) != len(keys):
        return dict.fromkeys(keys, f"{node} sent an invalid reply")
    settled = TombstoneState.SETTLED
    return {
        key: _REASONS.get(state, "{} reported an unknown reason").format(node)
        for key, state in zip(keys, reply.states, strict=True)
        if state != settled
    }
