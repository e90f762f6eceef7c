"""Collects tombstones: removes a deleted key once its value can no longer be resurrected.

Riak and Cassandra collect tombstones after a fixed time (`delete_mode`, `gc_grace_seconds`), so a
node that is offline for longer resurrects the value. Here, every node must prove that it has no
older copy left, however long that takes. A node that is down therefore delays collection.

Example: A and B store a delete while C is down and still has the value. The tombstone stays. C
returns, and repair replaces its value with the tombstone. Then all nodes wait until no message with
the value can be in flight, and only then do A, B and C remove the key.

    rounds     Every few seconds, the clocks of all nodes are polled, once for all keys
               (`rounds.py`).
    check      The owner of a partition scans its tombstones. Those stored since the *first round*
               (a clock round at least two waits ago; see the proof) are left for a later scan.
    ask        Each primary of a key confirms that it holds exactly this tombstone, and has not
               removed a value since that round. All other nodes confirm, for many partitions in one
               message, that they hold nothing in them and have removed nothing. Nodes that cannot
               confirm this are asked about each key.
    collect    The primaries remove the key if they still hold only this tombstone; the owner does
               so last. For a few seconds, they do not accept the tombstone back from each other
               (`storage/recently_collected.py`).

Collecting a key thus costs two messages to each of its primaries and one commit on each, all shared
with 200 other keys, regardless of the number of nodes. A waiting key uses no memory.

The proof
=========
A copy is *stale* if it has a value that the tombstone has seen. S is `stragglers_s_max`, and H is
the time limit of a handshake. The proof uses three clock rounds: the first, the middle and the
last. Between them are two *waits*, in each of which the clock of every node advances by 3 S + H.

1. Disks. After the end of the first round, no node can read a stale copy from its disk. When it is
   asked after the last round, each node holds nothing but the tombstone, and has removed no value
   since it received the first round's request. It knows this because it records the time whenever a
   value is deleted or dropped, or a hint is removed (`stores/removal_tracker.py`). Everything that
   it had begun to store or drop before that request is on disk before its reply, which waits for a
   commit.
2. Memory. A process with a stale copy in memory has therefore held or requested it since before the
   end of the first round, and so since before its reply in the next round. It sends what it has
   read to other nodes within S (`quorum_write.py`, `quorum_read.py`); a large state takes up to S
   longer (`large_states.py`). By the time the node replies in the middle round, it has sent every
   stale copy that it will ever send.
3. Network. Every message carries the time at which it was sent. The receiver rejects it once S + H
   has passed on the receiver's clock, which is the case by the time the receiver replies in the
   last round. If it accepted a stale copy before then, there are two cases: either it stored the
   value, which contradicts step 1, or it had the tombstone, and nothing changed.
4. Paused processes. A process may be paused between reading its clock and acting on the reading. It
   runs sequentially, so it has acted before it replies to the next request. The clock in that reply
   may still predate the pause, but the clock in the following reply does not. The waits are
   measured from that point.
5. Suspended machines. The clock of a suspended machine stops too, so the data that it holds does
   not age. For this reason, each node's waits are measured only by its own clock.
6. Restarts. A process that exits loses its records of removed values. Each process has a number,
   and the protocol restarts when one of the numbers changes. This includes nodes whose disk was
   wiped.
7. Detached writes (`detached_actors.py`) are kept in memory, and sent again with the next write of
   their key. Each of them is therefore recorded like a removed value, and a node that is asked
   about a key drops the key's detached writes. A node that has any detached writes is asked about
   each key. A node that relays a write (`put_relay.py`) also records it like a removed value.
8. Slow links. A request or reply may wait in memory for any time (`node/peers/slow_links/`). Its
   node holds its keys from the moment at which it would otherwise have been sent, which counts as
   removing their values continuously. A node that passes step 1 therefore holds no such message
   with a stale copy after the first round's request. Pieces have no effect. The message that
   completes a transfer is sent while the keys are held, and step 3 applies to it.
9. Members. A node that joins holds nothing. Writes from a removed node are rejected by every node
   that knows of the removal. In all rounds all nodes know the same members; otherwise the protocol
   restarts. A second collector with a different view of the ring runs the same checks, and cannot
   collect a key any sooner.
10. Hence no stale copy is left anywhere, and none can reappear. If the request to collect a key
    comes late, or reaches only some primaries, then tombstones remain, not values. A remaining
    tombstone may spread again, and is collected again. Writes made meanwhile get dots above all
    dots that the tombstone covers (`Siblings.write`).

A state whose values have all expired is collected in the same way (`expired_keys.py`), and
"tombstone" above stands for it too. Each write of a state that can expire is recorded as in step 1,
so most keys have long been quiet when they expire. No step reads a wall clock. The time only
determines whether a state is dead, and each primary checks that independently, so one wrong clock
cannot destroy data. Collecting a state is not recorded as a removal: all primaries have found it
dead, so a copy that is still in flight is a remaining tombstone as in step 10.

A primary that is low on space may hold nothing instead of the tombstone. The steps apply to it as
they do to a node that is not a replica. Two full nodes or regions therefore never wait for each
other to free space.

The proof does not cover a disk that reverts to an older state: a node restored from a backup that
is older than the collection, or a machine that loses writes that its disk had confirmed. Such a
node must be started with an empty disk instead.

Keys that are replicated to other regions need an extended proof
(`features/regions/node/tombstone_collection.py`).

It follows that a node that forwards a state read from a disk must do so within S, hold its key as
in step 8, or keep the state on its own disk until it has arrived.
"""

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from dynamo.core.dumps.tombstone_hold import TombstoneHold
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.objects.dead_keys import death_ms
from dynamo.core.reports.tombstones import Tombstones as TombstoneReport
from dynamo.core.reports.tombstones import TombstoneTally, WaitingKeys
from dynamo.errors import DynamoError, StorageError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.pacing import EventDrivenMinimumRate
from dynamo.node.part import Job, Part
from dynamo.node.stores.stores import Stores
from dynamo.node.tombstones.answers import KEYS_MAX, PARTITIONS_MAX, state_clock_digest
from dynamo.node.tombstones.questions import HELD, SETTLING, CollectableKey, LocalTombstoneInquiry
from dynamo.node.tombstones.rounds import ClockPoll, ClockPoller
from dynamo.storage.tombstones import DeadKeyList, DueEntriesPage

log = logging.getLogger(__name__)

PAUSE_S = 2.0
"""Pause between two scans of all tombstones."""

CHECKS_PER_S = 25_000
"""Maximum tombstones checked per second. A check takes 2 us if the tombstone must still wait."""

CHECKED_AT_ONCE = 500

BYTES_AT_ONCE = 4 * 2**20
"""A page of expired keys ends, and a batch is sent, once their states have reached this size.

Large objects count in full, because a replica that lacks their summaries has to read them.
"""

SKIPPED_PER_CHECK = 4
"""For the scan's rate limit, skipping this many unexpired keys counts as checking one key."""

COUNTED_MAX = 5000
"""Up to this many tombstones are recounted for each report, which takes 5 ms.

If there are more, the report shows the count of the last scan.
"""

NOT_CHECKED = "not checked yet"
LOCKED = "locked by a transaction"
SWITCHED_OFF = "collection is disabled"


class TombstoneInquiry(Protocol):
    """Asks the nodes whether dead keys can be collected, and collects them (`questions.py`)."""

    def why_not_collectable(self, state: bytes) -> str: ...

    async def collect(self, collectable: Sequence[CollectableKey]) -> dict[bytes, str]: ...


class SharedBucketCheck(Protocol):
    """Decides when the deleted or expired keys of a bucket that regions share can be collected."""

    settled: ClockPoll | None
    obstacle: str

    def new_inquiry(self, partitions: Sequence[int], settled: ClockPoll, /) -> TombstoneInquiry: ...


class _CollectionBatch(NamedTuple):
    """Deleted or expired keys that are ready to be confirmed by the other nodes via `questions`.

    `settled` is the poll of all nodes' clocks that began the grace period. Since then, this node
    has removed no value of these keys.
    """

    questions: TombstoneInquiry
    settled: ClockPoll
    collectable: list[CollectableKey]


class TombstoneCollector(Part):
    """Collects the tombstones of the partitions that this node owns.

    Attributes:
        cross_region_proofs: callbacks that return, for an encoded key with copies in other
            regions, the protocol that decides when its tombstone is safe to collect; else None.
        is_locked: whether a transaction has locked an encoded key, given its state.
        waiting_for: for each such protocol, how many keys still waited for it after the last pass.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        stores: Stores,
        store: DeadKeyList,
        rounds: ClockPoller,
        questions: Callable[[Sequence[int], ClockPoll], LocalTombstoneInquiry],
        allowance: EventDrivenMinimumRate,
    ) -> None:
        """Prepare the collector; `scan_and_sleep` runs it.

        Args:
            ctx: the node.
            view: the cluster.
            time: the cluster time.
            stores: this node's data.
            store: the list of deleted keys.
            rounds: polls all nodes' clocks, to find when old messages can no longer arrive.
            questions: makes the object that asks other nodes about the keys of some partitions.
            allowance: the minimum rate of collection, which holds even if the pacer allows less.
        """
        self.cross_region_proofs: list[Callable[[bytes], SharedBucketCheck | None]] = []
        self.is_locked: Callable[[bytes, bytes], bool] = lambda _key, _state: False
        self.waiting_for = Counter[SharedBucketCheck | None]()
        self._view = view
        self._store = store
        self._objects = stores.objects
        self._steps = stores.objects.steps
        self._watch = stores.watch
        self._rounds = rounds
        self._questions = questions
        self._pacer = ctx.pacer
        self._allowance = allowance
        self._counters = ctx.counters
        self._cluster_ms = time.majority_lower_bound_ms
        self._collects = ctx.config.tombstone_collection
        self._waiting: TombstoneTally | None = None

    def jobs(self) -> Mapping[str, Job]:
        return {"tombstones": self.scan_and_sleep}

    @property
    def tombstone_count(self) -> int:
        """Number of tombstones on this node, including those that others collect."""
        return self._store.entry_count

    def report(self) -> TombstoneReport:
        """How many tombstones this node holds, and why they are not collected yet."""
        waiting = self._waiting or TombstoneTally()
        held = self.tombstone_count
        owned = self._count_owned() if held <= COUNTED_MAX else waiting.owned
        waits = waiting.waiting_by_reason(owned)
        # The keys deleted since the last check; before the first check, all keys.
        others = owned - sum(wait.count for wait in waits)
        if others > 0:
            reason = NOT_CHECKED if self._collects else SWITCHED_OFF
            waits.append(WaitingKeys(reason=reason, count=others, keys=[]))
        return TombstoneReport(
            node=self._view.me,
            held=held,
            owned=owned,
            oldest_ms=waiting.oldest_ms,
            settling_s_max=round(self._rounds.grace_period_s_max, 1),
            waits=waits,
        )

    def _count_owned(self) -> int:
        self._store.require_all_cached()
        return sum(
            len(self._store.page(partition, b"", COUNTED_MAX)[0])
            for partition in self._store.partitions_with_entries()
            if self._owns(partition)
        )

    def _owns(self, partition: int) -> bool:
        primaries = self._view.ring.preference_list(partition, 1).primaries
        return primaries == (self._view.me,)

    async def scan_and_sleep(self) -> None:
        """Check all tombstones, collect what is possible, and pause."""
        try:
            await self.scan()
        except DynamoError as error:  # probably the disk
            log.warning("tombstone scan failed", extra={"reason": str(error)})
        await asyncio.sleep(self._pause_s())

    def _pause_s(self) -> float:
        return PAUSE_S

    async def scan(self) -> None:
        """Check the tombstones of all partitions that this node owns, and collect what is possible.

        Raises:
            StorageError: the disk cannot be read.
        """
        found = TombstoneTally()
        left = Counter[SharedBucketCheck | None]()
        owned = (
            filter(self._owns, self._store.partitions_with_entries())
            if self._store.entry_count
            else None
        )
        while owned and (partitions := await self._steps.read_items(owned, PARTITIONS_MAX)):
            await self._check(partitions, found, left)
        self._waiting = found
        self.waiting_for = left
        if found.collected:
            log.info("tombstones collected", extra={"keys": found.collected})

    async def _check(
        self,
        partitions: Sequence[int],
        found: TombstoneTally,
        left: Counter[SharedBucketCheck | None],
    ) -> None:
        """Check and collect the tombstones of some partitions."""
        checks: dict[SharedBucketCheck | None, _CollectionBatch | None] = {}

        async def finish(proof: SharedBucketCheck | None) -> None:
            if (batch := checks.pop(proof)) and batch.collectable:
                left[proof] -= await self._collect_all(batch.questions, batch.collectable, found)

        batched_bytes = 0
        async for partition, page in self._paced(partitions, BYTES_AT_ONCE):
            if not (listed := self._store.keys_in(page)):
                continue
            # A scan over millions of keys takes long, so switch to each newer poll of the nodes'
            # clocks whose grace period has passed. Measured from an old poll, every key would look
            # recently changed, due to writes of other keys or a restart (`removal_tracker.py`).
            for proof, check in list(checks.items()):
                if check is None or check.settled is not (proof or self._rounds).settled:
                    await finish(proof)
            found.add_uncollected(len(listed), page.oldest_ms)
            by_proof = defaultdict[SharedBucketCheck | None, dict[bytes, bytes]](dict)
            for storage_key, key in listed.items():
                by_proof[self._proof_of(key)][storage_key] = key
            # Start the new batches before any await. Otherwise a cross-region batch could get a
            # clock poll that is newer than the region config by which `_proof_of` chose its keys.
            checks |= {
                proof: self._begin(proof, partitions) for proof in by_proof if proof not in checks
            }
            for proof, keys in by_proof.items():
                left[proof] += len(keys)
                check = checks[proof]
                obstacle = self._obstacle(proof)
                if obstacle or check is None:
                    found.add_waiting(keys.values(), obstacle or SETTLING)
                    continue
                await self._steps.run(self._require, keys, check)
                check.collectable.extend(self._collectable(partition, keys, check, found))
                while len(check.collectable) >= KEYS_MAX:
                    left[proof] -= await self._collect_all(
                        check.questions, check.collectable[:KEYS_MAX], found
                    )
                    del check.collectable[:KEYS_MAX]
            batched_bytes += page.state_bytes
            if batched_bytes >= BYTES_AT_ONCE:
                batched_bytes = 0
                for proof, check in checks.items():
                    if check is not None and check.collectable:
                        left[proof] -= await self._collect_all(
                            check.questions, check.collectable, found
                        )
                        check.collectable.clear()
                await asyncio.sleep(0)
        for proof in list(checks):
            await finish(proof)

    def _obstacle(self, proof: SharedBucketCheck | None = None) -> str:
        """Why no key can be collected now; "" if some may be."""
        # Without a majority the time is 0, and a hold that has long ended would seem active.
        now_ms = self._cluster_ms()
        if now_ms and TombstoneHold.read(self._view.gossip_records.get).is_active(now_ms):
            return HELD
        return (proof or self._rounds).obstacle

    def _proof_of(self, key: bytes) -> SharedBucketCheck | None:
        for proof_of in self.cross_region_proofs:
            if (proof := proof_of(key)) is not None:
                return proof
        return None

    def _begin(
        self, proof: SharedBucketCheck | None, partitions: Sequence[int]
    ) -> _CollectionBatch | None:
        """Start a batch of keys to collect; None while the grace period has not passed.

        `proof` is the cross-region check of a shared bucket, or None for keys of this region only.
        """
        if (settled := (proof or self._rounds).settled) is None:
            return None
        questions = (proof.new_inquiry if proof else self._questions)(partitions, settled)
        return _CollectionBatch(questions, settled, [])

    async def _paced(
        self, partitions: Iterable[int], bytes_max: int | None = None
    ) -> AsyncIterator[tuple[int, DueEntriesPage]]:
        """The deleted or expired keys of some partitions, read page by page with pauses."""
        checked = 0
        for partition in partitions:
            after = b""
            more = True
            while more:
                page = await self._steps.run(
                    self._store.page_of_due_entries,
                    partition,
                    after,
                    CHECKED_AT_ONCE,
                    self._due_ms(),
                    bytes_max,
                )
                after = page.end
                more = page.end != b""
                yield partition, page
                checked += len(page.rows) + (page.read - len(page.rows)) // SKIPPED_PER_CHECK
                if checked >= CHECKED_AT_ONCE:
                    await asyncio.sleep(checked / CHECKS_PER_S)
                    checked = 0

    def _due_ms(self) -> int:
        """The scan considers keys that are dead by this time, and skips those that expire later."""
        return NEVER_MS

    def _require(self, keys: Mapping[bytes, bytes], check: _CollectionBatch) -> None:
        """Raise `PageMiss` unless the objects that `_collectable` will read are cached."""
        if self._steps.may_restart:
            settling = self._watch.recently_removed_keys(keys, check.settled.clocks[self._view.me])
            quiet = [key for storage_key, key in keys.items() if storage_key not in settling]
            self._objects.fetcher.require_summaries_cached(quiet)

    def _collectable(
        self,
        partition: int,
        keys: Mapping[bytes, bytes],
        check: _CollectionBatch,
        found: TombstoneTally,
    ) -> Iterator[CollectableKey]:
        """Yield the keys that were already deleted or expired here before the grace period.

        `keys` maps storage keys to encoded keys.
        """
        since = check.settled.clocks[self._view.me]
        now_ms = max(self._cluster_ms(), 0)
        settling = self._watch.recently_removed_keys(keys, since)
        found.add_waiting([keys[storage_key] for storage_key in sorted(settling)], SETTLING)
        quiet = [storage_key for storage_key in keys if storage_key not in settling]
        for storage_key, state in zip(quiet, self._objects.newest_summaries_at(quiet), strict=True):
            key = keys[storage_key]
            at_ms = death_ms(state) if state else None
            # The key is alive, or belongs in the other list (of deleted or of expiring keys).
            if at_ms is None or not self._store.is_list_for_expiry_time(at_ms):
                found.owned -= 1
                if not self._objects.has_pending_change(key):
                    self._store.remove_wrong_entry(key, _removed)
            elif at_ms > now_ms:
                found.owned -= 1
            elif self.is_locked(key, state):
                found.add_waiting([key], LOCKED)
            elif obstacle := check.questions.why_not_collectable(state):
                found.add_waiting([key], obstacle)
            else:
                yield CollectableKey(key, partition, state_clock_digest(state))

    async def _collect_all(
        self,
        questions: TombstoneInquiry,
        collectable: Sequence[CollectableKey],
        found: TombstoneTally,
    ) -> int:
        """Collect the keys that all nodes confirm, at the permitted rate. Returns their number."""
        await self._pacer.admit(len(collectable), rate_min=self._allowance.rate)
        waits = await questions.collect(collectable)
        for key, reason in waits.items():
            found.add_waiting([key], reason)
        collected = len(collectable) - len(waits)
        found.owned -= collected
        found.collected += collected
        self._count_collected(collected)
        return collected

    def _count_collected(self, keys: int) -> None:
        self._counters.tombstones_collected += keys


def _removed(error: StorageError | None) -> None:
    """Log a failure to remove a wrong entry from the list of dead keys. The next check retries."""
    if error is not None:
        log.warning(
            "failed to remove an invalid tombstone index entry", extra={"reason": str(error)}
        )
